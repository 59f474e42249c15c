//! Change feeds: their entries, their protection, and the positions of their readers.

use std::sync::Mutex;

use holdfast_engine::Reply;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::host::{Alone, SimpleHost};
use holdfast_engine::keyspace::{Among, Evictable, First, Pool};
use holdfast_engine::slots::{Colocation, slot_of};
use holdfast_engine::time::DbIndex;
use holdfast_engine::value::stream::feed::Rule;

use crate::testing::{Bench, START};

/// A bench with the feed `f` on the prefix `p:`.
fn watching(options: &str) -> Bench {
    let mut bench = Bench::new();
    bench.check(&[(&format!("FEED.CREATE f PREFIX p: {options}"), "OK")]);
    bench
}

/// The fields and values of each entry of a feed, with blanks between them.
pub(super) fn entries(bench: &mut Bench, feed: &str) -> Vec<String> {
    let Reply::Array(entries) = bench.line(&format!("XRANGE {feed} - +")) else {
        panic!("no stream")
    };
    let fields = |entry: &Reply| {
        let Reply::Array(parts) = entry else { panic!("no entry") };
        crate::testing::show(&parts[1]).replace(['"', '[', ']'], "")
    };
    entries.iter().map(fields).collect()
}

/// Runs `work`, and returns the entries that it adds to `f` without their numbers, which must be consecutive.
fn added(bench: &mut Bench, work: impl FnOnce(&mut Bench)) -> String {
    let db = bench.db;
    let before = entries(bench, "f").len();
    work(bench);
    bench.db = db;
    let short = |(nth, entry): (usize, String)| {
        let rest = entry.strip_prefix(&format!("seq {} event ", nth + 1)).expect("the next number");
        rest.replacen(" key ", " ", 1).replace(" last 0", ",").replace(" last 1", ";")
    };
    entries(bench, "f")
        .into_iter()
        .enumerate()
        .skip(before)
        .map(short)
        .collect::<Vec<_>>()
        .join(" ")
}

#[track_caller]
fn check_added(bench: &mut Bench, lines: &[(&str, &str)]) {
    for (line, expected) in lines {
        assert_eq!(added(bench, |bench| _ = bench.line(line)), *expected, "{line}");
    }
}

fn expire(bench: &mut Bench) {
    let context = bench.next_context();
    while bench.engine.expire_due(100, context, &Alone, &mut bench.effects) {}
}

#[test]
fn each_change_appears_once_with_its_value() {
    let mut bench = watching("MAXLEN 1000 VALUES 4");
    check_added(
        &mut bench,
        &[
            ("SET p:a 1", "set p:a value 1;"),
            ("SET other 1", ""),
            ("SET p:a 2 NX", ""),
            ("INCRBY p:a 9", "incrby p:a value 10;"),
            ("APPEND p:a xyz", "append p:a omitted 5;"),
            ("DEL p:a", "del p:a omitted 5;"),
            ("MSET p:a 1 other 2 p:b 2", "set p:a value 1, set p:b value 2;"),
            ("RENAME p:a p:b", "rename_from p:a value 1, rename_to p:b value 1;"),
            ("RENAME other p:c", "rename_to p:c value 2;"),
            ("COPY p:c p:d", "copy_to p:d value 2;"),
            ("COPY p:c p:e DB 1", ""),
            ("MOVE p:d 1", "move_from p:d value 2;"),
            ("DEL p:b p:c p:none", "del p:b value 1, del p:c value 2;"),
            ("RPUSH p:l 2 1", "rpush p:l;"),
            ("SORT p:l STORE p:m", "sortstore p:m;"),
            ("LPOP p:l 2", "lpop p:l, del p:l;"),
            ("INCR p:m", ""),
        ],
    );
    let moved = added(&mut bench, |bench| {
        bench.db = DbIndex(1);
        bench.check(&[("SET p:x 1", "OK"), ("MOVE p:d 0", "1")]);
    });
    assert_eq!(moved, "move_to p:d value 2;");
    let Reply::Bulk(payload) = bench.line("DUMP p:d") else { panic!("no payload") };
    let restored =
        added(&mut bench, |bench| _ = bench.run(&[&b"RESTORE"[..], b"p:r", b"0", &payload]));
    assert_eq!(restored, "restore p:r value 2;");
}

