use holdfast_engine::command::KeysError;
use holdfast_engine::effects::Wait;
use holdfast_engine::host::SimpleHost;
use holdfast_engine::reply::Reply;
use proptest::prelude::*;

use crate::table;
use crate::testing::Bench;

const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

#[test]
fn ids_come_from_the_proposal() {
    let mut bench = Bench::new();
    bench.check(&[
        ("xadd s * a 1", "\"1700000000000-0\""),
        ("xadd s * a 2", "\"1700000000000-1\""),
        ("xadd s 1700000000000-* a 3", "\"1700000000000-2\""),
        ("xadd s 1700000000001-* a 4", "\"1700000000001-0\""),
        // The clock is behind the last id, so the new id continues after that one.
        ("xadd s * a 5", "\"1700000000001-1\""),
        (
            "xadd s 5-* a 6",
            "-ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ),
        ("xlen s", "5"),
        ("xadd t 0-* a 1", "\"0-1\""),
        ("xadd t 0-0 a 1", "-ERR The ID specified in XADD must be greater than 0-0"),
        (
            "xadd t 18446744073709551615-18446744073709551615 a 1",
            "\"18446744073709551615-18446744073709551615\"",
        ),
        (
            "xadd t * a 1",
            "-ERR The stream has exhausted the last possible ID, unable to add more items",
        ),
        ("xadd none nomkstream * a 1", "nil"),
        ("exists none", "0"),
        ("set text x", "OK"),
        ("xadd text * a 1", WRONG_TYPE),
        ("type s", "stream"),
        ("object encoding s", "\"stream\""),
    ]);
}

#[test]
fn events_and_changes_are_told() {
    let mut bench = Bench::new();
    bench.check_events(&[
        ("xadd s 1-1 a 1", "0:new s, 0:xadd s", 1),
        ("xadd s 2-1 a 1", "0:xadd s", 1),
        ("xadd s maxlen 2 3-1 a 1", "0:xadd s, 0:xtrim s", 1),
        ("xtrim s maxlen 5", "", 0),
        ("xtrim s maxlen 1", "0:xtrim s", 1),
        ("xdel s 9-9", "", 0),
        ("xdel s 3-1", "0:xdel s", 1),
        ("xsetid s 9-9", "0:xsetid s", 1),
        ("xgroup create s g 0", "0:xgroup-create s", 1),
        ("xgroup create s g 0", "", 0),
        ("xgroup create n g $ mkstream", "0:new n, 0:xgroup-create n", 1),
        ("xgroup setid s g 0", "0:xgroup-setid s", 1),
        ("xgroup createconsumer s g c", "0:xgroup-createconsumer s", 1),
        ("xgroup createconsumer s g c", "", 0),
        ("xreadgroup group g c streams s >", "", 0),
        ("xreadgroup group g d streams s >", "0:xgroup-createconsumer s", 1),
        ("xadd s 10-1 a 1", "0:xadd s", 1),
        ("xreadgroup group g c streams s >", "", 1),
        ("xreadgroup group g c streams s 0", "", 1),
        ("xclaim s g e 0 10-1", "0:xgroup-createconsumer s", 2),
        ("xautoclaim s g c 0 0", "", 1),
        ("xack s g 10-1", "", 1),
        ("xack s g 10-1", "", 0),
        ("xgroup delconsumer s g c", "0:xgroup-delconsumer s", 1),
        ("xgroup delconsumer s g c", "", 0),
        ("xgroup destroy s g", "0:xgroup-destroy s", 1),
        ("xgroup destroy s g", "", 0),
    ]);
}

#[test]
fn readers_say_when_they_would_wait() {
    let mut bench = Bench::new();
    bench.line("xgroup create s g $ mkstream");
    for (line, wait) in [
        ("xread streams s $", None),
        ("xread block 0 streams s $", Some(Wait::for_key(None))),
        ("xread block 20 streams s 0", Some(Wait::for_key(Some(20)))),
        ("xread block 20 streams nosuch 0", Some(Wait::for_key(Some(20)))),
        ("xreadgroup group g c block 7 streams s >", Some(Wait::for_key(Some(7)))),
    ] {
        assert_eq!(bench.show(line), "nil", "{line}");
        assert_eq!(bench.effects.wait, wait, "{line}");
    }
    // Reading pending entries never blocks, even if there are none.
    assert_eq!(bench.show("xreadgroup group g c block 0 streams s 0"), "{\"s\": []}");
    assert_eq!(bench.effects.wait, None);
    bench.check(&[
        ("xread block -1 streams s $", "-ERR timeout is negative"),
        ("xread block x streams s $", "-ERR timeout is not an integer or out of range"),
        ("xread block 9223372036854775807 streams s $", "-ERR timeout is out of range"),
        (
            "xreadgroup group g c block 0 streams nosuch >",
            "-NOGROUP No such key 'nosuch' or consumer group 'g' in XREADGROUP with GROUP option",
        ),
    ]);
}

/// A host that has blocked clients.
struct Waited;

impl SimpleHost for Waited {
    fn has_blocked_clients(&self) -> bool {
        true
    }
}

#[test]
fn who_waits_is_told_of_entries_and_of_losses() {
    for line in [
        "xadd s * a 1",
        "del s",
        "unlink s",
        "set s x",
        "rename s t",
        "xgroup destroy s g",
        "getdel s",
    ] {
        let mut bench = Bench::new();
        bench.line("xgroup create s g $ mkstream");
        bench.run_with(&Waited, &line.split(' ').collect::<Vec<_>>());
        let told = bench.effects.notices.iter().any(
            |notice| matches!(notice, holdfast_engine::effects::Notice::Ready(_, key) if key[..] == *b"s"),
        );
        assert_eq!(told, line != "getdel s", "{line}");
    }
}

#[test]
fn keys_stand_behind_streams_wherever_it_is_a_word() {
    let keys = |line: &str| -> Result<Vec<String>, KeysError> {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let row = table().find(args[0]).expect("a command");
        let found = row.find_keys(&args)?;
        Ok(found.iter().map(|(at, _)| String::from_utf8_lossy(args[*at]).into_owned()).collect())
    };
    for (line, expected) in [
        ("xread streams a 0", &["a"][..]),
        ("xread count 5 block 3 streams a b 0 0", &["a", "b"]),
        ("xread count streams streams a 0", &["a"]),
        ("xreadgroup group streams streams noack streams a >", &["a"]),
        ("xreadgroup block 1 group g streams streams a b > >", &["a", "b"]),
        ("xread streams a b 0", &[]),
        ("xread count 5", &[]),
        ("xread wrong streams a 0", &[]),
    ] {
        assert_eq!(keys(line).expect(line), expected, "{line}");
    }
}

#[test]
fn scripts_may_read_but_not_wait() {
    let mut bench = Bench::new();
    bench.line("xgroup create s g $ mkstream");
    bench.line("xadd s 1-1 f v");
    let eval = |bench: &mut Bench, script: &str| match bench.run(&["eval", script, "1", "s"]) {
        Reply::Error(error) => error.text().to_owned(),
        reply => crate::testing::show(&reply),
    };
    let read = eval(&mut bench, "return redis.call('xread', 'streams', KEYS[1], '0')");
    assert_eq!(read, "[[\"s\" [[\"1-1\" [\"f\" \"v\"]]]]]");
    let error = "xread command is not allowed with BLOCK option from scripts";
    let blocked = "return redis.call('xread', 'BLOCK', 0, 'STREAMS', KEYS[1], '$')";
    assert!(eval(&mut bench, blocked).contains(error));
}

#[test]
fn a_reader_that_is_given_nothing_fails_no_watch() {
    let mut bench = Bench::new();
    bench.check(&[("xgroup create s g $ mkstream", "OK"), ("xgroup createconsumer s g c", "1")]);
    let watch = bench.watch("s");
    bench.check(&[("xreadgroup group g c streams s >", "nil"), ("xack s g 1-1", "0")]);
    assert_eq!(bench.watch("s"), watch);
    bench.line("xadd s * a 1");
    assert_ne!(bench.watch("s"), watch);
}

/// Creates a stream with everything that a payload can contain, and returns the payload.
fn dumped(bench: &mut Bench) -> Vec<u8> {
    for line in [
        "xadd s 1-1 f v g 12",
        "xadd s 2-1 f v g -70000",
        "xadd s 3-1 other long",
        "xdel s 2-1",
        "xgroup create s g 0",
        "xgroup create s empty $",
        "xreadgroup group g c count 1 streams s >",
        "xreadgroup group g d streams s >",
    ] {
        bench.line(line);
    }
    match bench.line("dump s") {
        Reply::Bulk(payload) => payload.to_vec(),
        other => panic!("DUMP answers a string, not {other:?}"),
    }
}

#[test]
fn dumps_come_back_and_damage_is_refused() {
    let mut bench = Bench::new();
    let payload = dumped(&mut bench);
    let told = bench.show("xinfo stream s full");
    let restored = bench.run(&[&b"restore"[..], b"t", b"0", &payload]);
    assert_eq!(restored, Reply::Ok);
    assert_eq!(bench.show("xinfo stream t full"), told);
    let body = &payload[..payload.len() - 10];
    for at in 1..body.len() {
        let cut = framed(body[..at].to_vec());
        let reply = bench.run(&[&b"restore"[..], b"d", b"0", &cut, b"replace"]);
        assert_eq!(crate::testing::show(&reply), "-ERR Bad data format", "cut at {at}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3000))]
    #[test]
    fn no_payload_makes_a_command_panic(
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4))
    {
        let mut bench = Bench::new();
        let payload = dumped(&mut bench);
        let mut body = payload[..payload.len() - 10].to_vec();
        for (at, byte) in damage {
            let len = body.len();
            body[at.index(len)] = byte;
        }
        // The checksum is correct, but the content may be invalid.
        bench.run(&[&b"restore"[..], b"d", b"0", &framed(body)]);
        for line in [
            "xinfo stream d full count 0",
            "xrange d - +",
            "xrevrange d + - count 2",
            "xpending d g - + 10",
            "xadd d * f v",
            "xadd d maxlen 2 * f v",
            "xreadgroup group g e count 2 streams d >",
            "xreadgroup group g c streams d 0",
            "xautoclaim d g e 0 0",
            "xinfo groups d",
            "xdel d 1-1 3-1",
            "copy d copied",
            "dump copied",
            "xtrim d minid ~ 5",
            "xgroup delconsumer d g c",
            "xtrim d maxlen 0",
            "del d",
        ] {
            bench.line(line);
        }
    }
}

fn framed(mut body: Vec<u8>) -> Vec<u8> {
    body.extend(10u16.to_le_bytes());
    let crc = holdfast_engine::dump::crc64(0, &body);
    body.extend(crc.to_le_bytes());
    body
}

#[test]
fn streams_of_redis_5_get_their_counts() {
    let mut bench = Bench::new();
    // One block with the entry 1-0 {data a}, the last id 1-0, and a group that has read it.
    let mut body = b"\x0f\x01\x10\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0".to_vec();
    let mut entries = holdfast_engine::value::stream::Entries::default();
    let id = holdfast_engine::value::stream::StreamId::new(1, 0);
    let limits = holdfast_engine::limits::Limits::default();
    entries.add(id, &[b"data", b"a"], (&limits).into());
    let listpack = entries.blocks().next().expect("one block").1.to_listpack();
    body.push(listpack.len() as u8);
    body.extend(listpack);
    body.extend(b"\x01\x01\x00\x01\x01g\x01\x00\x00\x01\x01c");
    body.extend([0; 9]);
    let reply = bench.run(&[&b"restore"[..], b"s", b"0", &framed(body)]);
    assert_eq!(reply, Reply::Ok);
    bench.check(&[(
        "xinfo groups s",
        "[{\"name\": \"g\", \"consumers\": 1, \"pending\": 0, \"last-delivered-id\": \"1-0\", \"entries-read\": 1, \"lag\": 0}]",
    )]);
}

#[test]
fn entries_are_deleted_with_regard_to_groups() {
    Bench::new().check(&[
        ("xadd s 1-0 f v", "\"1-0\""),
        ("xadd s 2-0 f v", "\"2-0\""),
        ("xgroup create s a 0", "OK"),
        ("xgroup create s b 0", "OK"),
        (
            "xreadgroup group a x streams s >",
            "{\"s\": [[\"1-0\" [\"f\" \"v\"]] [\"2-0\" [\"f\" \"v\"]]]}",
        ),
        ("xackdel s a ACKED IDS 2 1-0 2-0", "[2 2]"),
        ("xlen s", "2"),
        (
            "xreadgroup group b x streams s >",
            "{\"s\": [[\"1-0\" [\"f\" \"v\"]] [\"2-0\" [\"f\" \"v\"]]]}",
        ),
        ("xackdel s b ACKED IDS 1 1-0", "[1]"),
        ("xdelex s ACKED IDS 2 1-0 2-0", "[-1 2]"),
        ("xdelex s IDS 1 2-0 DELREF", "[1]"),
        ("xpending s b", "[0 nil nil nil]"),
        ("xlen s", "0"),
        ("xackdel none g IDS 2 1-0 2-0", "[-1 -1]"),
        ("xdelex s IDS 0 1-0", "-ERR Number of IDs must be a positive integer"),
        ("xdelex s IDS 2 1-0", "-ERR The `numids` parameter must match the number of arguments"),
        ("xdelex s IDS 1 1-0 2-0", "-ERR syntax error"),
        ("xdelex s KEEPREF DELREF IDS 1 1-0", "-ERR syntax error"),
    ]);
}

#[test]
fn what_is_given_back_can_be_claimed_at_once() {
    Bench::new().check(&[
        ("xadd s 1-0 f v", "\"1-0\""),
        ("xgroup create s g 0", "OK"),
        ("xreadgroup group g a streams s >", "{\"s\": [[\"1-0\" [\"f\" \"v\"]]]}"),
        ("xnack s g FAIL IDS 2 1-0 9-9", "1"),
        ("xpending s g - + 10", "[[\"1-0\" \"\" -1 1]]"),
        ("xpending s g", "[1 \"1-0\" \"1-0\" []]"),
        ("xclaim s g b 99999 1-0 JUSTID", "[\"1-0\"]"),
        ("xpending s g - + 10", "[[\"1-0\" \"b\" 0 1]]"),
        ("xnack s g FATAL IDS 1 1-0 RETRYCOUNT 7", "1"),
        ("xnack s g SILENT FORCE IDS 1 1-0", "1"),
        ("xpending s g - + 10", "[[\"1-0\" \"\" -1 6]]"),
        ("xack s g 1-0", "1"),
        ("xnack s g FAIL IDS 1 1-0", "0"),
        ("xnack s g BAD IDS 1 1-0", "-ERR mode must be SILENT, FAIL, or FATAL"),
        ("xnack s g FAIL IDS 1 1-0 2-0", "-ERR Unrecognized XNACK option '2-0'"),
        ("xnack s none FAIL IDS 1 1-0", "-NOGROUP No such key 's' or consumer group 'none'"),
    ]);
}

#[test]
fn delayed_messages_appear_when_they_are_due() {
    let mut bench = Bench::new();
    bench.check(&[
        ("xadd s * n 1", "\"1700000000000-0\""),
        ("xadd s DELAY 100 * n 3", "\"1700000000100-0\""),
        ("xadd s AT 1700000000050 * n 2", "\"1700000000050-0\""),
        ("xadd s DELAY 100 * n 4", "\"1700000000100-1\""),
        ("xadd s DELAY 100 * n 5", "\"1700000000100-2\""),
        ("xdel s 1700000000100-1", "1"),
        ("xlen s", "1"),
        ("xadd s DELAY -1 * n 0", "-ERR The DELAY argument must be >= 0."),
        ("xadd s AT 253402300800000 * n 0", "-ERR The message would be due after the year 9999"),
        ("xadd s AT 5 * n 1b", "\"1700000000000-1\""),
    ]);
    bench.pass_ms(50);
    bench.check(&[("hsweep s", "1"), ("xlen s", "3"), ("hsweep s", "0")]);
    // The stream passes the first of the two ids.
    bench.check(&[("xadd s 1700000000100-1 n x", "\"1700000000100-1\"")]);
    bench.pass_ms(50);
    // The next id is promised to message 5, so message 3 gets the one after it.
    bench.check(&[
        ("hsweep s", "2"),
        ("xrange s 1700000000100 +", "[[\"1700000000100-1\" [\"n\" \"x\"]] [\"1700000000100-3\" [\"n\" \"3\"]] [\"1700000000100-4\" [\"n\" \"5\"]]]"),
        ("xdel s 1700000000100-0", "1"),
        ("xlen s", "5"),
    ]);
}

#[test]
fn what_was_delivered_too_often_becomes_a_dead_letter() {
    let mut bench = Bench::new();
    bench.check(&[
        ("xadd s 1-0 f v", "\"1-0\""),
        ("xgroup create s g 0 DEADLETTER s MAXDELIVERIES 2", "-ERR A stream cannot take its own dead letters"),
        ("xgroup create s g 0 DEADLETTER dead MAXDELIVERIES 0", "-ERR value for MAXDELIVERIES must be positive"),
        ("xgroup create s g 0 DEADLETTER dead MAXDELIVERIES 2", "OK"),
        ("xreadgroup group g a streams s >", "{\"s\": [[\"1-0\" [\"f\" \"v\"]]]}"),
        ("xreadgroup group g b claim 0 streams s >", "{\"s\": [[\"1-0\" [\"f\" \"v\"] 0 1]]}"),
        ("set dead x", "OK"),
        ("xautoclaim s g c 0 0", "-WRONGTYPE The key 'dead' for dead letters holds no stream"),
        ("del dead", "1"),
        ("xautoclaim s g c 0 0", "[\"0-0\" [] []]"),
        ("xpending s g", "[0 nil nil nil]"),
        (
            "xrange dead - +",
            "[[\"1700000000000-0\" [\"f\" \"v\" \"dead-letter-stream\" \"s\" \"dead-letter-group\" \"g\" \"dead-letter-id\" \"1-0\" \"dead-letter-deliveries\" \"2\"]]]",
        ),
    ]);
}

#[test]
fn replies_are_limited_in_all() {
    Bench::new().check(&[
        ("xadd s 1-0 f v", "\"1-0\""),
        ("xadd s 2-0 f v", "\"2-0\""),
        ("xadd t 1-0 f v", "\"1-0\""),
        (
            "xread maxcount 2 streams s t 1 0",
            "{\"s\": [[\"2-0\" [\"f\" \"v\"]]], \"t\": [[\"1-0\" [\"f\" \"v\"]]]}",
        ),
        ("xread maxcount 1 streams s t 0 0", "{\"s\": [[\"1-0\" [\"f\" \"v\"]]]}"),
        ("xread maxsize 1 streams s t 0 0", "{\"s\": [[\"1-0\" [\"f\" \"v\"]]]}"),
        ("xgroup create s g 0", "OK"),
        ("xgroup create t g 0", "OK"),
        ("xreadgroup group g a maxsize 1 streams s t > >", "{\"s\": [[\"1-0\" [\"f\" \"v\"]]]}"),
        ("xpending t g", "[0 nil nil nil]"),
        ("xreadgroup group g a maxcount 1 streams s t > >", "{\"s\": [[\"2-0\" [\"f\" \"v\"]]]}"),
        ("xreadgroup group g a maxcount 1 streams s t 0 >", "{\"s\": [[\"1-0\" [\"f\" \"v\"]]]}"),
        ("xread maxcount 0 streams s 0", "-ERR MAXCOUNT must be a positive integer"),
        ("xread maxsize -1 streams s 0", "-ERR MAXSIZE must be a positive integer"),
        (
            "xread count 2 maxcount 1 streams s 0",
            "-ERR MAXCOUNT must be greater than or equal to COUNT",
        ),
    ]);
}

#[test]
fn unusual_times_are_due_now_or_refused() {
    const TOO_LATE: &str = "-ERR The message would be due after the year 9999";
    let mut bench = Bench::new();
    bench.check(&[
        ("xadd s DELAY 9223372036854775807 * n 0", TOO_LATE),
        ("xadd s AT 9223372036854775807 * n 0", TOO_LATE),
        ("xadd s DELAY -9223372036854775808 * n 0", "-ERR The DELAY argument must be >= 0."),
        ("xadd s DELAY 1.5 * n 0", "-ERR value is not an integer or out of range"),
        (
            "xadd s DELAY 1 AT 1 * n 0",
            "-ERR syntax error, DELAY and AT can be given only once, and not together",
        ),
        ("xadd s DELAY 5 7-* n 0", "-ERR A delayed message needs * or a complete ID"),
        ("exists s", "0"),
        ("xadd s AT -9223372036854775808 * n 1", "\"1700000000000-0\""),
        ("xadd s DELAY 0 * n 2", "\"1700000000000-1\""),
        ("xlen s", "2"),
        ("xadd s AT 253402300799999 * n 3", "\"253402300799999-0\""),
        ("xlen s", "2"),
    ]);
}

/// Bytes that a delayed message may need besides its text.
const DELAYED_LEN_MAX: usize = 200;

#[test]
fn delayed_messages_are_told_in_the_memory_of_their_key() {
    const COUNT: usize = 20_000;
    let mut bench = Bench::new();
    let usage = |bench: &mut Bench| -> usize {
        bench.show("memory usage s").parse().expect("a number of bytes")
    };
    bench.line("xadd s 1-0 n v");
    let before = usage(&mut bench);
    let text = "x".repeat(100);
    for at in 0..COUNT {
        bench.line(&format!("xadd s DELAY {} * n {text}", 1000 + at % 777));
    }
    let more = usage(&mut bench) - before;
    assert!((COUNT * 100..COUNT * (100 + DELAYED_LEN_MAX)).contains(&more), "{more}");
    assert_eq!(bench.show("xlen s"), "1");
    bench.pass_ms(2000);
    // One command adds half of them, and readers see as many more.
    assert_eq!(bench.show("hsweep s"), (COUNT / 2).to_string());
    assert_eq!(bench.show("xlen s"), (COUNT + 1).to_string());
}

#[test]
fn ids_of_producers_have_a_greatest_length() {
    let mut bench = Bench::new();
    let (longest, too_long) = ("i".repeat(65_536), "i".repeat(65_537));
    assert_eq!(bench.show(&format!("xadd s IDMP p {longest} * n v")), "\"1700000000000-0\"");
    assert_eq!(bench.show(&format!("xadd s IDMP p {longest} * n v")), "\"1700000000000-0\"");
    let error = "-ERR The IDs of IDMP must have at most 65536 bytes";
    assert_eq!(bench.show(&format!("xadd s IDMP p {too_long} * n v")), error);
    assert_eq!(bench.show(&format!("xadd s IDMPAUTO {too_long} * n v")), error);
    let usage: usize = bench.show("memory usage s").parse().expect("a number of bytes");
    assert!(usage > longest.len(), "{usage}");
}

#[test]
fn a_stream_renamed_to_its_dead_letters_loses_nothing() {
    const OWN: &str = "-ERR A stream cannot take its own dead letters";
    Bench::new().check(&[
        ("xadd s 1-0 f v", "\"1-0\""),
        ("xgroup create s g 0 DEADLETTER dead MAXDELIVERIES 1", "OK"),
        ("xreadgroup group g a streams s >", "{\"s\": [[\"1-0\" [\"f\" \"v\"]]]}"),
        ("rename s dead", "OK"),
        ("xclaim dead g b 0 1-0", OWN),
        ("xautoclaim dead g b 0 0", OWN),
        ("xreadgroup group g b claim 0 streams dead >", OWN),
        ("xpending dead g - + 10", "[[\"1-0\" \"a\" 0 1]]"),
        ("rename dead s", "OK"),
        ("xclaim s g b 0 1-0", "[]"),
        ("xlen dead", "1"),
    ]);
}
