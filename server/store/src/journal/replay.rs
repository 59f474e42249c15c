//! Replays the journal: its base snapshot, then every record of its logs in order.

use std::fs::File;
use std::io::{self, BufReader};
use std::path::PathBuf;

use holdfast_engine::context::{Context, PROTOCOL, rules};
use holdfast_engine::dump::journal::{Act, Facts, Reader};
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::{Command, Handler};
use holdfast_engine::host::Alone;
use holdfast_engine::time::{ClockMillis, DateOffset};

use super::frame::{Fault, FrameReader, records};
use super::log_file::LogFile;
use super::manifest::{Location, Manifest};
use super::origin::Origin;
use super::repair::cut_off;
use crate::files;
use crate::rdb::{self, Loaded, ReadOptions, WritersDates};

/// A record with this time contains settings, each as `name value`, instead of changes. They are
/// the size limits of compact encodings from here on, because encodings and the blocks of a stream
/// depend on them.
pub const SETTINGS_RECORD: ClockMillis = ClockMillis(i64::MIN);

/// In such a record, this name has the offset of dates from here on.
pub const DATE_OFFSET: &str = "date-offset";

/// In such a record, this name has a time that the clock has reached. Expiries leave no other trace.
pub const CLOCK: &str = "clock";

/// In such a record, this name has the version of the protocol by whose rules the calls from here on have run.
pub const RULES: &str = "protocol";

/// The version for the calls before any such record: that of the last release which wrote none.
const UNSTATED_PROTOCOL: u8 = 5;

/// Releases before 0.9.0 wrote this name when they had set their clock to the time in the value. That
/// happened only while no live key had an expiry, so a key that has one in the replay had expired by
/// then. The replay removes such keys: their expiry left no record, and a clock that was set back
/// would revive them.
const CLOCK_WAS_SET: &str = "clock-was-set";

/// Progress of a replay.
#[derive(Debug, Clone, Copy, Default)]
pub struct Replaying {
    /// Number of bytes read.
    pub done: u64,
    /// Number of keys loaded from the base and calls replayed from the logs.
    pub items: u64,
    /// Bytes of memory that the RDB file's writer used; 0 if the file does not say.
    pub used_memory: u64,
}

impl Replaying {
    /// Progress of reading an RDB file.
    #[must_use]
    pub fn of_file(done: u64, loaded: &Loaded) -> Self {
        Self { done, items: loaded.keys, used_memory: loaded.used_memory() }
    }
}

/// The result of a replay.
#[derive(Debug)]
pub struct Replayed {
    /// Where the journal goes on.
    pub tail: Tail,
    /// The journal's manifest.
    pub manifest: Manifest,
    /// Size of the base in bytes.
    pub base_len: u64,
    /// Size of the logs in bytes.
    pub log_len: u64,
    /// Number of keys in the base.
    pub keys: u64,
    /// Number of calls in the logs.
    pub calls: u64,
    /// The latest time of a record since the clock was last set.
    pub last: ClockMillis,
}

/// The end of a replayed journal.
#[derive(Debug)]
pub struct Tail {
    /// The log that ends in an incomplete record, and the length before that.
    torn: Option<(PathBuf, u64)>,
    origin: Origin,
    path: PathBuf,
    number: u64,
    len: u64,
    next_frame: u64,
}

impl Tail {
    /// Whether the replay has left out an incomplete record.
    #[must_use]
    pub fn is_torn(&self) -> bool {
        self.torn.is_some()
    }

    /// Cuts an incomplete record off for good, and opens the last log for appending.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    pub fn resume(&self) -> io::Result<LogFile> {
        match (&self.torn, self.origin) {
            (None, _) => {}
            (Some((path, good)), Origin::Original) => {
                let file = File::options().write(true).open(path).map_err(files::naming(path))?;
                file.set_len(*good)?;
                file.sync_all()?;
            }
            (Some((path, good)), Origin::Copy) => {
                let kept = cut_off(path, *good).map_err(files::naming(path))?;
                tracing::warn!(
                    "this journal is a copy, which may have been made under writes. It lacks the changes \
                     from the incomplete record on, whose bytes are kept in {}",
                    kept.display()
                );
            }
        }
        LogFile::resume(&self.path, self.number, self.len, self.next_frame)
    }
}

