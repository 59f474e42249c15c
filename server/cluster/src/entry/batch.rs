//! The proposals of one log entry, as bytes.
//!
//! `version u8 | stamp ms i64 | seed u64 | instruction limit u64 | records? | item*`. For the records see
//! [`super::record`]. An item is one proposal:
//! `kind u8 | db u16 | flags u8 | …`, where `flags` holds flags. Lengths inside items are LEB128.
//! Connections encode their items themselves, so that the proposer only concatenates them. Frozen:
//! logs on disk contain these numbers. What a later release adds needs a new version of the
//! protocol ([`versions`](holdfast_raft::peers::versions)), and is not proposed before entries have that version.

use bytes::Bytes;
use holdfast_engine::CommandError;
use holdfast_engine::command::Args;
use holdfast_engine::context::Touch;
use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::{DbIndex, UnixMillis};
use holdfast_engine::transaction::Watch;
use holdfast_raft::wire::Malformed;

use super::record::{Kind, Mark, Records};
use super::tickets::Ticket;

const HEADER_LEN: usize = 1 + 8 + 8 + 8;

const COMMAND: u8 = 0;
const TRANSACTION: u8 = 1;
const SCRIPT_LOAD: u8 = 2;
const SCRIPT_FLUSH: u8 = 3;
const NEW_MEMBER: u8 = 4;
const ONCE: u8 = 5;
const SETTINGS: u8 = 6;
const USER: u8 = 7;
const SKIP: u8 = 8;
const TICKET: u8 = 9;
const RAISE_TOKENS: u8 = 10;
const RECORDS: u8 = 11;
const ACROSS: u8 = 32;

/// Values that all proposals of an entry share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// The version of the protocol by which every member reads and applies the entry.
    pub protocol: u8,
    /// The leader's clock when it proposed the entry.
    pub stamp: UnixMillis,
    /// Seed of the random numbers that commands draw.
    pub seed: u64,
    /// Maximum number of instructions for a script; 0 for no limit. Part of the entry, because
    /// every replica must stop a script at the same instruction.
    pub instruction_limit: u64,
}

impl Header {
    /// For work that needs only a time.
    pub(crate) fn at(stamp: UnixMillis) -> Self {
        Self { protocol: holdfast_engine::context::PROTOCOL, stamp, seed: 0, instruction_limit: 0 }
    }
}

/// Upper limit on the length of an encoded ticket.
const TICKET_LEN_MAX: usize = 1 + 2 + 1 + 8 + 8 + 5;
/// Offset of the flags in an item, after its kind and database.
const FLAGS_OFFSET: usize = 1 + 2;
/// Flags of a proposal.
const NO_TOUCH: u8 = 1;
const MUST_QUEUE: u8 = 2;
const IS_FULL: u8 = 4;
/// The ACL rules that limit its scripts follow the flags.
const HAS_RULES: u8 = 8;
/// The [`Sender`] follows the rules.
const HAS_SENDER: u8 = 16;
/// The keys that the sender reads are tracked.
const READS_TRACKED: u8 = 32;
/// It comes from the server that the cluster replicates. The [`SourceTime`] follows the sender.
const OF_SOURCE: u8 = 64;
/// Stands for [`SourceTime::Relative`].
const RELATIVE: i64 = i64::MAX;
const ALL_FLAGS: u8 =
    OF_SOURCE | NO_TOUCH | MUST_QUEUE | IS_FULL | HAS_RULES | HAS_SENDER | READS_TRACKED;

/// The client of a proposal, if it uses CLIENT TRACKING. Its own node then knows whose change an
/// entry makes, and what the client reads in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sender {
    /// The node that the client is connected to.
    pub node: u64,
    /// The client's id on that node.
    pub client: u64,
    /// Whether the keys that it reads are tracked.
    pub reads_tracked: bool,
}

/// What the leader saw when it proposed. Every member applies the proposal accordingly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Seen {
    /// Other clients already wait for the lock, so this one must queue.
    pub must_queue: bool,
    /// More memory is in use than `maxmemory` allows.
    pub is_full: bool,
}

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

/// One command of a transaction, with the database that is selected when it runs.
pub type StepArgs<'a> = (DbIndex, &'a [&'a [u8]]);

/// The tag of RAFT.ONCE: the client's name for itself, and the number of the command.
pub type Tag<'a> = (&'a [u8], u64);

