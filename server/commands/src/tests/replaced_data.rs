//! Replaces all data of an engine while commands run.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_engine::context::Context;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::engine::Engine;
use holdfast_engine::host::Alone;
use holdfast_engine::reply::Reply;
use holdfast_engine::slots::slot_of;
use holdfast_engine::time::ClockMillis;

use crate::table;

const NOW: ClockMillis = ClockMillis(1_700_000_000_000);

fn run(engine: &Engine, line: &str) -> Reply {
    let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let row = table().find(args[0]).unwrap();
    let mut effects = Effects::new(EventClass::NONE);
    engine.run(row, &args, Context::at(NOW, 7), &Alone, &mut effects).reply
}

/// An engine staged for `engine`, with keys of one value in two databases.
fn staged(engine: &Engine, value: usize) -> Engine {
    let staged = engine.stage();
    for key in 0..300 {
        run(&staged, &format!("SET k{key} {value} EX {}", 100 + value));
    }
    run(&staged, "COPY k0 moved DB 3");
    run(&staged, "LOCK.ACQUIRE lock owner 1000");
    run(&staged, "EVAL return(1) 0");
    staged
}

#[test]
fn commands_see_the_old_state_or_the_new_one_whole() {
    let engine = Engine::new(table(), 16, 7);
    let take = |value| {
        drop(engine.take_over(staged(&engine, value), Context::at(NOW, 7)).unwrap());
    };
    take(0);
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Relaxed) {
                assert_eq!(run(&engine, "DBSIZE"), Reply::Integer(301));
                let Reply::Bulks(values) = run(&engine, "MGET k1 k150 k299") else { panic!() };
                let values: Vec<_> = values.iter().collect();
                assert!(values[0].is_some() && values[0] == values[1] && values[1] == values[2]);
            }
        });
        (1..200).for_each(take);
        done.store(true, Relaxed);
    });
    assert_eq!(run(&engine, "TTL k7"), Reply::Integer(100 + 199));
    assert_eq!(engine.scripts().sizes().0, 1);
    let fresh = staged(&engine, 199);
    assert_eq!(
        engine.keyspace().content_digest(NOW),
        fresh.keyspace().content_digest(NOW),
        "databases, expiries, locks and tokens are those of what was taken over"
    );
    // Every key expires in time, so the index of expiries was taken over too.
    let late = ClockMillis(NOW.0 + 1_000_000);
    let mut effects = Effects::new(EventClass::NONE);
    while engine.keyspace().has_due(late) {
        engine.keyspace().expire_due(late, 10_000, &mut effects);
    }
    assert_eq!(engine.keyspace().sizes(late), []);
    drop(engine.take_over(engine.stage(), Context::at(NOW, 8)).unwrap());
    assert_eq!(engine.scripts().sizes(), (0, 0));
}

#[test]
fn both_halves_of_a_split_have_their_keys_before_they_are_sorted() {
    const AT: u16 = 5000;
    let keys = || (0..2000).map(|nth| format!("k{nth}"));
    let filled = |keeps: &dyn Fn(u16) -> bool| {
        let engine = Engine::new(table(), 16, 7);
        for key in keys().filter(|key| keeps(slot_of(key.as_bytes()))) {
            run(&engine, &format!("SET {key} 1 EX 100"));
            run(&engine, &format!("HSETEX {{{key}}} EX 50 FIELDS 1 f 1"));
        }
        engine
    };
    let (lower, upper) = (filled(&|_| true), filled(&|_| false));
    let staged = lower.stage();
    lower.keyspace().split_off(AT, staged.keyspace(), &Alone).unwrap();
    drop(upper.take_over(staged, Context::at(NOW, 7)).unwrap());
    let late = ClockMillis(NOW.0 + 1_000_000);
    let check = |half: &Engine, wanted: Engine| {
        let keyspace = half.keyspace();
        assert!(keyspace.has_due(late) && keyspace.has_due_fields(late) && !keyspace.has_due(NOW));
        for (key, command) in keys().take(200).zip(["GET", "INCR"].iter().cycle()) {
            let line = format!("{command} {key}");
            assert_eq!(run(half, &line), run(&wanted, &line), "{line}");
        }
        let state = |of: &Engine| {
            let (digest, size) =
                (of.keyspace().content_digest(NOW), of.keyspace().sizes(late)[0].1);
            (digest, size.expired, of.keyspace().hashes_to_sweep(late, usize::MAX).len())
        };
        assert_eq!(state(half), state(&wanted));
    };
    std::thread::scope(|scope| {
        scope.spawn(|| check(&lower, filled(&|slot| slot < AT)));
        check(&upper, filled(&|slot| slot >= AT));
    });
}