/// Advice to the operator of a damaged journal.
fn advice(location: &Location) -> String {
    format!(
        "restore the directory from a backup, or cut the journal there with \
         'holdfast-server --repair-journal {}', which keeps what it cuts off",
        location.dir.display()
    )
}

fn invalid(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Total size of a journal's files in bytes.
///
/// # Errors
/// When a file is missing.
pub(crate) fn total_len(location: &Location, manifest: &Manifest) -> io::Result<u64> {
    let len = |name: String| {
        let path = location.dir.join(name);
        if files::is_missing(&path) {
            return Err(invalid(format!(
                "{} is named in the journal's manifest, but missing, as in a copy that was made during \
                 a rewrite. Copy the directory again, or restore it from a backup",
                path.display()
            )));
        }
        std::fs::metadata(&path).map(|meta| meta.len()).map_err(files::naming(&path))
    };
    let base = manifest.base.map(|number| len(location.names.base(number))).transpose()?;
    let logs: io::Result<u64> =
        manifest.logs.iter().map(|number| len(location.names.log(*number))).sum();
    Ok(base.unwrap_or(0) + logs?)
}

/// Whether a journal began with no keys, and has recorded no change.
pub(crate) fn is_blank(location: &Location, manifest: &Manifest) -> bool {
    let has_only_settings = |number: &u64| {
        let file = File::open(location.dir.join(location.names.log(*number))).ok()?;
        let len = file.metadata().ok()?.len();
        let mut reader = FrameReader::new(BufReader::new(file), len, *number).ok()?;
        let mut payload = Vec::new();
        while reader.next_frame(&mut payload).ok()? {
            for record in records(&payload) {
                if Reader::new(record?)?.now() != SETTINGS_RECORD {
                    return None;
                }
            }
        }
        Some(())
    };
    manifest.base.is_none() && manifest.logs.iter().all(|log| has_only_settings(log).is_some())
}

/// Replays a journal into an empty engine, and changes no file. A torn tail is left out and logged if `truncate`
/// is set; otherwise it is an error.
///
/// # Errors
/// When a file is missing, cannot be read or is damaged. The text contains its path; for damage,
/// also the offset and what to do.
pub fn replay(
    engine: &Engine,
    location: &Location,
    manifest: Manifest,
    truncate: bool,
    mut progress: impl FnMut(Replaying),
) -> io::Result<Replayed> {
    let mut told = Replaying::default();
    let mut base_len = 0;
    let mut base_time = None;
    engine.keyspace().set_date_offset(DateOffset::NONE);
    if let Some(number) = manifest.base {
        let path = location.dir.join(location.names.base(number));
        let file = open(&path)?;
        base_len = file.metadata()?.len();
        let options = ReadOptions::before_records(ClockMillis(i64::MIN));
        let loaded = rdb::read(engine.keyspace(), file, options, |done, loaded| {
            progress(Replaying::of_file(done, loaded));
        });
        let loaded = loaded.map_err(|error| {
            invalid(format!("{} is damaged {error}. {}", path.display(), advice(location)))
        })?;
        told = Replaying::of_file(base_len, &loaded);
        let dates = WritersDates::of(&loaded.aux);
        base_time = dates.date.map(|date| dates.offset.time(date));
    }
    let keys = told.items;
    let mut player = Player::new(engine);
    player.last = base_time.unwrap_or_default();
    let mut torn: Option<(PathBuf, u64)> = None;
    let origin = Origin::of(location);
    let mut resumed = None;
    let mut log_len = 0;
    for number in &manifest.logs {
        let path = location.dir.join(location.names.log(*number));
        let file = open(&path)?;
        files::distrust_cache(&file);
        let len = file.metadata()?.len();
        let input = BufReader::with_capacity(1 << 20, file);
        let (good, next) = match read_log(
            FrameReader::new(input, len, *number).map(|reader| reader.of_origin(origin)),
            &mut player,
            |done, calls| {
                progress(Replaying { done: told.done + done, items: keys + calls, ..told });
            },
        ) {
            Ok((good, next, None)) => (good, next),
            Ok((good, next, Some(()))) => {
                torn = Some((path.clone(), good));
                (good, next)
            }
            Err(Fault::Io(error)) => {
                return Err(io::Error::new(error.kind(), format!("{}: {error}", path.display())));
            }
            Err(Fault::Damaged { offset, reason }) => {
                return Err(invalid(format!(
                    "{} is damaged at byte {offset}: {reason}. {}",
                    path.display(),
                    advice(location)
                )));
            }
            Err(Fault::Torn { .. }) => unreachable!("Invariant: read_log tells a torn tail"),
        };
        if let Some((torn_path, at)) = &torn
            && *torn_path != path
            && next > 1
        {
            return Err(invalid(format!(
                "{} is damaged at byte {at}: it ends there, but the next log {} contains records. {}",
                torn_path.display(),
                path.display(),
                advice(location)
            )));
        }
        told.done += len;
        log_len += good;
        resumed = Some((path, *number, good, next));
    }
    if let Some((path, good)) = &torn {
        report_torn(path, *good, truncate)?;
    }
    let Some((path, number, len, next_frame)) = resumed else {
        return Err(invalid("the manifest names no log".to_owned()));
    };
    let tail = Tail { torn, origin, path, number, len, next_frame };
    Ok(Replayed { tail, manifest, base_len, log_len, keys, calls: player.calls, last: player.last })
}

fn open(path: &std::path::Path) -> io::Result<File> {
    File::open(path).map_err(files::naming(path))
}

/// Logs a torn tail, or returns an error without `truncate`.
fn report_torn(path: &std::path::Path, good: u64, truncate: bool) -> io::Result<()> {
    let len = std::fs::metadata(path)?.len();
    if !truncate {
        return Err(invalid(format!(
            "{} ends in an incomplete record, at byte {good}, and \
             'aof-load-truncated' is 'no': set it to 'yes' to drop that record",
            path.display()
        )));
    }
    tracing::warn!(
        "{} ends in an incomplete record: {} bytes from byte {good} on are \
         dropped. Unless this is a copy, they were not acknowledged under 'appendfsync always'",
        path.display(),
        len - good
    );
    Ok(())
}

/// Replays a log to its end. Returns the number of good bytes, the number of the next frame, and
/// `Some` if a torn tail follows.
fn read_log(
    opened: Result<FrameReader<impl io::Read>, Fault>,
    player: &mut Player<'_>,
    mut progress: impl FnMut(u64, u64),
) -> Result<(u64, u64, Option<()>), Fault> {
    let mut reader = match opened {
        Ok(reader) => reader,
        Err(Fault::Torn { good }) => return Ok((good, 1, Some(()))),
        Err(fault) => return Err(fault),
    };
    let mut payload = Vec::new();
    loop {
        let offset = reader.offset();
        match reader.next_frame(&mut payload) {
            Ok(true) => {}
            Ok(false) => return Ok((offset, reader.next_number(), None)),
            Err(Fault::Torn { good }) => return Ok((good, reader.next_number(), Some(()))),
            Err(fault) => return Err(fault),
        }
        for record in records(&payload) {
            record
                .ok_or_else(|| "a record is longer than its frame".to_owned())
                .and_then(|record| player.play(record))
                .map_err(|reason| Fault::Damaged { offset, reason })?;
        }
        progress(reader.offset(), player.calls);
    }
}

/// Replays records on an engine.
#[derive(Debug)]
pub struct Player<'e> {
    engine: &'e Engine,
    sequence: u64,
    calls: u64,
    last: ClockMillis,
    protocol: u8,
}

