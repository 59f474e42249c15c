//! Finding out what became of proposals whose answer was lost.
//!
//! A node sends its clients' proposals to the leader in groups, each with a [`Ticket`]: a number,
//! and the term of the leader that the group is for. Members run a group only in a log entry of that
//! term. If the leader dies, hangs or is cut off, a later one has a greater term, and once that one
//! has committed an entry, no entry of an earlier term can be committed any more (Raft dissertation,
//! section 3.6). So when this node has applied everything that the later leader had committed, it
//! has either run the group itself and knows the outcomes, or the group will never run and can
//! safely be proposed again. If only the connection was lost, the node has the leader revoke the
//! ticket, and the same holds once it has applied the entry that this takes.
//!
//! The batches of a *sequence* are in flight together, and share one ticket.
//!
//! This is no replicated state: a node remembers only its own tickets that are not answered yet.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{AcqRel, Acquire};

use foldhash::HashMap;
use holdfast_raft::runtime::tasks::random;
use parking_lot::{Mutex, MutexGuard};

use super::outcome::Outcome;
use super::record::Answers;

/// Comes with a group of proposals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    /// Identifies the group. Numbers of different nodes, or of a node before and after a restart,
    /// begin at random places, so that they do not meet.
    pub number: u64,
    /// The term in which the group may run.
    pub term: u64,
}

/// How far the leader has run a sequence.
#[derive(Debug)]
pub(crate) struct SequenceState {
    /// The term in which it may run.
    pub(crate) term: u64,
    /// How many of its commands have run.
    pub(crate) position: u32,
    /// The outcomes of the last ones, which neither a record nor their node is known to have.
    pub(crate) unlogged: Vec<Outcome>,
    /// The bytes of its replies, but for short ones, whose number the pipeline limits.
    pub(crate) replies_len: usize,
    /// The last record that it waits for. If that is lost, its later batches must be sent again too.
    pub(crate) seen: u64,
}

impl SequenceState {
    /// The beginning of one that runs only in this term.
    pub(crate) fn new(term: u64) -> Self {
        Self { term, position: 0, unlogged: Vec::new(), replies_len: 0, seen: 0 }
    }
}

/// What became of a group.
#[derive(Debug, Clone, Default)]
pub(crate) enum WriteOutcome {
    /// This node has not run it.
    #[default]
    Open,
    /// It ran. The outcomes are visible on members that have applied everything below this index. For
    /// a whole entry, the number is its term.
    Ran(u64, Vec<Outcome>),
    /// The log has records of it: the outcomes of its first proposals, visible from this index on. Unless
    /// more records follow, the other proposals have not run.
    Recorded(u64, Vec<Answers>),
    /// The outcomes are lost, whether it ran or not: a snapshot has replaced this node's data, or
    /// this node led, and nobody waited for its answer any more.
    Lost,
}

#[derive(Debug, Default)]
struct Fates {
    /// The number of the first ticket, and how many have been issued from there on.
    issued: Option<(u64, u64)>,
    open: HashMap<u64, WriteOutcome>,
}

/// The tickets of this node that are not answered yet.
#[derive(Debug, Default)]
pub(crate) struct Tickets {
    fates: Mutex<Fates>,
    /// The number of tickets in `fates`. While it is 0, applying an entry takes no lock.
    count: AtomicUsize,
}

/// A ticket. It is forgotten when this is dropped.
#[derive(Debug)]
pub(crate) struct Open {
    tickets: Arc<Tickets>,
    pub(crate) number: u64,
}

