//! Runs the bodies of the fuzz targets on a few thousand seeded inputs, so that every test run
//! includes them. `cargo fuzz` explores further. What it finds is added here as a test.

#[allow(unreachable_pub, reason = "the fuzz package exports it")]
#[path = "../../fuzz/src/admin.rs"]
mod admin;
#[allow(unreachable_pub, reason = "the fuzz package exports it")]
#[path = "../../fuzz/src/aof.rs"]
mod aof;
#[allow(unreachable_pub, reason = "the fuzz package exports it")]
#[path = "../../fuzz/src/backup.rs"]
mod backup;
#[allow(unreachable_pub, reason = "the fuzz package exports it")]
#[path = "../../fuzz/src/compact.rs"]
mod compact;
#[allow(unreachable_pub, reason = "the fuzz package exports it")]
#[path = "../../fuzz/src/execute/mod.rs"]
mod execute;
#[allow(unreachable_pub, reason = "the fuzz package exports it")]
#[path = "../../fuzz/src/frames.rs"]
mod frames;
#[allow(unreachable_pub, reason = "the fuzz package exports it")]
#[path = "../../fuzz/src/glob.rs"]
mod glob;
#[allow(unreachable_pub, reason = "the fuzz package exports it")]
#[path = "../../fuzz/src/lua/mod.rs"]
mod lua;
#[allow(unreachable_pub, reason = "the fuzz package exports it")]
#[path = "../../fuzz/src/parser.rs"]
mod parser;
#[allow(unreachable_pub, reason = "the fuzz package exports it")]
#[path = "../../fuzz/src/records.rs"]
mod records;
#[allow(unreachable_pub, reason = "the fuzz package exports it")]
#[path = "../../fuzz/src/replication.rs"]
mod replication;
#[allow(unreachable_pub, reason = "the fuzz package exports it")]
#[path = "../../fuzz/src/restore.rs"]
mod restore;

use holdfast_engine::command::Group;
use proptest::prelude::*;

/// Text that parsers and matchers do not reject at once.
fn tokens(words: &'static [&'static [u8]]) -> impl Strategy<Value = Vec<u8>> {
    let word = prop_oneof![
        8 => prop::sample::select(words).prop_map(<[u8]>::to_vec),
        1 => prop::collection::vec(any::<u8>(), 0..8),
    ];
    prop::collection::vec(word, 0..40).prop_map(|words| words.concat())
}

const WIRE: &[&[u8]] = &[
    b"*1\r\n$4\r\nPING\r\n",
    b"*2\r\n$1\r\na\r\n$2\r\nbc\r\n",
    b"*3\r\n",
    b"*21\r\n",
    b"*11\r\n",
    b"*0\r\n",
    b"*-1\r\n",
    b"$3\r\nabc\r\n",
    b"$12\r\n123456789012\r\n",
    b"$1001\r\n",
    b"$0\r\n\r\n",
    b"$",
    b"*",
    b"\r",
    b"\n",
    b"\r\n",
    b"1",
    b"9",
    b"get k\r\n",
    b" \"a\\x41 b\" ",
    b"'",
    b"\"",
];

const HTTP: &[&[u8]] = &[
    b"GET /status HTTP/1.1\r\n",
    b"GET /metrics HTTP/1.0\r\n",
    b"HEAD /health/ready HTTP/1.1\r\n",
    b"POST /command HTTP/1.1\r\n",
    b"Host: localhost\r\n",
    b"Authorization: Basic YTpi\r\n",
    b"Authorization: Bearer x\r\n",
    b"Content-Type: application/json\r\n",
    b"Content-Length: 10\r\n",
    b"Transfer-Encoding: chunked\r\n",
    b"\r\n",
    b"[[\"PING\"]]",
    b"a\r\n[[\"PING\"]]\r\n0\r\n\r\n",
    b"{\"hex\": \"ff\"}",
    b"X: ",
    b"\r",
    b"\n",
];

const CHANGES: &[&[u8]] = &[
    b"*2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n",
    b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n",
    b"#TS:1700000000\r\n",
    b"SET a 1 PXAT 1700000000000\r\n",
    b"PEXPIREAT a 1\r\n",
    b"MULTI\r\n",
    b"EXEC\r\n",
    b"DISCARD\r\n",
    b"INCR a\r\n",
    b"LPUSH a x\r\n",
    b"BLPOP a b 0\r\n",
    b"XADD s 1-1 f v\r\n",
    b"XGROUP CREATE s g 0\r\n",
    b"XCLAIM s g c 0 1-1 TIME 1 RETRYCOUNT 1 FORCE JUSTID LASTID 1-1\r\n",
    b"EVAL 'while 1 do end' 0\r\n",
    b"REPLCONF GETACK *\r\n",
    b"SHUTDOWN\r\n",
    b"file a.1.base.rdb seq 1 type b\n",
    b"$",
    b"*",
    b"\r\n",
    b"1",
];