impl<'e> Player<'e> {
    /// A player that continues from the engine's current state.
    #[must_use]
    pub fn new(engine: &'e Engine) -> Self {
        Self { engine, sequence: 0, calls: 0, last: ClockMillis(0), protocol: UNSTATED_PROTOCOL }
    }

    /// Replays the following calls by the rules of this version.
    pub fn follow(&mut self, protocol: u8) {
        self.protocol = protocol;
    }

    /// Runs the calls of one record.
    ///
    /// # Errors
    /// When the record is malformed or contains a call that cannot be replayed here.
    pub fn play(&mut self, record: &[u8]) -> Result<(), String> {
        const BAD: &str = "a record is malformed";
        let mut reader = Reader::new(record).ok_or(BAD)?;
        let now = reader.now();
        let mut args = Vec::new();
        let mut effects = Effects::new(EventClass::NONE);
        while let Some(facts) = reader.next_call(&mut args).map_err(|()| BAD)? {
            let Facts { act, has_choice, db, seed, token, touch } = facts;
            let choice = args.pop_if(|_| has_choice);
            if now == SETTINGS_RECORD {
                self.set(&args);
                continue;
            }
            if db.0 >= self.engine.keyspace().databases() {
                let databases = self.engine.keyspace().databases();
                return Err(format!(
                    "it uses database {} and there are {databases}: raise 'databases'",
                    db.0
                ));
            }
            if act != Act::Command {
                self.sequence += 1;
                let context = Context { db, touch, ..Context::at(now, self.sequence) };
                self.engine
                    .repeat_call(&facts, None, &args, None, context, &mut effects)
                    .map_err(|error| error.to_string())?;
                self.last = self.last.max(now);
                continue;
            }
            let row = self.row(&args).ok_or_else(|| {
                let name = String::from_utf8_lossy(args[0]);
                format!("it holds the command '{name}', which cannot be replayed here")
            })?;
            self.sequence += 1;
            self.calls += 1;
            let seed = seed.unwrap_or(0);
            // Version 1 of SET stores a key whose expiry has passed. Clients cannot see that key, but
            // in a replica's journal a renewal may follow, with an earlier time.
            const { assert!(PROTOCOL == 6, "does SET still store the same otherwise?") };
            let protocol = if row.name == "set" { rules::FIRST } else { self.protocol };
            let context = Context { db, seed, touch, protocol, ..Context::at(now, self.sequence) };
            self.engine.keyspace().locks().replay_token(token);
            let has_failed = match has_choice || self.engine.keyspace().has_feeds() {
                true => self
                    .engine
                    .repeat_call(&facts, Some(row), &args, choice, context, &mut effects)
                    .is_err(),
                false => {
                    self.engine.run(row, &args, context, &Alone, &mut effects).reply.is_error()
                }
            };
            self.engine.keyspace().locks().replay_token(None);
            if has_failed {
                // The original call may have failed, too, after it had changed something.
                let name = String::from_utf8_lossy(args[0]);
                tracing::warn!("the command '{name}' fails when it is replayed");
            }
            effects.notices.clear();
            effects.garbage.clear();
            effects.wait = None;
            self.last = self.last.max(now);
        }
        Ok(())
    }

