//! The record of a change, for the journal and for the log of a cluster.
//!
//! Record: `[now, i64 LE] [number of calls] [call]*`. Call: `[db] [flags] [seed, u64 LE]? [token]?
//! [number of arguments] ([length] [bytes])*`. Numbers have 7 bits per byte, lowest first.
//!
//! A record contains the calls of one command, transaction or script that changed something, with
//! their time and random choices. Replayed in order, they make the same changes. A script is recorded
//! as the calls it made, so a replay needs no Lua interpreter.

use crate::command::Args;
use crate::context::Touch;
use crate::time::{ClockMillis, DbIndex};

/// The call has a seed for its random numbers.
const HAS_SEED: u8 = 1;
/// The call did not count as a use of its keys, which matters for eviction.
const LEAVES_USE: u8 = 2;
/// The call received a fencing token.
const HAS_TOKEN: u8 = 4;
/// See [`Act`]. A journal has these only beside change feeds.
const EXPIRES: u8 = 8;
const EVICTS: u8 = 16;
/// The last argument is what the call has chosen.
const HAS_CHOICE: u8 = 32;
/// See [`Act::FeedEntry`].
const FEEDS: u8 = 64;
/// Only in the log of a cluster: see [`Act::Keeping`] and [`Act::Settlement`].
const KEEPS: u8 = 128;
const SETTLES: u8 = KEEPS | EXPIRES;

/// From this size on, the spare capacity of a vector matters.
const LARGE_LEN: usize = 32 << 20;

/// A script's record is compacted once it has grown by this much, and by half. Smaller ones keep all their
/// calls, and so give the same keyspace events on every member.
const COMPACTION_LEN: usize = 4 << 20;

/// What a call stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Act {
    /// The command in its arguments.
    #[default]
    Command,
    /// The removal of an expired key, which is its only argument.
    Expiry,
    /// The eviction of the key that is its only argument.
    Eviction,
    /// An entry of a change feed: the key of the feed, the 16 bytes of the id, and the fields with their values.
    FeedEntry,
    /// What the record's pop has taken stays as unconfirmed jobs. Its only argument is their key.
    Keeping,
    /// The end of unconfirmed deliveries: their ids, and the number of jobs that went back, with 8 bytes each.
    Settlement,
}

/// One call that changed something.
#[derive(Debug, Clone, Copy)]
pub struct Call<'a> {
    /// The database it ran in.
    pub db: DbIndex,
    /// The seed of its random numbers, if it used any.
    pub seed: Option<u64>,
    /// The fencing token it received.
    pub token: Option<u64>,
    /// Whether it counted as a use of its keys.
    pub touch: Touch,
    /// Its arguments, beginning with the command's name.
    pub args: Args<'a>,
}

/// The recorded calls of a script or transaction.
#[derive(Debug, Default)]
pub struct Changes {
    count: u64,
    bytes: Vec<u8>,
    /// The length of `bytes` after the last compaction.
    compacted_len: usize,
}

impl Changes {
    /// Whether it has no memory to free.
    #[inline]
    pub(crate) fn owns_nothing(&self) -> bool {
        self.bytes.capacity() == 0
    }

    /// Adds a call.
    pub fn push(&mut self, call: &Call<'_>) {
        self.count += 1;
        write_call(call, 0, &mut self.bytes);
    }

    /// Adds a call with what it has chosen, see [`View::note_choice`](crate::keyspace::View::note_choice).
    pub(crate) fn push_chosen(&mut self, call: &Call<'_>, choice: Option<&[u8]>) {
        self.count += 1;
        write_chosen(call, choice, &mut self.bytes);
    }

    /// Adds the removal of a key that no client has asked for.
    pub(crate) fn push_removal(&mut self, act: Act, db: DbIndex, key: &[u8]) {
        self.push_act(if act == Act::Eviction { EVICTS } else { EXPIRES }, db, &[key]);
    }

    /// Adds an [`Act::FeedEntry`].
    pub(crate) fn push_entry(&mut self, db: DbIndex, args: Args<'_>) {
        self.push_act(FEEDS, db, args);
    }

    /// Adds an [`Act::Keeping`].
    pub(crate) fn push_keeping(&mut self, db: DbIndex, key: &[u8]) {
        self.push_act(KEEPS, db, &[key]);
    }

    /// Adds an [`Act::Settlement`].
    pub(crate) fn push_settlement(&mut self, ids: &[u64], returned: u64) {
        let ids: Vec<u8> = ids.iter().flat_map(|id| id.to_le_bytes()).collect();
        self.push_act(SETTLES, DbIndex(0), &[&ids, &returned.to_le_bytes()]);
    }

