//! Which outcomes of a forwarded batch go into the log, for a node that loses the leader's reply.
//!
//! A record has the outcome of its own command, and those of the commands since the ticket's previous record. These
//! have changed nothing, but cannot run again, because they would see the record.

use holdfast_engine::CommandError;

use crate::entry::batch::{DecodedBatch, Item, Proposal};
use crate::entry::codec::Wire;
use crate::entry::outage_errors::REPLY_LOST;
use crate::entry::outcome::{Outcome, Refusal};
use crate::entry::record::Answers;

/// Limit on the outcomes in one record, which may be the only copy of a job. If the leader's reply is lost, a longer one
/// is unknown.
const ANSWERS_LEN_MAX: usize = 64 << 20;
/// Limit on an outcome that its client can read again, so that the log grows with changes and not with reads.
const READ_LEN_MAX: usize = 1024;
/// Enough for one short outcome.
const USUAL_LEN: usize = 64;
/// Their reply is a value that stays where it is.
const READS_THAT_WRITE: [&[u8]; 2] = [b"getex", b"hgetex"];

/// What the log keeps of the outcome of a command without a record.
pub(crate) fn of_unchanged(outcome: &Outcome) -> Outcome {
    if outcome.weight() > READ_LEN_MAX { REPLY_LOST.into() } else { outcome.clone() }
}

/// Appends the outcome of the command that has made the record.
fn put_of_changed(out: &mut Vec<u8>, item: &Item<'_>, outcome: &Outcome) {
    let is_read = || {
        item.proposal == Proposal::Command
            && READS_THAT_WRITE.iter().any(|name| item.args[0].eq_ignore_ascii_case(name))
    };
    let len = outcome.weight();
    if out.len() + len > ANSWERS_LEN_MAX || len > READ_LEN_MAX && is_read() {
        Outcome::from(CommandError::from(Refusal::Unknown)).put(out);
    } else {
        outcome.put(out);
    }
}

/// The answers in the record of the last command of a batch that has an outcome. The first `logged` outcomes are in
/// earlier records.
pub(crate) fn of_record(
    ticket: u64,
    batch: &DecodedBatch<'_>,
    outcomes: &[Outcome],
    logged: usize,
) -> Answers {
    let (last, unchanged) = outcomes[logged..].split_last().expect("Invariant: a command has run");
    let inherited = batch.sequence.as_ref().filter(|_| logged == 0);
    let (inherited, mut encoded) =
        (inherited.map_or(&[][..], |state| &state.unlogged), Vec::with_capacity(USUAL_LEN));
    inherited.iter().for_each(|outcome| outcome.put(&mut encoded));
    unchanged.iter().for_each(|outcome| of_unchanged(outcome).put(&mut encoded));
    put_of_changed(&mut encoded, &batch.items[outcomes.len() - 1], last);
    let total = match &batch.sequence {
        Some(state) => state.position.saturating_add(outcomes.len() as u32),
        None => batch.items.len() as u32,
    };
    let count = (inherited.len() + unchanged.len() + 1) as u32;
    Answers { ticket, total, count, encoded: encoded.into() }
}