impl Tickets {
    fn fates(&self) -> MutexGuard<'_, Fates> {
        self.fates.lock()
    }

    /// A new ticket.
    pub(crate) fn open(self: &Arc<Self>) -> Open {
        let mut fates = self.fates();
        let (first, count) = fates.issued.unwrap_or_else(|| (random(), 0));
        let number = first.wrapping_add(count);
        fates.issued = Some((first, count + 1));
        fates.open.insert(number, WriteOutcome::Open);
        self.count.fetch_add(1, AcqRel);
        Open { tickets: Arc::clone(self), number }
    }

    /// A new ticket for a whole entry, whose number is fit to be its seed.
    pub(crate) fn open_random(self: &Arc<Self>) -> Open {
        let number = random();
        self.fates().open.insert(number, WriteOutcome::Open);
        self.count.fetch_add(1, AcqRel);
        Open { tickets: Arc::clone(self), number }
    }

    /// Whether somebody waits for what has this number.
    pub(crate) fn is_open(&self, number: u64) -> bool {
        self.count.load(Acquire) > 0 && self.fates().open.contains_key(&number)
    }

    /// Whether [`Tickets::open`] has issued this number, even if that was answered since.
    pub(crate) fn has_issued(&self, number: u64) -> bool {
        self.fates().issued.is_some_and(|(first, count)| number.wrapping_sub(first) < count)
    }

    /// Notes that this node runs a group now. Returns whether the outcomes must be passed to
    /// [`Tickets::note`]. They need not if `answers` is set: this node leads and returns them itself.
    pub(crate) fn begin(&self, number: u64, answers: bool) -> bool {
        if self.count.load(Acquire) == 0 {
            return false;
        }
        match self.fates().open.get_mut(&number) {
            Some(fate) if answers => {
                // Until the answer arrives. If it does not, the group must not run again.
                *fate = WriteOutcome::Lost;
                false
            }
            Some(_) => true,
            None => false,
        }
    }

    /// Notes the outcomes of a group that this node has run, unless it was answered meanwhile.
    pub(crate) fn note(&self, number: u64, next: u64, outcomes: Vec<Outcome>) {
        if let Some(fate) = self.fates().open.get_mut(&number) {
            *fate = WriteOutcome::Ran(next, outcomes);
        }
    }

    /// Notes a record of a batch that the leader has run, unless that was answered meanwhile.
    pub(crate) fn add(&self, answers: &Answers, next: u64) {
        if self.count.load(Acquire) == 0 {
            return;
        }
        match self.fates().open.get_mut(&answers.ticket) {
            Some(fate @ WriteOutcome::Open) => {
                *fate = WriteOutcome::Recorded(next, vec![answers.clone()])
            }
            Some(WriteOutcome::Recorded(until, parts)) => {
                *until = next;
                parts.push(answers.clone());
            }
            Some(WriteOutcome::Ran(..) | WriteOutcome::Lost) | None => {}
        }
    }

    /// Notes that this node's data comes from a snapshot now.
    pub(crate) fn lose(&self) {
        for fate in
            self.fates().open.values_mut().filter(|fate| !matches!(fate, WriteOutcome::Ran(..)))
        {
            *fate = WriteOutcome::Lost;
        }
    }
}

impl Open {
    /// Replaces what is known by what the leader has found in its log.
    pub(crate) fn set(&self, outcome: WriteOutcome) {
        self.tickets.fates().open.insert(self.number, outcome);
    }

    /// Forgets the records of a sequence that have only outcomes below this position.
    pub(crate) fn forget_below(&self, position: u32) {
        let mut fates = self.tickets.fates();
        if let Some(WriteOutcome::Recorded(_, parts)) = fates.open.get_mut(&self.number) {
            parts.drain(..parts.partition_point(|part| part.total <= position));
        }
    }

    /// What is known of the group by now.
    pub(crate) fn outcome(&self) -> WriteOutcome {
        self.tickets.fates().open.get(&self.number).cloned().unwrap_or_default()
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        let mut fates = self.tickets.fates();
        fates.open.remove(&self.number);
        self.tickets.count.fetch_sub(1, AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_is_known_until_it_is_answered() {
        let tickets = Arc::<Tickets>::default();
        let (first, second) = (tickets.open(), tickets.open());
        assert_ne!(first.number, second.number);
        assert!(matches!(first.outcome(), WriteOutcome::Open));
        assert!(tickets.begin(first.number, false));
        tickets.note(first.number, 8, Vec::new());
        tickets.lose();
        assert!(matches!(first.outcome(), WriteOutcome::Ran(8, _)));
        assert!(matches!(second.outcome(), WriteOutcome::Lost), "the snapshot may contain it");
        let number = first.number;
        drop(first);
        assert!(!tickets.begin(number, false), "it was answered");
        assert!(!tickets.begin(second.number, true), "the answer goes elsewhere");
        assert!(matches!(second.outcome(), WriteOutcome::Lost), "it ran, so it must not run again");
    }

    #[test]
    fn only_its_own_numbers_count_as_issued() {
        let tickets = Arc::<Tickets>::default();
        assert!(!tickets.has_issued(0));
        tickets.fates().issued = Some((u64::MAX, 0));
        drop((tickets.open(), tickets.open()));
        let around = [u64::MAX - 1, u64::MAX, 0, 1];
        assert_eq!(around.map(|number| tickets.has_issued(number)), [false, true, true, false]);
    }
}