    fn push_act(&mut self, flags: u8, db: DbIndex, args: Args<'_>) {
        self.count += 1;
        write_call(
            &Call { db, seed: None, token: None, touch: Touch::No, args },
            flags,
            &mut self.bytes,
        );
    }

    /// Adds the calls of `other`.
    pub(crate) fn append(&mut self, other: &Self) {
        self.count += other.count;
        self.bytes.extend_from_slice(&other.bytes);
    }

    /// Gives `visit` each call: its conditions, its arguments without its choice, and its length in bytes.
    pub(crate) fn each<'a>(&'a self, mut visit: impl FnMut(&Facts, &[&'a [u8]], usize)) {
        let mut reader = Reader { now: ClockMillis(0), left: self.count, rest: &self.bytes };
        let mut args = Vec::new();
        for _ in 0..self.count {
            let before = reader.rest;
            let facts = reader
                .read_call(&mut args)
                .expect("Invariant: what is encoded here can be decoded");
            let count = args.len() - usize::from(facts.has_choice);
            visit(&facts, &args[..count], before.len() - reader.rest.len());
        }
    }

    /// Keeps only the calls whose element of `stays` is true.
    pub(crate) fn retain(&mut self, stays: &[bool]) {
        let mut ranges: Vec<std::ops::Range<usize>> = Vec::new();
        let mut flags = stays.iter();
        let mut at = 0;
        self.each(|_, _, len| {
            if flags.next() == Some(&true) {
                match ranges.last_mut() {
                    Some(last) if last.end == at => last.end += len,
                    _ => ranges.push(at..at + len),
                }
            }
            at += len;
        });
        // In place, because fresh pages would cost more than the copy.
        let mut end = 0;
        for range in ranges {
            self.bytes.copy_within(range.clone(), end);
            end += range.len();
        }
        self.bytes.truncate(end);
        self.count = stays.iter().filter(|stays| **stays).count() as u64;
    }

    #[inline]
    pub(crate) fn needs_compaction(&self) -> bool {
        self.bytes.len() - self.compacted_len > COMPACTION_LEN.max(self.compacted_len / 2)
    }

    pub(crate) fn note_compacted(&mut self) {
        self.compacted_len = self.bytes.len();
    }

    pub(crate) fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn memory_len(&self) -> usize {
        self.bytes.capacity()
    }

    /// Whether there are no calls.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Appends the calls to `out` as one record.
    pub fn write(&self, now: ClockMillis, out: &mut Vec<u8>) {
        out.extend_from_slice(&now.0.to_le_bytes());
        write_number(self.count, out);
        if self.bytes.len() > LARGE_LEN {
            // With room for the notes of a log's record, which would otherwise double it.
            out.reserve_exact(self.bytes.len() + LARGE_LEN / 8);
        }
        out.extend_from_slice(&self.bytes);
    }
}

/// Appends a record with a single call to `out`.
pub fn write_single(now: ClockMillis, call: &Call<'_>, choice: Option<&[u8]>, out: &mut Vec<u8>) {
    out.extend_from_slice(&now.0.to_le_bytes());
    write_number(1, out);
    write_chosen(call, choice, out);
}

fn write_chosen(call: &Call<'_>, choice: Option<&[u8]>, out: &mut Vec<u8>) {
    let Some(choice) = choice else { return write_call(call, 0, out) };
    let args = [call.args, &[choice]].concat();
    write_call(&Call { args: &args, seed: None, ..*call }, HAS_CHOICE, out);
}

#[inline]
fn write_number(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn write_call(call: &Call<'_>, mut flags: u8, out: &mut Vec<u8>) {
    /// Enough for a short command, which would otherwise grow a new buffer three times.
    const USUAL_LEN: usize = 256;
    if out.capacity() == 0 {
        *out = Vec::with_capacity(USUAL_LEN);
    }
    write_number(call.db.0.into(), out);
    if call.seed.is_some() {
        flags |= HAS_SEED;
    }
    if call.touch == Touch::No {
        flags |= LEAVES_USE;
    }
    if call.token.is_some() {
        flags |= HAS_TOKEN;
    }
    out.push(flags);
    if let Some(seed) = call.seed {
        out.extend_from_slice(&seed.to_le_bytes());
    }
    if let Some(token) = call.token {
        write_number(token, out);
    }
    write_number(call.args.len() as u64, out);
    for arg in call.args {
        write_number(arg.len() as u64, out);
        out.extend_from_slice(arg);
    }
}

/// The conditions under which a call ran, except for the time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Facts {
    /// What it stands for.
    pub act: Act,
    /// Whether its last argument is what it has chosen.
    pub has_choice: bool,
    /// The database it ran in.
    pub db: DbIndex,
    /// The seed of its random numbers, if it used any.
    pub seed: Option<u64>,
    /// The fencing token it received.
    pub token: Option<u64>,
    /// Whether it counted as a use of its keys.
    pub touch: Touch,
}

/// Reads the calls of a record one by one.
#[derive(Debug)]
pub struct Reader<'a> {
    now: ClockMillis,
    left: u64,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Opens a record; `None` if its header is invalid.
    #[must_use]
    pub fn new(record: &'a [u8]) -> Option<Self> {
        let (now, mut rest) = record.split_first_chunk::<8>()?;
        let left = read_number(&mut rest)?;
        Some(Self { now: ClockMillis(i64::from_le_bytes(*now)), left, rest })
    }

