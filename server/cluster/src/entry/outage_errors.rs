//! The errors of commands that a cluster could not serve.
//!
//! Members exchange and store an error as its text alone, so these texts are frozen. [`decoded`] is the only place that
//! reads them. All other code asks [`CommandError::outage`].

use holdfast_engine::CommandError;
use holdfast_engine::error::Outage::{NotRun, ReplyLost};

pub(crate) const NO_QUORUM: CommandError = CommandError::known_outage(&(
    NotRun,
    "CLUSTERDOWN The cluster has no leader that reaches a majority; nothing was done",
));
pub(crate) const PAUSED: CommandError = CommandError::known_outage(&(
    NotRun,
    "CLUSTERDOWN The leader is paused (CLIENT PAUSE); nothing was done",
));
pub(crate) const SUSPECTED: CommandError = CommandError::known_outage(&(
    NotRun,
    "TRYAGAIN a leader was lost while it had this command, which may be its fault; nothing was done",
));
pub(crate) const STAYS_LOCKED: CommandError = CommandError::known_outage(&(
    NotRun,
    "TRYAGAIN A transaction across Raft groups keeps a slot locked; nothing was done",
));
pub(crate) const FOLLOWS_UNKNOWN: CommandError = CommandError::known_outage(&(
    NotRun,
    "TRYAGAIN An earlier command of the pipeline may still be executed; nothing was done",
));
pub(crate) const NO_TURN: CommandError = CommandError::known_outage(&(
    NotRun,
    "TRYAGAIN Earlier scripts across Raft groups take too long, or wait for a group that is down; nothing \
     was done",
));
pub(crate) const REPLY_LOST: CommandError = CommandError::known_outage(&(
    ReplyLost,
    "TRYAGAIN The reply was lost with the leader; nothing was changed",
));
pub(crate) const UNKNOWN: CommandError = CommandError::known_outage(&(
    ReplyLost,
    "UNKNOWN The leader does not know whether this was committed: it may have been executed, or may still be",
));

const ALL: [CommandError; 8] =
    [NO_QUORUM, PAUSED, SUSPECTED, STAYS_LOCKED, FOLLOWS_UNKNOWN, NO_TURN, REPLY_LOST, UNKNOWN];

/// The error that another member, or the log, has given as this text.
pub(super) fn decoded(text: String) -> CommandError {
    ALL.into_iter().find(|error| error.text() == text).unwrap_or_else(|| CommandError::new(text))
}

#[cfg(test)]
mod tests {
    use holdfast_engine::Reply;

    use super::*;
    use crate::entry::codec::Wire;

    #[test]
    fn an_outage_stays_one_between_members_and_the_error_of_a_script_becomes_none() {
        let of_script = CommandError::new("TRYAGAIN the job is busy; nothing was done");
        for error in ALL.into_iter().chain([of_script]) {
            let received = Reply::decoded(&Reply::error(error.clone()).encoded());
            let Ok(Reply::Error(received)) = received else { panic!("{received:?}") };
            assert_eq!((received.text(), received.outage()), (error.text(), error.outage()));
        }
    }
}
