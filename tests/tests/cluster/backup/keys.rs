//! `--list-changes` and `--restore-keys`. `tree::documents` runs them with TLS, a password and a key.

use std::net::SocketAddr;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Place};
use holdfast_tests::feeds;
use holdfast_tests::process::Process;
use holdfast_tests::program::{restored, run, succeeded};
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;

use super::continuous::{assert_refused, wait_until_backed_up};

struct Backup {
    url: String,
    _store: Process,
}

impl Backup {
    fn new() -> Self {
        let store = Process::new("store");
        Self { url: format!("file://{}/backup", store.dir().display()), _store: store }
    }

    fn args(&self) -> [&str; 6] {
        ["--appendonly", "yes", "--backup-url", &self.url, "--backup-lag", "1"]
    }

    /// The time of each change, and the rest of its line with single spaces.
    fn changes(&self, pattern: &str, options: &[&str]) -> Vec<(String, String)> {
        let list = succeeded(&run(&[&["--list-changes", &self.url, pattern], options].concat()));
        let lines = list.lines().filter_map(|line| line.split_once("Z  "));
        lines.map(|(time, rest)| (format!("{time}Z"), spaced(rest))).collect()
    }

    fn restore(&self, pattern: &str, server: SocketAddr, options: &[&str]) -> String {
        let task = ["--restore-keys", &self.url, pattern, &server.to_string()];
        spaced(&succeeded(&run(&[&task, options].concat())))
    }
}

