//! A key with its value and expiry in RDB's format, and the extra data that Holdfast adds.
//!
//! Format: `[EXPIRETIME_MS, i64 LE]? [IDLE or FREQ]? [type] [key] [value]`. AUX fields, which Redis skips, contain
//! what RDB cannot express. One before a run of keys has their forms and, for replicas, their
//! versions. One before a hash has the expiries of its fields.

use std::io::Read;

use super::encode::{encode, encode_hash_with_expiries, kind_of};
use super::form::Form;
use super::sink::{Drain, Sink, Streaming};
use super::source::{DumpError, Source};
use super::{kind, stream};
use crate::access::{SavedUse, Uses};
use crate::record::{Record, Value, feed_of};
use crate::time::{ClockMillis, DateOffset, DbIndex};
use crate::value::Object;
use crate::value::hash::Hash;
use crate::value::lock::{Lock, codec};
use crate::value::mortal::Perishable;
use crate::value::stream::Stream;

/// RDB's opcodes, which begin everything that is not a value. Persisted: never renumber.
pub mod opcode {
    /// Redis 8.12: BLESS protects the next key from eviction.
    pub const NO_EVICT: u8 = 241;
    /// Redis 8.10: the fields that template hashes share.
    pub const HASH_TEMPLATE: u8 = 242;
    /// Redis 8.4: modules' metadata for the next key. Valkey 9: a slot that is being imported.
    pub const KEY_META_OR_SLOT_IMPORT: u8 = 243;
    /// In cluster mode, of Redis 7.4: a slot, how many keys it has and how many of them expire.
    pub const SLOT_INFO: u8 = 244;
    /// Functions of Redis 7.
    pub const FUNCTION2: u8 = 245;
    /// Functions of a preview of Redis 7.
    pub const FUNCTION_PRE_GA: u8 = 246;
    /// Data of a module that belongs to no key.
    pub const MODULE_AUX: u8 = 247;
    /// The idle time of the next key.
    pub const IDLE: u8 = 248;
    /// The access frequency of the next key.
    pub const FREQ: u8 = 249;
    /// A named field about the file.
    pub const AUX: u8 = 250;
    /// How many keys the database has, and how many of them expire.
    pub const RESIZE_DB: u8 = 251;
    /// The expiry of the next key in milliseconds.
    pub const EXPIRE_MS: u8 = 252;
    /// The expiry of the next key in seconds.
    pub const EXPIRE_S: u8 = 253;
    /// The database of the following keys.
    pub const SELECT_DB: u8 = 254;
    /// The end of the file.
    pub const END: u8 = 255;
}

/// The AUX field before a run of keys; see [`Chunk::write`].
pub const AUX_KEYS: &[u8] = b"holdfast-keys";
/// The AUX field before a hash: the number of expiring fields, then each with its expiry as i64 LE.
pub const AUX_FIELD_EXPIRIES: &[u8] = b"holdfast-field-expiries";

/// The AUX field before a set or sorted set: [`AUX_FIELD_EXPIRIES`] for its members.
pub const AUX_MEMBER_EXPIRIES: &[u8] = b"holdfast-member-expiries";

/// The AUX field before a stream: when each consumer last received an entry, as i64 LE.
pub const AUX_ACTIVE_TIMES: &[u8] = b"holdfast-active-times";

/// The AUX field before a stream with delayed messages or with groups that have dead letters.
pub const AUX_STREAM: &[u8] = b"holdfast-stream";

/// The AUX field before a change feed: its encoded rule. For Redis, which skips it, the feed is a stream.
pub const AUX_FEED: &[u8] = b"holdfast-feed";

/// The AUX field of a lock: its version as u64, the length of its key as u32, the key, and the lock
/// as encoded by `value::lock::codec`. Redis has no locks and skips the field.
pub const AUX_LOCK: &[u8] = b"holdfast-lock";

/// Who a snapshot is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// Redis 7.0 can load it. It lacks the versions of keys, because no client has a WATCH when it is loaded.
    Plain,
    /// As `Plain`, but a hash with expiring fields has the type of Redis 7.4, so that Redis keeps the expiries.
    Dump,
    /// It has the versions of keys, which WATCH compares. A replica must decide every later transaction as the leader does.
    Replica,
}

