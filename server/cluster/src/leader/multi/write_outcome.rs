//! Finds out what became of the proposals of a node that holds no replica: the leader looks into its log.

use std::cmp::Ordering;
use std::ops::Range;

use holdfast_raft::log::LogStore;
use holdfast_raft::runtime::tasks;
use holdfast_raft::wire::Malformed;
use openraft::EntryPayload;

use crate::entry::batch::{Decoder, Proposal};
use crate::entry::outcome::Refusal;
use crate::entry::record::{Answers, RecordRange, Records};
use crate::entry::tickets::Ticket;
use crate::leader::LeaderHandle;
use crate::protocol::requests::RecordedAnswers;
use crate::state::multi::directory::FIRST_ENTRY;

/// Answers `GetWriteOutcome`.
pub(crate) async fn recorded_answers(
    leader: &LeaderHandle,
    ticket: Ticket,
    from: u64,
) -> Result<RecordedAnswers, Refusal> {
    let replica = leader.replica();
    let log = replica.running().filter(|_| replica.leads()).ok_or(Refusal::NotLeader)?.log.clone();
    match replica.term().cmp(&ticket.term) {
        Ordering::Less => return Err(Refusal::NotLeader),
        Ordering::Equal => drop(leader.executor().revoke(ticket).await?),
        Ordering::Greater => drop(replica.read_barrier().await?),
    }
    let position = replica.applied().position();
    let entries = from.max(FIRST_ENTRY.index + 1)..position.last.map_or(0, |last| last.index + 1);
    let found = tasks::blocking(move || Ok(search(&log, ticket, entries, position.records)));
    Ok(found.await.ok().flatten())
}

/// `records` is the number of valid records up to the end of these entries.
fn search(
    log: &LogStore,
    ticket: Ticket,
    entries: Range<u64>,
    mut records: u64,
) -> RecordedAnswers {
    let (mut next, mut marked) = (entries.start, Vec::new());
    while next < entries.end {
        let read = log.read(next, entries.end).ok()?;
        // What was purged does not matter if it is older than the ticket.
        read.first().filter(|first| {
            first.log_id.index == next || first.log_id.leader_id.term < ticket.term
        })?;
        next = read.last()?.log_id.index + 1;
        for entry in &read {
            if let EntryPayload::Normal(batch) = &entry.payload {
                let found = answers_in(&batch.0, ticket).ok()?;
                marked.extend(found.filter(|(mark, _)| mark.term == entry.log_id.leader_id.term));
            }
        }
    }
    let mut all = Vec::new();
    for (mark, answers) in marked.into_iter().rev() {
        // Otherwise they came after a gap, and are void.
        if mark.first + u64::from(mark.count) == records {
            records = mark.first;
            all.extend(answers.into_iter().rev());
        }
    }
    all.reverse();
    Some((entries.end, all))
}

fn answers_in(
    entry: &[u8],
    ticket: Ticket,
) -> Result<Option<(RecordRange, Vec<Answers>)>, Malformed> {
    let mut decoder = Decoder::new(entry)?.1;
    let records = decoder.records()?.map(Records::open).transpose()?;
    while let Some(item) = decoder.next()? {
        if matches!(item, Proposal::Ticket(other, _) if other == ticket) {
            return Err(Malformed(
                "answer: every member has run the proposals, and none has kept it",
            ));
        }
    }
    let Some(records) = records else { return Ok(None) };
    let mut all = Vec::new();
    for record in records.all()? {
        all.extend(record.notes()?.answers.filter(|answers| answers.ticket == ticket.number));
    }
    Ok(Some((records.mark, all)))
}
