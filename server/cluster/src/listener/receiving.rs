//! Receives snapshots, one at a time for each replica.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use holdfast_raft::runtime::tasks;
use holdfast_raft::runtime::threads::run_long;
use holdfast_raft::snapshot::SnapshotFile;
use holdfast_raft::transport::client::SNAPSHOT_STEP_TIMEOUT;
use holdfast_raft::transport::frame::Connection;
use holdfast_raft::transport::message as msg;
use holdfast_raft::transport::transfer::Progress;
use holdfast_raft::wire;
use holdfast_store::files::{self, InSteps};

use crate::groups::local::LocalGroup;
use crate::replica::running::Running;

/// Receives a snapshot into a file. An interrupted transfer continues where it stopped.
pub(crate) async fn snapshot(
    node: &LocalGroup,
    running: &Running,
    mut connection: Connection,
    from: u64,
) -> io::Result<()> {
    let Some((msg::SNAPSHOT, bytes)) = connection.reader.next().await? else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let announced = msg::announcement(&bytes)?;
    node.election.assurance().ok_or(io::ErrorKind::ConnectionRefused)?;
    let receiving = &running.receiving;
    let (rank, mut latest) =
        (receiving.announce(announced.vote.leader_id), receiving.latest.subscribe());
    let _turn = receiving.turn.lock().await;
    let index = announced.meta.last_log_id.map_or(0, |id| id.index);
    let name = format!("receive-{index}-{}-{:08x}", announced.len, announced.sum);
    let path = running.snapshots.part(&name);
    let wanted = path.clone();
    let file = tasks::blocking(move || open_fragment(&wanted, announced.len)).await?;
    let mut have = file.metadata()?.len();
    connection.writer.send(msg::SNAPSHOT_FROM, |out| wire::put_u64(out, have)).await?;
    tracing::info!(
        "receiving a snapshot of {} bytes from node {from}, from {have} on",
        announced.len
    );
    let (progress, mut out) = (Progress(receiving), InSteps::new(file));
    while have < announced.len {
        progress.note(have, announced.len);
        let part = tokio::select! {
            biased;
            _ = latest.wait_for(|latest| *latest > rank) => {
                return Err(io::Error::other("a later snapshot has been announced"));
            }
            part = tokio::time::timeout(SNAPSHOT_STEP_TIMEOUT, connection.reader.next()) => part??,
        };
        let Some((msg::SNAPSHOT_BYTES, bytes)) = part else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        have += bytes.len() as u64;
        if have > announced.len {
            return Err(io::ErrorKind::InvalidData.into());
        }
        out = tasks::blocking(move || out.write_all(&bytes).map(|()| out)).await?;
    }
    let snapshot = SnapshotFile::at(&path)?;
    let received = snapshot.clone();
    let verified = tasks::blocking(move || out.file.sync_all().map(|()| received.verify())).await?;
    drop(progress);
    if let Err(error) = verified {
        // No part of it can be trusted, so the next transfer starts from the beginning.
        let _ = run_long(|| fs::remove_file(&path));
        return msg::fail(&mut connection.writer, &error.to_string()).await;
    }
    if let Some(last) = announced.meta.last_log_id {
        running.truncate_later_tail(announced.vote, last).await;
    }
    let snapshot = openraft::storage::Snapshot { meta: announced.meta, snapshot };
    let installed = running.raft.install_full_snapshot(announced.vote, snapshot).await;
    let answer = installed.map_err(io::Error::other)?;
    connection.writer.send(msg::INSTALLED, |out| wire::put_vote(out, answer.vote)).await
}

/// Opens the file for a snapshot of `len` bytes, with what an interrupted transfer has brought of it.
fn open_fragment(path: &Path, len: u64) -> io::Result<File> {
    remove_other_fragments(path)?;
    let file = files::private().create(true).append(true).open(path)?;
    if file.metadata()?.len() > len {
        file.set_len(0)?;
    }
    Ok(file)
}

/// Removes what interrupted transfers of other snapshots have left. A complete file stays, because it may be loading.
fn remove_other_fragments(wanted: &Path) -> io::Result<()> {
    let announced_len =
        |name: &str| name.strip_prefix("receive-")?.split('-').nth(1)?.parse::<u64>().ok();
    for entry in fs::read_dir(files::dir_of(wanted))? {
        let entry = entry?;
        if let Some(len) = entry.file_name().to_str().and_then(announced_len)
            && entry.path() != wanted
            && entry.metadata().is_ok_and(|file| file.len() < len)
        {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