#[test]
fn each_feed_gets_its_classes_and_values_and_nothing_about_feeds() {
    let mut bench = watching("MAXLEN 10 EVENTS h");
    bench.check(&[("FEED.CREATE p:all PREFIX p MAXLEN 10 VALUES 9", "OK")]);
    check_added(&mut bench, &[("SET p:a 1", ""), ("HSET p:h a 1", "hset p:h;"), ("DEL p:h", "")]);
    for line in [
        "FEED.CREATE p:new PREFIX q MAXLEN 1",
        "XGROUP CREATE p:new g $",
        "SET q 1",
        "FEED.DROP p:new",
    ] {
        bench.check(&[(line, "OK")]);
    }
    assert_eq!(
        entries(&mut bench, "p:all"),
        [
            "seq 1 event set key p:a value 1 last 1",
            "seq 2 event hset key p:h last 1",
            "seq 3 event del key p:h last 1"
        ]
    );
}

#[test]
fn last_marks_the_end_of_a_transaction_or_script_even_if_that_fails() {
    let mut bench = watching("MAXLEN 100");
    let lines = ["SET p:a 1", "LPUSH p:a 1", "SET other 1", "DEL p:a", "SET other 2"];
    assert_eq!(added(&mut bench, |bench| _ = bench.transaction(&lines, &[])), "set p:a, del p:a;");
    let script = "EVAL redis.call('set','p:b',1)redis.call('incr','p:c')redis.call('lpop','p:b') 0";
    check_added(&mut bench, &[(script, "set p:b, incrby p:c;")]);

    let mut bench = Bench::new();
    let create = "FEED.CREATE f PREFIX p: MAXLEN 9";
    bench.transaction(&["SET p:a 1", create, "SET p:b 1", "FEED.DROP f", create, "SET p:c 1"], &[]);
    assert_eq!(entries(&mut bench, "f"), ["seq 1 event set key p:c last 1"]);
}

#[test]
fn an_expiry_appears_once_whoever_meets_it() {
    let mut bench = watching("MAXLEN 100 VALUES 9");
    for key in ["p:written", "p:read", "p:swept"] {
        bench.line(&format!("SET {key} old PX 5"));
    }
    bench.check(&[("HSET p:h a 1 b 2", "2"), ("HPEXPIRE p:h 5 FIELDS 1 a", "[1]")]);
    bench.pass_ms(5);
    check_added(
        &mut bench,
        &[
            ("SET p:written new", "expired p:written value old, set p:written value new;"),
            ("HSWEEP p:h", "hexpired p:h;"),
        ],
    );
    let read = added(&mut bench, |bench| {
        let context = bench.next_context();
        bench.engine.expire_key(b"p:read", context, &Alone, &mut bench.effects);
    });
    assert_eq!(read, "expired p:read value old;");
    assert_eq!(added(&mut bench, expire), "expired p:swept value old;");
    assert_eq!(added(&mut bench, expire), "");
}

