//! Reads an RDB file of Holdfast, Redis or Valkey into a keyspace.

use std::io::Read;

use holdfast_engine::access::SavedUse;
use holdfast_engine::context::PROTOCOL;
use holdfast_engine::dump::record::{
    AUX_KEYS, AUX_LOCK, Beside, opcode, read_lock, skip_module_data,
};
use holdfast_engine::dump::{
    Decoded, DumpError, Extras, Fit, RDB_VERSION_VALKEY, Source, Writer, kind, known, read_template,
};
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::{Keyspace, Marks};
use holdfast_engine::record::Record;
use holdfast_engine::script::{Collision, add_library};
use holdfast_engine::time::{ClockMillis, Date, DateOffset, DbIndex};
use holdfast_engine::value::{Object, integer_text};

use super::dates::WritersDates;
use super::fields::{
    AUX_DATE_OFFSET, AUX_JOB_DEADLINES, AUX_LOCKS, AUX_MARKS, AUX_PLACEMENT, AUX_UNCONFIRMED,
    COMPRESSED_MAGIC, MAGIC, VALKEY_MAGIC,
};
use super::input::Input;
use super::loaded::Loaded;

/// What to do with keys that have expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expired {
    /// Omit them.
    Dropped,
    /// Load them, because the journal or Raft log that follows was written while they existed.
    Kept,
}

/// Options for reading a file.
#[derive(Debug, Clone, Copy)]
pub struct ReadOptions {
    /// The current time, which decides whether a key has expired.
    pub now: ClockMillis,
    /// What to do with keys that have expired.
    pub expired: Expired,
    /// Whether to replace existing keys and function libraries. Otherwise they are an error.
    pub merge: bool,
    /// Whether to omit the keys of modules. Otherwise they are an error.
    pub skips_modules: bool,
    /// Whether the writer is the source of this replica. Its locks and delayed messages stay there.
    pub is_of_source: bool,
    /// Whether the keyspace takes the writer's offset of dates, and so gets the very times that the writer had.
    /// Otherwise it converts the file's dates by its own offset.
    pub continues_clock: bool,
    /// Whether to read only the fields about the file, which precede its first database.
    pub stops_at_keys: bool,
}

impl ReadOptions {
    /// Reads everything into an empty keyspace.
    #[must_use]
    pub fn new(now: ClockMillis, expired: Expired) -> Self {
        Self {
            now,
            expired,
            merge: false,
            skips_modules: false,
            is_of_source: false,
            continues_clock: false,
            stops_at_keys: false,
        }
    }

    /// Reads the snapshot with which a journal or a Raft log begins, whose records have the writer's times.
    #[must_use]
    pub fn before_records(now: ClockMillis) -> Self {
        Self { continues_clock: true, ..Self::new(now, Expired::Kept) }
    }
}

/// What [`read_picked`] does with a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pick {
    /// Load it.
    Load,
    /// Go on without it.
    Skip,
    /// Leave the rest of the file unread and unchecked.
    Stop,
}

type Picker<'a> = &'a mut dyn FnMut(DbIndex, &Record) -> Pick;

/// Why a file could not be read.
#[derive(Debug, thiserror::Error)]
#[error("at byte {offset}{}: {reason}", at_key(.key.as_deref(), *.db))]
pub struct RdbError {
    /// Number of bytes read before the error.
    pub offset: u64,
    /// The key whose value could not be read. It is `None` if the cause is anything else.
    pub key: Option<Vec<u8>>,
    /// The database of that key.
    pub db: DbIndex,
    /// What is wrong.
    pub reason: String,
}

fn at_key(key: Option<&[u8]>, db: DbIndex) -> String {
    key.map(|key| format!(", at key {}", named(key, db))).unwrap_or_default()
}

/// A key for the operator, who may have another of that name in database 0.
fn named(key: &[u8], db: DbIndex) -> String {
    /// In a damaged file, any amount of data can pass for a name.
    const SHOWN_LEN_MAX: usize = 1024;
    let name = match key.split_at_checked(SHOWN_LEN_MAX) {
        Some((shown, [_, ..])) => format!("'{}'...", shown.escape_ascii()),
        _ => format!("'{}'", key.escape_ascii()),
    };
    if db.0 == 0 { name } else { format!("{name} in database {}", db.0) }
}