    fn set(&mut self, args: &[&[u8]]) {
        if let [name, value] = args
            && let Ok(name) = std::str::from_utf8(name)
            && let Some(value) = holdfast_engine::value::integer_text(value)
        {
            match name {
                DATE_OFFSET => self.engine.keyspace().set_date_offset(DateOffset(value)),
                CLOCK => self.last = self.last.max(ClockMillis(value)),
                RULES if let Ok(protocol) = u8::try_from(value) => self.follow(protocol),
                CLOCK_WAS_SET => {
                    self.expire_everything();
                    self.last = ClockMillis(value);
                }
                _ => _ = self.engine.keyspace().limits().set(name, value),
            }
        }
    }

    /// Removes every key that has an expiry.
    fn expire_everything(&self) {
        const END_OF_TIME: ClockMillis = ClockMillis(i64::MAX - 1);
        let mut effects = Effects::new(EventClass::NONE);
        while self.engine.keyspace().expire_due(END_OF_TIME, usize::MAX, &mut effects) {}
    }

    fn row(&self, args: &[&[u8]]) -> Option<&'static Command> {
        let row = self.engine.table().row_of(args)?;
        (matches!(row.handler, Handler::Write(_)) && row.accepts(args.len())).then_some(row)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_engine::context::Touch;
    use holdfast_engine::dump::journal::{Call, Changes};
    use holdfast_engine::time::DbIndex;

