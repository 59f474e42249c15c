//! Applies the records of an entry. At the leader that has made them, that only releases what has waited
//! for their commit.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use holdfast_engine::context::Context;
use holdfast_engine::effects::Effects;
use holdfast_engine::time::ClockMillis;
use holdfast_raft::runtime::threads::LongWork;
use holdfast_raft::types::LogId;

use super::digest::Digest;
use super::prefetch::{PREFETCHED, prefetch_records};
use super::readers::serve_readers;
use super::run::{GroupState, Run};
use crate::entry::batch::{Decoder, Header, Proposal, Sender};
use crate::entry::record::{Kind, Record, Records, Tracked};
use crate::entry::tickets::Tickets;
use crate::host::Environment;
use crate::state::applied::Applied;
use crate::state::once::{First, Seen};
use crate::state::snapshot::Store;
use crate::state::tenure::Tenure;

/// What the records of an entry change in the position.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reached {
    pub(super) records: u64,
    pub(super) sequence: u64,
    pub(super) floor: ClockMillis,
}

fn unusable(id: LogId, number: u64, why: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!(
        "record {number} in entry {} of the Raft log cannot be applied: {why}",
        id.index
    ))
}

/// Applies the records of one entry.
pub(super) struct RecordApplier<'a> {
    pub(super) node: &'a Environment,
    pub(super) applied: &'a Applied,
    pub(super) snapshots: &'a Arc<Store>,
    pub(super) tickets: &'a Tickets,
    pub(super) effects: &'a mut Effects,
    pub(super) work: &'a mut LongWork,
    /// Whether the entry was applied before, and its effects were delivered then.
    pub(super) is_replay: bool,
}