/// Reads a file into `keyspace`. Calls `progress` periodically with the number of bytes read and
/// the result so far.
///
/// # Errors
/// When the input is not an RDB file, is truncated or damaged, or needs a feature that is missing
/// here. The keys before the error stay in the keyspace.
pub fn read<R: Read>(
    keyspace: &Keyspace,
    mut input: R,
    options: ReadOptions,
    mut progress: impl FnMut(u64, &Loaded),
) -> Result<Loaded, RdbError> {
    read_any(keyspace, &mut input, options, None, &mut progress)
}

/// As [`read`], for a file that may not fit into memory: only the picked keys stay there.
///
/// # Errors
/// As [`read`].
pub fn read_picked<'a, R: Read>(
    keyspace: &'a Keyspace,
    mut input: R,
    options: ReadOptions,
    pick: Picker<'a>,
) -> Result<Loaded, RdbError> {
    read_any(keyspace, &mut input, options, Some(pick), &mut |_, _| {})
}

/// Not generic, so that the decoders are compiled once. The input is buffered here.
fn read_any<'a>(
    keyspace: &'a Keyspace,
    input: &mut dyn Read,
    options: ReadOptions,
    pick: Option<Picker<'a>>,
    mut progress: &mut dyn FnMut(u64, &Loaded),
) -> Result<Loaded, RdbError> {
    let mut reader = Reader {
        keyspace,
        options,
        pick,
        source: Source::new(Input::new(input)),
        loaded: Loaded::default(),
        beside: Beside::default(),
        extras: Extras::default(),
        offset: keyspace.date_offset(),
        db: DbIndex(0),
        key: None,
        saved_use: None,
        saved_on: None,
        marks: Vec::new(),
    };
    match reader.run(&mut progress) {
        Ok(()) => {
            if options.continues_clock {
                let highest = WritersDates::of(&reader.loaded.aux).highest_offset;
                keyspace.set_highest_date_offset(highest);
            }
            if reader.loaded.same_placement {
                reader.marks.iter().for_each(|marks| keyspace.set_marks(marks));
            }
            Ok(reader.loaded)
        }
        Err(error) => Err(RdbError {
            offset: reader.source.inner().offset(),
            key: reader.key,
            db: reader.db,
            reason: match error {
                Failure::Dump(error) => error.to_string(),
                Failure::Told(reason) => reason,
                Failure::Stopped => return Ok(reader.loaded),
            },
        }),
    }
}

enum Failure {
    Dump(DumpError),
    Told(String),
    /// By [`Pick::Stop`] or [`ReadOptions::stops_at_keys`].
    Stopped,
}

impl From<DumpError> for Failure {
    fn from(error: DumpError) -> Self {
        Self::Dump(error)
    }
}

struct Reader<'a, R> {
    keyspace: &'a Keyspace,
    options: ReadOptions,
    pick: Option<Picker<'a>>,
    source: Source<Input<R>>,
    loaded: Loaded,
    beside: Beside,
    extras: Extras,
    /// By which the dates of the file become times.
    offset: DateOffset,
    db: DbIndex,
    /// The key being read.
    key: Option<Vec<u8>>,
    /// What the file says about the use of that key.
    saved_use: Option<SavedUse>,
    /// When the file was begun.
    saved_on: Option<Date>,
    marks: Vec<Marks>,
}