/// A run of keys of one database, encoded.
#[derive(Debug)]
pub struct Chunk {
    /// Their database.
    pub db: DbIndex,
    detail: Detail,
    forms: Vec<u8>,
    versions: Vec<u8>,
    /// Number of locks among the keys. The AUX field has neither their forms nor their versions.
    locks: usize,
    keys: Sink,
    /// Whether this run or an earlier one has a type of Redis 7.4.
    has_field_expiries: bool,
    /// If it is set, each key is preceded by its idle time or frequency.
    pub(crate) uses: Option<Uses>,
}

/// What the AUX field of a run says about a key.
#[derive(Clone, Copy)]
pub(super) enum Label {
    Lock,
    Value { form: Form, version: u64 },
    ExpiringHash { is_compact: bool, version: u64 },
}

impl Label {
    pub(super) fn of(record: &Record) -> Self {
        let version = record.version();
        match (lock_of(record), expiring_hash(record)) {
            (Some(_), _) => Self::Lock,
            (_, Some((hash, _))) => Self::ExpiringHash { is_compact: hash.is_compact(), version },
            _ => Self::Value { form: Form::of_record(record), version },
        }
    }
}

/// Bytes of a version.
const VERSION_LEN: usize = 6;

impl Chunk {
    /// An empty run whose keys are encoded with `sink`.
    #[must_use]
    pub fn new(db: DbIndex, detail: Detail, sink: Sink) -> Self {
        Self {
            db,
            detail,
            forms: Vec::new(),
            versions: Vec::new(),
            locks: 0,
            keys: sink,
            has_field_expiries: false,
            uses: None,
        }
    }

    /// The offset by which its times are written as dates.
    pub(crate) fn date_offset(&self) -> DateOffset {
        self.keys.offset
    }

    pub(super) fn detail(&self) -> Detail {
        self.detail
    }

    /// Whether this run, or one before a call of [`Chunk::clear`], has a type of Redis 7.4.
    pub(crate) fn has_field_expiries(&self) -> bool {
        self.has_field_expiries
    }

    /// Number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.forms.len() + self.locks
    }

    /// Whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes of the encoded keys.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.keys.bytes.len()
    }

    pub(crate) fn is_compressed(&self) -> bool {
        self.keys.compresses()
    }

    /// Adds a key.
    pub fn push(&mut self, record: &Record) {
        self.count(Label::of(record));
        write_record(record, self.detail, self.saved_use(record.access()), &mut self.keys);
    }

    /// What this run says about the use of a key with this access value.
    pub(super) fn saved_use(&self, access: u32) -> Option<SavedUse> {
        self.uses.map(|uses| uses.saved(access))
    }

    /// Adds a key to the run's AUX field.
    pub(super) fn count(&mut self, label: Label) {
        let (form, version) = match label {
            Label::Lock => return self.locks += 1,
            Label::Value { form, version } => (form, version),
            Label::ExpiringHash { is_compact, version } if self.detail == Detail::Dump => {
                self.has_field_expiries = true;
                (if is_compact { Form::SmallHash } else { Form::Natural }, version)
            }
            Label::ExpiringHash { version, .. } => (Form::Natural, version),
        };
        self.forms.push(form as u8);
        if self.detail == Detail::Replica {
            self.versions.extend_from_slice(&version.to_le_bytes()[..VERSION_LEN]);
        }
    }

    /// Gives `put` the bytes of [`Chunk::write`], and then those of `rest`, which are compressed as the keys are.
    pub(crate) fn stream(
        &mut self,
        put: &mut dyn FnMut(&[u8]),
        rest: impl FnOnce(&mut Streaming<'_>),
    ) {
        Sink::plain().stream(put, |out| self.write_aux(out));
        put(&self.keys.bytes);
        self.keys.stream(put, rest);
    }

    /// Adds the keys of another run from the same database.
    pub fn append(&mut self, other: &Self) {
        debug_assert_eq!(self.db, other.db);
        self.locks += other.locks;
        self.has_field_expiries |= other.has_field_expiries;
        self.forms.extend_from_slice(&other.forms);
        self.versions.extend_from_slice(&other.versions);
        self.keys.raw(&other.keys.bytes);
    }

    /// Approximate heap bytes.
    #[must_use]
    pub fn memory_len(&self) -> usize {
        self.keys.bytes.capacity() + self.forms.capacity() + self.versions.capacity()
    }

    /// Writes the run to `out`: the AUX field, then the keys. The field contains the number of keys
    /// without locks, a form for each, and for replicas a version of 6 bytes for each.
    pub fn write(&self, out: &mut Sink) {
        self.write_aux(out);
        out.raw(&self.keys.bytes);
    }

    fn write_aux(&self, out: &mut Sink<impl Drain>) {
        let mut told = Sink::plain();
        told.len(self.forms.len() as u64);
        told.raw(&self.forms);
        told.raw(&self.versions);
        push_aux(AUX_KEYS, &told.bytes, out);
    }

    /// Removes the keys but keeps the memory.
    pub fn clear(&mut self, db: DbIndex) {
        self.db = db;
        self.forms.clear();
        self.versions.clear();
        self.locks = 0;
        self.keys.bytes.clear();
    }
}

