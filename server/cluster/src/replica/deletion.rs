//! What a replica does about files that somebody deletes while it runs. Its open log takes further entries
//! without any error, so only a look at the names finds that out.

use std::path::PathBuf;
use std::time::Duration;

use holdfast_store::files;
use tokio::time::timeout;

use super::Replica;

/// A Raft or a state machine that has failed may never answer.
const HALT_TIMEOUT: Duration = Duration::from_secs(2);

/// A deleted file without which a replica cannot start again. This waits for the disk. A change of the files during
/// the call can make it name one by mistake, so ask twice.
#[must_use]
pub fn missing_file(replica: &Replica) -> Option<PathBuf> {
    let running = replica.running()?;
    let snapshots = running.snapshots.dir();
    let own = files::dir_of(&snapshots);
    let identity =
        if replica.is_home() { own.join("identity") } else { own.with_file_name("place") };
    let missing = Some(identity)
        .filter(|path| files::is_missing(path))
        .or_else(|| running.snapshots.is_deleted().then_some(snapshots))
        // All groups share the segments.
        .or_else(|| if replica.is_home() { running.log.missing_segment() } else { None });
    // A replica that leaves this node deletes its files itself.
    missing.filter(|_| !*replica.retired.borrow())
}

/// Stops a replica's Raft for good, so that it acknowledges nothing more, and applies what is committed.
pub async fn halt(replica: &Replica) {
    let Some(running) = replica.running() else { return };
    // An error says that Raft had stopped before.
    let _ = timeout(HALT_TIMEOUT, running.raft.shutdown()).await;
    let next = running.log.committed().map_or(0, |last| last.index + 1);
    loop {
        let before = replica.applied.next_index();
        if timeout(HALT_TIMEOUT, replica.applied.reaches(next)).await.is_ok()
            || replica.applied.next_index() == before
        {
            return;
        }
    }
}

/// The number of entries whose changes are all in a replica's data. It is 0 while the data is being replaced.
#[must_use]
pub fn entries_in_data(replica: &Replica) -> u64 {
    if replica.applied.is_loading() { 0 } else { replica.applied.next_index() }
}
