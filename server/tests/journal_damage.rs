//! Damages a journal at every byte of its last records: cuts it there, zeroes the rest, flips bits.
//! The journal must then be refused, or replayed to a state that it once had, never to another.
#![allow(clippy::unwrap_used, missing_docs)]

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_commands::table;
use holdfast_engine::context::Context;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::engine::Engine;
use holdfast_engine::host::{Host, SimpleHost};
use holdfast_engine::time::ClockMillis;
use holdfast_store::journal::{
    Journal, Location, LogFile, Manifest, Names, Policy, repair, replay,
};

const NOW: ClockMillis = ClockMillis(1_700_000_000_000);

/// Commands of all types. The records of the last ones are damaged.
const LINES: &[&str] = &[
    "SET text value",
    "RPUSH list a b c",
    "SADD set x 1 y",
    "ZADD zset 1 a 2.5 b",
    "HSET hash f v g w",
    "XADD stream * f v",
    "SETBIT bits 100 1",
    "MSET one 1 other 1",
    "EXPIRE text 100",
    "LMOVE list list LEFT RIGHT",
    "SPOP set",
    "INCR one",
    "EVAL incr-both 2 one other",
    "ZINCRBY zset 3 a",
    "HDEL hash f",
    "DEL list",
    "MSET one 77 other 77",
];

/// Hands records to a journal.
struct Recorder(Arc<Journal>);

impl SimpleHost for Recorder {
    fn journal(&self, write: &mut dyn FnMut(&mut Vec<u8>)) -> u64 {
        self.0.append(write)
    }
}

fn run(engine: &Engine, sequence: u64, line: &str, host: &dyn Host) {
    let script: &[u8] = b"redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])";
    let args: Vec<&[u8]> = line
        .split(' ')
        .map(|word| if word == "incr-both" { script } else { word.as_bytes() })
        .collect();
    let row = table().find(args[0]).expect("a known command");
    let mut effects = Effects::new(EventClass::NONE);
    let outcome = engine.run(row, &args, Context::at(NOW, sequence), host, &mut effects);
    assert!(!outcome.reply.is_error(), "{line}: {:?}", outcome.reply);
}

/// A journal, with its length and the state's digest after every command.
struct Told {
    location: Location,
    log: PathBuf,
    states: Vec<(u64, u64)>,
}

fn write_journal(dir: &Path) -> Told {
    let location = Location { dir: dir.to_owned(), names: Names::new(b"a.aof") };
    let file = LogFile::create(&location, 1).unwrap();
    let log = dir.join(location.names.log(1));
    Manifest { base: None, logs: vec![1] }.write(dir, &location.names).unwrap();
    let journal: Arc<Journal> = Arc::default();
    journal.start(file, Policy::Always, Arc::new(|_| {})).unwrap();
    let engine = Engine::new(table(), 16, 7);
    engine.keyspace().record_changes(true);
    let host = Recorder(Arc::clone(&journal));
    let mut states = vec![(fs::metadata(&log).unwrap().len(), 0)];
    for (nth, line) in LINES.iter().enumerate() {
        run(&engine, nth as u64 + 1, line, &host);
        let deadline = Instant::now() + Duration::from_secs(10);
        while journal.durable() < journal.appended() {
            assert!(Instant::now() < deadline, "a sync takes this long?");
            std::thread::yield_now();
        }
        let digest = engine.keyspace().content_digest(NOW);
        states.push((fs::metadata(&log).unwrap().len(), digest));
    }
    journal.stop();
    Told { location, log, states }
}

/// Replays the journal as it is now. Returns the digest of the state.
fn replayed(told: &Told) -> Result<u64, String> {
    let engine = Engine::new(table(), 16, 9);
    let manifest = Manifest::read(&told.location.dir, &told.location.names).unwrap().unwrap();
    match replay(&engine, &told.location, manifest, true, |_| {}) {
        Ok(_) => Ok(engine.keyspace().content_digest(NOW)),
        Err(error) => Err(error.to_string()),
    }
}

