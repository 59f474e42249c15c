//! When other members have failed, as far as that concerns the jobs of this node's clients.
//!
//! A worker such as Celery records its job on a second connection, which may go to another member. If that member fails,
//! the worker waits for it, drops the job, and closes. To this node that looks like a deploy, but for the failure.
//!
//! Invariant: a planned stop is no failure, so a rolling restart repeats no job. Only a member whose last probe has said
//! that it stays can fail.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_raft::peers::vitals::Vitals;
use holdfast_raft::types::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A worker learns of a failure, or of its end, within this time. HAProxy takes most of it to drop a node that hangs.
const NOTICE_TIME: Duration = Duration::from_secs(3);
/// For this long a worker may still connect to a failed member, and wait for it: Kubernetes takes 50 s to notice a dead
/// machine. After that, a member that stays down costs no repeats.
const FAILURE_SPAN: Duration = Duration::from_secs(60);
/// A client that closes sooner after its pop has not waited for a member that hangs.
const WAIT_MIN: Duration = Duration::from_secs(1);

/// What is known of the other members at the time at which a client has closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    /// All have been heard since, or cannot be the cause.
    Good,
    /// One is neither heard nor down yet.
    Unknown,
    /// One has failed about then.
    Failed,
}

/// A delivery whose connection has ended before the client has gone on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Closing {
    pub(crate) popped: Instant,
    pub(crate) closed: Instant,
    /// What arrives from a member later than this was sent after the close.
    pub(crate) horizon: Instant,
}

#[derive(Debug, Clone, Copy)]
struct Failure {
    /// When the member was last heard before it.
    began: Instant,
    ended: Option<Instant>,
}

impl Failure {
    /// Whether a client that has popped then may be waiting for this member `now`.
    fn may_hold_up(self, popped: Instant, now: Instant) -> bool {
        popped.duration_since(self.began) < FAILURE_SPAN
            && self.ended.is_none_or(|ended| now.duration_since(ended) < NOTICE_TIME)
    }

    fn explains(self, Closing { popped, closed, horizon }: Closing) -> bool {
        let is_fresh = popped.duration_since(self.began) < NOTICE_TIME;
        let has_waited = closed.duration_since(popped) >= WAIT_MIN;
        self.began <= horizon && (is_fresh || has_waited && self.may_hold_up(popped, closed))
    }
}

#[derive(Debug, Clone, Copy)]
struct Member {
    /// Identifies its process.
    run: u64,
    stays: bool,
    heard: Instant,
    /// The latest one.
    failure: Option<Failure>,
    expects_this_node: bool,
}

impl Member {
    fn is_failing(&self) -> bool {
        self.failure.is_some_and(|failure| failure.ended.is_none())
    }

    fn fail(&mut self) {
        if self.stays && !self.is_failing() {
            self.failure = Some(Failure { began: self.heard, ended: None });
        }
    }

    /// Whether it may have failed by this time, without this node knowing it yet.
    fn is_unheard_since(&self, at: Instant) -> bool {
        self.stays && !self.is_failing() && self.heard <= at
    }
}

/// What a probe says about the process of its sender.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Process {
    pub(crate) run: u64,
    pub(crate) stays: bool,
}

impl Process {
    pub(crate) fn of(vitals: &Vitals) -> Self {
        Self { run: vitals.mark.run, stays: vitals.stays() }
    }
}

/// The failures of the members that this process has heard.
#[derive(Debug, Default)]
pub(crate) struct Failures(Mutex<BTreeMap<NodeId, Member>>);

impl Failures {
    /// Notes a probe of a member, or its answer to one.
    pub(crate) fn note_heard(&self, id: NodeId, Process { run, stays }: Process, now: Instant) {
        let mut members = self.0.lock();
        let new = Member { run, stays, heard: now, failure: None, expects_this_node: true };
        let member = members.entry(id).or_insert(new);
        // A process can be replaced before its silence shows.
        if member.run != run {
            member.fail();
            (member.run, member.stays) = (run, stays);
        }
        if let Some(failure) = &mut member.failure {
            failure.ended.get_or_insert(now);
        }
        // Probes and answers overtake each other, and a process that has begun to stop never goes back.
        member.stays &= stays;
        member.heard = now;
    }

    /// Notes that a member has been silent for too long.
    pub(crate) fn note_down(&self, id: NodeId) {
        self.0.lock().entry(id).and_modify(Member::fail);
    }

    /// Forgets the nodes that are no members.
    pub(crate) fn retain(&self, ids: &[NodeId]) {
        self.0.lock().retain(|id, _| ids.contains(id));
    }