fn lock_of(record: &Record) -> Option<Lock<'_>> {
    let Value::Object(object) = record.value() else { return None };
    Lock::of(object)
}

/// The value of a record if it is a hash with expiring fields, and the earliest of their expiries.
pub(super) fn expiring_hash(record: &Record) -> Option<(&Hash, ClockMillis)> {
    let Value::Object(Object::Hash(hash)) = record.value() else { return None };
    Some((hash, hash.expiries()?.first()?))
}

/// Writes a key with its value, its expiry, its use and the AUX fields that precede it.
pub(super) fn write_record(
    record: &Record,
    detail: Detail,
    used: Option<SavedUse>,
    out: &mut Sink<impl Drain>,
) {
    if let Some(lock) = lock_of(record) {
        let mut told = record.version().to_le_bytes().to_vec();
        told.extend_from_slice(&(record.key().len() as u32).to_le_bytes());
        told.extend_from_slice(record.key());
        codec::encode(
            lock,
            record.expires_at().unwrap_or(ClockMillis(i64::MAX)),
            out.offset,
            &mut told,
        );
        return push_aux(AUX_LOCK, &told, out);
    }
    if let Value::Object(Object::Stream(stream)) = record.value() {
        push_active_times(stream, out);
    }
    if detail == Detail::Dump
        && let Some((hash, earliest)) = expiring_hash(record)
    {
        write_lead(record, out);
        write_head(used, kind::HASH_METADATA, record.key(), out);
        return encode_hash_with_expiries(hash, earliest, out);
    }
    push_extras(record, NotDue::Included, out);
    write_lead(record, out);
    write_head(used, kind_of(record), record.key(), out);
    encode(record, out);
}

pub(super) fn push_active_times(stream: &Stream, out: &mut Sink<impl Drain>) {
    if let Some(times) = stream::active_times(stream, out.offset) {
        push_aux(AUX_ACTIVE_TIMES, &times, out);
    }
}

/// Writes what stands between the extras of a value and its head.
pub(super) fn write_lead(record: &Record, out: &mut Sink<impl Drain>) {
    if let Some((_, rule)) = feed_of(record) {
        push_aux(AUX_FEED, &rule.encode(), out);
    }
    if let Some(at) = record.own_expiry() {
        out.byte(opcode::EXPIRE_MS);
        out.time(at);
    }
}

/// Writes what stands right before a value. Some tools accept a use only here, where Redis puts it.
pub(super) fn write_head(used: Option<SavedUse>, kind: u8, key: &[u8], out: &mut Sink<impl Drain>) {
    match used {
        Some(SavedUse::Idle(seconds)) => {
            out.byte(opcode::IDLE);
            out.len(seconds);
        }
        Some(SavedUse::Frequency(counter)) => out.raw(&[opcode::FREQ, counter]),
        None => {}
    }
    out.byte(kind);
    out.string(key);
}

/// Whether the delayed messages of a stream are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NotDue {
    Included,
    /// For replicas, which get each message when it is due.
    Omitted,
}

/// Writes an AUX field with what Redis 7.0 does not know of a value, if there is anything.
pub(super) fn push_extras(record: &Record, not_due: NotDue, out: &mut Sink<impl Drain>) {
    match record.value() {
        Value::Object(Object::Hash(hash)) => {
            if let Some(expiries) = hash.expiries() {
                push_expiries(AUX_FIELD_EXPIRIES, expiries.len(), out, |push| {
                    expiries.iter().for_each(|(field, at)| push(field, at));
                });
            }
        }
        Value::Object(Object::Set(set)) => {
            push_expiries(AUX_MEMBER_EXPIRIES, set.expiring_len(), out, |to| set.each_expiry(to));
        }
        Value::Object(Object::SortedSet(set)) => {
            push_expiries(AUX_MEMBER_EXPIRIES, set.expiring_len(), out, |to| set.each_expiry(to));
        }
        Value::Object(Object::Stream(stream)) => {
            let delayed = stream.delayed.as_deref().filter(|_| not_due == NotDue::Included);
            if stream::has_extras(stream, delayed) {
                begin_aux(AUX_STREAM, out);
                out.string_from(|field| stream::write_extras(stream, delayed, field));
            }
        }
        _ => {}
    }
}

