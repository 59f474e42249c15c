//! Runs the batches of a connection in their order, although none waits for the commit of another.
//!
//! Invariant: a batch of a sequence runs only after all commands before it have run, in the same tenure. So nothing
//! overtakes a command that was refused, was not executed, or has blocked.

use std::time::Duration;

use foldhash::HashMap;
use tokio::time::Instant;

use super::execute::SpeculativeResult;
use crate::entry::outcome::Outcome;
use crate::entry::tickets::{SequenceState, Ticket};
use crate::machine::answers;
use crate::protocol::message::SequencedBatch;

/// A sequence of another member is forgotten after one to two times this without a batch. Its next one is refused.
const IDLE_LIMIT: Duration = Duration::from_secs(10);

/// Replies of this many bytes on average never end a sequence, however long it lasts.
const SHORT_REPLY_LEN: usize = 8 << 10;

/// The state after a batch of `count` commands, unless one of them is not over. Only a batch with a ticket needs its
/// outcomes in the log.
pub(super) fn advance(
    mut state: SequenceState,
    ticket: Option<Ticket>,
    ran: &SpeculativeResult,
    count: usize,
) -> Option<SequenceState> {
    if ran.fatal.is_some()
        || ran.outcomes.len() != count
        || !ran.outcomes.iter().all(Outcome::is_over)
    {
        return None;
    }
    state.position = state.position.checked_add(u32::try_from(count).ok()?)?;
    state.replies_len = ran.replies_len.saturating_sub(count * SHORT_REPLY_LEN);
    state.seen = ran.seen;
    if ticket.is_some() {
        let logged = ran.records.last().map_or(0, |(_, outcomes)| *outcomes);
        if !ran.records.is_empty() {
            state.unlogged.clear();
        }
        state.unlogged.extend(ran.outcomes[logged..].iter().map(answers::of_unchanged));
    }
    Some(state)
}

/// The sequences that arrive over one link, by the connection of their client.
pub(crate) struct Sequences {
    recent: HashMap<u64, (Ticket, SequenceState)>,
    earlier: HashMap<u64, (Ticket, SequenceState)>,
    recent_since: Instant,
}

impl Sequences {
    pub(crate) fn new() -> Self {
        Self {
            recent: HashMap::default(),
            earlier: HashMap::default(),
            recent_since: Instant::now(),
        }
    }

    /// The state in which a batch may run. Its sequence is broken unless [`Self::put_back`] follows.
    pub(crate) fn take(&mut self, batch: &SequencedBatch) -> Option<SequenceState> {
        let &SequencedBatch { ticket, connection, first, answered } = batch;
        if self.recent_since.elapsed() >= IDLE_LIMIT {
            (self.earlier, self.recent_since) = (std::mem::take(&mut self.recent), Instant::now());
        }
        let mut state =
            match self.recent.remove(&connection).or_else(|| self.earlier.remove(&connection)) {
                _ if first == 0 => SequenceState::new(ticket.term),
                Some((known, state)) if known == ticket && state.position == first => state,
                _ => return None,
            };
        let unanswered = first.saturating_sub(answered) as usize;
        state.unlogged.drain(..state.unlogged.len().saturating_sub(unanswered));
        Some(state)
    }

    /// Keeps the state after a batch.
    pub(crate) fn put_back(&mut self, batch: &SequencedBatch, state: SequenceState) {
        self.recent.insert(batch.connection, (batch.ticket, state));
    }
}

#[cfg(test)]
mod tests {
    use holdfast_engine::Reply;

    use super::*;

    fn batch(number: u64, first: u32, answered: u32) -> SequencedBatch {
        let ticket = Ticket { number, term: 3 };
        SequencedBatch { ticket, connection: 1, first, answered }
    }

    /// Runs a batch of two commands without a record. Returns how many outcomes it has inherited.
    fn run(sequences: &mut Sequences, batch: &SequencedBatch) -> Option<usize> {
        let state = sequences.take(batch)?;
        let inherited = state.unlogged.len();
        let ran = SpeculativeResult {
            outcomes: vec![Reply::Nil.into(); 2],
            ..SpeculativeResult::default()
        };
        sequences.put_back(batch, advance(state, Some(batch.ticket), &ran, 2)?);
        Some(inherited)
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_runs_only_right_after_its_predecessor() {
        let sequences = &mut Sequences::new();
        assert_eq!(run(sequences, &batch(7, 0, 0)), Some(0));
        assert_eq!(run(sequences, &batch(7, 2, 0)), Some(2));
        assert_eq!(run(sequences, &batch(7, 4, 3)), Some(1), "its node has the others");
        assert_eq!(run(sequences, &batch(7, 8, 3)), None, "one is missing");
        assert_eq!(run(sequences, &batch(7, 6, 3)), None, "the sequence is broken");
        assert_eq!(run(sequences, &batch(8, 0, 0)), Some(0));
        assert_eq!(run(sequences, &batch(9, 2, 0)), None, "another ticket");
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_sequence_is_forgotten() {
        let sequences = &mut Sequences::new();
        assert_eq!(run(sequences, &batch(7, 0, 0)), Some(0));
        for _ in 0..2 {
            tokio::time::sleep(IDLE_LIMIT).await;
            run(sequences, &SequencedBatch { connection: 2, ..batch(8, 0, 0) });
        }
        assert_eq!(sequences.recent.len() + sequences.earlier.len(), 1);
        assert_eq!(run(sequences, &batch(7, 2, 2)), None);
    }
}