#[test]
fn locks_and_leases_tell_their_holders_and_no_renewal() {
    let mut bench = watching("MAXLEN 100");
    check_added(
        &mut bench,
        &[
            ("LOCK.ACQUIRE p:l ann 10", "lock.granted p:l owner ann token 1;"),
            ("LOCK.ACQUIRE p:l bob 10", ""),
            ("LOCK.ACQUIRE p:l ann 10", ""),
            ("LOCK.RENEW p:l ann 10", ""),
            ("LOCK.RELEASE p:l ann", "lock.released p:l owner ann token 1;"),
            ("LOCK.ACQUIRE p:l bob 10", "lock.granted p:l owner bob token 2;"),
            ("DEL p:l", "lock.broken p:l owner bob token 2, del p:l;"),
            ("LEASE.GRANT 10", ""),
            ("SET p:s v LEASE 3", "set p:s, expire p:s;"),
            ("LOCK.ACQUIRE p:l cy LEASE 3", "lock.granted p:l owner cy token 4;"),
            ("LEASE.RENEW 3", ""),
            ("LEASE.REVOKE 3", "lock.released p:l owner cy token 4, del p:s;"),
            ("LOCK.ACQUIRE p:l ann 5 SHARED", "lock.granted p:l owner ann token 5;"),
            ("LOCK.ACQUIRE p:l bob 9 SHARED", "lock.granted p:l owner bob token 6;"),
        ],
    );
    bench.pass_ms(5);
    check_added(&mut bench, &[("HSWEEP p:l", "lock.expired p:l owner ann token 5;")]);
    bench.pass_ms(5);
    assert_eq!(added(&mut bench, expire), "expired p:l, lock.expired p:l owner bob token 6;");
}

#[test]
fn eviction_takes_watched_keys_and_never_the_feed() {
    let mut bench = watching("MAXLEN 100 VALUES 9");
    bench.line("SET p:a 1");
    let evicted = added(&mut bench, |bench| {
        let (mut pool, policy) = (Pool::default(), (Among::All, First::Any));
        while bench.engine.keyspace().draw_candidates(
            policy,
            &Evictable::default(),
            5,
            bench.now,
            1,
            &mut pool,
        ) {
            while let Some(candidate) = pool.pop() {
                let context = bench.next_context();
                assert!(bench.engine.evict(&candidate, context, &Alone, &mut bench.effects));
            }
        }
    });
    assert_eq!(evicted, "evicted p:a value 1;");
}

#[test]
fn clients_change_only_the_consumer_groups_of_a_feed() {
    let mut bench = watching("MAXLEN 100");
    bench.check(&[("SET p:a 1", "OK"), ("RPUSH l 1", "1"), ("XGROUP CREATE f g 0", "OK")]);
    bench.line("XADD jobs 1 a b");
    bench.check(&[("XGROUP CREATE jobs g 0 DEADLETTER f MAXDELIVERIES 1", "OK")]);
    let before = bench.show("DUMP f");
    for line in [
        "XADD f * a b",
        "XDEL f 1",
        "XDELEX f IDS 1 1",
        "XACKDEL f g IDS 1 1",
        "XTRIM f MAXLEN 0",
        "XSETID f 9999999999999",
        "XCFGSET f IDMP-MAXSIZE 9",
        "DEL p:a f",
        "UNLINK f",
        "EXPIRE f 1",
        "SET f 1",
        "MSET p:a 2 f 1",
        "RENAME f g",
        "RENAME l f",
        "MOVE f 1",
        "COPY l f REPLACE",
        "RESTORE f 0 x REPLACE",
        "SORT l STORE f",
        "SUNIONSTORE f none",
        "XAUTOCLAIM jobs g c 0 0",
        "EVAL return(redis.pcall('del','f')) 0",
    ] {
        let reply = bench.show(line);
        assert!(reply.starts_with("-ERR 'f' is a change feed"), "{line}: {reply}");
    }
    bench.db = DbIndex(1);
    bench.check(&[("SET f 1", "OK"), ("MOVE f 0", "0")]);
    assert!(bench.show("COPY f f DB 0 REPLACE").contains("is a change feed"));
    bench.db = DbIndex(0);
    assert_eq!(bench.show("DUMP f"), before);
    let id = format!("{START}-1");
    assert!(bench.show("XREADGROUP GROUP g c STREAMS f >").contains(&id));
    assert!(bench.show(&format!("XCLAIM f g d 0 {id} JUSTID")).contains(&id));
    bench.check(&[(&format!("XACK f g {id}"), "1"), ("XGROUP DESTROY f g", "1")]);
}

