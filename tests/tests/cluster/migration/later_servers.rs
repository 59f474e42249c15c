//! Data of Redis 8.10 and Valkey 9.2, `compat-version 8`, and `redis-cli --functions-rdb`.
//!
//! The payloads and files are written here by their published layouts, not by those servers.
#![allow(clippy::unwrap_used)]

use std::net::TcpListener;
use std::process::Command;

use holdfast_engine::dump::crc64;
use holdfast_tests::client::{Client, encode};
use holdfast_tests::cluster::Cluster;
use holdfast_tests::feeds::run;
use holdfast_tests::mock_source::send_as_source;
use holdfast_tests::server::{Kind, Server, is_available};
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Reply;

use crate::operations::upgrade::mixed_cluster;

/// The fields `a` and `b` in both formats.
const FIELDS: [&[u8]; 2] =
    [b"\x00\x0d\x0d\0\0\0\x02\0\x81a\x02\x81b\x02\xff", b"\x01\x02\x01a\x01b"];
/// The template id 7, and the values `x` and `5`.
const PACKED_VALUES: &[u8] = b"\x0e\x0e\0\0\0\x03\0\x07\x01\x81x\x02\x05\x01\xff";
const PLAIN_VALUES: &[u8] = b"\x01x\xc0\x05";
const LIBRARY: &str = "#!lua name=l\nredis.register_function('f',function()return 1 end)";

pub(super) fn payload(body: &[u8], version: u16) -> Vec<u8> {
    let covered = [body, &version.to_le_bytes()].concat();
    [&covered[..], &crc64(0, &covered).to_le_bytes()].concat()
}

fn libraries() -> Vec<u8> {
    payload(&[&[245, 0x40, LIBRARY.len() as u8], LIBRARY.as_bytes()].concat(), 15)
}

fn restore(client: &mut Client, key: &str, payload: &[u8]) -> Reply {
    client.cmd(&[b"RESTORE".as_slice(), key.as_bytes(), b"0", payload])
}

fn assert_hashes(client: &mut Client, keys: &[&str]) {
    for key in keys {
        assert_eq!(client.cmd(&["HMGET", key, "a", "b"]).texts(), ["x", "5"], "{key}");
    }
    assert_eq!(client.line("FCALL f 0").int(), 1);
}

/// Runs what the previous release refuses, or does differently.
fn write(client: &mut Client) {
    assert!(restore(client, "redis", &payload(b"\x00\x01v", 15)).is_ok());
    let script = b"redis.call('restore','valkey',0,ARGV[1]) return redis.call('mset','a',1,'b',2)";
    assert!(client.cmd(&[&b"EVAL"[..], script, b"0", &payload(b"\x00\x01v", 81)]).is_ok());
    for (nth, fields) in FIELDS.into_iter().enumerate() {
        for (kind, values) in [(29, PACKED_VALUES), (31, PLAIN_VALUES)] {
            let hash = payload(&[&[kind], fields, values].concat(), 15);
            assert!(restore(client, &format!("{kind}:{nth}"), &hash).is_ok());
        }
    }
    assert!(client.cmd(&[&b"FUNCTION"[..], b"RESTORE", &libraries()]).is_ok());
    run(client, "CONFIG SET compat-version 8;XADD s 1 f v;XGROUP CREATE s g $ ENTRIESREAD 9");
    run(client, "MULTI;XGROUP CREATE s h 0;XGROUP SETID s h $ ENTRIESREAD 9;EXEC");
    let script = "local began = os.clock() while os.clock() - began < 0.001 do end \
        redis.call('set', 'clock', tostring(began)) \
        return redis.call('xreadgroup', 'group', 'g', 'c', 'block', 0, 'streams', 's', '>')";
    assert!(client.cmd(&["EVAL", script, "0"]).is_nil());
}

fn assert_written(client: &mut Client) {
    assert_eq!(client.line("MGET redis valkey a b").texts(), ["v", "v", "1", "2"]);
    assert_hashes(client, &["29:0", "29:1", "31:0", "31:1"]);
    for group in client.line("XINFO GROUPS s").elements() {
        let read_and_lag = [9, 11].map(|index| group.elements()[index].int());
        assert_eq!(read_and_lag, [1, 0]);
    }
}

#[test]
fn the_journal_and_a_replica_get_what_any_release_reads() {
    let args = ["--appendonly", "yes", "--appendfsync", "always"];
    let mut server = Server::start(Kind::Ours, &args);
    let kind = if is_available(Kind::Oracle) { Kind::Oracle } else { Kind::Ours };
    let replica =
        Server::start(kind, &["--replicaof", "127.0.0.1", &server.addr().port().to_string()]);
    let copy = &mut replica.client();
    wait_until("the link is up", || copy.info("replication", "master_link_status") == "up");
    write(&mut server.client());
    wait_until("the replica has all", || copy.line("EXISTS clock").int() == 1);
    run(copy, "REPLICAOF NO ONE");
    assert_written(copy);
    server.crash();
    server.start_again(&args).unwrap();
    assert_written(&mut server.client());
}

#[test]
fn members_of_both_releases_stay_alike() {
    let mut cluster = mixed_cluster(&[]);
    write(&mut cluster.nodes[1].client());
    cluster.nodes.iter().for_each(|node| assert_written(&mut node.client()));
    cluster.assert_alike();
    assert!(!cluster.nodes[2].log().contains("differs"), "{}", cluster.nodes[2].log());
}