    /// Notes that a member has answered a probe which said this about this node.
    pub(crate) fn note_told(&self, id: NodeId, own: Process) {
        self.0.lock().entry(id).and_modify(|member| member.expects_this_node = own.stays);
    }

    /// Whether a member that stays would take the end of this process for a failure.
    pub(crate) fn expects_this_node(&self, id: NodeId) -> bool {
        self.0.lock().get(&id).is_some_and(|member| member.stays && member.expects_this_node)
    }

    /// Whether a client that has popped then may still be waiting for another member to record its job.
    pub(crate) fn may_hold_up(&self, popped: Instant, now: Instant) -> bool {
        let may_hold_up = |member: &Member| {
            member.is_unheard_since(popped + WAIT_MIN / 2)
                || member.failure.is_some_and(|failure| failure.may_hold_up(popped, now))
        };
        now.duration_since(popped) < FAILURE_SPAN && self.0.lock().values().any(may_hold_up)
    }

    pub(crate) fn health_at(&self, closing: Closing) -> Health {
        let health = |member: &Member| match member.failure {
            Some(failure) if failure.explains(closing) => Health::Failed,
            _ if member.is_unheard_since(closing.horizon) => Health::Unknown,
            _ => Health::Good,
        };
        self.0.lock().values().map(health).max().unwrap_or(Health::Good)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: NodeId = 2;

    /// A member that was last heard at 10 s.
    struct Rig {
        start: Instant,
        failures: Failures,
    }

    impl Rig {
        fn new() -> Self {
            let rig = Self { start: Instant::now(), failures: Failures::default() };
            rig.hear(Process { run: 1, stays: true }, 10_000);
            rig
        }

        fn at(&self, ms: u64) -> Instant {
            self.start + Duration::from_millis(ms)
        }

        fn hear(&self, process: Process, ms: u64) {
            self.failures.note_heard(ID, process, self.at(ms));
        }

        fn health(&self, popped_ms: u64, closed_ms: u64) -> Health {
            let closed = self.at(closed_ms);
            self.failures.health_at(Closing { popped: self.at(popped_ms), closed, horizon: closed })
        }

        fn holds_up(&self, popped_ms: u64, now_ms: u64) -> bool {
            self.failures.may_hold_up(self.at(popped_ms), self.at(now_ms))
        }
    }

    #[test]
    fn a_close_is_judged_once_the_member_is_heard_or_down() {
        let rig = Rig::new();
        assert_eq!(rig.health(9_900, 9_910), Health::Good);
        assert_eq!(rig.health(10_040, 10_050), Health::Unknown);
        rig.failures.note_down(ID);
        assert_eq!(rig.health(9_900, 9_910), Health::Good);
        assert_eq!(rig.health(10_040, 10_050), Health::Failed);
    }

    #[test]
    fn a_process_that_is_replaced_at_once_has_failed() {
        let rig = Rig::new();
        rig.hear(Process { run: 2, stays: true }, 10_200);
        assert_eq!(rig.health(10_040, 10_050), Health::Failed);
    }

    #[test]
    fn a_planned_stop_is_no_failure() {
        let rig = Rig::new();
        rig.hear(Process { run: 1, stays: false }, 10_100);
        rig.hear(Process { run: 1, stays: true }, 10_101);
        rig.failures.note_down(ID);
        assert_eq!(
            (rig.health(10_200, 10_210), rig.holds_up(10_200, 11_200)),
            (Health::Good, false)
        );
        rig.hear(Process { run: 2, stays: true }, 12_000);
        assert_eq!(rig.health(10_200, 10_210), Health::Good);
        assert_eq!(rig.health(12_200, 12_210), Health::Unknown);
    }

    #[test]
    fn a_member_that_stays_down_soon_costs_no_repeats() {
        let rig = Rig::new();
        rig.failures.note_down(ID);
        assert_eq!(rig.health(12_999, 13_010), Health::Failed);
        assert_eq!(rig.health(13_000, 13_010), Health::Good);
        assert_eq!(
            (rig.health(69_000, 79_000), rig.holds_up(69_000, 70_000)),
            (Health::Failed, true)
        );
        assert!(!rig.holds_up(11_000, 71_000));
        assert_eq!(
            (rig.health(70_000, 80_000), rig.holds_up(70_000, 71_000)),
            (Health::Good, false)
        );
    }

    #[test]
    fn a_worker_is_held_up_until_it_can_have_noticed_the_end_of_a_silence() {
        let rig = Rig::new();
        assert!(!rig.holds_up(9_000, 10_000) && rig.holds_up(9_900, 10_900));
        rig.failures.note_down(ID);
        rig.hear(Process { run: 1, stays: true }, 22_000);
        assert!(rig.holds_up(9_900, 24_999) && !rig.holds_up(9_900, 25_000));
    }
}
