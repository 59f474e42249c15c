//! The commands of each version of the protocol between members.

use std::collections::BTreeSet;

use holdfast_engine::Reply;
use holdfast_engine::context::PROTOCOL;
use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::{Date, DbIndex};
use holdfast_engine::transaction::Step;

use crate::table;
use crate::testing::{Bench, START};

/// What the members of the first release know.
const FIRST: &str = include_str!("protocol-1.txt");

/// Members of two releases apply one log. So a command that the last release lacks needs
/// `since_protocol`, and none may go: see "Protocol versions" in docs/internals/formats.md.
#[test]
fn a_new_command_begins_with_a_new_version() {
    let rows = table().rows().iter().flat_map(|row| match row.subcommands {
        [] => std::slice::from_ref(*row),
        subcommands => subcommands,
    });
    let rows: Vec<_> = rows.collect();
    assert!(rows.iter().all(|row| (1..=PROTOCOL).contains(&row.protocol)));
    let first = rows.iter().filter(|row| row.protocol == 1).map(|row| row.full_name());
    let (first, frozen) = (first.collect::<BTreeSet<_>>(), FIRST.lines().map(str::to_owned));
    let frozen: BTreeSet<String> = frozen.collect();
    let (new, gone) = (first.difference(&frozen), frozen.difference(&first));
    let (new, gone): (Vec<_>, Vec<_>) = (new.collect(), gone.collect());
    assert!(new.is_empty() && gone.is_empty(), "new: {new:?}, gone: {gone:?}");
}

fn bench_of(protocol: u8) -> Bench {
    let mut bench = Bench::new();
    bench.protocol = protocol;
    bench
}

/// An entry of version 1 must do what the first release does with it.
#[test]
fn version_1_keeps_what_its_commands_write() {
    for (line, first, second) in [
        ("EVAL return(pcall(function()return(server)end)) 0", "nil", "1"),
        ("HSETEX h NX FIELDS 1 f v", "-ERR unknown argument: NX", "1"),
        ("INCREX n BYFLOAT -2.25", "\"-2.25\"]", "\"-2\"]"),
    ] {
        for (protocol, expected) in [(1, first), (2, second)] {
            let mut bench = bench_of(protocol);
            bench.line("SET n 9223372036854775807");
            let reply = bench.show(line);
            assert!(reply.ends_with(expected), "{line} in version {protocol}: {reply}");
        }
    }
    let library = "#!lua name=l\nserver.register_function('f', function() end)";
    for (protocol, loads, events) in [(1, false, "0:set k, 0:expire k"), (2, true, "0:del k")] {
        let mut bench = bench_of(protocol);
        assert_eq!(bench.run(&["FUNCTION", "LOAD", library]) == Reply::bulk(b"l"), loads);
        bench.line("SET k v");
        bench.check_events(&[("SET k v EXAT 1", events, 1)]);
    }
}

/// A stored log may have scripts that every member has run.
#[test]
fn version_5_keeps_what_its_scripts_compute() {
    let marked = "return cjson.encode(setmetatable({}, {__is_cjson_array = true}))";
    for (script, fifth, sixth) in [
        ("math.randomseed(7) return math.random(1000)", Reply::Integer(390), Reply::Integer(267)),
        (marked, Reply::bulk(b"{}"), Reply::bulk(b"[]")),
        (
            "cjson.decode_array_with_array_mt(true) return cjson.encode(cjson.decode('[[]]'))",
            Reply::bulk(b"[[]]"),
            Reply::bulk(b"[[]]"),
        ),
    ] {
        assert_eq!(bench_of(5).run(&["EVAL", script, "0"]), fifth, "{script}");
        assert_eq!(bench_of(6).run(&["EVAL", script, "0"]), sixth, "{script}");
    }
}

#[test]
fn version_5_stores_no_expiries_of_members_and_lacks_the_options_of_valkey_9_2() {
    for (line, fifth, sixth) in [
        ("SPTTL union MEMBERS 1 m", "[-1]", "[50]"),
        ("SPTTL inter MEMBERS 1 m", "[-1]", "[50]"),
        ("SPTTL diff MEMBERS 1 m", "[-1]", "[50]"),
        ("MOVE s 1 REPLACE", "-ERR wrong number of arguments for 'move' command", "1"),
        ("SISMEMBER none m XX", "-ERR wrong number of arguments for 'sismember' command", "-1"),
        ("ZRANGE none 0 1 XX", "-ERR syntax error", "nil"),
        ("INCREX n NX", "-ERR syntax error", "[1 1]"),
    ] {
        for (protocol, expected) in [(5, fifth), (6, sixth)] {
            bench_of(protocol).check(&[
                ("SADD s m", "1"),
                ("SPEXPIRE s 50 MEMBERS 1 m", "[1]"),
                ("SUNIONSTORE union s", "1"),
                ("SINTERSTORE inter s", "1"),
                ("SDIFFSTORE diff s", "1"),
                (line, expected),
            ]);
        }
    }
}

