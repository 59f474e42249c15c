//! Files of Redis that are copied to a server which has data of its own.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;

use holdfast_tests::cluster::Cluster;
use holdfast_tests::server::{Kind, Server};

use super::cut_over::{cut_over, redis, run};

const IGNORED: &str = "is not loaded";
const JOURNAL: &[&str] = &["--appendonly", "yes"];
const COMMANDS: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n";

fn snapshot() -> Option<Vec<u8>> {
    let old = redis()?;
    assert!(old.client().line("SET k v").is_ok() && old.client().line("SAVE").is_ok());
    Some(fs::read(old.dir().join("dump.rdb")).unwrap())
}

fn copy_files(snapshot: &[u8], dir: &Path) {
    fs::write(dir.join("dump.rdb"), snapshot).unwrap();
    fs::write(dir.join("appendonly.aof"), COMMANDS).unwrap();
}

#[test]
fn a_member_warns_and_gets_the_data_from_a_single_server() {
    let Some(snapshot) = snapshot() else { return };
    let mut cluster = Cluster::new(1, &[]);
    let node = &mut cluster.nodes[0];
    assert!(node.client().line("SAVE").is_ok());
    node.kill();
    node.start();
    assert!(!node.log().contains(IGNORED));

    let dir = Path::new(&node.client().line("CONFIG GET dir").texts()[1]).to_owned();
    node.kill();
    copy_files(&snapshot, &dir);
    fs::create_dir(dir.join("appendonlydir")).unwrap();
    fs::write(dir.join("appendonlydir/appendonly.aof.manifest"), "file a seq 1 type i\n").unwrap();
    node.start();
    for name in ["dump.rdb", "appendonly.aof", "appendonlydir"] {
        node.wait_logged(&format!("{name} {IGNORED}"));
    }
    let single = Server::start_with_files(Kind::Ours, JOURNAL, &[("dump.rdb", &snapshot)]);
    let mut client = cluster.client();
    run(&cut_over(single.addr(), cluster.nodes[0].addr()), 0, "accepts writes");
    assert_eq!(client.line("GET k").text(), "v");
}

#[test]
fn a_single_server_that_has_a_journal_warns_or_refuses() {
    let Some(snapshot) = snapshot() else { return };
    let mut server = Server::start(Kind::Ours, JOURNAL);
    assert!(server.client().line("SET own v").is_ok() && server.client().line("SAVE").is_ok());
    server.crash();
    server.start_again(JOURNAL).unwrap();
    assert!(!server.log().contains(IGNORED));
    server.crash();
    copy_files(&snapshot, server.dir());
    assert!(server.start_again(JOURNAL).unwrap_err().contains("cannot tell which is newer"));
    fs::remove_file(server.dir().join("dump.rdb")).unwrap();
    server.start_again(JOURNAL).unwrap();
    server.wait_logged(&format!("appendonly.aof {IGNORED}, because this server has a journal"));
    let server = Server::start_with_files(Kind::Ours, &[], &[("appendonly.aof", COMMANDS)]);
    assert_eq!(server.client().line("GET k").text(), "v");
}