    /// The time at which all its calls ran.
    #[must_use]
    pub fn now(&self) -> ClockMillis {
        self.now
    }

    /// Reads the next call and appends its arguments to `args`; `Ok(None)` at the end.
    ///
    /// # Errors
    /// If the record is damaged.
    #[allow(clippy::result_unit_err)]
    pub fn next_call(&mut self, args: &mut Vec<&'a [u8]>) -> Result<Option<Facts>, ()> {
        if self.left == 0 {
            return if self.rest.is_empty() { Ok(None) } else { Err(()) };
        }
        self.left -= 1;
        self.read_call(args).map(Some).ok_or(())
    }

    fn read_call(&mut self, args: &mut Vec<&'a [u8]>) -> Option<Facts> {
        let db = DbIndex(u16::try_from(read_number(&mut self.rest)?).ok()?);
        let flags = take(&mut self.rest, 1)?[0];
        let act = match flags & (EXPIRES | EVICTS | FEEDS | KEEPS) {
            0 => Act::Command,
            EXPIRES => Act::Expiry,
            EVICTS => Act::Eviction,
            FEEDS if flags & HAS_CHOICE == 0 => Act::FeedEntry,
            KEEPS => Act::Keeping,
            SETTLES if flags & HAS_CHOICE == 0 => Act::Settlement,
            _ => return None,
        };
        let seed = match flags & HAS_SEED {
            0 => None,
            _ => Some(u64::from_le_bytes(*take(&mut self.rest, 8)?.first_chunk()?)),
        };
        let token = match flags & HAS_TOKEN {
            0 => None,
            _ => Some(read_number(&mut self.rest)?),
        };
        let touch = if flags & LEAVES_USE == 0 { Touch::Counts } else { Touch::No };
        args.clear();
        for _ in 0..read_number(&mut self.rest)? {
            let len = usize::try_from(read_number(&mut self.rest)?).ok()?;
            args.push(take(&mut self.rest, len)?);
        }
        if act == Act::FeedEntry && (args.len() < 4 || args.len() % 2 == 1 || args[1].len() != 16) {
            return None;
        }
        if act == Act::Settlement
            && !matches!(args[..], [ids, count] if ids.len() % 8 == 0 && count.len() == 8)
        {
            return None;
        }
        let has_choice = flags & HAS_CHOICE != 0;
        (args.len() > usize::from(has_choice)).then_some(Facts {
            act,
            has_choice,
            db,
            seed,
            token,
            touch,
        })
    }
}

fn take<'a>(rest: &mut &'a [u8], len: usize) -> Option<&'a [u8]> {
    let (taken, after) = rest.split_at_checked(len)?;
    *rest = after;
    Some(taken)
}

fn read_number(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = take(rest, 1)?[0];
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_come_back() {
        let first = Call {
            db: DbIndex(3),
            seed: Some(u64::MAX),
            token: Some(300),
            touch: Touch::No,
            args: &[b"SPOP", b"key", &[7; 300]],
        };
        let second =
            Call { db: DbIndex(0), seed: None, token: None, touch: Touch::Counts, args: &[b"DEL"] };
        let mut changes = Changes::default();
        changes.push(&first);
        changes.push(&second);
        let mut record = Vec::new();
        changes.write(ClockMillis(-5), &mut record);
        let mut reader = Reader::new(&record).expect("a record");
        assert_eq!(reader.now(), ClockMillis(-5));
        let mut args = Vec::new();
        for call in [first, second] {
            let read = reader.next_call(&mut args).expect("it is whole").expect("it is there");
            let Call { db, seed, token, touch, .. } = call;
            assert_eq!(
                read,
                Facts { act: Act::Command, has_choice: false, db, seed, token, touch }
            );
            assert_eq!(args, call.args);
        }
        assert_eq!(reader.next_call(&mut args), Ok(None));
        for cut in 0..record.len() {
            let whole = Reader::new(&record[..cut]).is_some_and(|mut reader| {
                while let Ok(call) = reader.next_call(&mut args) {
                    if call.is_none() {
                        return true;
                    }
                }
                false
            });
            assert!(!whole, "cut at {cut}");
        }
    }
}
