//! Members and fields that have expired are gone for every command, before the server has removed them.
#![allow(clippy::unwrap_used)]

use holdfast_tests::client::Client;
use holdfast_tests::modes::each_mode;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wire::Reply;

/// Each key gets 2,000 members. Those of the twins lack the ones that are about to expire in the others.
const FILL: &str = "for i = 1, 2000 do \
    for _, twin in ipairs(i % 500 < 3 and {''} or {'', '-twin'}) do \
        redis.call('sadd', 's' .. twin, 'm' .. i) \
        redis.call('zadd', 'z' .. twin, i, 'm' .. i) \
        redis.call('zadd', 'lex' .. twin, 0, 'm' .. i) \
        redis.call('geoadd', 'geo' .. twin, 10 + i / 1000, 50, 'm' .. i) \
        redis.call('hset', 'h' .. twin, 'm' .. i, i) \
    end end";
const EXPIRING: &str = "12 m1 m2 m500 m501 m502 m1000 m1001 m1002 m1500 m1501 m1502 m2000";

/// `@` stands for nothing, or for the suffix of the twin.
const READS: &[&str] = &[
    "ZRANGE z@ 0 -1 WITHSCORES",
    "ZRANGE z@ 495 1005",
    "ZRANGE z@ 0 600 REV",
    "ZRANGE z@ 500 1002 BYSCORE LIMIT 2 600",
    "ZREVRANGEBYSCORE z@ 2000 1 LIMIT 490 20",
    "ZRANGEBYLEX lex@ [m1 [m2 LIMIT 0 10",
    "ZCOUNT z@ 1 1000",
    "ZLEXCOUNT lex@ - +",
    "ZRANK z@ m1003",
    "ZREVRANK z@ m3 WITHSCORE",
    "ZRANK z@ m500",
    "ZUNION 2 z@ s@ WITHSCORES",
    "ZINTER 2 z@ s",
    "ZDIFF 2 z s@",
    "ZINTERCARD 1 z@",
    "SINTERCARD 2 s@ s@",
    "SUNIONCARD 1 s@",
    "SORT_RO s@ ALPHA",
    "SORT_RO z@ BY nosort LIMIT 0 5",
    "GEOPOS geo@ m1 m3",
    "GEODIST geo@ m1 m3",
    "GEOSEARCH geo@ FROMMEMBER m499 BYRADIUS 1 km ASC",
    "GEOSEARCH geo@ FROMMEMBER m500 BYRADIUS 1 km",
    "HLEN h@",
];
/// Reads whose replies have no order. A large negative count draws every member.
const UNORDERED_READS: &[&str] = &[
    "SMEMBERS s@",
    "SINTER s@ s@",
    "SUNION s@ none",
    "SDIFF s@ none",
    "SRANDMEMBER s@ 2000",
    "SRANDMEMBER s@ -50000",
    "ZRANDMEMBER z@ 2000",
    "ZRANDMEMBER z@ -50000",
    "SSCAN s@ 0 COUNT 5000",
    "ZSCAN z@ 0 COUNT 5000",
    "HKEYS h@",
    "HRANDFIELD h@ -50000",
    "HSCAN h@ 0 COUNT 5000",
];
const WRITES: &[&str] =
    &["ZUNIONSTORE copy:1@ 2 z@ lex@", "ZRANGESTORE copy:2@ geo@ 0 -1", "SUNIONSTORE copy:3@ s@"];

/// Sends the commands at once, and returns their replies.
fn pipeline(client: &mut Client, lines: &[String]) -> Vec<Reply> {
    client.send_raw((lines.join("\r\n") + "\r\n").as_bytes()).unwrap();
    lines.iter().map(|_| client.read()).collect()
}

/// The replies of one transaction, which begins within moments after `is_gone` has become nil.
fn just_after(client: &mut Client, is_gone: &str, lines: &[String]) -> Vec<Reply> {
    // No pause, because the server will soon remove what has expired.
    while !client.line(is_gone).is_nil() {}
    let lines = [&["MULTI".to_owned()], lines, &["EXEC".to_owned()]].concat();
    pipeline(client, &lines).last().unwrap().elements().to_vec()
}