impl RecordApplier<'_> {
    /// `None` if the records are void: their leader has lost earlier ones.
    pub(super) fn apply_records(
        &mut self,
        (id, header): (LogId, Header),
        bytes: &[u8],
        tenure: Option<&Tenure>,
    ) -> io::Result<Option<Reached>> {
        let before = self.applied.records();
        let records = Records::open(bytes).map_err(|error| unusable(id, before + 1, error))?;
        let mark = records.mark;
        if mark.term != id.leader_id.term || mark.first != before {
            tenure.filter(|of| of.leader.term == mark.term).inspect(|tenure| tenure.close());
            return Ok(None);
        }
        let all = records.all().map_err(|error| unusable(id, before + 1, error))?;
        let sequence = all.iter().map(|record| record.sequence).max().unwrap_or(0);
        let last = before + u64::from(mark.count);
        match tenure {
            Some(tenure) => self.send_held(tenure, last),
            None => {
                for (nth, record) in all.iter().enumerate() {
                    if nth.is_multiple_of(PREFETCHED) {
                        prefetch_records(self.node.engine().keyspace(), &all[nth..]);
                    }
                    self.work.go_on(self.node.stopwatch_us());
                    let applied = self.apply_record((id, header), record);
                    applied.map_err(|error| unusable(id, before + 1 + nth as u64, error))?;
                    self.node.free_garbage(self.effects);
                }
            }
        }
        let mut receipts = self.applied.receipts();
        receipts.note_last_record(mark.term, last);
        if !self.is_replay && self.node.engine().keyspace().group_rules().keeps_receipts {
            receipts.note_records(id.index, &all, self.tickets);
        }
        Ok(Some(Reached { records: last, sequence, floor: mark.floor }))
    }

    /// Sends the messages and events of this leader's records up to `last`.
    fn send_held(&mut self, tenure: &Tenure, last: u64) {
        for mut held in tenure.take_held(last) {
            held.work.into_iter().for_each(|work| work());
            self.deliver_for(held.tracked.as_ref(), |machine| {
                machine.effects.notices.append(&mut held.notices);
            });
        }
    }

    /// Delivers the effects of `change` as those of a tracking client, if it is one.
    fn deliver_for<T>(&mut self, by: Option<&Tracked>, change: impl FnOnce(&mut Self) -> T) -> T {
        let node = self.node;
        let sender = |of: &Tracked| Sender {
            node: of.node,
            client: of.client,
            reads_tracked: of.reads_tracked,
        };
        let by = by.filter(|_| !self.is_replay);
        let Some((client, by)) = by.and_then(|by| Some((node.tracked_client(sender(by))?, by)))
        else {
            return change(self);
        };
        // These are not the client's changes.
        node.deliver(self.effects);
        for command in &by.commands {
            client.runs(&command.iter().map(Bytes::as_ref).collect::<Vec<_>>());
        }
        let changed = change(self);
        client.deliver(self.effects);
        changed
    }

    fn apply_record(
        &mut self,
        (id, header): (LogId, Header),
        record: &Record<'_>,
    ) -> io::Result<()> {
        let notes = record.notes()?;
        if let Some(answers) = &notes.answers {
            self.node.waiters.elsewhere().note_change(answers.ticket);
        }
        match record.kind {
            Kind::Calls => self.deliver_for(notes.tracked.as_ref(), |machine| {
                machine.apply_calls(header, record)
            })?,
            Kind::Phase => self.apply_phase(record)?,
            Kind::Digest => self.compare(id, record.body)?,
        }
        if let Some(tagged) = notes.once {
            let mut once = self.applied.once();
            if matches!(
                once.look(First::of(self.node), &tagged.client, tagged.number, tagged.used),
                Seen::New
            ) {
                once.note(&tagged.client, tagged.number, &tagged.reply, tagged.used);
            }
        }
        if let Some(body) = notes.script.filter(|_| !self.is_replay) {
            self.node.engine().remember_script(&body);
        }
        if let Some(answers) = notes.answers {
            self.tickets.add(&answers, id.index + 1);
        }
        Ok(())
    }

    fn apply_calls(&mut self, header: Header, record: &Record<'_>) -> io::Result<()> {
        if record.body.is_empty() {
            return Ok(());
        }
        let context =
            Context { protocol: header.protocol, ..Context::at(header.stamp, record.sequence) };
        let known = self.effects.notices.len();
        let run = Run::new(self.node, header, self.effects);
        let applied = self.node.engine().apply(record.body, context, &run.host(false), run.effects);
        drop(run);
        applied.map_err(|why| io::Error::other(why.to_string()))?;
        let (waiters, mut ready) = (&self.node.waiters, Vec::new());
        let keyspace = self.node.engine().keyspace();
        if waiters.any() && !self.is_replay && !keyspace.group_rules().waiters_take_turns {
            // The next record may remove what this one has added.
            let notices = self.effects.notices.iter().skip(known);
            notices.for_each(|notice| waiters.add_ready_keys(notice, &mut ready));
            serve_readers(self.node, self.applied, ready);
        }
        Ok(())
    }

    fn apply_phase(&mut self, record: &Record<'_>) -> io::Result<()> {
        let (header, mut decoder) = Decoder::new(record.body)?;
        let Some(Proposal::Across { action, steps, watches }) = decoder.next()? else {
            return Err(io::Error::other("it is damaged"));
        };
        let (node, applied, once) = (self.node, self.applied, &mut *self.applied.once());
        let mut run = Run::new(node, header, self.effects);
        (run.seen, run.rules, run.is_silent) = (decoder.seen, decoder.rules, self.is_replay);
        run.note_sender(decoder.sender);
        let context = run.context(decoder.db, decoder.touch, record.sequence);
        let (snapshots, sender) = (self.snapshots, decoder.sender);
        let state = GroupState { applied, once, directory: None, snapshots, sender };
        run.act(state, action, (&steps, &watches), context)?;
        if let Some(client) = run.client.take() {
            client.deliver(run.effects);
        }
        Ok(())
    }

    fn compare(&mut self, id: LogId, body: &[u8]) -> io::Result<()> {
        let comparisons = &self.applied.comparisons;
        let is_outvoted = id.leader_id.term == comparisons.outvoted_term.load(SeqCst);
        if self.is_replay || is_outvoted || comparisons.differs() || comparisons.is_off.load(SeqCst)
        {
            return Ok(());
        }
        let Some((digest, is_equal)) = Digest::check(body, self.node.engine())? else {
            return Ok(());
        };
        comparisons.count.fetch_add(1, SeqCst);
        if !is_equal {
            tracing::error!(
                "the data of this node differs from the leader's, in shard {} of database {} at entry {}: it \
                 forwards its clients, and takes the leader's snapshot unless a majority has its data. This is \
                 a bug or a fault of the hardware; please report it",
                digest.shard,
                digest.db.0,
                id.index
            );
            self.applied.disturbances.begin_replacement();
            comparisons.differences.fetch_add(1, SeqCst);
            comparisons
                .fingerprint
                .store(digest.sum ^ (id.index << 16 | u64::from(digest.shard)), SeqCst);
            comparisons.differs_in_term.store(id.leader_id.term, SeqCst);
            comparisons.differs_before.store(id.index + 1, SeqCst);
            comparisons.found.notify_one();
        }
        Ok(())
    }
}
