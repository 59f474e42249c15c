//! What a replica does in its group. The clock, the tenure, the hand-over and health checks all read it here.

use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use holdfast_raft::types::LeaderId;
use tokio::sync::watch;
use tokio::time::Instant;

/// The role of a replica. Within one term a leader passes through the last four in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// It has stopped at an entry that it cannot apply, and serves no data.
    Held,
    /// It has dropped its data and loads it again. Its clients are forwarded.
    Reloading,
    /// It applies the entries of another node, or waits for an election.
    Follower,
    /// It is elected, but has not applied the entries of earlier leaders, which may set its clock back.
    Preparing,
    /// It runs commands, and stamps entries with its clock.
    Leading,
    /// It hands leadership over. Running commands finish, and no further one begins.
    Draining,
    /// Its records cannot reach the log. Running scripts stop, and it steps down.
    Resigning,
}

/// The roles that elections decide. [`Role::Held`] and [`Role::Reloading`] follow from the data, see `Replica::role`.
const ELECTED: [Role; 5] =
    [Role::Follower, Role::Preparing, Role::Leading, Role::Draining, Role::Resigning];
const ROLE_BITS: u32 = 3;

fn pack(term: u64, role: Role) -> u64 {
    assert!(role >= Role::Follower, "Invariant: no election makes a replica {role:?}");
    term << ROLE_BITS | (role as u64 - Role::Follower as u64)
}

fn unpack(word: u64) -> (u64, Role) {
    (word >> ROLE_BITS, ELECTED[(word & ((1 << ROLE_BITS) - 1)) as usize])
}

/// A replica's current role.
#[derive(Debug, Default)]
pub(crate) struct CurrentRole {
    /// The term and the role in one word, so that a late change for an earlier term has no effect.
    word: AtomicU64,
    node: AtomicU64,
    is_cut_off: AtomicBool,
    /// When this replica was elected, while it leads. Its receivers are also woken by each change of `word`.
    elected_at: watch::Sender<Option<Instant>>,
}

impl CurrentRole {
    #[inline]
    pub(crate) fn get(&self) -> Role {
        unpack(self.word.load(Acquire)).1
    }

    /// The role, if this replica is that leader.
    #[inline]
    pub(crate) fn of(&self, leader: LeaderId) -> Option<Role> {
        self.in_term(leader.term).filter(|_| self.node.load(Acquire) == leader.node_id)
    }

    /// The role, if this replica leads in that term.
    #[inline]
    pub(crate) fn in_term(&self, term: u64) -> Option<Role> {
        let (current, role) = unpack(self.word.load(Acquire));
        (current == term && role != Role::Follower).then_some(role)
    }

    pub(crate) fn elect(&self, leader: LeaderId) {
        self.node.store(leader.node_id, Release);
        self.is_cut_off.store(false, Release);
        self.elected_at.send_modify(|at| {
            *at = Some(Instant::now());
            self.word.store(pack(leader.term, Role::Preparing), Release);
        });
    }

    pub(crate) fn depose(&self) {
        self.word.store(pack(0, Role::Follower), Release);
        self.is_cut_off.store(false, Release);
        self.elected_at.send_replace(None);
    }

    /// Moves the leader of `term` on to `next`. Does nothing if it is past that, or leads no longer.
    pub(crate) fn advance(&self, term: u64, next: Role) {
        let advanced = |word| {
            let (current, role) = unpack(word);
            (current == term && (Role::Preparing..next).contains(&role)).then(|| pack(term, next))
        };
        if self.word.try_update(AcqRel, Acquire, advanced).is_ok() {
            self.elected_at.send_modify(|_| {});
        }
    }

    /// Waits while the role is [`Role::Preparing`].
    pub(crate) async fn prepared(&self) {
        // Fails only if `self` is gone.
        let _ = self.elected_at.subscribe().wait_for(|_| self.get() != Role::Preparing).await;
    }

    /// Waits while this replica leads in that term.
    pub(crate) async fn deposed(&self, term: u64) {
        // Fails only if `self` is gone.
        let _ = self.elected_at.subscribe().wait_for(|_| self.in_term(term).is_none()).await;
    }

    pub(crate) fn led_for(&self) -> Duration {
        self.elected_at.borrow().map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// Whether this replica leads, but no majority has answered it lately.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Acquire)
    }

    /// Returns whether that is news.
    pub(crate) fn note_cut_off(&self) -> bool {
        !self.is_cut_off.swap(true, AcqRel)
    }

    /// Returns whether that is news.
    pub(crate) fn note_connected(&self) -> bool {
        self.is_cut_off.swap(false, AcqRel)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_only_moves_forward_and_only_in_its_term() {
        let (role, leader) = (CurrentRole::default(), LeaderId { term: 7, node_id: 1 });
        role.advance(0, Role::Leading);
        assert_eq!(role.get(), Role::Follower);
        role.elect(leader);
        role.advance(6, Role::Resigning);
        assert_eq!(role.of(leader), Some(Role::Preparing));
        assert_eq!(role.of(LeaderId { node_id: 2, ..leader }), None);
        role.advance(7, Role::Draining);
        role.advance(7, Role::Leading);
        assert_eq!(role.get(), Role::Draining);
        role.depose();
        role.advance(7, Role::Resigning);
        assert_eq!((role.get(), role.of(leader)), (Role::Follower, None));
    }
}