fn spaced(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns once the server's clock has moved on by more than the clocks of groups differ.
fn let_time_pass(client: &mut Client) {
    assert!(client.line("SET pause 1 PX 300").is_ok());
    wait_until("the time has passed", || client.line("EXISTS pause").int() == 0);
}

fn assert_undoes_mistakes(backup: &Backup, server: SocketAddr) {
    let client = &mut Client::connect(server).unwrap();
    wait_until_backed_up(client);
    feeds::run(
        client,
        "HSET u:hash a 1 b 2;RPUSH u:list x y;SET u:string old;XADD u:stream 1-1 f v",
    );
    feeds::run(
        client,
        "SET u:ttl v EX 9000;SET brief v EX 3;SET {brief}set 1;SET u:taken v;SET other old",
    );
    feeds::run(client, "LOCK.ACQUIRE u:lock me 600000;SELECT 2;ZADD u:zset 1 m;SELECT 0");
    assert!(client.cmd(&[&b"SET"[..], b"u:\x1b[2J\xff", b"v"]).is_ok());
    let deadline = client.line("PEXPIRETIME u:ttl").int();
    let_time_pass(client);
    feeds::run(client, "DEL u:hash u:never;SET u:string new;SET other new;LPOP u:list 2");
    assert!(client.cmd(&["EVAL", "return redis.call('UNLINK', KEYS[1])", "1", "u:ttl"]).int() == 1);
    feeds::run(client, "DEL u:lock;DEL u:taken;LOCK.ACQUIRE u:taken me 600000;SET brief later");
    feeds::run(client, "DEL u:stream;SELECT 2;FLUSHDB;SELECT 0");
    wait_until_backed_up(client);

    let lines = |pattern| {
        let lines = backup.changes(pattern, &[]).into_iter().map(|(_, line)| line);
        lines.filter(|line| line != "FLUSHDB db 2 all keys gone").collect::<Vec<_>>()
    };
    assert_eq!(lines("u:list"), [r#"RPUSH db 0 "u:list" exists"#, r#"LPOP db 0 "u:list" gone"#]);
    let all = backup.changes("u:*", &[]);
    let find = |start: &str| {
        let mut found = all.iter().filter(|(_, line)| line.starts_with(start));
        let (Some((time, _)), None) = (found.next(), found.next()) else {
            panic!("{start}: {all:#?}")
        };
        time.as_str()
    };
    for start in [
        r#"SET db 0 "u:ttl" exists until 2"#,
        r#"UNLINK db 0 "u:ttl" gone"#,
        r#"ZADD db 2 "u:zset" exists"#,
        r#"SET db 0 "u:\x1b[2J\xff" exists"#,
        "FLUSHDB db 2 all keys gone",
    ] {
        find(start);
    }
    assert!(all.iter().all(|(_, line)| !line.contains("never") && !line.contains("other")));
    let time = find(r#"DEL db 0 "u:hash" gone"#);
    assert_eq!(backup.changes("u:hash", &["--since", time]).len(), 2, "the DEL and the flush");

    let (created, _) = backup
        .changes("{brief}set", &[])
        .into_iter()
        .find(|(_, line)| line.starts_with("SET"))
        .unwrap();
    let expired = |options: &[&str]| {
        backup
            .restore("brief", server, &[&["--until", &created], options].concat())
            .starts_with("expired")
    };
    wait_until("the TTL would have run out", || expired(&[]));
    assert!(expired(&["--replace", "--apply"]));
    let planned = backup.restore("u:*", server, &["--before", time]);
    assert!(planned.contains("5 to restore, 2 kept, 2 skipped. Nothing"), "{planned}");
    let of_one = backup.restore("u:*", server, &["--before", time, "--db", "2"]);
    assert!(of_one.contains("u:zset") && of_one.contains(": 1 to restore. Nothing"), "{of_one}");
    assert_eq!(client.line("EXISTS u:hash").int(), 0);
    let done = backup.restore("u:*", server, &["--apply", "--before", time]);
    assert!(done.ends_with("5 restored, 2 kept, 2 skipped"), "{done}");
    assert_eq!(client.line("HMGET u:hash a b").texts(), ["1", "2"]);
    assert_eq!(client.line("LRANGE u:list 0 -1").texts(), ["x", "y"]);
    assert_eq!(client.line("PEXPIRETIME u:ttl").int(), deadline);
    assert_eq!(client.line("XLEN u:stream").int(), 1);
    assert_eq!(client.line("GET u:string").text(), "new");
    backup.restore("u:*", server, &["--before", time, "--replace", "--apply"]);
    assert_eq!(client.line("MGET u:string brief other").texts(), ["old", "later", "new"]);
    let kinds = ["u:lock", "u:taken", "u:zset"].map(|key| client.cmd(&["TYPE", key]).text());
    assert_eq!(kinds, ["none", "lock", "none"]);
    assert!(client.line("SELECT 2").is_ok() && client.line("ZCARD u:zset").int() == 1);
}

#[test]
fn one_server_undoes_mistakes_and_names_the_gap_of_a_restart() {
    let backup = Backup::new();
    let mut server = Server::start(Kind::Ours, &backup.args());
    assert_undoes_mistakes(&backup, server.addr());
    server.start_again(&backup.args()).unwrap();
    server.wait_logged("the backup has a snapshot");
    let client = &mut server.client();
    assert!(client.line("SET u:list again").is_ok());
    wait_until_backed_up(client);
    let list = spaced(&succeeded(&run(&["--list-changes", &backup.url, "u:list"])));
    let (before, after) = list.split_once("the backup lacks any change between").unwrap();
    assert!(before.contains("RPUSH") && after.contains(r#"SET db 0 "u:list""#), "{list}");

    let (time, _) = backup.changes("u:list", &[]).pop().unwrap();
    let restore = format!("--restore-keys {} u:list {}", backup.url, server.addr());
    assert!(client.line("ACL SETUSER default -restore").is_ok());
    for (line, told) in [
        (format!("{restore} --until {time} --replace --apply"), "1 FAILED"),
        (format!("{restore} --apply"), "--before or --until"),
        (format!("{restore} --until {time} --apply no"), "takes no value"),
        (format!("{restore} --until {time} --before {time}"), "in place of --until"),
        (format!("{restore} --before yesterday"), "is no time"),
        (format!("{restore} --before 2001-01-01T00:00:00Z"), "is outside the backup"),
        (format!("{restore} more --before {time}"), "Put the pattern in quotes"),
        (format!("--list-changes {} k --since 2999-01-01T00:00:00Z", backup.url), "which covers"),
        (format!("--list-backups {} --since {time}", backup.url), "goes with --list-changes"),
    ] {
        assert_refused(&run(&Vec::from_iter(line.split(' '))), told);
    }
}

#[test]
fn a_cluster_undoes_mistakes_at_any_number_of_groups() {
    for groups in [1, 3] {
        let backup = Backup::new();
        let cluster = Cluster::with_groups(&[Place::default()], groups, &backup.args()[2..]);
        assert_undoes_mistakes(&backup, cluster.nodes[0].addr());
    }
}

#[test]
fn a_change_is_listed_once_although_its_group_has_split_since() {
    let backup = Backup::new();
    let mut cluster = Cluster::new(1, &backup.args()[2..]);
    let client = &mut cluster.client();
    wait_until_backed_up(client);
    feeds::run(client, "SET a 1;SET b 1;SET brief 1 PX 1");
    wait_until("the key has expired", || client.info("stats", "expired_keys") == "1");
    assert!(!cluster.nodes[0].operate("RAFT.GROUP SPLIT 0").is_any_error());
    feeds::run(client, "DEL a b");
    wait_until_backed_up(client);
    let changes = backup.changes("*", &[]);
    let mut names: Vec<_> = changes.iter().filter_map(|(_, line)| line.split(' ').next()).collect();
    names.sort_unstable();
    assert_eq!(names, ["(expired)", "DEL", "DEL", "SET", "SET", "SET"], "{changes:?}");
}

#[test]
fn the_moment_before_a_migration_has_replaced_the_data_has_the_last_write() {
    let backup = Backup::new();
    let source = Server::start(Kind::Ours, &["--repl-diskless-sync-delay", "0"]);
    let mut cluster = Cluster::new(1, &backup.args()[2..]);
    let client = &mut cluster.client();
    wait_until_backed_up(client);
    assert!(client.line("SET last write").is_ok());
    let [from, to] = [source.addr(), cluster.nodes[0].addr()].map(|addr| addr.to_string());
    succeeded(&run(&["--migrate", &from, &to, "--replace"]));
    wait_until_backed_up(client);
    let log = cluster.nodes[0].log();
    let (_, rest) = log.split_once("restore with --until ").unwrap();
    let server = restored(&[&backup.url, "--until", rest.split_whitespace().next().unwrap()]);
    assert_eq!(server.client().line("GET last").text(), "write");
}
