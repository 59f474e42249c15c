//! Writes proposals and entries.

use bytes::Bytes;
use holdfast_engine::command::Args;
use holdfast_engine::context::Touch;
use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::DbIndex;
use holdfast_engine::transaction::Watch;

use super::decode::Decoder;
use super::layout::{
    ACROSS, COMMAND, FLAGS_OFFSET, HAS_RULES, HAS_SENDER, HEADER_LEN, Header, IS_FULL, LAG,
    MUST_QUEUE, NEW_MEMBER, NO_TOUCH, OF_SOURCE, ONCE, RAISE_TOKENS, READS_TRACKED, RECORDS,
    RELATIVE, SCRIPT_FLUSH, SCRIPT_LOAD, SETTINGS, SKIP, Seen, Sender, StepArgs, TICKET,
    TICKET_LEN_MAX, TRANSACTION, Tag, USER,
};
use crate::entry::record::{RecordRange, Records};
use crate::entry::tickets::Ticket;

/// Proposals on their way to the log, in order.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Items {
    bytes: Vec<u8>,
    count: usize,
    /// Offset of the last proposal's flags.
    flags_at: usize,
    /// The ACL rules that limit the scripts of the next proposal.
    rules: Option<Vec<u8>>,
    /// The sender of the next proposal.
    sender: Option<Sender>,
    /// Set if the further proposals come from the server that the cluster replicates.
    source: Option<SourceTime>,
    /// The ticket of all of them.
    ticket: Option<Ticket>,
}

fn put_len(out: &mut Vec<u8>, len: usize) {
    let mut left = len as u64;
    while left >= 0x80 {
        out.push(left as u8 | 0x80);
        left >>= 7;
    }
    out.push(left as u8);
}

#[inline(always)]
fn put_args(out: &mut Vec<u8>, args: Args<'_>) {
    put_len(out, args.len());
    for arg in args {
        put_len(out, arg.len());
        out.extend_from_slice(arg);
    }
}

impl Items {
    /// The proposals after the first `count`.
    #[must_use]
    pub fn after(&self, count: usize) -> Self {
        let mut decoder = Decoder::over(&self.bytes);
        (0..count).for_each(|_| drop(decoder.next()));
        Self::from_parts(decoder.rest().to_vec(), self.count - count)
    }

    /// Appends those of `other`.
    pub(crate) fn extend(&mut self, other: &Self) {
        self.bytes.extend_from_slice(&other.bytes);
        self.count += other.count;
    }

