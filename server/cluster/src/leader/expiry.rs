//! Only the leader acts on time, and what it does is a record.

use std::time::Duration;

use holdfast_commands::hash::expire::HSWEEP;
use holdfast_engine::Reply;
use holdfast_engine::context::Touch;
use holdfast_engine::time::ClockMillis;
use tokio::time::Instant;

use super::LeaderHandle;
use crate::entry::batch::Items;
use crate::entry::outcome::{Outcome, Refusal};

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
pub(crate) async fn run_round(leader: &LeaderHandle) {
    if !leader.replica.env().pause.is_active() {
        let end = Instant::now() + ROUND_MAX;
        futures_util::future::join(expire_keys(leader, end), sweep_values(leader, end)).await;
    }
}

async fn expire_keys(leader: &LeaderHandle, end: Instant) {
    if !leader.replica.engine().keyspace().has_due(leader.replica.clock()) {
        return;
    }
    leader.executor.prepare_tenure().await;
    let mut step = STEP_MIN;
    while let Some(tenure) = leader.replica.applied().access.tenure()
        && leader.run_own(|ahead| ahead.expire(step)).await >= Some(step)
        && Instant::now() < end
    {
        step = STEP_MAX.min(2 * step);
        if tenure.waiting_len() > UNCOMMITTED_LEN_MAX {
            tenure.settled_within(tenure.appended(), leader.replica.peers().wait_timeout()).await;
        }
        tokio::task::yield_now().await;
    }
}

async fn sweep_values(leader: &LeaderHandle, end: Instant) {
    let (host, now) = (leader.replica.env(), leader.replica.clock());
    let has_swept =
        |outcome: &Outcome| matches!(outcome, Outcome::Reply { reply: Reply::Integer(1..), .. });
    while Instant::now() < end && !host.pause.is_active() {
        let mut items = Items::default();
        for (db, key) in host.engine().keyspace().hashes_to_sweep(now, VALUES_PER_BATCH) {
            items.command(db, Touch::No, &[HSWEEP.name.as_bytes(), &key]);
        }
        if items.count() == 0
            || !leader.submit(&items).await.is_ok_and(|all| all.iter().any(has_swept))
        {
            return;
        }
    }
}

/// Waits until the log has the time `now`, at which a read has met something due. The clock of the next
/// leader may be earlier than this one's, but not than the log's.
///
/// # Errors
/// [`Refusal::ReadAgain`] if that is not certain.
pub(crate) async fn commit_time(leader: &LeaderHandle, now: ClockMillis) -> Result<(), Refusal> {
    if leader.replica.applied().now() < now {
        // Later reads of the key then need no entry.
        leader.try_run_ahead(|ahead| _ = ahead.expire(STEP_MIN));
        leader.submit(&Items::default()).await.map_err(|_| Refusal::ReadAgain)?;
    }
    if leader.replica.applied().now() < now { Err(Refusal::ReadAgain) } else { Ok(()) }
}
