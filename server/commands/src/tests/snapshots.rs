//! Snapshots are the state at one moment, whatever is written meanwhile.

use std::io::Read;

use holdfast_engine::dump::record::{AUX_KEYS, Beside, Detail, opcode};
use holdfast_engine::dump::{Extras, Fit, Sink, Source};
use holdfast_engine::engine::Engine;
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::{Snapshot, SnapshotError};
use holdfast_engine::time::{ClockMillis, DbIndex};

use crate::table;
use crate::testing::Bench;

/// Loads the chunks of a snapshot, each with its database.
fn load(engine: &Engine, now: ClockMillis, chunks: &[(DbIndex, Vec<u8>)]) -> usize {
    let mut keys = 0;
    for (db, bytes) in chunks {
        let mut source = Source::new(&bytes[..]);
        let (mut beside, mut extras, mut expiry) = (Beside::default(), Extras::default(), None);
        while !source.inner().is_empty() {
            match source.byte().unwrap() {
                opcode::AUX => {
                    let name = source.string().unwrap();
                    match &name[..] {
                        AUX_KEYS => beside = Beside::read(&source.string().unwrap()).unwrap(),
                        _ => extras.read(name, &mut source).unwrap(),
                    }
                }
                opcode::EXPIRE_MS => {
                    expiry = Some(ClockMillis(i64::from_le_bytes(array(&mut source))))
                }
                kind => {
                    let key = source.string().unwrap();
                    let form = beside.next_form().unwrap();
                    let version = beside.next_version().unwrap_or(0);
                    let value = extras.decode(kind, &mut source, Fit::As(form)).unwrap();
                    let record = value.into_record(&key, expiry.take());
                    assert!(
                        engine.keyspace().load(*db, record, version, None, now),
                        "twice: {key:?}"
                    );
                    keys += 1;
                }
            }
        }
        assert!(beside.is_done());
    }
    keys
}

fn array<R: Read>(source: &mut Source<R>) -> [u8; 8] {
    source.array().unwrap()
}

fn chunk(snapshot: &mut Snapshot<'_>) -> Option<(DbIndex, Vec<u8>)> {
    let run = snapshot.next_run()?;
    let db = run.db();
    let mut bytes = Vec::new();
    run.write(|piece| std::io::Write::write_all(&mut bytes, piece)).unwrap();
    Some((db, bytes))
}

fn fill(bench: &mut Bench, keys: usize) {
    for n in 0..keys {
        match n % 7 {
            0 => bench.line(&format!("SET key:{n} {n}")),
            1 => bench.line(&format!("SET key:{n} value-{n} PX 50000")),
            2 => bench.line(&format!("RPUSH key:{n} a {n} b")),
            3 => bench.line(&format!("SADD key:{n} b 3 a {n}")),
            4 => bench.line(&format!("ZADD key:{n} 1.5 a {n} b")),
            5 => bench.line(&format!("HSET key:{n} f {n} g v")),
            _ => bench.line(&format!("SADD key:{n} 5 {n}")),
        };
        if n % 35 == 5 {
            bench.line(&format!("HPEXPIRE key:{n} 70000 FIELDS 1 f"));
            bench.line(&format!("HPEXPIRE key:{n} 80000 FIELDS 1 g"));
        }
    }
    let many: Vec<String> = (0..2000).map(|n| format!("m{n}")).collect();
    for key in ["bigset", "biglist", "bighash", "bigzset"] {
        let mut args = vec![
            match key {
                "bigset" => "SADD",
                "biglist" => "RPUSH",
                "bighash" => "HSET",
                _ => "ZADD",
            }
            .to_owned(),
        ];
        args.push(key.to_owned());
        for (nth, member) in many.iter().enumerate() {
            if key == "bigzset" {
                args.push(nth.to_string());
            }
            args.push(member.clone());
            if key == "bighash" {
                args.push(nth.to_string());
            }
        }
        bench.run(&args);
    }
    for n in 1..=300 {
        bench.line(&format!("XADD bigqueue {n} job {n:0100}"));
    }
    // What RDB cannot express is in AUX fields of its own.
    for line in [
        "SPEXPIRE bigset 70000 MEMBERS 2 m1 m2",
        "ZPEXPIRE bigzset 70000 MEMBERS 1 m1",
        "HPEXPIRE bighash 70000 FIELDS 2 m1 m2",
        "PEXPIRE biglist 70000",
        "XADD bigqueue DELAY 70000 * f later",
        "XADD bigqueue IDMP producer 1 * f again",
        "XGROUP CREATE bigqueue workers 0 DEADLETTER dead MAXDELIVERIES 3",
        "XGROUP CREATECONSUMER bigqueue workers idle",
        "XREADGROUP GROUP workers one COUNT 100 STREAMS bigqueue >",
        "XADD queue 1-0 f v",
        "XADD queue DELAY 70000 * f later",
        "XADD queue IDMP producer 1 * f again",
        "XGROUP CREATE queue workers 0 DEADLETTER dead MAXDELIVERIES 3",
        "XREADGROUP GROUP workers one STREAMS queue >",
        "XNACK queue workers FAIL IDS 1 1-0",
    ] {
        bench.line(line);
    }
    bench.db = DbIndex(3);
    bench.line("SET other database");
    bench.db = DbIndex(0);
}