fn put_len(out: &mut Vec<u8>, len: usize) {
    let mut left = len as u64;
    while left >= 0x80 {
        out.push(left as u8 | 0x80);
        left >>= 7;
    }
    out.push(left as u8);
}

fn put_args(out: &mut Vec<u8>, args: Args<'_>) {
    put_len(out, args.len());
    for arg in args {
        put_len(out, arg.len());
        out.extend_from_slice(arg);
    }
}

impl Items {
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

    fn begin(&mut self, kind: u8, db: DbIndex, touch: Touch) {
        self.count += 1;
        self.bytes.push(kind);
        self.bytes.extend_from_slice(&db.0.to_le_bytes());
        self.flags_at = self.bytes.len();
        self.bytes.push(if touch == Touch::No { NO_TOUCH } else { 0 });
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

    /// Appends the decision that all members skip the entry at `index`, see [`crate::machine::held`].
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

    /// Reads proposals that another member has encoded, but ignores whether it saw a queue. For
    /// each one, `judge` returns what this node sees, or why it refuses the proposal. Refused
    /// proposals are left out. The returned list has one item per proposal: its error, if it was
    /// refused.
    ///
    /// # Errors
    /// When the bytes are malformed, or contain a proposal that members must not forward.
    pub fn from_member(
        bytes: &[u8],
        mut judge: impl FnMut(&Proposal<'_>, &Decoder<'_>) -> Result<Seen, CommandError>,
    ) -> Result<(Self, Vec<Option<CommandError>>), Malformed> {
        let mut items = Self { bytes: Vec::with_capacity(bytes.len()), ..Self::default() };
        let mut refused = Vec::new();
        let mut decoder = Decoder::over(bytes);
        loop {
            let start = bytes.len() - decoder.rest.len();
            let Some(item) = decoder.next()? else { break };
            if matches!(
                item,
                Proposal::NewMember
                    | Proposal::Skip(_)
                    | Proposal::RaiseTokens(_)
                    | Proposal::Ticket(..)
            ) {
                return Err(Malformed("proposal: members do not pass this on"));
            }
            match judge(&item, &decoder) {
                Ok(seen) => {
                    let end = bytes.len() - decoder.rest.len();
                    items.flags_at = items.bytes.len() + FLAGS_OFFSET;
                    items.bytes.extend_from_slice(&bytes[start..end]);
                    // Only the leader knows who waits. Memory may be full at either of the two.
                    items.bytes[items.flags_at] &= !MUST_QUEUE;
                    items.count += 1;
                    items.note(seen);
                    refused.push(None);
                }
                Err(error) => refused.push(Some(error)),
            }
        }
        Ok((items, refused))
    }
}

/// Encodes an entry that holds `items`. An entry without items only advances the log's time.
#[must_use]
pub fn encode<'a>(header: Header, items: impl Iterator<Item = &'a Items> + Clone) -> Bytes {
    encode_with(header, None, items)
}

/// The calls of each record of an entry, for tools. Everything else in the records is checked too.
///
/// # Errors
/// If any of it is malformed.
pub fn calls_in(entry: &[u8]) -> Result<Vec<&[u8]>, Malformed> {
    let Some(records) = Decoder::new(entry)?.1.records()? else { return Ok(Vec::new()) };
    let records = Records::open(records)?.all()?;
    records.iter().try_for_each(|record| record.notes().map(drop))?;
    Ok(records
        .iter()
        .filter(|record| record.kind == Kind::Calls)
        .map(|record| record.body)
        .collect())
}

