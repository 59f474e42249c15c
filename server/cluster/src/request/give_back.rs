//! Returns a job or a lock that was taken for a client which will never get the reply.
//!
//! `holdfast_blocking::undoing` decides what is given back, and by which command. That command always runs here:
//! when a connection finds its client gone, and when an unknown outcome turns out to be committed (`state::given_up`).

use std::sync::Arc;
use std::time::Duration;

use holdfast_blocking::BlockingCommand;
use holdfast_raft::runtime::tasks;
use tokio::time::{Instant, sleep};

use super::router::Router;
use super::session::Access;
use crate::entry::batch::Items;
use crate::state::given_up::GIVE_BACK_TIMEOUT;
use crate::state::once;

/// The delay between two attempts doubles within these bounds.
const DELAY_MIN: Duration = Duration::from_millis(20);
const DELAY_MAX: Duration = Duration::from_secs(1);

/// After these errors nothing was done, and a later attempt to give something back may succeed.
const PASSING_ERRORS: [&str; 5] = ["CLUSTERDOWN", "TRYAGAIN", "MISCONF", "OOM", "BUSY"];

/// Runs `undo`, which gives back what a client that is gone has taken. See [`BlockingCommand::undoing`].
pub fn give_back(router: &Arc<Router>, undo: BlockingCommand) {
    let (router, began) = (Arc::clone(router), Instant::now());
    tasks::spawn(async move {
        // The write has a tag of RAFT.ONCE, so that it can be repeated if its own outcome is unknown. The leader
        // also knows by the tag's user that the write must not revive a key.
        let mut name = Some(tasks::random().to_le_bytes());
        let why = loop {
            let mut items = Items::default();
            match &name {
                Some(name) => items.once(
                    (undo.db, undo.touch),
                    once::GIVE_BACK_USER,
                    (name, 1),
                    &undo.arg_slices(),
                ),
                None => items.command(undo.db, undo.touch, &undo.arg_slices()),
            }
            let Err(error) = router.run_one(Access::Write, items).await.into_reply() else {
                return;
            };
            if error.code() == "BUSY" {
                // The tag has remembered this reply.
                name = Some(tasks::random().to_le_bytes());
            }
            let may_retry = match error.code() {
                "UNKNOWN" => name.is_some(),
                // The table of tags is full, so the write goes without one.
                _ if error == once::table_full() => name.take().is_some(),
                code => PASSING_ERRORS.contains(&code),
            };
            if !may_retry || began.elapsed() > GIVE_BACK_TIMEOUT {
                break error;
            }
            sleep(began.elapsed().clamp(DELAY_MIN, DELAY_MAX)).await;
        };
        tracing::warn!(
            "{} could not give back what a client took as it left: {why}",
            undo.row.name
        );
    });
}