impl<R: Read> Reader<'_, R> {
    fn run(&mut self, progress: &mut impl FnMut(u64, &Loaded)) -> Result<(), Failure> {
        /// Report progress once per this many keys.
        const KEYS_PER_TELL: u64 = 1024;
        let version = self.header()?;
        self.note_writers_offset(DateOffset::NONE);
        let mut expires_at = None;
        let mut blessed = 0u64;
        loop {
            // The last key is not to blame for what follows it.
            self.key = None;
            match self.source.byte()? {
                opcode::END => break,
                opcode::SELECT_DB if self.options.stops_at_keys => return Err(Failure::Stopped),
                opcode::SELECT_DB => self.select()?,
                opcode::RESIZE_DB => {
                    let keys = self.source.length()?;
                    if self.pick.is_none() {
                        self.keyspace.reserve(self.db, keys);
                    }
                    self.source.length()?;
                }
                opcode::EXPIRE_MS => expires_at = Some(self.source.time()?),
                opcode::EXPIRE_S => {
                    let seconds = i32::from_le_bytes(self.source.array()?);
                    expires_at = Some(self.offset.time(Date(i64::from(seconds) * 1000)));
                }
                opcode::IDLE => self.saved_use = Some(SavedUse::Idle(self.source.length()?)),
                opcode::FREQ => self.saved_use = Some(SavedUse::Frequency(self.source.byte()?)),
                opcode::AUX => self.aux()?,
                opcode::FUNCTION2 => {
                    let code = self.source.string()?;
                    self.read_library(&code)?;
                }
                opcode::FUNCTION_PRE_GA => {
                    return Err(Failure::Told(
                        "it contains functions in the format of a Redis 7 preview".to_owned(),
                    ));
                }
                opcode::MODULE_AUX => {
                    let module = self.source.length()?;
                    self.source.length()?;
                    self.source.length()?;
                    skip_module_data(&mut self.source)?;
                    let name = module_name(module);
                    self.lose(&format!("data of the module '{name}', which is not here"));
                }
                opcode::SLOT_INFO => {
                    // A slot and its numbers of keys, by which Redis preallocates tables.
                    for _ in 0..3 {
                        self.source.length()?;
                    }
                }
                opcode::KEY_META_OR_SLOT_IMPORT => self.skip_mark_243()?,
                opcode::HASH_TEMPLATE if self.source.writer() == Writer::Redis => {
                    read_template(&mut self.source)?;
                }
                opcode::NO_EVICT if self.source.writer() == Writer::Redis => blessed += 1,
                kind::MODULE => {
                    expires_at = None;
                    self.skip_key_of_module()?;
                }
                kind => {
                    self.read_key(kind, expires_at.take())?;
                    self.saved_use = None;
                    if self.loaded.keys.is_multiple_of(KEYS_PER_TELL) {
                        progress(self.source.inner().offset(), &self.loaded);
                    }
                }
            }
        }
        if blessed > 0 {
            self.loaded.lost.push(format!(
                "the protection from eviction that BLESS gave to {blessed} of its keys: use \
                 'evictable-keys' instead"
            ));
        }
        self.loaded.body_len = self.source.inner().offset() - 1;
        if version >= 5 {
            let counted = self.source.inner().checksum();
            let told = u64::from_le_bytes(self.source.array()?);
            // 0 means that the file was written without a checksum.
            if told != 0 && told != counted {
                return Err(Failure::Told(format!(
                    "the checksum is {counted:016x} where the file says {told:016x}: it was \
                     damaged after it was written"
                )));
            }
        }
        progress(self.source.inner().offset(), &self.loaded);
        Ok(())
    }

    fn note_writers_offset(&mut self, offset: DateOffset) {
        if self.options.continues_clock {
            self.keyspace.set_date_offset(offset);
            self.offset = offset;
        }
        self.source.set_dates(self.offset);
    }

    fn skip_key_of_module(&mut self) -> Result<(), Failure> {
        let key = named(self.key.insert(self.source.string()?), self.db);
        let name = module_name(self.source.length()?);
        if !self.options.skips_modules {
            return Err(Failure::Told(format!(
                "it holds a value of a module, of the type '{name}', which is not supported: set \
                 'rdb-skip-modules yes' to go on without such keys"
            )));
        }
        skip_module_data(&mut self.source)?;
        self.lose(&format!("the key {key}, of the module type '{name}'"));
        Ok(())
    }

    /// Skips the data of opcode 243, which Redis and Valkey use for different things.
    fn skip_mark_243(&mut self) -> Result<(), Failure> {
        let count = match self.source.writer() {
            Writer::Redis => {
                let count = self.source.length()?;
                for _ in 0..count {
                    self.source.array::<4>()?;
                    skip_module_data(&mut self.source)?;
                }
                self.lose("a key's metadata from an unsupported module");
                return Ok(());
            }
            Writer::Valkey => {
                self.source.string()?;
                self.source.length()?
            }
        };
        for _ in 0..count {
            self.source.length()?;
            self.source.length()?;
        }
        self.lose("the state of unfinished slot migrations");
        Ok(())
    }

    /// Loads a function library. This runs its code, which registers the functions.
    fn read_library(&mut self, code: &[u8]) -> Result<(), Failure> {
        let collision = if self.options.merge { Collision::Replaces } else { Collision::Refused };
        let mut libraries = (*self.keyspace.libraries()).clone();
        let limits = self.keyspace.limits();
        match add_library((limits, PROTOCOL), &mut libraries, code, collision, &Alone) {
            Ok(_) => {
                self.keyspace.set_libraries(libraries);
                Ok(())
            }
            Err(error) => Err(Failure::Told(format!("a library of functions: {error}"))),
        }
    }

    fn header(&mut self) -> Result<u16, Failure> {
        let header: [u8; 9] = self.source.array()?;
        let number = |digits: &[u8]| std::str::from_utf8(digits).ok()?.parse::<u16>().ok();
        let (digits, versions, writer) = match (
            header.strip_prefix(MAGIC),
            header.strip_prefix(VALKEY_MAGIC),
        ) {
            (Some(digits), _) => (digits, 1..=RDB_VERSION_VALKEY - 1, Writer::Redis),
            (_, Some(digits)) => (digits, RDB_VERSION_VALKEY..=999, Writer::Valkey),
            _ if header.starts_with(COMPRESSED_MAGIC) => {
                return Err(Failure::Told(
                    "Valkey has compressed it with LZ4 or Zstandard, which is not supported. At the \
                     source, set 'rdbcompression yes', and send SAVE or BGREWRITEAOF"
                        .to_owned(),
                ));
            }
            _ => {
                return Err(Failure::Told(
                    "it begins with neither REDIS nor VALKEY: no RDB file".to_owned(),
                ));
            }
        };
        self.source.set_writer(writer);
        // Later versions are accepted: their additions have unknown type numbers or opcodes.
        match number(digits).filter(|version| versions.contains(version)) {
            Some(version) => Ok(version),
            None => Err(Failure::Told(format!(
                "its version is {}, which is unknown here",
                digits.escape_ascii()
            ))),
        }
    }

    fn select(&mut self) -> Result<(), Failure> {
        let index = self.source.length()?;
        let databases = self.keyspace.databases();
        self.db = match u16::try_from(index) {
            Ok(index) if index < databases => DbIndex(index),
            _ => {
                return Err(Failure::Told(format!(
                    "it holds database {index} and there are {databases}: raise 'databases'"
                )));
            }
        };
        Ok(())
    }

    fn aux(&mut self) -> Result<(), Failure> {
        let name = self.source.string()?;
        if Extras::includes(&name) {
            return Ok(self.extras.read(name, &mut self.source)?);
        }
        let value = self.source.string()?;
        match &name[..] {
            AUX_KEYS => self.beside = Beside::read(&value)?,
            AUX_DATE_OFFSET => {
                let offset = integer_text(&value)
                    .ok_or(DumpError::Damaged("the field holdfast-date-offset is not valid"))?;
                self.note_writers_offset(DateOffset(offset));
                self.loaded.aux.push((name, value));
            }
            AUX_LOCK => self.read_lock(&value)?,
            AUX_PLACEMENT => {
                self.loaded.same_placement = value == self.keyspace.placement().to_le_bytes();
            }
            AUX_MARKS => {
                let (head, marks) = value
                    .split_first_chunk::<4>()
                    .ok_or(DumpError::Damaged("the field holdfast-marks is not valid"))?;
                let (marks, _) = marks.as_chunks::<8>();
                self.marks.push(Marks {
                    db: DbIndex(u16::from_le_bytes([head[0], head[1]])),
                    shard: u16::from_le_bytes([head[2], head[3]]),
                    marks: marks.iter().map(|mark| u64::from_le_bytes(*mark)).collect(),
                });
            }
            // The source sends those that it puts back.
            AUX_UNCONFIRMED if self.options.is_of_source => {}
            AUX_UNCONFIRMED => {
                let restored =
                    self.keyspace.unconfirmed().restore(&value, self.keyspace.databases());
                restored.ok_or(DumpError::Damaged(
                    "the field holdfast-unconfirmed is not valid, or needs more 'databases'",
                ))?;
            }
            AUX_JOB_DEADLINES => {
                let restored = self.keyspace.unconfirmed().restore_deadlines(&value, self.offset);
                restored
                    .ok_or(DumpError::Damaged("the field holdfast-job-deadlines is not valid"))?;
            }
            AUX_LOCKS => {
                self.keyspace
                    .locks()
                    .restore(&value, self.offset)
                    .ok_or(DumpError::Damaged("the field holdfast-locks is not valid"))?;
            }
            _ => {
                if name == b"valkey-ver" {
                    self.source.set_writer(Writer::Valkey);
                }
                if name == b"ctime" {
                    self.saved_on =
                        integer_text(&value).map(|unix_s| Date(unix_s.saturating_mul(1000)));
                }
                self.loaded.aux.push((name, value));
            }
        }
        Ok(())
    }

    fn read_key(&mut self, kind: u8, expires_at: Option<ClockMillis>) -> Result<(), Failure> {
        /// Maximum number of corrections listed, because a file may need any number.
        const LISTED_MAX: usize = 1000;
        if let Err(error) = known(kind, self.source.writer()) {
            // Every type is followed by its key, but a mark can be followed by anything.
            if let DumpError::UnknownType(_) = error {
                self.key = self.source.string().ok();
            }
            return Err(error.into());
        }
        let key = self.key.insert(self.source.string()?);
        let fit = match self.beside.next_form() {
            Some(form) => Fit::As(form),
            None => Fit::By(self.keyspace.limits()),
        };
        let version = self.beside.next_version().unwrap_or(0);
        let mut value = match self.extras.decode(kind, &mut self.source, fit) {
            Ok(value) => value,
            Err(DumpError::Empty) => {
                let what = format!("the key {}, an empty collection", named(key, self.db));
                self.lose(&what);
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        };
        for what in self.source.take_corrected() {
            if self.loaded.corrected.len() < LISTED_MAX {
                self.loaded.corrected.push(format!("the key {}: {what}", named(key, self.db)));
            }
        }
        if self.options.is_of_source
            && let Decoded::Object(Object::Stream(stream)) = &mut value
        {
            // The source sends the entries of its change feeds, which are ordinary streams here.
            stream.feed = None;
            let due = stream.last_due().map(|due| self.offset.date(due));
            self.loaded.left_messages_due = self.loaded.left_messages_due.max(due);
            self.loaded.left_at_source += stream.delayed.take().map_or(0, |all| all.len() as u64);
        }
        let record = value.into_record(key, expires_at);
        self.take(record, version)
    }

    fn read_lock(&mut self, told: &[u8]) -> Result<(), Failure> {
        let (record, version) = read_lock(told, self.offset)?;
        if self.options.is_of_source {
            self.loaded.left_at_source += 1;
            let end = record.expires_at().map(|end| self.offset.date(end));
            self.loaded.left_locks_end = self.loaded.left_locks_end.max(end);
            return Ok(());
        }
        self.key = Some(record.key().to_vec());
        self.take(record, version)
    }

    fn take(&mut self, record: Record, version: u64) -> Result<(), Failure> {
        if self.options.expired == Expired::Dropped && record.is_expired(self.options.now) {
            self.loaded.expired += 1;
            return Ok(());
        }
        match self.pick.as_mut().map_or(Pick::Load, |pick| pick(self.db, &record)) {
            Pick::Load => {}
            Pick::Skip => {
                self.loaded.skipped += 1;
                return Ok(());
            }
            Pick::Stop => return Err(Failure::Stopped),
        }
        let access =
            self.saved_use.and_then(|saved| saved.access(self.keyspace.limits(), self.saved_at()));
        let new = self.keyspace.load(self.db, record, version, access, self.options.now);
        if !new && !self.options.merge {
            return Err(Failure::Told("the key occurs twice".to_owned()));
        }
        self.loaded.keys += 1;
        Ok(())
    }

    /// The time from which idle times count back. The keys that later records write must look more recent.
    fn saved_at(&self) -> ClockMillis {
        /// The writer's clock may have been behind wall time, and a use in the future would count as very old.
        const MARGIN_MS: i64 = 2000;
        match self.saved_on {
            Some(date) if self.options.continues_clock => {
                ClockMillis(self.offset.time(date).0.saturating_sub(MARGIN_MS))
            }
            _ => self.options.now,
        }
    }

    fn lose(&mut self, what: &str) {
        /// Maximum number of losses listed, because a file may have any number.
        const LISTED_MAX: usize = 1000;
        if self.loaded.lost.len() < LISTED_MAX {
            self.loaded.lost.push(what.to_owned());
        }
    }
}

/// Decodes a module's name: nine characters of 6 bits each, followed by 10 bits of version.
fn module_name(id: u64) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    (0..9).map(|nth| char::from(LETTERS[(id >> (10 + 6 * (8 - nth)) & 63) as usize])).collect()
}
