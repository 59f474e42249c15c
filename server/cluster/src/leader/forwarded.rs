//! Runs the sequences that arrive over one link, and holds their answers until the commit.
//!
//! One task runs all batches that have arrived. It is not the one that reads the link, and while batches are left another
//! one stands by. So a long script or a wait holds up only its own client.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use futures_util::FutureExt;
use holdfast_raft::runtime::workers;
use tokio::time::Instant;

use super::LeaderHandle;
use super::sequence::Sequences;
use super::uncommitted::Uncommitted;
use crate::entry::outcome::Refusal;
use crate::entry::tickets::SequenceState;
use crate::protocol::delegate::Delegate;
use crate::protocol::message::SequencedBatch;
use crate::protocol::requests::Executed;
use crate::sync::locked;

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

/// The batches of one ticket that wait for their turns.
struct Queued {
    count: usize,
    since: Instant,
}

struct State {
    arrived: VecDeque<Arrival>,
    /// The connections of which a batch runs, with the batches that have met it.
    running: HashMap<u64, VecDeque<Arrival>>,
    /// The tickets of the batches that have arrived and not run.
    queued: HashMap<u64, Queued>,
    sequences: Sequences,
    /// Whether a task is about to look at `arrived`.
    has_standby: bool,
    /// In the order in which they have run: those that need more than a commit, and the others.
    held: [VecDeque<Answer<Uncommitted>>; 2],
    writer: Option<Waker>,
}

impl State {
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
    state: Mutex<State>,
}

impl Forwarded {
    pub(crate) fn new(leader: &Arc<LeaderHandle>) -> Arc<Self> {
        let state = State {
            arrived: VecDeque::new(),
            running: HashMap::default(),
            queued: HashMap::default(),
            sequences: Sequences::new(),
            has_standby: false,
            held: Default::default(),
            writer: None,
        };
        Arc::new(Self { leader: Arc::clone(leader), state: Mutex::new(state) })
    }

    pub(crate) fn push(self: &Arc<Self>, arrival: Arrival) {
        let mut state = locked(&self.state);
        let first = || Queued { count: 0, since: Instant::now() };
        state.queued.entry(arrival.place.ticket.number).or_insert_with(first).count += 1;
        state.arrived.push_back(arrival);
        self.stand_by(&mut state);
    }

    /// Whether a batch with this ticket is late only because this node is busy, so that its member must not give it up.
    /// It does not say so at once, because a member suspects the batches that were running when their leader died.
    pub(crate) fn is_queued_for_long(&self, ticket: u64) -> bool {
        let long = self.leader.replica().peers().wait_timeout() / 2;
        locked(&self.state).queued.get(&ticket).is_some_and(|queued| queued.since.elapsed() > long)
    }

    fn stand_by(self: &Arc<Self>, state: &mut State) {
        if !state.arrived.is_empty() && !std::mem::replace(&mut state.has_standby, true) {
            workers::spawn_with_clients(Arc::clone(self).run().boxed());
        }
    }

    fn take(self: &Arc<Self>, last: Option<u64>) -> Option<(Arrival, Option<SequenceState>)> {
        let mut state = locked(&self.state);
        state.has_standby &= last.is_some();
        let arrival = state.next(last)?;
        if let Entry::Occupied(mut queued) = state.queued.entry(arrival.place.ticket.number) {
            queued.get_mut().count -= 1;
            if queued.get().count == 0 {
                queued.remove();
            }
        }
        self.stand_by(&mut state);
        let sequence = state.sequences.take(&arrival.place);
        Some((arrival, sequence))
    }

    async fn run(self: Arc<Self>) {
        let mut last = None;
        let mut began = Instant::now();
        while let Some((Arrival { id, place, items, delegate }, mut sequence)) = self.take(last) {
            let result = self.leader.run_forwarded(&items, place.ticket, &mut sequence).await;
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
        let mut state = locked(&self.state);
        if let Some(sequence) = sequence {
            state.sequences.put_back(place, sequence);
        }
        let queue = &mut state.held
            [usize::from(answer.result.as_ref().map_or(true, Uncommitted::needs_only_commit))];
        // A refusal waits for nothing.
        let place = if answer.result.is_ok() { queue.len() } else { 0 };
        queue.insert(place, answer);
        if place == 0 {
            state.writer.take().into_iter().for_each(Waker::wake);
        }
    }

    /// The next answer that may leave this node.
    pub(crate) fn poll_answer(&self, context: &mut Context<'_>) -> Poll<Answer<Executed>> {
        let mut state = locked(&self.state);
        for queue in &mut state.held {
            let polled = match queue.front_mut().map(|answer| &mut answer.result) {
                Some(Ok(ran)) => ran.poll_unpin(context),
                Some(Err(refusal)) => Poll::Ready(Err(refusal.clone())),
                None => continue,
            };
            if let Poll::Ready(outcomes) = polled
                && let Some(Answer { id, delegate, .. }) = queue.pop_front()
            {
                let result = outcomes.map(|outcomes| self.leader.executed(outcomes));
                return Poll::Ready(Answer { id, result, delegate });
            }
        }
        state.writer = Some(context.waker().clone());
        Poll::Pending
    }
}
