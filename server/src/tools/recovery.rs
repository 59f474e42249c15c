//! Work on the files of a server that does not run: `--restore` and `--force-new-cluster`.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use holdfast_cluster::marks;
use holdfast_cluster::membership::disaster;
use holdfast_config::Config;
use holdfast_engine::dump::record::Detail;
use holdfast_raft::peers::identity::Identity;
use holdfast_store::claim::{Claims, lock_inner};
use holdfast_store::files;
use holdfast_store::rdb::{self, Expired, Joined, Loaded, Pick, ReadOptions};
use holdfast_store::save::{Checksum, SnapshotPath};

use crate::lifecycle;
use crate::member::rescue;
use crate::node::{Node, tokens};
use crate::persistence::lost_locks;
use crate::route::live::Live;
use crate::settings::profile;

/// `--restore FILE`: loads a backup, and writes it to the data directory as the file from which the
/// next start loads its data. The next lock gets a token above those that have followed the
/// backup. Returns a text for the operator. In place of a file, it takes a folder with the files that members have
/// rescued.
///
/// # Errors
/// When the backup is damaged or cut, or the data directory holds data or is in use. Nothing has
/// changed then.
pub fn restore(config: Config, file: &Path) -> Result<String, String> {
    let node = vacant(config)?;
    if !file.is_dir() {
        return restore_file(&node, file, file);
    }
    let named = |error| format!("{} cannot be restored: {error}", file.display());
    let parts = rescue::latest_in(file).map_err(named)?;
    if let [whole] = &parts[..] {
        return restore_file(&node, whole, whole);
    }
    let joined = files::temporary(&node.settings.dir().join("rescued.rdb"));
    let written = files::create(&joined).and_then(|out| rescue::join(&parts, &out));
    let restored = written.map_err(named).and_then(|()| restore_file(&node, &joined, file));
    let _ = std::fs::remove_file(&joined);
    restored
}

/// `source` is what the operator is told of.
fn restore_file(node: &Arc<Node>, file: &Path, source: &Path) -> Result<String, String> {
    let (dir, target) = (node.settings.dir(), node.persist.rdb_path());
    let engine = &node.replica.engine;
    let now = node.wall_time();
    let options = ReadOptions::new(now, Expired::Dropped);
    let named = |what: String| format!("{} cannot be restored: {what}", source.display());
    let open = || File::open(file).map_err(|error| named(error.to_string()));
    // Several groups may not fit this machine, so their file is only checked and copied. A pipe is read once.
    let is_copied = file.is_file()
        && rdb::read_picked(engine.stage().keyspace(), open()?, options, &mut |_, _| Pick::Stop)
            .is_ok_and(|head| head.is_joined());
    let loaded = match is_copied {
        true => rdb::read_picked(engine.keyspace(), open()?, options, &mut |_, _| Pick::Skip),
        false => rdb::read(engine.keyspace(), open()?, options, |_, _| {}),
    };
    let mut loaded = loaded.map_err(|error| named(error.to_string()))?;
    loaded.join_leases(engine, now).map_err(|error| named(error.to_string()))?;
    loaded.return_jobs(engine, now);
    let users = match about(&loaded, profile::FIELD.as_bytes()).filter(|found| !found.is_empty()) {
        Some(found) => {
            profile::write(&dir, found.as_bytes()).map_err(|error| named(error.to_string()))?
        }
        None => "\nthe file has no users and no settings".to_owned(),
    };
    // Comes before the data, so that an interrupted restore leaves no data without its wait.
    let wait = written_ms(&loaded, source)
        .and_then(|backup_ms| lost_locks::note_restore(node, backup_ms))
        .map_err(|error| named(error.to_string()))?;
    let locks = engine.keyspace().locks();
    let now = node.clock.date();
    locks.raise_token(tokens::after_loss(locks.token(), now, now));
    let written = if is_copied {
        let body = BufReader::new(open()?.take(loaded.body_len));
        files::replace(&target, |out| {
            let mut copy = Joined::begin_with(out, body)?;
            copy.raise_token(locks.token())?;
            copy.end().map(drop)
        })
    } else {
        let path = SnapshotPath {
            path: &target,
            checksum: Checksum::Yes,
            about: &[],
            detail: Detail::Dump,
        };
        node.persist.write_snapshot(engine, &Live::new(node), path, || {}).map(drop)
    };
    written.map_err(|error| format!("{} cannot be written: {error}", target.display()))?;
    let mut text =
        format!("restored {} keys from {}", loaded.keys + loaded.skipped, source.display());
    if let (Some(cluster), Some(index)) =
        (about(&loaded, b"raft-cluster-id"), about(&loaded, b"raft-index"))
    {
        text += &format!(", a backup of cluster {cluster} at log entry {index}");
    }
    for what in &loaded.lost {
        text += &format!("\nwarning: without {what}");
    }
    Ok(text + &wait + &users + &next_step(&dir))
}