#[test]
fn the_last_records_damaged_at_every_byte() {
    let dir = tempfile::tempdir().unwrap();
    let told = write_journal(dir.path());
    let whole = fs::read(&told.log).unwrap();
    let (len, last) = *told.states.last().unwrap();
    assert_eq!(whole.len() as u64, len);
    assert_eq!(replayed(&told), Ok(last));
    let from = told.states[LINES.len() - 4].0 as usize;
    let state_at = |len: usize| {
        let before = told.states.iter().rev().find(|(end, _)| *end <= len as u64).unwrap();
        before.1
    };
    let name = told.log.file_name().unwrap().to_str().unwrap();
    for at in from..whole.len() {
        let try_with = |bytes: &[u8], what: &str| {
            fs::write(&told.log, bytes).unwrap();
            let state = replayed(&told);
            if let Err(told) = &state {
                assert!(told.contains(name) && told.contains("at byte"), "{what} at {at}: {told}");
                assert!(told.contains("--repair-journal"), "{told}");
                assert_eq!(fs::read(dir.path().join(name)).unwrap(), bytes, "nothing is touched");
            }
            state
        };
        assert_eq!(try_with(&whole[..at], "cut"), Ok(state_at(at)), "cut at {at}");
        let mut zeroed = whole.clone();
        zeroed[at..].fill(0);
        let expected = if at + 1 == whole.len() { last } else { state_at(at) };
        if let Ok(state) = try_with(&zeroed, "zeroed") {
            // A record whose last bytes were zeros anyway is still complete.
            assert!(state == expected || state == state_at(at + 20), "zeroed from {at}");
        }
        for flip in [0x01, 0x80, 0xff, whole[at]] {
            let mut flipped = whole.clone();
            flipped[at] ^= flip;
            match try_with(&flipped, "flipped") {
                Ok(state) if flipped == whole => assert_eq!(state, last),
                // A missing end mark does not damage the record.
                Ok(state) => assert!(at + 1 == whole.len() && state == last, "flipped at {at}"),
                Err(_) => {}
            }
        }
    }
    // After a repair the journal has all records before the damage. The rest is kept in a file.
    let middle = told.states[LINES.len() - 3].0 as usize;
    let mut damaged = whole.clone();
    damaged[middle + 3] ^= 1;
    fs::write(&told.log, &damaged).unwrap();
    assert!(replayed(&told).is_err());
    let lines = repair(&told.location).unwrap();
    assert!(lines[0].contains(&format!("at byte {middle}")), "{lines:?}");
    assert_eq!(replayed(&told), Ok(state_at(middle)));
    let kept = dir.path().join(format!("a.aof.1.log.cut-at-{middle}"));
    assert_eq!(fs::read(kept).unwrap(), &damaged[middle..]);
}

/// After a damaged tail was dropped, new records follow the last good one.
#[test]
fn new_records_follow_the_last_good_one() {
    let dir = tempfile::tempdir().unwrap();
    let told = write_journal(dir.path());
    let whole = fs::read(&told.log).unwrap();
    let last = told.states.last().unwrap().1;
    // One without its end mark and with zeros after it, and one with half a record more.
    let unmarked = [&whole[..whole.len() - 1], &[0; 50]].concat();
    let half = [&whole[..], &whole[32..50]].concat();
    for bytes in [unmarked, half] {
        fs::write(&told.log, &bytes).unwrap();
        let engine = Engine::new(table(), 16, 9);
        let manifest = Manifest::read(dir.path(), &told.location.names).unwrap().unwrap();
        let found = replay(&engine, &told.location, manifest, true, |_| {}).unwrap();
        assert_eq!(engine.keyspace().content_digest(NOW), last);
        let journal: Arc<Journal> = Arc::default();
        journal.start(found.tail.resume().unwrap(), Policy::EverySecond, Arc::new(|_| {})).unwrap();
        engine.keyspace().record_changes(true);
        run(&engine, 1000, "SET behind it", &Recorder(Arc::clone(&journal)));
        journal.stop();
        let now = engine.keyspace().content_digest(NOW);
        assert_ne!(now, last);
        assert_eq!(replayed(&told), Ok(now));
    }
}