/// Runs each command on the keys whose members have just expired, and on their twins.
fn beside_twins(client: &mut Client, commands: &[&str]) -> Vec<Reply> {
    assert!(client.line("FLUSHALL").is_ok());
    assert!(client.cmd(&["EVAL", FILL, "0"]).is_nil());
    let expiries = ["SPEXPIRE s", "ZPEXPIRE lex", "ZPEXPIRE geo", "ZPEXPIRE z"]
        .map(|command| format!("{command} 20 MEMBERS {EXPIRING}"));
    let fields = format!("HPEXPIRE h 20 FIELDS {EXPIRING}");
    pipeline(
        client,
        &[&["MULTI".to_owned(), fields][..], &expiries, &["EXEC".to_owned()]].concat(),
    );
    let both = commands.iter().flat_map(|line| [line.replace('@', ""), line.replace('@', "-twin")]);
    just_after(client, "ZSCORE z m1", &both.collect::<Vec<_>>())
}

#[test]
fn reads_pass_over_the_expired_members_of_large_collections() {
    each_mode(&[], |connect| {
        let replies = beside_twins(&mut connect(), &[READS, UNORDERED_READS].concat());
        let (ordered, unordered) = replies.split_at(2 * READS.len());
        for (line, pair) in READS.iter().zip(ordered.chunks(2)) {
            assert!(pair[0] == pair[1], "{line}");
        }
        for (line, pair) in UNORDERED_READS.iter().zip(unordered.chunks(2)) {
            let distinct = |reply: &Reply| {
                let list = if line.contains("SCAN") { &reply.elements()[1] } else { reply };
                list.texts().into_iter().collect::<std::collections::BTreeSet<_>>()
            };
            // Draws may miss a member.
            let (found, expected) = (distinct(&pair[0]), distinct(&pair[1]));
            let has_expired =
                |member: &String| EXPIRING.split(' ').skip(1).any(|gone| gone == member);
            assert!(!found.iter().any(has_expired), "{line}");
            assert!(found == expected || line.contains(" -") && found.len() > 1980, "{line}");
        }
    });
}

#[test]
fn writes_copy_no_expired_member() {
    each_mode(&[], |connect| {
        let replies = beside_twins(&mut connect(), WRITES);
        assert_eq!(replies.iter().map(Reply::int).collect::<Vec<_>>(), [1988; 6]);
    });
}

#[test]
fn a_journal_replays_a_copy_without_the_expired_members() {
    let args = ["--appendonly", "yes", "--appendfsync", "always"];
    let mut server = Server::start(Kind::Ours, &args);
    let mut client = server.client();
    assert!(client.line("DEBUG SET-ACTIVE-EXPIRE 0").is_ok());
    beside_twins(&mut client, &["PING"]);
    assert_eq!(client.line("ZUNIONSTORE copy 2 z s").int(), 1988);
    server.crash();
    server.start_again(&args).unwrap();
    assert_eq!(server.client().line("ZCARD copy").int(), 1988);
}

#[test]
fn a_key_whose_last_member_has_expired_is_absent() {
    let steps = [
        ("EXISTS k", "0"),
        ("TYPE k", "none"),
        ("TTL k", "-2"),
        ("DBSIZE", "0"),
        ("EVAL \"return #redis.call('keys', '*') + #redis.call('scan', 0)[2]\" 0", "0"),
        ("EVAL \"return tostring(redis.call('randomkey'))\" 0", "false"),
        ("RPUSH k element", "1"),
    ];
    each_mode(&[], |connect| {
        let mut client = connect();
        assert_eq!(client.line("ZADD k 1 last").int(), 1);
        client.line("ZPEXPIRE k 20 MEMBERS 1 last");
        let replies =
            just_after(&mut client, "ZSCORE k last", &steps.map(|(line, _)| line.to_owned()));
        for ((line, expected), reply) in steps.iter().zip(replies) {
            match expected.parse::<i64>() {
                Ok(number) => assert_eq!(reply.int(), number, "{line}"),
                Err(_) => assert_eq!(reply.text(), *expected, "{line}"),
            }
        }
    });
}
