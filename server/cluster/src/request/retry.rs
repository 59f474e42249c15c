//! The rules for sending a command again, and for giving it up. Pipelines, lone batches and blocked commands all ask
//! here, whether their node leads or follows. Nothing in this module sends or waits.
//!
//! Invariant: a command is sent again only if it has not run and never will, if no later command of its connection has
//! run, and if its connection has not stopped it (see [`Sending`]).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::job::Job;
use super::result::CommandResult;
use super::session::{Access, SendControl, Sending};
use crate::entry::outage_errors::{FOLLOWS_UNKNOWN, STAYS_LOCKED, SUSPECTED};
use crate::entry::outcome::{Refusal, RetryReason};
use crate::peers::Peers;
use crate::replica::Replica;

/// The delay before a request is sent again that did not reach a leader.
pub(crate) const RETRY: Duration = Duration::from_millis(10);
/// The delay before a write is sent again that CLIENT PAUSE holds up at the leader.
pub(super) const PAUSED_RETRY: Duration = Duration::from_millis(20);
/// The longest delay between two attempts during an outage.
const BACKOFF_MAX: Duration = Duration::from_millis(100);
/// A command is given up after this time if leaders answer, but do not execute it.
pub(crate) const ROUTING_TIMEOUT: Duration = Duration::from_secs(10);
/// A read across groups takes locks after its keys have changed under it this often.
pub(crate) const UNLOCKED_READS_MAX: u32 = 2;

/// Whether a refused batch may be sent again: nothing of it has run, and another attempt could succeed.
pub(super) fn may_resend(refusal: &Refusal) -> bool {
    match refusal {
        Refusal::NotLeader
        | Refusal::NoQuorum
        | Refusal::Paused
        | Refusal::NotSent
        | Refusal::SequenceBroken
        | Refusal::MustRunAlone
        | Refusal::ReadAgain => true,
        // It could run twice.
        Refusal::Unknown => false,
        // Another attempt would fail in the same way.
        Refusal::TooLarge | Refusal::Failed(_) | Refusal::Withdrawn => false,
    }
}

/// The result of each command of a batch whose latest attempt was refused.
pub(super) fn after_refusal(refusal: Refusal) -> CommandResult {
    if may_resend(&refusal) { CommandResult::RETRY } else { refusal.into() }
}

/// The result of each command behind one whose outcome is unknown. It is not sent, because it could overtake that one.
pub(crate) fn behind_unknown() -> CommandResult {
    FOLLOWS_UNKNOWN.into()
}

/// Removes the results of the commands that a broken sequence may send again, which can only be its last ones.
///
/// An earlier command that was not executed fails instead, because it would now take effect out of order.
pub(super) fn keep_final(results: &mut Vec<CommandResult>) {
    let last_final = results.iter().rposition(|result| !result.needs_retry());
    results.truncate(last_final.map_or(0, |last| last + 1));
    fail_retries(results, &Refusal::NoQuorum.into());
}

/// The evidence against commands that a leader had when it was lost.
pub(super) struct LeaderLoss {
    /// Whether an earlier leader was lost with one of them, too.
    pub(super) is_repeated: bool,
    /// Whether a node has reported an abort, or the leader died during a long run.
    pub(super) looks_like_crash: bool,
    /// Whether only a leader runs them. `machine::held` guards against the entries that every member runs.
    pub(super) run_only_at_leader: bool,
}

/// Gives up the commands that may have crashed their leader, so that they cannot crash one node after the other.
pub(super) fn give_up_suspects(results: &mut [CommandResult], loss: &LeaderLoss) {
    if loss.run_only_at_leader && (loss.is_repeated || loss.looks_like_crash) {
        fail_retries(results, &SUSPECTED.into());
    }
}

fn fail_retries(results: &mut [CommandResult], failure: &CommandResult) {
    for result in results.iter_mut().filter(|result| result.needs_retry()) {
        *result = failure.clone();
    }
}

/// How much longer a command may wait for a leader. At zero it is given up, and its client gets CLUSTERDOWN.
pub(super) fn time_left(replica: Option<&Replica>, peers: &Peers, since: Instant) -> Duration {
    match replica {
        Some(replica) => replica.wait_left(since),
        None => peers.wait_timeout().saturating_sub(since.elapsed()),
    }
}

/// The delay before the next attempt. It grows during an outage, in which thousands of clients may wait. An election is
/// too short to raise it.
pub(super) fn backoff(majority_reached_at: Option<Instant>) -> Duration {
    majority_reached_at.map_or(RETRY, |at| (at.elapsed() / 16).clamp(RETRY, BACKOFF_MAX))
}

/// What has happened to a batch so far, and so limits further attempts to get it to a leader.
#[derive(Debug, Clone, Default)]
pub(crate) struct Attempts {
    /// When the first attempt began.
    pub(crate) since: Option<Instant>,
    /// Whether a leader was lost while it had the batch.
    pub(crate) has_lost_leader: bool,
    /// The control of the batch's connection, unless the server has made the batch itself.
    pub(crate) control: Option<Arc<SendControl>>,
}

impl Attempts {
    pub(super) fn note_pause(&self) {
        self.control.iter().for_each(|control| control.begin_pause());
    }

    pub(super) fn sending(&self) -> Sending {
        self.control.as_ref().map_or(Sending::Allowed, |control| control.sending())
    }
}

/// Counts how often one command has reached a group without being executed.
pub(crate) struct Retries {
    pub(crate) began: Instant,
    pub(crate) count: u32,
}

impl Retries {
    pub(crate) fn new() -> Self {
        Self { began: Instant::now(), count: 0 }
    }

    /// How the next try runs. Transactions could disturb a slow read for ever, but not one that runs as a write.
    pub(crate) fn access_for(&self, job: &Job<'_>) -> Access {
        let is_disturbed = job.is_script() && self.count >= UNLOCKED_READS_MAX;
        if job.is_read() && !is_disturbed { Access::LeaderRead } else { Access::Write }
    }

    /// Counts a try that was not executed. Returns the command's final result if it is now given up.
    pub(crate) fn count_failure(&mut self, reason: RetryReason) -> Option<CommandResult> {
        if self.began.elapsed() < ROUTING_TIMEOUT {
            self.count += 1;
            return None;
        }
        Some(if reason == RetryReason::Locked {
            STAYS_LOCKED.into()
        } else {
            Refusal::NoQuorum.into()
        })
    }
}
