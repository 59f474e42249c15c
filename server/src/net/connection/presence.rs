//! Decides what becomes of the command of a client that has left, or may have. Nothing else decides that.
//!
//! The rule: what a client has sent runs, whether it stays or not, as in Redis. The exception is a command that an outage
//! or a cut link has held for longer than [`HELD_MAX`]. Its client may have gone on at another node, and the command
//! could undo what it has written there.
//!
//! [`decide`] is pure. `client_watch` measures the outages, and `departure` asks the socket and carries the verdict out.

use std::time::Duration;

use crate::net::stream::Peer;

/// An election or a transfer of leadership takes less.
pub(super) const HELD_MAX: Duration = Duration::from_secs(2);

/// How far a command has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// It would run now.
    Ready,
    /// It would run now, and only gives up the client's own lock, which others may be waiting for.
    Releasing,
    /// CLIENT PAUSE holds it back, or the pause for clients of Sentinel, which close and send it again.
    Paused,
    /// It has had to wait for its keys, and may have taken a job since.
    Blocked,
    /// It has taken a job or a lock without waiting.
    Taken,
    /// Its node has given it up, and replies with an error.
    Failed,
    /// Its reply is missing, so the connection ends.
    Unanswered,
}

/// What faults have done to a command.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Delay {
    /// For how long an outage or a cut link has held it. The time that a busy or slow node takes does not count.
    pub(super) held: Duration,
    /// Whether a load balancer may have dropped its client, behind a partition that hides the close.
    pub(super) may_be_dropped: bool,
}

/// What the connection does. All but the first two give back what the command has taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It runs the command, or sends its reply.
    GoOn,
    /// It sends all but the last byte of the reply, to which a client that is gone answers with a reset.
    Probe,
    /// It sends no more replies, but runs the later commands.
    Discard,
    /// It fails the command as in an outage.
    Refuse,
    /// It drops this command and the later ones, and closes, as Redis does.
    Close,
    /// It drops them and resets the connection, so that a program which still reads can notice.
    Reset,
}

#[inline]
pub(super) fn decide(stage: Stage, peer: Peer, delay: Delay) -> Verdict {
    let has_left = peer != Peer::Present;
    let is_overdue = delay.held > HELD_MAX;
    match stage {
        // As in Redis, a client that waits has left once its input ends.
        Stage::Paused | Stage::Blocked if has_left => Verdict::Close,
        Stage::Ready if is_overdue && has_left => Verdict::Reset,
        Stage::Ready | Stage::Paused if is_overdue && delay.may_be_dropped => Verdict::Refuse,
        Stage::Taken if peer == Peer::Gone => Verdict::Discard,
        // A client that has closed only its sending side is owed its reply.
        Stage::Taken if has_left => Verdict::Probe,
        // A job that goes to a dropped client is lost, however short its wait was.
        Stage::Blocked | Stage::Taken if delay.may_be_dropped => Verdict::Refuse,
        // Nobody would learn of the gap if the later commands ran.
        Stage::Failed if peer == Peer::Gone => Verdict::Reset,
        Stage::Unanswered if has_left => Verdict::Reset,
        _ => Verdict::GoOn,
    }
}

#[cfg(test)]
mod tests {
    use super::Stage::*;
    use super::Verdict::*;
    use super::*;

    #[test]
    fn a_command_runs_unless_a_fault_has_held_it_and_its_client_has_left() {
        let delay = |held_ms, may_be_dropped| Delay {
            held: Duration::from_millis(held_ms),
            may_be_dropped,
        };
        let calm = delay(0, false);
        let election = delay(2000, false);
        let outage = delay(2001, false);
        let short_partition = delay(1600, true);
        let partition = delay(2001, true);
        // The verdicts are for a client that is present, has ended its input, and is gone.
        let table = [
            (Ready, calm, [GoOn, GoOn, GoOn]),
            (Ready, election, [GoOn, GoOn, GoOn]),
            (Ready, short_partition, [GoOn, GoOn, GoOn]),
            (Ready, outage, [GoOn, Reset, Reset]),
            (Ready, partition, [Refuse, Reset, Reset]),
            (Releasing, outage, [GoOn, GoOn, GoOn]),
            (Paused, calm, [GoOn, Close, Close]),
            (Paused, outage, [GoOn, Close, Close]),
            (Paused, partition, [Refuse, Close, Close]),
            (Blocked, calm, [GoOn, Close, Close]),
            (Blocked, outage, [GoOn, Close, Close]),
            (Blocked, short_partition, [Refuse, Close, Close]),
            (Taken, calm, [GoOn, Probe, Discard]),
            (Taken, outage, [GoOn, Probe, Discard]),
            (Taken, short_partition, [Refuse, Probe, Discard]),
            (Failed, calm, [GoOn, GoOn, Reset]),
            (Failed, partition, [GoOn, GoOn, Reset]),
            (Unanswered, calm, [GoOn, Reset, Reset]),
        ];
        for (stage, delay, expected) in table {
            let found =
                [Peer::Present, Peer::Ended, Peer::Gone].map(|peer| decide(stage, peer, delay));
            assert_eq!(found, expected, "{stage:?} after {delay:?}");
        }
    }
}