#[test]
fn a_message_that_version_1_has_stored_is_known_in_version_2() {
    let mut bench = bench_of(1);
    let id = bench.show("XADD s IDMPAUTO p * f v");
    bench.protocol = 2;
    assert_eq!(bench.show("XADD s IDMPAUTO p * f v"), id);
}

#[test]
fn version_1_forgets_no_producer_in_a_sweep_and_is_not_asked_again_at_once() {
    let mut bench = bench_of(1);
    bench.line("XADD s IDMP p 1 * f v");
    let is_due = |bench: &Bench| bench.engine.keyspace().has_due_fields(bench.now);
    assert!(!is_due(&bench));
    bench.pass_ms(100_000);
    assert!(is_due(&bench));
    let stored = bench.show("DUMP s");
    bench.line("HSWEEP s");
    assert_eq!((bench.show("DUMP s"), is_due(&bench)), (stored.clone(), false));
    bench.pass_ms(10_000);
    assert!(is_due(&bench));
    bench.protocol = 2;
    bench.line("HSWEEP s");
    assert!(bench.show("DUMP s").len() < stored.len() && !is_due(&bench));
}

#[test]
fn a_transaction_of_a_source_with_a_stream_runs_as_late_as_its_expiries_allow() {
    let earliest = START - 60_000;
    let time_of = |protocol, other: &str| {
        let mut bench = bench_of(protocol);
        bench.pass_ms(-1000);
        bench.line("HSET h f v g v");
        bench.line("HPEXPIRE h 500 FIELDS 1 f");
        bench.pass_ms(1000);
        let lines = ["XCLAIM s g c 0 1-1", other];
        let args = lines.map(|line| line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        let steps = [&args[0], &args[1]].map(|args| Step {
            row: table().row_of(args).unwrap(),
            args,
            db: DbIndex(0),
        });
        let (source, context) = (SourceTime::After(Date(earliest)), bench.next_context());
        bench.engine.time_for(&steps, source, context).0
    };
    assert_eq!(time_of(1, "INCR n"), earliest);
    assert_eq!(time_of(2, "INCR n"), START);
    assert_eq!(time_of(2, &format!("ZADD z {0} {0}", START - 7)), START);
    assert_eq!(time_of(2, &format!("PEXPIREAT k {}", START - 7)), START - 8);
    assert_eq!(time_of(2, &format!("SPEXPIREAT k {} MEMBERS 1 m", START - 7)), START - 8);
    assert_eq!(time_of(2, &format!("SET k v PXAT {}", START - 7)), START - 8);
    assert_eq!(time_of(2, "SET k v PXAT 5"), START);
    assert_eq!(time_of(2, "HINCRBY h f 1"), START - 501);
}

#[test]
fn a_set_of_a_source_with_relative_times_runs_before_its_expiry() {
    let time_of = |protocol, line: &str| {
        let mut bench = bench_of(protocol);
        let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        let steps = [Step { row: table().row_of(&args).unwrap(), args: &args, db: DbIndex(0) }];
        let context = bench.next_context();
        bench.engine.time_for(&steps, SourceTime::Relative, context).0
    };
    assert_eq!(time_of(1, "SET k v PXAT 5000"), START);
    assert_eq!(time_of(2, "SET k v PXAT 5000"), 4999);
    assert_eq!(time_of(2, "SET PXAT 5000 PX 100"), START);
}

#[test]
fn a_stream_whose_last_id_goes_back_before_trimmed_entries_can_be_dumped_and_restored() {
    let mut bench = bench_of(2);
    for line in [
        "XADD s 1 f v",
        "XADD s 5 f v",
        "XADD s 6 f v",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g c STREAMS s >",
        "XACK s g 5 6",
        "XTRIM s MAXLEN 0 ACKED",
        "XSETID s 2",
        "XADD s 3 f v",
    ] {
        assert!(!bench.line(line).is_error(), "{line}");
    }
    assert!(bench.show("XRANGE s 3 3").contains("3-0"));
    let Reply::Bulk(payload) = bench.line("DUMP s") else { panic!("no payload") };
    assert_eq!(bench.run(&[&b"RESTORE"[..], b"copy", b"0", &payload]), Reply::Ok);
    assert_eq!(bench.show("XRANGE copy - +"), bench.show("XRANGE s - +"));
}

#[test]
fn scripts_see_the_version_of_redis_that_their_entry_had() {
    let script = "EVAL return{redis.REDIS_VERSION,redis.REDIS_VERSION_NUM,(pcall(function()return(os.clock())end))} 0";
    assert_eq!(bench_of(5).show(script), format!("[\"7.2.4\" {} nil]", 0x07_02_04));
    assert_eq!(bench_of(6).show(script), format!("[\"7.4.0\" {} 1]", 0x07_04_00));
}
