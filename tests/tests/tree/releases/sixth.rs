//! A journal and a Raft directory of protocol 6 open, and replay its commands by its rules.

use std::path::{Path, PathBuf};

use holdfast_tests::client::Client;
use holdfast_tests::cluster::Node;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;

use super::data::{pack, unpack, wait_until_serving};

const JOURNAL: [&str; 2] = ["--appendonly", "yes"];
/// The first day of the year 2200.
const DATE_MS: i64 = 7_258_118_400_000;

fn archive(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("releases/protocol-6/{name}.tar.gz"))
}

fn write(client: &mut Client) {
    let add = format!("SADDEX set PXAT {DATE_MS} MEMBERS 1 m");
    wait_until("entries have version 6", || !client.line(&add).is_any_error());
    for line in [
        "SUNIONSTORE union set",
        "ZADD due 1 a 2 b 3 c",
        "ZMOVE due taken MIN",
        "ZMOVEMEMBER due taken MEMBERS 1 c",
        "SET moved old",
        "MOVE moved 1",
        "SET moved new",
        "MOVE moved 1 REPLACE",
        "MULTI",
        "SET guarded v",
        "EXEC NX guarded",
    ] {
        assert!(!client.line(line).is_any_error(), "{line}");
    }
}

#[test]
#[ignore = "writes the fixtures, which must stay as they are"]
fn write_fixtures() {
    let mut server = Server::start(Kind::Ours, &JOURNAL);
    write(&mut server.client());
    server.crash();
    pack(&server, &archive("journal"));

    let mut node = Node::new(&[]);
    assert!(!node.operate("RAFT.CLUSTER INIT").is_any_error());
    wait_until_serving(&node);
    write(&mut node.client());
    assert!(node.client().line("CONFIG SET masterauth secret").is_ok());
    node.kill();
    pack(&node, &archive("raft"));
}

fn assert_data(client: &mut Client) {
    for key in ["set", "union"] {
        let date_ms: i64 =
            client.line(&format!("SPEXPIRETIME {key} MEMBERS 1 m")).texts()[0].parse().unwrap();
        assert!((date_ms - DATE_MS).abs() < 600_000, "{key}: {date_ms}");
    }
    assert_eq!(client.line("ZRANGE due 0 -1").texts(), ["b"]);
    assert_eq!(client.line("ZRANGE taken 0 -1").texts(), ["a", "c"]);
    assert_eq!(client.line("GET guarded").text(), "v");
    assert!(client.line("SELECT 1").is_ok());
    assert_eq!(client.line("GET moved").text(), "new");
}

#[test]
fn data_of_protocol_6_opens() {
    let mut server = Server::start(Kind::Ours, &JOURNAL);
    server.crash();
    unpack(&server, &archive("journal"));
    server.start_again(&JOURNAL).unwrap();
    assert_data(&mut server.client());

    let mut node = Node::new(&[]);
    node.kill();
    unpack(&node, &archive("raft"));
    node.start();
    wait_until_serving(&node);
    assert_data(&mut node.client());
    assert_eq!(node.client().line("CONFIG GET masterauth").texts(), ["masterauth", "secret"]);
}