/// Writes an AUX field with `count` names and their expiries, unless there are none.
pub(super) fn push_expiries(
    name: &[u8],
    count: usize,
    out: &mut Sink<impl Drain>,
    each: impl Fn(&mut dyn FnMut(&[u8], ClockMillis)),
) {
    if count == 0 {
        return;
    }
    begin_aux(name, out);
    out.string_from(|field| {
        field.len(count as u64);
        each(&mut |name, at| {
            field.len(name.len() as u64);
            field.raw(name);
            field.time(at);
        });
    });
}

pub(super) fn begin_aux(name: &[u8], out: &mut Sink<impl Drain>) {
    out.byte(opcode::AUX);
    out.string(name);
}

fn push_aux(name: &[u8], value: &[u8], out: &mut Sink<impl Drain>) {
    begin_aux(name, out);
    out.string(value);
}

/// The forms and versions of the following keys, from an [`AUX_KEYS`] field.
#[derive(Debug, Default)]
pub struct Beside {
    forms: std::vec::IntoIter<u8>,
    versions: Option<std::vec::IntoIter<u8>>,
}

impl Beside {
    /// Reads the value of an [`AUX_KEYS`] field.
    ///
    /// # Errors
    /// If it is damaged.
    pub fn read(told: &[u8]) -> Result<Self, DumpError> {
        const BAD: DumpError = DumpError::Damaged("the field holdfast-keys is not valid");
        let mut source = Source::new(told);
        let count = source.length()?;
        let rest = *source.inner();
        let count = usize::try_from(count).ok().filter(|count| *count <= rest.len()).ok_or(BAD)?;
        let (forms, versions) = rest.split_at(count);
        let versions = match versions.len() {
            0 => None,
            len if len == count * VERSION_LEN => Some(Vec::from(versions).into_iter()),
            _ => return Err(BAD),
        };
        Ok(Self { forms: Vec::from(forms).into_iter(), versions })
    }

    /// The form of the next key, if there is one.
    pub fn next_form(&mut self) -> Option<Form> {
        self.forms.next().map(Form::of)
    }

    /// The version of the next key, if there is one.
    pub fn next_version(&mut self) -> Option<u64> {
        let bytes = self.versions.as_mut()?.by_ref().take(VERSION_LEN);
        let mut version = [0; 8];
        let mut len = 0;
        for (place, byte) in version.iter_mut().zip(bytes) {
            *place = byte;
            len += 1;
        }
        (len == VERSION_LEN).then(|| u64::from_le_bytes(version))
    }

    /// Whether all keys of the field have been read.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.forms.len() == 0
    }
}

/// Decodes the lock of an [`AUX_LOCK`] field, and its version.
///
/// # Errors
/// If the field is damaged.
pub fn read_lock(told: &[u8], offset: DateOffset) -> Result<(Record, u64), DumpError> {
    const BAD: DumpError = DumpError::Damaged("the field holdfast-lock is not valid");
    let (version, rest) = told.split_first_chunk::<8>().ok_or(BAD)?;
    let (len, rest) = rest.split_first_chunk::<4>().ok_or(BAD)?;
    let (key, lock) = rest.split_at_checked(u32::from_le_bytes(*len) as usize).ok_or(BAD)?;
    let (object, ends_at) = codec::decode(lock, offset).ok_or(BAD)?;
    Ok((Record::object(key, object, Some(ends_at)), u64::from_le_bytes(*version)))
}

/// Skips a module's data, which describes its own structure.
///
/// # Errors
/// If it is truncated or damaged.
pub fn skip_module_data<R: Read>(source: &mut Source<R>) -> Result<(), DumpError> {
    loop {
        match source.length()? {
            0 => return Ok(()),
            1 | 2 => drop(source.length()?),
            3 => drop(source.array::<4>()?),
            4 => drop(source.array::<8>()?),
            5 => drop(source.string()?),
            _ => return Err(DumpError::Damaged("an unknown part of a module's data")),
        }
    }
}