#[test]
fn a_copy_of_a_feed_is_an_ordinary_stream() {
    let mut bench = watching("MAXLEN 100");
    bench.check(&[("SET p:a 1", "OK"), ("COPY f copied", "1")]);
    let Reply::Bulk(payload) = bench.line("DUMP f") else { panic!("no payload") };
    assert_eq!(bench.run(&[&b"RESTORE"[..], b"restored", b"0", &payload]), Reply::Ok);
    bench.check(&[
        ("SET p:a 2", "OK"),
        ("XLEN copied", "1"),
        ("XLEN restored", "1"),
        ("DEL copied restored", "2"),
    ]);
}

#[test]
fn a_flush_and_a_swap_leave_the_feed_and_append_reset() {
    let mut bench = watching("MAXLEN 100");
    bench.check(&[("SET p:a 1", "OK"), ("XGROUP CREATE f g $", "OK")]);
    bench.db = DbIndex(1);
    bench.check(&[("MSET f mine p:b 2", "OK")]);
    bench.db = DbIndex(0);
    check_added(
        &mut bench,
        &[("SWAPDB 2 3", ""), ("SWAPDB 0 1", "reset ;"), ("DEL p:a p:b", "del p:b;")],
    );
    bench.db = DbIndex(1);
    bench.check(&[
        ("MGET f p:a", "[\"mine\" \"1\"]"),
        ("FLUSHALL", "OK"),
        ("DBSIZE", "0"),
        ("FLUSHDB", "OK"),
    ]);
    bench.db = DbIndex(0);
    check_added(&mut bench, &[("SET p:a 1", "set p:a;"), ("FLUSHDB", "reset ;")]);
    bench.check(&[("KEYS *", "[\"f\"]")]);
    assert_eq!(bench.show("XREADGROUP GROUP g c STREAMS f >").matches("reset").count(), 3);
}

/// Whether XREAD after this position is refused.
fn is_gap(bench: &mut Bench, position: &str) -> bool {
    bench.show(&format!("XREAD STREAMS f {position}")).starts_with("-FEEDGAP")
}

#[test]
fn exactly_the_positions_before_a_trimmed_entry_are_refused() {
    for block_len in [1, 2, 100] {
        let mut bench = watching("MAXLEN 3");
        assert!(bench.engine.keyspace().limits().set("stream-node-max-entries", block_len));
        bench.check(&[("XGROUP CREATE f slow $", "OK"), ("XGROUP CREATE f new 0", "OK")]);
        assert!(is_gap(&mut bench, &format!("{}-9", START - 1)), "a position in an earlier feed");
        for count in 1..=9 {
            bench.line("INCR p:n");
            bench.check(&[("XLEN f", &count.min(3).to_string())]);
            for seen in 0..=count {
                assert_eq!(
                    is_gap(&mut bench, &format!("{START}-{seen}")),
                    count - seen > 3,
                    "{seen} of {count}"
                );
            }
        }
        assert!(bench.show("XREAD COUNT 1 STREAMS f 0").contains("\"seq\" \"7\""));
        assert!(bench.show("XREAD STREAMS f +").contains("\"seq\" \"9\""));
        assert!(bench.show("XREADGROUP GROUP new c COUNT 1 STREAMS f >").contains("\"seq\" \"7\""));
        assert!(bench.show("XREADGROUP GROUP slow c STREAMS f >").contains("XGROUP SETID"));
        let groups = "[{\"name\": \"new\", \"lag\": 2, \"pending\": 1, \"gap\": 0} \
                      {\"name\": \"slow\", \"lag\": 3, \"pending\": 0, \"gap\": 1}]";
        assert!(bench.show("FEED.LIST").contains(groups));
        bench.check(&[
            ("XGROUP SETID f slow $", "OK"),
            ("XREADGROUP GROUP slow c STREAMS f >", "nil"),
        ]);
    }
}