#[test]
fn what_cannot_be_read_is_named() {
    let mut server = Server::start(Kind::Ours, &[]);
    let client = &mut server.client();
    for (kind, version, name) in [
        (23, 81, "a path hash"),
        (28, 14, "an array"),
        (33, 17, "a compressed bitmap"),
        (40, 17, "a value of type 40"),
    ] {
        let reply = restore(client, "k", &payload(&[kind, 0], version));
        assert!(reply.is_error(&format!("ERR Bad data format: it holds {name}")), "{reply:?}");
    }
    let whole = [&[29], FIELDS[0], PACKED_VALUES].concat();
    let truncated = (1..whole.len()).map(|len| whole[..len].to_vec());
    for body in truncated.chain([
        [&whole[..], b"x"].concat(),
        [&[30], PACKED_VALUES].concat(),
        [b"\x1d\x01\x01\x01a", PACKED_VALUES].concat(),
        [b"\x1f\x01\x02\x01a\x01a", PLAIN_VALUES].concat(),
        b"\x1f\x01\x00".to_vec(),
        b"\x1f\x01\x80\xff\xff\xff\xff".to_vec(),
    ]) {
        assert!(
            restore(client, "k", &payload(&body, 15)).is_error("ERR Bad data format"),
            "{body:?}"
        );
    }
    assert!(
        restore(client, "k", b"\x00\x01v\x0f\x00checksum").is_error("ERR DUMP payload version")
    );
    server.crash();
    std::fs::write(server.dir().join("dump.rdb"), b"VALKEY081\x17\x04tree").unwrap();
    let refusal = server.start_again(&[]).unwrap_err();
    assert!(refusal.contains("'tree': it holds a path hash"), "{refusal}");
}

#[test]
fn a_source_with_template_hashes_is_replicated() {
    let file = [
        b"REDIS0015\xf2\x07\x02\x01a\x01b\x1e\x06packed",
        PACKED_VALUES,
        b"\x20\x05plain\x07",
        PLAIN_VALUES,
        b"\xff\0\0\0\0\0\0\0\0",
    ]
    .concat();
    // HIMPORT reaches replicas as a RESTORE without a checksum.
    let imported = [&[29], FIELDS[0], PACKED_VALUES, &[15, 0], &[0; 8]].concat();
    let sent = [
        format!("${}\r\n", file.len()).into_bytes(),
        file,
        encode(&[&b"FUNCTION"[..], b"RESTORE", &libraries()]),
        encode(&[&b"RESTORE"[..], b"imported", b"0", &imported, b"REPLACE"]),
    ];
    let server = Server::start(Kind::Ours, &[]);
    let mut cluster = Cluster::new(1, &[]);
    for client in &mut [server.client(), cluster.client()] {
        let source = TcpListener::bind("127.0.0.1:0").unwrap();
        run(client, &format!("REPLICAOF 127.0.0.1 {}", source.local_addr().unwrap().port()));
        let _link = send_as_source(&source, &sent.concat());
        wait_until("all has arrived", || client.line("EXISTS imported") == Reply::Int(1));
        run(client, "REPLICAOF NO ONE");
        assert_hashes(client, &["packed", "plain", "imported"]);
    }
}

#[test]
fn info_counts_the_expiring_fields_of_hashes() {
    let server = Server::start(Kind::Ours, &[]);
    let cluster = Cluster::new(2, &[]);
    for client in &mut [server.client(), cluster.nodes[1].client()] {
        run(client, "HSETEX h EX 999 FIELDS 3 a 1 b 2 c 3;COPY h copy;LOCK.ACQUIRE lock me 999000");
        run(client, "DBSIZE;EVAL_RO return(os.clock()) 0");
        assert!(client.info("keyspace", "db0").ends_with(",subexpiry=2"));
        run(
            client,
            "HPEXPIREAT h 1 FIELDS 1 b;HPEXPIRE h 1 FIELDS 1 a;HPEXPIRE copy 1 FIELDS 3 a b c",
        );
        wait_until("the fields have expired", || client.info("stats", "expired_subkeys") == "5");
        assert!(client.info("keyspace", "db0").ends_with(",subexpiry=1"));
        run(client, "SET h string;DBSIZE");
        assert!(client.info("keyspace", "db0").ends_with(",subexpiry=0"));
    }
}

#[test]
fn redis_cli_saves_the_functions_without_the_keys() {
    if !is_available(Kind::Oracle) {
        return;
    }
    let server = Server::start(Kind::Ours, &[]);
    let cluster = Cluster::new(2, &[]);
    let path = server.dir().join("functions.rdb");
    for addr in [server.addr(), cluster.nodes[0].addr(), cluster.nodes[1].addr()] {
        let client = &mut Client::connect(addr).unwrap();
        assert_eq!(client.cmd(&["FUNCTION", "LOAD", "REPLACE", LIBRARY]).text(), "l");
        run(client, "SET k v;DBSIZE");
        assert!(
            client.line("REPLCONF rdb-filter-only keys").is_error("ERR Unsupported rdb-filter")
        );
        let mut cli = Command::new("redis-cli");
        let saved = cli
            .args(["-p", &addr.port().to_string(), "--functions-rdb"])
            .arg(&path)
            .output()
            .unwrap();
        assert!(saved.status.success(), "{saved:?}");
        for kind in [Kind::Oracle, Kind::Ours] {
            let loaded = Server::start_with_files(
                kind,
                &[],
                &[("dump.rdb", &std::fs::read(&path).unwrap())],
            );
            assert_eq!(
                ["FCALL f 0", "DBSIZE"].map(|line| loaded.client().line(line).int()),
                [1, 0]
            );
        }
    }
}
