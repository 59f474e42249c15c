//! With an offset of dates, nothing that users give or get shows the clock by which keys expire.

use holdfast_engine::keyspace::{ReplicaSink, Told};
use holdfast_engine::time::{ClockMillis, DateOffset};
use std::sync::{Arc, Mutex};

use crate::testing::{Bench, START};

const HOURS_MS: i64 = 2 * 3_600_000;

/// Commands with dates. `SOON` is a minute from the start, `SOON_S` that in seconds, and `PAST` a minute before it.
const LINES: &[&str] = &[
    "TIME",
    "FEED.CREATE feed PREFIX s MAXLEN 100",
    "SET s v PXAT SOON",
    "PTTL s",
    "PEXPIRETIME s",
    "GETEX s EXAT SOON_S",
    "EXPIRETIME s",
    "PEXPIRE s 5000",
    "PEXPIREAT s SOON GT",
    "PTTL s",
    "PEXPIREAT s 9223372036854775807",
    "PEXPIRETIME s",
    "PEXPIREAT s PAST",
    "EXISTS s",
    "XRANGE feed - +",
    "MSETEX 1 m v PXAT SOON",
    "PTTL m",
    "INCREX n PXAT SOON",
    "PTTL n",
    "HSETEX h PXAT SOON FIELDS 2 a 1 b 2",
    "HPEXPIREAT h 70368744177663 FIELDS 1 b",
    "HPEXPIREAT h 70368744177664 FIELDS 1 b",
    "HPTTL h FIELDS 2 a b",
    "HPEXPIRETIME h FIELDS 2 a b",
    "HEXPIRETIME h FIELDS 1 a",
    "SADD t a",
    "SPEXPIREAT t SOON MEMBERS 1 a",
    "SPTTL t MEMBERS 1 a",
    "SPEXPIRETIME t MEMBERS 1 a",
    "ZADD z 1 a",
    "ZPEXPIRE z 60000 MEMBERS 1 a",
    "ZEXPIRETIME z MEMBERS 1 a",
    "XADD x IDMP producer message * f v",
    "XADD x AT SOON * f later",
    "XADD x DELAY 1 * f next",
    "XGROUP CREATE x g 0",
    "XREADGROUP GROUP g first STREAMS x >",
    "XCLAIM x g second 0 1700000000032-0 TIME PAST FORCE",
    "XPENDING x g - + 10",
    "XINFO STREAM x FULL",
    "LOCK.ACQUIRE lock owner 60000",
    "CL.THROTTLE rate 9 7 600 5",
    "CL.THROTTLE rate 9 7 600 4",
    "GET rate",
];

#[derive(Default)]
pub(super) struct Replica(pub(super) Mutex<Vec<String>>);

impl ReplicaSink for Replica {
    fn append(&self, told: &Told) {
        let commands = told.each().map(|(_, command)| command.escape_ascii().to_string());
        self.0.lock().unwrap().extend(commands);
    }

    fn replaced(&self) {}
}

/// A bench whose date is that of any other, and whose clock is `ahead_ms` ahead of it.
fn bench_ahead(ahead_ms: i64) -> Bench {
    let mut bench = Bench::new();
    bench.now = ClockMillis(START + ahead_ms);
    bench.engine.keyspace().set_date_offset(DateOffset(-ahead_ms));
    bench
}

/// The replies to [`LINES`], the payloads of DUMP, and what a replica has got.
fn observed(mut bench: Bench) -> Vec<String> {
    let replica = Arc::new(Replica::default());
    bench.engine.keyspace().tell_to(Arc::clone(&replica) as _);
    bench.engine.keyspace().tell_changes(true);
    let mut seen = Vec::new();
    for line in LINES {
        let line = line
            .replace("SOON_S", &(START / 1000 + 60).to_string())
            .replace("SOON", &(START + 60_000).to_string())
            .replace("PAST", &(START - 60_000).to_string());
        seen.push(format!("{line}: {}", bench.show(&line)));
        bench.pass_ms(1);
    }
    for key in ["h", "t", "z", "x"] {
        let holdfast_engine::Reply::Bulk(payload) = bench.run(&["DUMP", key]) else {
            panic!("{key}")
        };
        let soon = (START + 90_000).to_string();
        let restore: [&[u8]; 6] =
            [b"RESTORE", b"copy", soon.as_bytes(), &payload, b"REPLACE", b"ABSTTL"];
        assert_eq!(bench.run(&restore), holdfast_engine::Reply::Ok);
        seen.extend(["DUMP copy", "PTTL copy"].map(|line| bench.show(line)));
    }
    bench.pass_ms(60_000);
    seen.push(bench.show("XRANGE copy - +"));
    seen.append(&mut replica.0.lock().unwrap());
    seen
}

#[test]
fn replies_payloads_and_replicas_have_dates_whatever_the_clock_shows() {
    let expected = observed(bench_ahead(0));
    let errors: Vec<_> = expected.iter().filter(|line| line.contains(": -ERR")).collect();
    assert_eq!(errors.len(), 1, "only the date after the year 4199 is refused: {errors:?}");
    for ahead_ms in [HOURS_MS, -HOURS_MS] {
        let seen = observed(bench_ahead(ahead_ms));
        assert_eq!(seen.len(), expected.len());
        seen.iter().zip(&expected).for_each(|(seen, expected)| assert_eq!(seen, expected));
    }
}

#[test]
fn a_correction_changes_dates_and_no_time_to_live() {
    let mut bench = Bench::new();
    bench.check(&[("SET k v PX 1000", "OK"), ("XADD x DELAY 1000 * f v", "\"1700000001000-0\"")]);
    bench.check(&[("CL.THROTTLE rate 9 10 600 5", "[0 10 5 -1 300]")]);
    bench.engine.keyspace().set_date_offset(DateOffset(HOURS_MS));
    bench.check(&[("CL.THROTTLE rate 9 10 600", "[0 10 4 -1 360]")]);
    bench.check(&[("PTTL k", "1000"), ("PEXPIRETIME k", "1700007201000"), ("XRANGE x - +", "[]")]);
    bench.pass_ms(1000);
    bench.engine.keyspace().set_date_offset(DateOffset(-HOURS_MS));
    bench.check(&[("EXISTS k", "0"), ("XRANGE x - +", "[[\"1700000001000-0\" [\"f\" \"v\"]]]")]);
}