    use holdfast_commands::table;

    use super::*;

    fn record(now: ClockMillis, args: &[&[u8]]) -> Vec<u8> {
        let (db, touch) = (DbIndex(0), Touch::Counts);
        let mut changes = Changes::default();
        changes.push(&Call { db, seed: None, token: None, touch, args });
        let mut bytes = Vec::new();
        changes.write(now, &mut bytes);
        bytes
    }

    #[test]
    fn calls_replay_by_the_rules_that_the_journal_has_stated_before_them() {
        let engine = Engine::new(table(), 1, 1);
        let mut player = Player::new(&engine);
        let mut play = |now, line: &str| {
            player.play(&record(now, &Vec::from_iter(line.split(' ').map(str::as_bytes)))).unwrap();
        };
        let now = ClockMillis(1000);
        play(now, "SADD s m");
        play(now, "SPEXPIRE s 50 MEMBERS 1 m");
        play(now, "SUNIONSTORE old s");
        play(SETTINGS_RECORD, "protocol 6");
        play(now, "SUNIONSTORE new s");
        play(now, "INCREX n NX");
        let is_left = |key: &[u8]| {
            engine.look_at(DbIndex(0), key, now, |record| !record.is_emptied(ClockMillis(2000)))
        };
        assert_eq!([&b"old"[..], b"new", b"n"].map(is_left), [true, false, true].map(Some));
    }

    #[test]
    fn a_key_that_a_source_has_renewed_after_its_expiry_here_stays() {
        const NOW: ClockMillis = ClockMillis(1_700_000_000_000);
        let engine = Engine::new(table(), 16, 7);
        let mut player = Player::new(&engine);
        let mut play = |now, args: &[&[u8]]| player.play(&record(now, args)).expect("a record");
        play(NOW, &[b"SET", b"k", b"v", b"PXAT", b"1000"]);
        play(ClockMillis(999), &[b"PERSIST", b"k"]);
        play(NOW, &[b"SET", b"gone", b"v"]);
        play(NOW, &[b"SET", b"gone", b"v", b"PXAT", b"1000"]);
        play(NOW, &[b"RENAMENX", b"k", b"gone"]);
        let size = engine.keyspace().sizes(NOW)[0].1;
        assert_eq!((size.keys, size.expires), (1, 0));
    }

    #[test]
    fn what_had_expired_when_the_clock_was_set_back_stays_gone() {
        const NOW: ClockMillis = ClockMillis(1_700_000_000_000);
        const AHEAD: ClockMillis = ClockMillis(NOW.0 + 3_600_000);
        let engine = Engine::new(table(), 16, 7);
        let mut player = Player::new(&engine);
        let mut play = |now, args: &[&[u8]]| player.play(&record(now, args)).expect("a record");
        play(AHEAD, &[b"SET", b"lock", b"owner", b"PX", b"1000"]);
        play(AHEAD, &[b"SET", b"plain", b"v"]);
        play(SETTINGS_RECORD, &[CLOCK_WAS_SET.as_bytes(), NOW.0.to_string().as_bytes()]);
        play(NOW, &[b"SET", b"later", b"v", b"PX", b"1000"]);
        assert_eq!(player.last, NOW);
        let sizes = engine.keyspace().sizes(NOW);
        assert_eq!((sizes[0].1.keys, sizes[0].1.expires), (2, 1), "the lock has expired");
    }
}
