//! Only the leader acts on time, and what it does is a record.

use std::time::Duration;

use holdfast_engine::Reply;
use holdfast_engine::context::Touch;
use holdfast_engine::time::UnixMillis;
use tokio::time::{Instant, timeout};

use crate::entry::batch::Items;
use crate::entry::outcome::{Outcome, Refusal};
use crate::replica::node::RaftNode;

/// Keys that are removed before other tasks get a turn. While more are due, the steps grow up to some
/// milliseconds, so that they outpace any number of clients.
const STEP_MIN: usize = 256;
const STEP_MAX: usize = 8192;
/// Expiry waits for the commit once this many bytes do, so that clients never wait behind much of it.
const UNCOMMITTED_LEN_MAX: usize = 1 << 20;
/// Maximum number of values that one batch sweeps.
const VALUES_PER_BATCH: usize = 1024;
/// A round ends after this time, so that the other periodic work gets its turn.
const ROUND_MAX: Duration = Duration::from_millis(250);

/// Removes expired keys, fields, members and holders, and adds delayed messages that are due.
pub(crate) async fn run_round(node: &RaftNode) {
    if !node.surroundings.is_paused() {
        let end = Instant::now() + ROUND_MAX;
        futures_util::future::join(expire_keys(node, end), sweep_values(node, end)).await;
    }
}

async fn expire_keys(node: &RaftNode, end: Instant) {
    if !node.surroundings.engine().keyspace().has_due(node.clock()) {
        return;
    }
    if !node.logs_records() {
        // Each member removes the keys that have expired at the time of an entry.
        return drop(node.submit(&Items::default()).await);
    }
    node.prepare_tenure().await;
    let mut step = STEP_MIN;
    while let Some(tenure) = node.applied.gate.tenure()
        && node.run_own(|ahead| ahead.expire(step)).await >= Some(step)
        && Instant::now() < end
    {
        step = STEP_MAX.min(2 * step);
        if tenure.waiting_len() > UNCOMMITTED_LEN_MAX {
            let _ = timeout(node.wait_timeout(), tenure.settled(tenure.appended())).await;
        }
        tokio::task::yield_now().await;
    }
}

async fn sweep_values(node: &RaftNode, end: Instant) {
    let (host, now) = (&*node.surroundings, node.clock());
    let has_swept =
        |outcome: &Outcome| matches!(outcome, Outcome::Reply { reply: Reply::Integer(1..), .. });
    while Instant::now() < end && !host.is_paused() {
        let mut items = Items::default();
        for (db, key) in host.engine().keyspace().hashes_to_sweep(now, VALUES_PER_BATCH) {
            items.command(db, Touch::No, &[host.field_sweep().name.as_bytes(), &key]);
        }
        if items.count() == 0
            || !node.submit(&items).await.is_ok_and(|all| all.iter().any(has_swept))
        {
            return;
        }
    }
}

/// Waits until the log has the time `now`, at which a read has met something due. The clock of the next
/// leader may be earlier than this one's, but not than the log's.
///
/// # Errors
/// [`Refusal::NotLeader`] if the read must run again.
pub(crate) async fn commit_time(node: &RaftNode, now: UnixMillis) -> Result<(), Refusal> {
    if node.applied.now() < now {
        // Later reads of the key then need no entry.
        node.try_run_ahead(|ahead| _ = ahead.expire(STEP_MIN));
        node.submit(&Items::default()).await.map_err(|_| Refusal::NotLeader)?;
    }
    if node.applied.now() < now { Err(Refusal::NotLeader) } else { Ok(()) }
}