/// As [`encode`], with records before the items.
pub(crate) fn encode_with<'a>(
    header: Header,
    records: Option<(Mark, &[Vec<u8>])>,
    items: impl Iterator<Item = &'a Items> + Clone,
) -> Bytes {
    let len: usize = items.clone().map(|items| items.len_bytes() + TICKET_LEN_MAX).sum();
    let records_len = records.map_or(0, |(_, records)| Records::len_of(records));
    let mut out = Vec::with_capacity(HEADER_LEN + len + records_len + TICKET_LEN_MAX);
    out.push(header.protocol);
    out.extend_from_slice(&header.stamp.0.to_le_bytes());
    out.extend_from_slice(&header.seed.to_le_bytes());
    out.extend_from_slice(&header.instruction_limit.to_le_bytes());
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

/// The version of the protocol that an entry has; `None` if it is empty.
#[must_use]
pub fn protocol_of(entry: &[u8]) -> Option<u8> {
    entry.first().copied()
}

/// The seed of an entry; `None` if its header is cut.
pub(crate) fn seed_of(entry: &[u8]) -> Option<u64> {
    Decoder::new(entry).ok().map(|(header, _)| header.seed)
}

/// One proposal, read from an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Proposal<'a> {
    /// A command; its arguments are in the decoder's buffer.
    Command,
    /// A command that runs at most once.
    Once(Tag<'a>),
    /// A transaction.
    Transaction {
        /// Its commands.
        steps: Vec<(DbIndex, Vec<&'a [u8]>)>,
        /// The versions of the watched keys.
        watches: Vec<Watch>,
    },
    /// An action of one of several groups: a split, or a phase of a transaction across groups.
    Across {
        /// The encoded action.
        action: &'a [u8],
        /// The commands of the transaction that run in this group.
        steps: Vec<(DbIndex, Vec<&'a [u8]>)>,
        /// The watched keys of this group.
        watches: Vec<Watch>,
    },
    /// SCRIPT LOAD of this body.
    ScriptLoad(&'a [u8]),
    /// SCRIPT FLUSH.
    ScriptFlush,
    /// A request for the id of a new member.
    NewMember,
    /// A change of settings; names and values are in the decoder's buffer.
    Settings,
    /// A change of a user; its name and rules are in the decoder's buffer.
    User,
    /// The decision that all members skip the entry at this earlier index.
    Skip(u64),
    /// Not a proposal: the ticket of as many proposals that follow.
    Ticket(Ticket, usize),
    /// Later tokens of locks are greater than the last one by more than this.
    RaiseTokens(u64),
}

/// Reads the proposals of an entry, in order.
#[derive(Debug)]
pub struct Decoder<'a> {
    rest: &'a [u8],
    /// The arguments of the last command read.
    pub args: Vec<&'a [u8]>,
    /// The database the last proposal runs in.
    pub db: DbIndex,
    /// Whether the last proposal's access to keys counts as use.
    pub touch: Touch,
    /// What the leader saw when it proposed the last proposal.
    pub seen: Seen,
    /// The ACL rules that limit its scripts.
    pub rules: Option<&'a [u8]>,
    /// Its client, if that uses tracking.
    pub sender: Option<Sender>,
    /// Set if it comes from the server that the cluster replicates.
    pub source: Option<SourceTime>,
}

impl<'a> Decoder<'a> {
    /// Starts to read an entry.
    ///
    /// # Errors
    /// When the header is cut.
    pub fn new(bytes: &'a [u8]) -> Result<(Header, Self), Malformed> {
        let (head, rest) =
            bytes.split_first_chunk::<HEADER_LEN>().ok_or(Malformed("batch header"))?;
        let word = |at: usize| {
            let mut word = [0; 8];
            word.copy_from_slice(&head[at..at + 8]);
            u64::from_le_bytes(word)
        };
        let header = Header {
            protocol: head[0],
            stamp: UnixMillis(word(1) as i64),
            seed: word(9),
            instruction_limit: word(17),
        };
        Ok((header, Self::over(rest)))
    }

    /// Starts to read proposals that have no header.
    pub(crate) fn over(rest: &'a [u8]) -> Self {
        let (db, touch, seen) = (DbIndex(0), Touch::Counts, Seen::default());
        Self { rest, args: Vec::new(), db, touch, seen, rules: None, sender: None, source: None }
    }

    /// Reads the records of an entry, which come before its proposals.
    pub(crate) fn records(&mut self) -> Result<Option<&'a [u8]>, Malformed> {
        let Some(rest) = self.rest.strip_prefix(&[RECORDS]) else { return Ok(None) };
        self.rest = rest;
        let len = self.len()?;
        self.take(len).map(Some)
    }

    /// The bytes of the proposals that have not been read.
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], Malformed> {
        let (head, rest) = self.rest.split_at_checked(len).ok_or(Malformed("batch"))?;
        self.rest = rest;
        Ok(head)
    }

    fn u8(&mut self) -> Result<u8, Malformed> {
        Ok(self.take(1)?[0])
    }

    fn u64(&mut self) -> Result<u64, Malformed> {
        let mut number = [0; 8];
        number.copy_from_slice(self.take(8)?);
        Ok(u64::from_le_bytes(number))
    }

    fn db(&mut self) -> Result<DbIndex, Malformed> {
        let bytes = self.take(2)?;
        Ok(DbIndex(u16::from_le_bytes([bytes[0], bytes[1]])))
    }

    fn len(&mut self) -> Result<usize, Malformed> {
        let mut value = 0u64;
        for shift in (0..35).step_by(7) {
            let byte = self.u8()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return usize::try_from(value).map_err(|_| Malformed("length"));
            }
        }
        Err(Malformed("length"))
    }

    /// Reads the number of elements that follow, each of at least one byte.
    fn count(&mut self) -> Result<usize, Malformed> {
        let count = self.len()?;
        if count > self.rest.len() { Err(Malformed("count")) } else { Ok(count) }
    }

    fn read_args(&mut self, args: &mut Vec<&'a [u8]>) -> Result<(), Malformed> {
        let count = self.count()?;
        if count == 0 {
            return Err(Malformed("command"));
        }
        for _ in 0..count {
            let len = self.len()?;
            args.push(self.take(len)?);
        }
        Ok(())
    }

    /// The next proposal; `None` after the last.
    ///
    /// # Errors
    /// When the bytes are malformed.
    #[expect(clippy::should_implement_trait, reason = "it lends out its buffer of arguments")]
    pub fn next(&mut self) -> Result<Option<Proposal<'a>>, Malformed> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let kind = self.u8()?;
        self.db = self.db()?;
        let flags = self.u8()?;
        if flags & !ALL_FLAGS != 0 {
            return Err(Malformed("flags"));
        }
        self.touch = if flags & NO_TOUCH == 0 { Touch::Counts } else { Touch::No };
        self.seen = Seen { must_queue: flags & MUST_QUEUE != 0, is_full: flags & IS_FULL != 0 };
        self.rules = match flags & HAS_RULES {
            0 => None,
            _ => {
                let len = self.len()?;
                Some(self.take(len)?)
            }
        };
        self.sender = match flags & HAS_SENDER {
            0 => None,
            _ => {
                let (node, client) = (self.u64()?, self.u64()?);
                Some(Sender { node, client, reads_tracked: flags & READS_TRACKED != 0 })
            }
        };
        self.source = match flags & OF_SOURCE {
            0 => None,
            _ => Some(match self.u64()? as i64 {
                RELATIVE => SourceTime::Relative,
                ms => SourceTime::After(UnixMillis(ms)),
            }),
        };
        let item = match kind {
            COMMAND => {
                self.command()?;
                Proposal::Command
            }
            ONCE => {
                let len = self.len()?;
                let client = self.take(len)?;
                let number = self.u64()?;
                self.command()?;
                Proposal::Once((client, number))
            }
            TRANSACTION => self.transaction(None)?,
            ACROSS => {
                let len = self.len()?;
                let action = self.take(len)?;
                self.transaction(Some(action))?
            }
            SCRIPT_LOAD => {
                let len = self.len()?;
                Proposal::ScriptLoad(self.take(len)?)
            }
            SCRIPT_FLUSH => Proposal::ScriptFlush,
            NEW_MEMBER => Proposal::NewMember,
            SETTINGS => {
                self.command()?;
                Proposal::Settings
            }
            USER => {
                self.command()?;
                Proposal::User
            }
            SKIP => Proposal::Skip(self.u64()?),
            TICKET => {
                let ticket = Ticket { number: self.u64()?, term: self.u64()? };
                Proposal::Ticket(ticket, self.len()?)
            }
            RAISE_TOKENS => Proposal::RaiseTokens(self.u64()?),
            _ => return Err(Malformed("proposal")),
        };
        Ok(Some(item))
    }

    fn command(&mut self) -> Result<(), Malformed> {
        let mut args = std::mem::take(&mut self.args);
        args.clear();
        let read = self.read_args(&mut args);
        self.args = args;
        read
    }

    fn transaction(&mut self, action: Option<&'a [u8]>) -> Result<Proposal<'a>, Malformed> {
        let mut watches = Vec::new();
        for _ in 0..self.count()? {
            let db = self.db()?;
            let version = self.u64()?;
            let len = self.len()?;
            let key = self.take(len)?.to_vec();
            watches.push(Watch { db, key, version });
        }
        let mut steps = Vec::new();
        for _ in 0..self.count()? {
            let db = self.db()?;
            let mut args = Vec::new();
            self.read_args(&mut args)?;
            steps.push((db, args));
        }
        Ok(match action {
            None => Proposal::Transaction { steps, watches },
            Some(action) => Proposal::Across { action, steps, watches },
        })
    }
}

#[cfg(test)]
mod tests;