/// When the backup was written, as a Unix time. Rescued files do not say, so the time of their folder counts.
fn written_ms(loaded: &Loaded, source: &Path) -> io::Result<u64> {
    let number = |name: &[u8]| about(loaded, name)?.parse::<u64>().ok();
    let told_ms = number(b"ctime").map(|seconds| seconds.saturating_mul(1000));
    if let Some(ms) = told_ms.or_else(|| number(b"raft-time-ms")) {
        return Ok(ms);
    }
    let modified = source.metadata()?.modified()?;
    Ok(modified.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64)
}

/// A node without data, which has claimed a directory that holds none.
///
/// # Errors
/// A text for the operator.
pub fn vacant(config: Config) -> Result<Arc<Node>, String> {
    let settings = Arc::clone(config.settings());
    let dir = settings.dir();
    let claims = Claims::default();
    claims.take(&dir).map_err(|error| error.to_string())?;
    if Identity::is_in(&settings.raft_dir()) || marks::is_returning(&settings.raft_dir()) {
        return Err(format!(
            "{} holds a member of a cluster, which keeps its data in its Raft log. Restore into an \
             empty directory, found a new cluster there, and let the others join it",
            dir.display()
        ));
    }
    let node = lifecycle::node(config, claims);
    let (target, journal) = (node.persist.rdb_path(), node.persist.location().dir);
    if let Some(taken) = [&target, &journal].into_iter().find(|path| path.exists()) {
        return Err(format!(
            "{} exists already: restore into an empty directory, or move it away",
            taken.display()
        ));
    }
    // Otherwise a start would take the restored data for a leftover, and drop it.
    marks::forget_cluster(&settings.raft_dir())
        .map_err(|error| format!("{}: {error}", dir.display()))?;
    Ok(node)
}

/// The last line of a restore.
#[must_use]
pub fn next_step(dir: &Path) -> String {
    format!(
        "\nA server started with --dir {} loads them. For a new cluster, start it with raft-peers beside empty \
         nodes, or with --raft yes and run RAFT.CLUSTER INIT",
        dir.display()
    )
}

/// A field that the backup's writer has noted about it.
fn about(loaded: &Loaded, name: &[u8]) -> Option<String> {
    let field = loaded.aux.iter().find(|(known, _)| known == name);
    field.map(|(_, value)| String::from_utf8_lossy(value).into_owned())
}

/// `--force-new-cluster yes`: makes the member in the data directory the only one of a new cluster.
/// Returns a text for the operator.
///
/// # Errors
/// When there is no member, or a server runs on the directory, which then stays as it is.
pub fn force_new_cluster(config: &Config) -> Result<String, String> {
    let settings = config.settings();
    let raft = settings.raft_dir();
    if !Identity::is_in(&raft) {
        return Err(format!("there is no member of a cluster in {}", raft.display()));
    }
    let claims = Claims::default();
    claims.take(&settings.dir()).map_err(|error| error.to_string())?;
    // `raft` may be a volume that another data directory uses, too.
    let _raft_lock = lock_inner(&raft).map_err(|error| error.to_string())?;
    let forced = disaster::force_new_cluster(&raft).map_err(|error| error.to_string())?;
    Ok(format!(
        "node {} is now the only member of the new cluster {:016x}. It keeps the log of the cluster \
         {:016x} up to entry {}; what only the lost members had is gone.\n\
         Start it as before. Move 'raft' and dump.rdb of every other old member away before that starts \
         again, and let it join with RAFT.CLUSTER JOIN",
        forced.node, forced.cluster, forced.lost, forced.last_index
    ))
}
