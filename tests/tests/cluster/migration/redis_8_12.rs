//! The data of Redis 8.12, by every way in. That server wrote the bytes in this file.
#![allow(clippy::unwrap_used)]

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use holdfast_tests::client::{Client, encode};
use holdfast_tests::cluster::Cluster;
use holdfast_tests::feeds::run;
use holdfast_tests::mock_source::send_as_source;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Reply;

use super::later_servers::payload;
use crate::operations::upgrade::mixed_cluster;

/// When the member `a` of each set expires. The member `3` expires 5 ms later, and `b` never.
const AT: i64 = 40_000_000_000_000;

/// The sets `large` and `small`, and the string `orders`, which BLESS protects.
const FILE: &[u8] =
    b"REDIS0017\xfa\tredis-ver\x068.12.2\xfa\nredis-bits\xc0@\xfa\x05ctime\xc2\xab\x83Ak\
    \xfa\x08used-mem\xc2X;\x10\x00\xfa\x08aof-base\xc0\x00\xfe\x00\xfb\x03\x00\
    #\x05large\x00\x80\xca9a$\x00\x00\x03\x01\x01a\x00\x01b\x06\xc0\x03\
    \"\x05small\x00\x80\xca9a$\x00\x00%%\x00\x00\x00\x06\x00\x81a\x02\xf4\x00\x80\xca9a$\x00\x00\t\
    \x03\x01\xf4\x05\x80\xca9a$\x00\x00\t\x81b\x02\x00\x01\xff\
    \xf1\x00\x06orders\xc0\x07\xff@\x0fQ\x86\x99A\xd9\x9d";
/// DUMP of each set.
const SMALL: &[u8] =
    b"\"\x00\x80\xca9a$\x00\x00%%\x00\x00\x00\x06\x00\x81a\x02\xf4\x00\x80\xca9a$\x00\x00\t\
    \x03\x01\xf4\x05\x80\xca9a$\x00\x00\t\x81b\x02\x00\x01\xff\x11\x00\xfe\xea5\xf98P~.";
const LARGE: &[u8] =
    b"#\x00\x80\xca9a$\x00\x00\x03\x01\x01a\x00\x01b\x06\xc0\x03\x11\x00\xb0\t\x96\xf6\xab\xeat_";

#[track_caller]
fn assert_sets(client: &mut Client, keys: &[&str]) {
    for key in keys {
        let expiries = client.line(&format!("SPEXPIRETIME {key} MEMBERS 3 a b 3"));
        assert_eq!(expiries.elements(), [AT, -1, AT + 5].map(Reply::Int), "{key}");
    }
}

/// Commands as Redis sends them to replicas and append-only files. They make two more such sets.
fn changes() -> Vec<u8> {
    let mut sent = encode(&[&b"RESTORE"[..], b"restored", b"0", SMALL]);
    for line in [
        "BLESS CLEAR orders NO-EVICT",
        "MULTI",
        "SADD made a b 3 gone",
        "BLESS SET made NO-EVICT",
        "EXEC",
        &format!("SPEXPIREAT made {AT} NX MEMBERS 3 a b gone"),
        &format!("SPEXPIREAT made {} MEMBERS 1 3", AT + 5),
        "SPERSIST made MEMBERS 1 b",
        "SREM made gone",
        "INCR orders",
    ] {
        sent.extend(encode(&line.split(' ').collect::<Vec<_>>()));
    }
    sent
}

#[test]
fn a_dump_loads_and_the_log_says_what_is_dropped() {
    let server = Server::start_with_files(Kind::Ours, &[], &[("dump.rdb", FILE)]);
    assert_sets(&mut server.client(), &["small", "large"]);
    assert_eq!(server.client().line("GET orders").text(), "7");
    server.wait_logged("without the protection from eviction that BLESS gave to 1 of its keys");
}

#[test]
fn an_append_only_file_loads() {
    let file = [FILE, &changes()].concat();
    let args = ["--appendonly", "yes"];
    let server = Server::start_with_files(Kind::Ours, &args, &[("appendonly.aof", &file)]);
    assert_sets(&mut server.client(), &["small", "large", "restored", "made"]);
    server.wait_logged("BLESS is skipped");
}

#[test]
fn a_source_is_replicated() {
    let sent = [format!("${}\r\n", FILE.len()).as_bytes(), FILE, &changes()].concat();
    let server = Server::start(Kind::Ours, &[]);
    let mut cluster = Cluster::new(1, &[]);
    for client in &mut [server.client(), cluster.client()] {
        let source = TcpListener::bind("127.0.0.1:0").unwrap();
        run(client, &format!("REPLICAOF 127.0.0.1 {}", source.local_addr().unwrap().port()));
        let _link = send_as_source(&source, &sent);
        wait_until("all has arrived", || client.line("GET orders") == Reply::Bulk(b"8".into()));
        assert_sets(client, &["small", "large", "restored", "made"]);
    }
}

#[test]
fn restored_sets_reach_a_member_of_the_previous_release() {
    let mut cluster = mixed_cluster(&[]);
    for (key, payload) in [("small", SMALL), ("large", LARGE)] {
        let restore = [b"RESTORE", key.as_bytes(), b"0", payload];
        assert!(cluster.nodes[1].client().cmd(&restore).is_ok());
    }
    cluster.nodes.iter().for_each(|node| assert_sets(&mut node.client(), &["small", "large"]));
    cluster.assert_alike();
}

#[test]
fn a_replica_gets_the_expiries_as_commands_that_it_may_lack() {
    let source = Server::start_with_files(Kind::Ours, &[], &[("dump.rdb", FILE)]);
    let mut link = TcpStream::connect(source.addr()).unwrap();
    link.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    link.write_all(&encode(&["SYNC"])).unwrap();
    let mut words = BufReader::new(link).split(b'\n').map(Result::unwrap);
    assert!(words.any(|word| word == b"SPEXPIREAT\r"));
    assert!(words.any(|word| word == format!("{AT}\r").as_bytes()));
}

#[test]
fn a_damaged_set_is_refused() {
    let server = Server::start(Kind::Ours, &[]);
    let client = &mut server.client();
    let value_of = |payload: &'static [u8]| &payload[..payload.len() - 10];
    let truncated = [SMALL, LARGE].map(value_of).into_iter();
    let truncated = truncated.flat_map(|value| (1..value.len()).map(move |len| &value[..len]));
    for value in truncated.chain([
        &b"#\x01\0\0\0\0\0\0\0\x00"[..],
        b"#\x01\0\0\0\0\0\0\0\x02\x01\x01a\x00\x01a",
        b"#\xff\xff\xff\xff\xff\xff\xff\x7f\x01\x02\x01a",
        b"\"\x01\0\0\0\0\0\0\0\x0a\x0a\0\0\0\x01\0\x81a\x02\xff",
    ]) {
        let reply = client.cmd(&[&b"RESTORE"[..], b"k", b"0", &payload(value, 17)]);
        assert!(reply.is_error("ERR Bad data format"), "{value:?}: {reply:?}");
    }
}