#[test]
fn a_reader_of_lost_entries_gets_the_reset_or_an_error_whatever_the_clock() {
    let mut bench = watching("MAXLEN 100");
    bench.line("SET p:a 1");
    let context = bench.next_context();
    bench
        .engine
        .keyspace()
        .reset_feeds(context, &Alone, &mut Effects::new(EventClass::NONE))
        .unwrap();
    bench.pass_ms(1);
    bench.line("SET p:a 2");
    bench.pass_ms(1);
    bench.line("SET p:a 3");
    for kept_or_lost in [format!("{START}-1"), format!("{START}-2")] {
        assert!(bench.show(&format!("XREAD COUNT 1 STREAMS f {kept_or_lost}")).contains("reset"));
    }
    for later_ms in 1..=3 {
        let lost = format!("{}-0", START + later_ms);
        assert!(is_gap(&mut bench, &lost), "{lost}");
    }
    assert!(
        bench.show(&format!("XREAD STREAMS f {}-1000000000", START + 1)).contains("\"seq\" \"4\"")
    );
}

#[test]
fn there_are_at_most_64_feeds() {
    let mut bench = Bench::new();
    for nth in 0..64 {
        bench.db = DbIndex(nth % 2);
        bench.check(&[(&format!("FEED.CREATE f{nth} PREFIX p MAXLEN 1"), "OK")]);
    }
    assert!(
        bench
            .show("FEED.CREATE more PREFIX p MAXLEN 1")
            .starts_with("-ERR there may be at most 64")
    );
    bench.check(&[
        ("EXISTS more", "0"),
        ("FEED.DROP f1", "OK"),
        ("FEED.CREATE more PREFIX p MAXLEN 1", "OK"),
    ]);
}

#[test]
fn a_prefix_has_one_slot_only_by_a_hash_tag_or_a_rule() {
    let (none, rules) =
        (Colocation::default(), Colocation::of(&["{a}x".into(), "svc:".into()], &[]));
    let spread = Colocation::of(&[], &["big:".into()]);
    for (colocation, prefix, slot) in [
        (&none, "", None),
        (&none, "svc:", None),
        (&none, "{a", None),
        (&none, "{}x", None),
        (&none, "x{a}", Some(slot_of(b"a"))),
        (&rules, "svc:web", Some(slot_of(b"svc:"))),
        (&rules, "svc", None),
        (&rules, "{a}", None),
        (&spread, "svc:", Some(0)),
        (&spread, "b", None),
        (&spread, "big:", None),
        (&spread, "big:{a}", Some(slot_of(b"a"))),
    ] {
        assert_eq!(colocation.slot_of_prefix(prefix.as_bytes()), slot, "{prefix}");
    }
}

#[derive(Default)]
struct Journal(Mutex<Vec<Vec<u8>>>);

impl SimpleHost for Journal {
    fn journal(&self, write: &mut dyn FnMut(&mut Vec<u8>)) -> u64 {
        let mut record = Vec::new();
        write(&mut record);
        self.0.lock().unwrap().push(record);
        0
    }
}

#[test]
fn the_formats_of_a_rule_and_of_an_entry_are_frozen() {
    let rule = Rule {
        prefix: (*b"p:").into(),
        events: (*b"Ak").into(),
        len_max: 3,
        value_len_max: Some(9),
    };
    let stored = b"\x01\x03\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x02Akp:";
    assert_eq!((rule.encode(), Rule::decode(stored)), (stored.to_vec(), Some(rule)));
    assert_eq!(Rule::decode(&[&[2], &stored[1..]].concat()), None);

    let (mut bench, journal) = (watching("MAXLEN 3"), Journal::default());
    bench.engine.keyspace().record_changes(true);
    bench.run_with(&journal, &["SET", "p:a", "1"]);
    let expected = [
        &START.to_le_bytes()[..],
        b"\x02\0\0\x03\x03SET\x03p:a\x011\0\x42\x0a\x01f\x10",
        &START.to_be_bytes(),
        &1u64.to_be_bytes(),
        b"\x03seq\x011\x05event\x03set\x03key\x03p:a\x04last\x011",
    ]
    .concat();
    assert_eq!(*journal.0.lock().unwrap(), [expected], "one record has the change and its entry");
}