    /// The number of proposals.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count
    }

    /// The encoded proposals.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Their length in bytes.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    #[inline]
    fn begin(&mut self, kind: u8, db: DbIndex, touch: Touch) {
        let [db_low, db_high] = db.0.to_le_bytes();
        let flags = if touch == Touch::No { NO_TOUCH } else { 0 };
        self.count += 1;
        self.flags_at = self.bytes.len() + FLAGS_OFFSET;
        self.bytes.extend_from_slice(&[kind, db_low, db_high, flags]);
        if self.rules.is_some() || self.sender.is_some() || self.source.is_some() {
            self.put_origin();
        }
    }

    /// Appends what few proposals have: ACL rules, a tracking client, or the time of a source.
    #[inline(never)]
    fn put_origin(&mut self) {
        if let Some(rules) = self.rules.take() {
            self.bytes[self.flags_at] |= HAS_RULES;
            put_len(&mut self.bytes, rules.len());
            self.bytes.extend_from_slice(&rules);
        }
        if let Some(sender) = self.sender.take() {
            self.bytes[self.flags_at] |= HAS_SENDER;
            self.bytes[self.flags_at] |= if sender.reads_tracked { READS_TRACKED } else { 0 };
            self.bytes.extend_from_slice(&sender.node.to_le_bytes());
            self.bytes.extend_from_slice(&sender.client.to_le_bytes());
        }
        if let Some(source) = self.source {
            self.bytes[self.flags_at] |= OF_SOURCE;
            let ms = if let SourceTime::After(at) = source { at.0 } else { RELATIVE };
            self.bytes.extend_from_slice(&ms.to_le_bytes());
        }
    }

    /// No proposals yet. All that follow come from the server that the cluster replicates.
    #[must_use]
    pub fn of_source(time: SourceTime) -> Self {
        Self { source: Some(time), ..Self::default() }
    }

    /// Limits what the scripts of the next proposal may call, by a user's ACL rules.
    pub fn bind(&mut self, rules: Option<Vec<u8>>) {
        self.rules = rules;
    }

    /// Sets the sender of the next proposal.
    pub fn sent_by(&mut self, sender: Option<Sender>) {
        self.sender = sender;
    }

    /// Adds to the last proposal what the leader saw.
    pub fn note(&mut self, seen: Seen) {
        let Some(flags) = self.bytes.get_mut(self.flags_at) else { return };
        *flags |= if seen.must_queue { MUST_QUEUE } else { 0 };
        *flags |= if seen.is_full { IS_FULL } else { 0 };
    }

    /// Appends a command.
    pub fn command(&mut self, db: DbIndex, touch: Touch, args: Args<'_>) {
        /// More than the head of a proposal, or the length of an argument, usually takes.
        const FRAMING_LEN: usize = 5;
        self.bytes.reserve(args.iter().fold(FRAMING_LEN, |len, arg| len + FRAMING_LEN + arg.len()));
        self.begin(COMMAND, db, touch);
        put_args(&mut self.bytes, args);
    }

    /// Appends a command that a client of `user` has tagged with a number. It runs at most once.
    ///
    /// The client is identified by the user's name, a zero byte, and the client's own name. User
    /// names contain no zero byte, so nobody can get the reply to another user's command.
    pub fn once(
        &mut self,
        (db, touch): (DbIndex, Touch),
        user: &[u8],
        (client, number): Tag<'_>,
        args: Args<'_>,
    ) {
        self.begin(ONCE, db, touch);
        put_len(&mut self.bytes, user.len() + 1 + client.len());
        self.bytes.extend_from_slice(user);
        self.bytes.push(0);
        self.bytes.extend_from_slice(client);
        self.bytes.extend_from_slice(&number.to_le_bytes());
        put_args(&mut self.bytes, args);
    }

    /// Appends a transaction, with the versions of the watched keys.
    pub fn transaction(
        &mut self,
        db: DbIndex,
        touch: Touch,
        steps: &[StepArgs<'_>],
        watches: &[Watch],
    ) {
        self.begin(TRANSACTION, db, touch);
        self.put_steps(steps, watches);
    }

    /// Appends an encoded action of one of several groups, with the steps and watches that it is about.
    pub(crate) fn across(
        &mut self,
        touch: Touch,
        action: &[u8],
        steps: &[StepArgs<'_>],
        watches: &[Watch],
    ) {
        self.begin(ACROSS, DbIndex(0), touch);
        put_len(&mut self.bytes, action.len());
        self.bytes.extend_from_slice(action);
        self.put_steps(steps, watches);
    }

    fn put_steps(&mut self, steps: &[StepArgs<'_>], watches: &[Watch]) {
        put_len(&mut self.bytes, watches.len());
        for watch in watches {
            self.bytes.extend_from_slice(&watch.db.0.to_le_bytes());
            self.bytes.extend_from_slice(&watch.version.to_le_bytes());
            put_len(&mut self.bytes, watch.key.len());
            self.bytes.extend_from_slice(&watch.key);
        }
        put_len(&mut self.bytes, steps.len());
        for (db, args) in steps {
            self.bytes.extend_from_slice(&db.0.to_le_bytes());
            put_args(&mut self.bytes, args);
        }
    }

    /// Appends a SCRIPT LOAD.
    pub fn script_load(&mut self, body: &[u8]) {
        self.begin(SCRIPT_LOAD, DbIndex(0), Touch::No);
        put_len(&mut self.bytes, body.len());
        self.bytes.extend_from_slice(body);
    }

    /// Appends a SCRIPT FLUSH.
    pub fn script_flush(&mut self) {
        self.begin(SCRIPT_FLUSH, DbIndex(0), Touch::No);
    }

    /// Appends a change of settings that all members share. `pairs` alternates names and values.
    pub fn settings(&mut self, pairs: Args<'_>) {
        self.begin(SETTINGS, DbIndex(0), Touch::No);
        put_args(&mut self.bytes, pairs);
    }

    /// Appends a change of a user: its name, then its new rules as in ACL SETUSER. Without rules
    /// the user is removed.
    pub fn user(&mut self, name_and_rules: Args<'_>) {
        self.begin(USER, DbIndex(0), Touch::No);
        put_args(&mut self.bytes, name_and_rules);
    }

    /// Appends a request for the id of a new member.
    pub fn new_member(&mut self) {
        self.begin(NEW_MEMBER, DbIndex(0), Touch::No);
    }

    /// Appends the decision that all members skip the entry at `index`, see `machine::held`.
    pub fn skip(&mut self, index: u64) {
        self.begin(SKIP, DbIndex(0), Touch::No);
        self.bytes.extend_from_slice(&index.to_le_bytes());
    }

    /// Appends a gap of `by` in the tokens of locks, see [`crate::membership::disaster`].
    pub fn raise_tokens(&mut self, by: u64) {
        self.begin(RAISE_TOKENS, DbIndex(0), Touch::No);
        self.bytes.extend_from_slice(&by.to_le_bytes());
    }

    /// Creates `count` proposals from their encoded form.
    #[must_use]
    pub fn from_parts(bytes: Vec<u8>, count: usize) -> Self {
        Self { bytes, count, ..Self::default() }
    }

    /// The ticket that the proposals share, if they have one.
    pub(crate) fn ticket(&self) -> Option<Ticket> {
        self.ticket
    }

    /// Sets the ticket that the proposals share.
    #[must_use]
    pub fn with_ticket(self, ticket: Ticket) -> Self {
        Self { ticket: Some(ticket), ..self }
    }

    /// The encoded proposals, as they are sent to another member.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Appends an encoded proposal, with what the leader has seen.
    pub(crate) fn append(&mut self, proposal: &[u8], seen: Seen) {
        self.flags_at = self.bytes.len() + FLAGS_OFFSET;
        self.bytes.extend_from_slice(proposal);
        self.bytes[self.flags_at] &= !(MUST_QUEUE | IS_FULL);
        self.count += 1;
        self.note(seen);
    }
}

/// Encodes an entry that holds `items`. An entry without items only advances the log's time.
#[must_use]
pub fn encode<'a>(header: Header, items: impl Iterator<Item = &'a Items> + Clone) -> Bytes {
    encode_with(header, None, items)
}

/// As [`encode`], with records before the items.
pub(crate) fn encode_with<'a>(
    header: Header,
    records: Option<(RecordRange, &[Vec<u8>])>,
    items: impl Iterator<Item = &'a Items> + Clone,
) -> Bytes {
    let len: usize = items.clone().map(|items| items.len_bytes() + TICKET_LEN_MAX).sum();
    let records_len = records.map_or(0, |(_, records)| Records::len_of(records));
    let mut out = Vec::with_capacity(HEADER_LEN + len + records_len + TICKET_LEN_MAX);
    out.push(header.protocol);
    out.extend_from_slice(&header.stamp.0.to_le_bytes());
    out.extend_from_slice(&header.seed.to_le_bytes());
    out.extend_from_slice(&header.instruction_limit.to_le_bytes());
    if let Some(lag_ms) = header.lag_ms {
        out.push(LAG);
        out.extend_from_slice(&lag_ms.to_le_bytes());
    }
    if let Some((mark, records)) = records {
        out.push(RECORDS);
        put_len(&mut out, records_len);
        Records::put(mark, records, &mut out);
    }
    for items in items {
        if let Some(ticket) = items.ticket {
            out.extend_from_slice(&[TICKET, 0, 0, 0]);
            out.extend_from_slice(&ticket.number.to_le_bytes());
            out.extend_from_slice(&ticket.term.to_le_bytes());
            put_len(&mut out, items.count);
        }
        out.extend_from_slice(&items.bytes);
    }
    out.into()
}
