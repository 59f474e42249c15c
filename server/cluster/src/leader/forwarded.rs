//! Runs the sequences that arrive over one link, and holds their answers until the commit.
//!
//! One task runs all batches that have arrived. It is not the one that reads the link, and while batches are left another
//! one stands by. So a long script or a wait holds up only its own client.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use futures_util::FutureExt;
use holdfast_raft::runtime::workers;
use holdfast_raft::types::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::queued::QueuedBatches;
use super::sequence::Sequences;
use super::uncommitted::Uncommitted;
use super::{LeaderHandle, slow};
use crate::entry::outcome::{Outcome, Refusal};
use crate::entry::tickets::SequenceState;
use crate::protocol::delegate::Delegate;
use crate::protocol::message::SequencedBatch;
use crate::protocol::requests::Executed;

/// A task lets the others of its worker run after this time. They may be those of Raft.
const TURN_MAX: Duration = Duration::from_millis(1);

/// A batch of a sequence.
pub(crate) struct Arrival {
    /// The id of its request.
    pub(crate) id: u64,
    pub(crate) place: SequencedBatch,
    pub(crate) items: Bytes,
    /// How its only command waits, if it finds nothing.
    pub(crate) delegate: Option<Box<Delegate>>,
}

/// The answer to an [`Arrival`].
pub(crate) struct Answer<T> {
    pub(crate) id: u64,
    pub(crate) result: Result<T, Refusal>,
    pub(crate) delegate: Option<Box<Delegate>>,
}

impl Answer<Uncommitted> {
    fn needs_only_commit(&self) -> bool {
        self.result.as_ref().map_or(true, Uncommitted::needs_only_commit)
    }

    /// A refusal waits for nothing.
    fn awaited_record(&self) -> u64 {
        self.result.as_ref().map_or(0, Uncommitted::awaited_record)
    }
}

/// Removes the first answer of a queue, if it may leave.
fn pop_ready(
    queue: &mut VecDeque<Answer<Uncommitted>>,
    context: &mut Context<'_>,
) -> Option<Answer<Vec<Outcome>>> {
    let polled = match &mut queue.front_mut()?.result {
        Ok(ran) => ran.poll_unpin(context),
        Err(refusal) => Poll::Ready(Err(refusal.clone())),
    };
    let Poll::Ready(result) = polled else { return None };
    queue.pop_front().map(|Answer { id, delegate, .. }| Answer { id, result, delegate })
}

struct State {
    arrived: VecDeque<Arrival>,
    /// The connections of which a batch runs, with the batches that have met it.
    running: HashMap<u64, VecDeque<Arrival>>,
    sequences: Sequences,
    /// Whether a task is about to look at `arrived`.
    has_standby: bool,
    /// The answers that need more than a commit, in the order in which they have run.
    unconfirmed: VecDeque<Answer<Uncommitted>>,
    /// The others, in the order of the records that they wait for, so that none waits behind a later commit.
    uncommitted: VecDeque<Answer<Uncommitted>>,
    writer: Option<Waker>,
}

impl State {
    /// Queues an answer. Returns whether it is the first of its queue.
    fn enqueue(&mut self, answer: Answer<Uncommitted>) -> bool {
        if !answer.needs_only_commit() {
            self.unconfirmed.push_back(answer);
            return self.unconfirmed.len() == 1;
        }
        let is_before =
            |other: &Answer<Uncommitted>| other.awaited_record() <= answer.awaited_record();
        let place = if self.uncommitted.back().is_none_or(is_before) {
            self.uncommitted.len()
        } else {
            self.uncommitted.partition_point(is_before)
        };
        self.uncommitted.insert(place, answer);
        place == 0
    }

    fn next_answer(&mut self, context: &mut Context<'_>) -> Option<Answer<Vec<Outcome>>> {
        loop {
            if let Some(answer) = pop_ready(&mut self.unconfirmed, context) {
                return Some(answer);
            }
            if self.unconfirmed.front().is_some_and(Answer::needs_only_commit)
                && let Some(confirmed) = self.unconfirmed.pop_front()
            {
                self.enqueue(confirmed);
            } else {
                return pop_ready(&mut self.uncommitted, context);
            }
        }
    }