/// Takes a snapshot while `meddle` runs between its chunks, and compares the loaded copy with the
/// digest at the cut.
fn consistent(detail: Detail, mut meddle: impl FnMut(&mut Bench, usize)) {
    let mut bench = Bench::new();
    fill(&mut bench, 3000);
    let digest = bench.engine.keyspace().digest(bench.now);
    let now = bench.now;
    let engine = std::sync::Arc::clone(&bench.engine);
    let mut cut = false;
    let mut snapshot = engine
        .keyspace()
        .begin_snapshot(detail, Sink::compressing(), &Alone, || cut = true)
        .expect("no other runs");
    assert!(cut);
    let again = engine.keyspace().begin_snapshot(detail, Sink::plain(), &Alone, || {});
    assert_eq!(again.err(), Some(SnapshotError::InProgress));
    let total: usize = snapshot.sizes().iter().map(|size| size.keys).sum();
    let mut chunks = Vec::new();
    let mut step = 0;
    while let Some(next) = chunk(&mut snapshot) {
        chunks.push(next);
        meddle(&mut bench, step);
        step += 1;
    }
    let marks = snapshot.marks().to_vec();
    drop(snapshot);
    let other = Engine::new(table(), 16, 7);
    assert_eq!(load(&other, now, &chunks), total);
    for marks in &marks {
        other.keyspace().set_marks(marks);
    }
    assert_eq!(other.keyspace().placement(), engine.keyspace().placement());
    if detail == Detail::Replica {
        assert_eq!(other.keyspace().digest(now), digest, "the snapshot is the state at the cut");
    }
    let next = engine.keyspace().begin_snapshot(detail, Sink::plain(), &Alone, || {});
    assert!(next.is_ok(), "the last one has ended");
}

#[test]
fn nothing_changes_under_a_quiet_snapshot() {
    consistent(Detail::Replica, |_, _| {});
    consistent(Detail::Plain, |_, _| {});
}

#[test]
fn changes_during_a_snapshot_do_not_show() {
    consistent(Detail::Replica, |bench, step| {
        for n in (step * 37)..(step * 37 + 60) {
            let n = n % 3500;
            match n % 5 {
                0 => bench.line(&format!("DEL key:{n}")),
                1 => bench.line(&format!("SET key:{n} changed")),
                2 => bench.line(&format!("RENAME key:{n} renamed:{n}")),
                3 => bench.line(&format!("SET new:{n} key")),
                _ => bench.line(&format!("EXPIRE key:{n} 100")),
            };
        }
        bench.line("SADD bigset another");
        bench.line("LPOP biglist");
        bench.line("HSET bighash another field");
        bench.line(&format!("HSET bighash m{step} w"));
        bench.line(&format!("ZINCRBY bigzset 1 m{step}"));
        bench.line("LSET biglist -1 changed");
        bench.line("ZREM bigzset m1");
        bench.line("SREM bigset m1");
        bench.line("XADD queue * another entry");
        bench.line(&format!("XDEL bigqueue {}", step * 7 % 300));
        bench.line(&format!("XACK bigqueue workers {step}"));
        bench.line("XADD bigqueue * another entry");
        bench.line("XACK queue workers 1-0");
    });
}

#[test]
fn flushed_and_swapped_databases_are_still_in_the_snapshot() {
    for at in [0, 1, 20, 400] {
        consistent(Detail::Replica, |bench, step| {
            if step == at {
                bench.line("SWAPDB 0 3");
            }
            if step == at + 5 {
                bench.line("SET after swap");
                bench.line("FLUSHDB");
            }
            if step == at + 9 {
                bench.line("FLUSHALL");
                bench.line("SET after flush");
            }
        });
    }
}

#[test]
fn expiry_waits_for_the_snapshot() {
    consistent(Detail::Replica, |bench, step| {
        if step == 3 {
            bench.pass_ms(60_000);
        }
        let mut effects =
            holdfast_engine::effects::Effects::new(holdfast_engine::effects::EventClass::NONE);
        bench.engine.keyspace().expire_due(bench.now, 1000, &mut effects);
        bench.line("GET key:1");
        bench.line("SET key:8 new");
    });
}

#[test]
fn a_writer_that_copies_a_large_value_for_a_snapshot_leaves_its_other_clients() {
    thread_local!(static HAND_OVERS: std::cell::Cell<u32> = const { std::cell::Cell::new(0) });
    holdfast_engine::keyspace::stalls::set_runner(|work| {
        HAND_OVERS.set(HAND_OVERS.get() + 1);
        work();
    });
    let mut bench = Bench::new();
    (0..20_000).for_each(|nth| _ = bench.line(&format!("ZADD large {nth} {nth}")));
    bench.line("ZADD small 1 a");
    let engine = std::sync::Arc::clone(&bench.engine);
    let _snapshot =
        engine.keyspace().begin_snapshot(Detail::Plain, Sink::plain(), &Alone, || {}).unwrap();
    for (line, hand_overs) in [("ZADD small 1 b", 0), ("ZADD large 1 b", 1), ("ZADD large 1 c", 0)]
    {
        assert_eq!((bench.show(line).as_str(), HAND_OVERS.take()), ("1", hand_overs), "{line}");
    }
}