/// Calls of a record: database, flags, and arguments with their lengths.
const CALLS: &[&[u8]] = &[
    b"\0\0\x02\x04incr\x01k",
    b"\0\x20\x03\x04spop\x01s\x06\0\x01\0\0\0a",
    b"\0\x20\x03\x04spop\x01s\x03\x01\xff\xff",
    b"\0\x20\x05\x05xtrim\x01x\x06maxlen\x010\x01\0",
    b"\0\x08\x01\x01k",
    b"\x01\x10\x01\x01l",
    b"\x09\0\x02\x03del\x01k",
    b"\0\0\x02\x03get\x01k",
    b"\0\x20\x01\x04spop",
];

const GLOB: &[&[u8]] =
    &[b"*", b"?", b"[", b"]", b"^", b"-", b"\\", b"a", b"b", b"A", b"Z", b"[^]", b"[a-c]", b"\xff"];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3000))]
    #[test]
    fn parser_body(head in any::<[u8; 8]>(), input in tokens(WIRE)) {
        parser::run(&[&head[..], &input].concat());
    }

    #[test]
    fn admin_body(input in tokens(HTTP)) {
        admin::run(&input);
    }

    #[test]
    fn parser_body_on_noise(input in prop::collection::vec(any::<u8>(), 0..200)) {
        parser::run(&input);
    }

    #[test]
    fn compact_body(kind in 0..6_u8, input in prop::collection::vec(any::<u8>(), 0..600)) {
        compact::run(&[&[kind][..], &input].concat());
    }

    #[test]
    fn frames_body(choice in 0..2_u8, kind in 0..26_u8, body in prop::collection::vec(0..6_u8, 0..60)) {
        frames::run(&[&[choice, kind][..], &body].concat());
    }

    #[test]
    fn replication_body(input in prop::collection::vec(any::<u8>(), 0..200)) {
        replication::run(&input);
    }

    #[test]
    fn glob_body(pattern in tokens(GLOB), text in tokens(GLOB)) {
        let pattern = &pattern[..pattern.len().min(12)];
        glob::run(&[&[pattern.len() as u8], pattern, &text].concat());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1500))]
    #[test]
    fn execute_body(input in prop::collection::vec(any::<u8>(), 0..600)) {
        execute::run(&input);
    }

    #[test]
    fn execute_streams(input in prop::collection::vec(any::<u8>(), 0..600)) {
        execute::run_group(&input, Group::Stream);
    }

    #[test]
    fn records_body(count in 0..4_u8, calls in tokens(CALLS), cut in 0..80_usize) {
        let calls = [&1000_i64.to_le_bytes()[..], &[count], &calls].concat();
        records::run(&calls);
        let number = |len: usize| (len as u32).to_le_bytes();
        let calls = &calls[..calls.len().min(60)];
        let record = [&[1; 9][..], &number(calls.len()), calls].concat();
        let all = [&[0; 24][..], &number(1), &number(record.len()), &record].concat();
        let entry = [&[2; 25][..], &[11, all.len() as u8], &all].concat();
        records::run(&entry);
        records::run(&entry[..entry.len().saturating_sub(cut)]);
    }

    #[test]
    fn aof_body(step in any::<u8>(), input in tokens(CHANGES)) {
        aof::run(&[&[step][..], &input].concat());
    }

    #[test]
    fn restore_body(value in 0..15_u8, edits in prop::collection::vec(any::<u8>(), 0..24)) {
        restore::run(&[&[value][..], &edits].concat());
    }

    #[test]
    fn lua_body(input in prop::collection::vec(any::<u8>(), 0..40)) {
        lua::run(&input);
    }
}

#[test]
fn lines_at_the_limit() {
    for len in [65_535, 65_536, 65_537, 65_538] {
        for head in [&b""[..], b"*", b"*1\r\n$", b"*1\r\nx"] {
            for end in [&b""[..], b"\r\n", b"\n"] {
                let input = [&[0, 255, 255, 255, 255, 255, 255, 0], head, &vec![b'1'; len], end];
                parser::run(&input.concat());
            }
        }
    }
}

#[test]
fn an_empty_line_before_a_damaged_command_does_not_move_its_offset() {
    aof::run(b"\0SELECT 3\r\n\r\nSHUTDOWN\r\n");
}

#[test]
fn changed_backups_are_restored_or_refused() {
    (0..4).for_each(|choice| backup::run(&[choice]));
    for seed in 0..300u32 {
        backup::run(
            &[&[seed as u8][..], &crc32fast::hash(&seed.to_le_bytes()).to_le_bytes()].concat(),
        );
    }
}
