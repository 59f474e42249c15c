//! Append-only files of Redis, which the server loads once and then replaces by its journal.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;

use holdfast_tests::client::encode;
use holdfast_tests::server::{Kind, Server, available};
use holdfast_tests::wait::wait_until;

const ALWAYS: &[&str] = &["--save", "", "--appendonly", "yes", "--appendfsync", "always"];

/// Starts our server with an append-only directory, as if Redis had run there before.
fn start_with(write: impl FnOnce(&Path)) -> (Server, Result<(), String>) {
    let mut server = Server::start(Kind::Ours, &["--save", ""]);
    server.crash();
    write(server.dir());
    let started = server.start_again(ALWAYS);
    (server, started)
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

#[test]
fn the_directory_of_redis_becomes_a_journal() {
    if !available().contains(&Kind::Oracle) {
        return;
    }
    let mut redis = Server::start(Kind::Oracle, ALWAYS);
    let mut theirs = redis.client();
    for line in [
        "SET string value",
        "BGREWRITEAOF",
        "RPUSH list a b c",
        "MULTI",
        "SET timed value PX 200",
        "PERSIST timed",
        "EXEC",
        "SET gone value PX 200",
        "MULTI",
        "SELECT 3",
        "INCR n",
        "EXEC",
        "SELECT 0",
    ] {
        assert!(!theirs.line(line).is_any_error(), "{line}");
    }
    wait_until("both expiries have passed", || theirs.line("GET gone").is_nil());
    wait_until("the rewrite has ended", || {
        theirs.info("persistence", "aof_rewrite_in_progress") == "0"
    });
    redis.crash();
    let (mut ours, started) =
        start_with(|dir| copy_dir(&redis.dir().join("appendonlydir"), &dir.join("appendonlydir")));
    started.unwrap();
    for round in 0..2 {
        let mut client = ours.client();
        assert_eq!(client.line("GET string").text(), "value", "round {round}");
        assert_eq!(client.line("LRANGE list 0 -1").texts(), ["a", "b", "c"]);
        assert_eq!(client.line("GET timed").text(), "value", "it was persisted before its expiry");
        assert!(client.line("GET gone").is_nil());
        client.line("SELECT 3");
        assert_eq!(client.line("INCR n").int(), 2 + round);
        ours.crash();
        ours.start_again(ALWAYS).unwrap();
    }
    assert!(ours.dir().join("appendonlydir.redis/appendonly.aof.manifest").exists());
}

#[test]
fn a_single_file_may_end_anywhere() {
    let commands = ["SELECT 0", "SET a 1", "MULTI", "SET b 2", "EXEC", "PING"];
    let encoded = commands.map(|line| encode(&line.split(' ').collect::<Vec<_>>()));
    let whole = encoded.concat();
    let ends: Vec<usize> = (1..=6).map(|count| encoded[..count].concat().len()).collect();
    for cut in 0..=whole.len() {
        let (server, started) =
            start_with(|dir| fs::write(dir.join("appendonly.aof"), &whole[..cut]).unwrap());
        started.unwrap();
        let mut client = server.client();
        assert_eq!(client.line("EXISTS a").int(), i64::from(cut >= ends[1]), "cut at {cut}");
        assert_eq!(client.line("EXISTS b").int(), i64::from(cut >= ends[4]), "cut at {cut}");
    }
}

#[test]
fn what_cannot_be_loaded_stops_the_start_and_stays_as_it_is() {
    for (command, said) in
        [("*1\r\n$7\r\nMY.TYPE\r\n", "MY.TYPE"), ("*1\r\n$x\r\n", "invalid bulk length")]
    {
        let text = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n{command}");
        let (server, started) =
            start_with(|dir| fs::write(dir.join("appendonly.aof"), &text).unwrap());
        let log = started.unwrap_err();
        assert!(log.contains("appendonly.aof: at byte 27") && log.contains(said), "{log}");
        assert_eq!(fs::read_to_string(server.dir().join("appendonly.aof")).unwrap(), text);
    }
}