    /// The next batch that may run, for a task that has just run one of the connection `last`.
    fn next(&mut self, last: Option<u64>) -> Option<Arrival> {
        if let Some(connection) = last
            && let Entry::Occupied(mut behind) = self.running.entry(connection)
        {
            match behind.get_mut().pop_front() {
                Some(next) => return Some(next),
                None => drop(behind.remove()),
            }
        }
        loop {
            let next = self.arrived.pop_front()?;
            match self.running.entry(next.place.connection) {
                Entry::Occupied(behind) => behind.into_mut().push_back(next),
                Entry::Vacant(free) => {
                    free.insert(VecDeque::new());
                    return Some(next);
                }
            }
        }
    }
}

/// The batches that one link has brought, from their arrival until their answers may leave.
pub(crate) struct Forwarded {
    leader: Arc<LeaderHandle>,
    /// The member at the other end.
    from: NodeId,
    queued: Arc<QueuedBatches>,
    state: Mutex<State>,
}

impl Forwarded {
    pub(crate) fn new(leader: &Arc<LeaderHandle>, from: NodeId) -> Arc<Self> {
        let state = State {
            arrived: VecDeque::new(),
            running: HashMap::default(),
            sequences: Sequences::new(),
            has_standby: false,
            unconfirmed: VecDeque::new(),
            uncommitted: VecDeque::new(),
            writer: None,
        };
        Arc::new(Self {
            leader: Arc::clone(leader),
            from,
            queued: Arc::default(),
            state: Mutex::new(state),
        })
    }

    pub(crate) fn push(self: &Arc<Self>, arrival: Arrival) {
        self.queued.note_arrived(arrival.place.ticket);
        let mut state = self.state.lock();
        state.arrived.push_back(arrival);
        self.stand_by(&mut state);
    }

    /// The batches of this link that have not run.
    pub(crate) fn queued(&self) -> &Arc<QueuedBatches> {
        &self.queued
    }

    fn stand_by(self: &Arc<Self>, state: &mut State) {
        if !state.arrived.is_empty() && !std::mem::replace(&mut state.has_standby, true) {
            workers::spawn_with_clients(Arc::clone(self).run().boxed());
        }
    }

    fn take(self: &Arc<Self>, last: Option<u64>) -> Option<(Arrival, Option<SequenceState>)> {
        let mut state = self.state.lock();
        state.has_standby &= last.is_some();
        let arrival = state.next(last)?;
        self.stand_by(&mut state);
        let sequence = state.sequences.take(&arrival.place);
        Some((arrival, sequence))
    }

    async fn run(self: Arc<Self>) {
        let mut last = None;
        let mut began = Instant::now();
        while let Some((Arrival { id, place, items, delegate }, mut sequence)) = self.take(last) {
            let result = self.leader.run_forwarded(&items, place.ticket, &mut sequence).await;
            if let Ok(ran) = &result {
                slow::report(self.leader.replica().env(), self.from, &items, ran.outcomes());
            }
            self.hold(Answer { id, result, delegate }, &place, sequence);
            last = Some(place.connection);
            if began.elapsed() > TURN_MAX {
                tokio::task::yield_now().await;
                began = Instant::now();
            }
        }
    }

    fn hold(
        &self,
        answer: Answer<Uncommitted>,
        place: &SequencedBatch,
        sequence: Option<SequenceState>,
    ) {
        self.queued.note_run(place.ticket);
        let mut state = self.state.lock();
        if let Some(sequence) = sequence {
            state.sequences.put_back(place, sequence);
        }
        if state.enqueue(answer) {
            state.writer.take().into_iter().for_each(Waker::wake);
        }
    }

    /// The next answer that may leave this node.
    pub(crate) fn poll_answer(&self, context: &mut Context<'_>) -> Poll<Answer<Executed>> {
        let mut state = self.state.lock();
        if let Some(Answer { id, result, delegate }) = state.next_answer(context) {
            let result = result.map(|outcomes| self.leader.executed(outcomes));
            return Poll::Ready(Answer { id, result, delegate });
        }
        state.writer = Some(context.waker().clone());
        Poll::Pending
    }
}
