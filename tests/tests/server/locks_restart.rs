//! What a server remembers of its locks after a crash: the quarantine, and tokens that never
//! repeat.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::time::{Duration, Instant};

use holdfast_tests::client::Client;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::{wait_until, wait_until_within};
use holdfast_tests::wire::Reply;
use holdfast_tests::{skip, wall_clock};

/// A data directory that survives its servers.
struct Dir(tempfile::TempDir);

impl Dir {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Starts a server in this directory. Dropping it sends SIGKILL.
    fn start(&self, args: &[&str]) -> Server {
        let dir = ["--dir", self.0.path().to_str().unwrap()];
        Server::start(Kind::Ours, &[&dir[..], args].concat())
    }
}

fn token(reply: &Reply) -> i64 {
    reply.elements()[0].int()
}

/// The milliseconds in a -QUARANTINE error.
fn quarantine_ms(reply: &Reply) -> u64 {
    assert!(reply.is_error("QUARANTINE "), "{reply:?}");
    let text = reply.text();
    text.split(' ').nth(1).unwrap().parse().unwrap()
}

fn terminate(server: &mut Server) {
    server.signal("TERM");
    assert_eq!(server.wait_exit(Duration::from_secs(10)), Some(0));
}

#[test]
fn a_killed_server_grants_nothing_until_its_locks_are_over() {
    let dir = Dir::new();
    let server = dir.start(&[]);
    let mut client = server.client();
    let before = token(&client.line("LOCK.ACQUIRE k a 1500"));
    for n in 0..100 {
        client.cmd(&["LOCK.ACQUIRE", &format!("k{n}"), "a", "10"]);
    }
    let last = token(&client.line("LOCK.ACQUIRE last a 10"));
    assert_eq!(last, before + 101);
    drop(server);
    let killed = Instant::now();

    let server = dir.start(&[]);
    let mut client = server.client();
    let left_ms = quarantine_ms(&client.line("LOCK.ACQUIRE k b 1500"));
    assert!((1..=1_700).contains(&left_ms), "{left_ms}");
    // Waiting, scripts and transactions do not get around it. Plain keys are not affected.
    quarantine_ms(&client.line("LOCK.ACQUIRE k b 1500 BLOCK 5000"));
    assert!(client.line("SET plain v NX PX 1500").is_ok());
    assert!(client.line("LOCK.RENEW k a 1500").is_nil());
    let mut granted = Reply::Nil;
    wait_until_within(Duration::from_secs(10), "the quarantine is over", || {
        granted = client.line("LOCK.ACQUIRE k b 1500");
        !granted.is_error("QUARANTINE")
    });
    assert!(killed.elapsed() >= Duration::from_millis(1_500));
    assert!(token(&granted) > last, "{granted:?} after {last}");
}

#[test]
fn killed_again_and_again_it_never_repeats_a_token() {
    let dir = Dir::new();
    let mut last = 0;
    for _ in 0..4 {
        let server = dir.start(&["--lock-quarantine", "no"]);
        let mut client = server.client();
        for n in 0..50 {
            let token = token(&client.cmd(&["LOCK.ACQUIRE", &format!("k{n}"), "a", "60000"]));
            assert!(token > last, "{token} after {last}");
            last = token;
        }
    }
    let server = dir.start(&["--lock-quarantine", "no", "--lock-token-floor", "5000000000"]);
    assert_eq!(token(&server.client().line("LOCK.ACQUIRE k a 10")), 5_000_000_001);
}

#[test]
fn a_clean_stop_waits_only_for_what_is_held() {
    let dir = Dir::new();
    let mut server = dir.start(&[]);
    let mut client = server.client();
    client.line("LOCK.ACQUIRE k a 600000");
    client.line("LOCK.RELEASE k a");
    terminate(&mut server);
    let mut server = dir.start(&[]);
    let mut client = server.client();
    token(&client.line("LOCK.ACQUIRE k b 30000"));
    terminate(&mut server);
    let server = dir.start(&[]);
    let left_ms = quarantine_ms(&server.client().line("LOCK.ACQUIRE k c 10"));
    assert!((20_000..=30_000).contains(&left_ms), "{left_ms}");
}

fn crash_and_start(server: &mut Server, args: &[&str]) -> Client {
    server.crash();
    server.start_again(args).unwrap();
    server.client()
}

fn wait_until_the_bound_is_zero(server: &Server) {
    wait_until_within(Duration::from_secs(20), "the bound for all locks is lowered", || {
        fs::read_to_string(server.dir().join("holdfast-locks")).unwrap().contains("lifetime-ms 0\n")
    });
}

#[test]
fn a_crash_quarantines_only_the_long_locks_that_were_held() {
    let args = ["--lock-quarantine-scope", "all"];
    let mut server = Server::start(Kind::Ours, &args);
    let mut client = server.client();
    let lease = client.line("LEASE.GRANT 86400000").int();
    token(&client.line(&format!("LOCK.ACQUIRE leased a LEASE {lease}")));
    token(&client.line("LOCK.ACQUIRE held a 86400000"));
    assert!(client.line("SET plain a NX PX 86400000").is_ok());
    let last = token(&client.line("LOCK.ACQUIRE released a 86400000"));
    assert_eq!(client.line("LOCK.RELEASE released a").int(), 1);
    wait_until_the_bound_is_zero(&server);
    let mut client = crash_and_start(&mut server, &args);
    assert!(token(&client.line("LOCK.ACQUIRE released b 10")) > last);
    for _ in 0..2 {
        for line in ["LOCK.ACQUIRE held b 10", "LOCK.ACQUIRE leased b 10", "SET plain b NX PX 10"] {
            assert!(quarantine_ms(&client.line(line)) > 86_000_000, "{line}");
        }
        client = crash_and_start(&mut server, &args);
    }
}

#[test]
fn a_clean_stop_quarantines_a_long_lock_alone() {
    let mut server = Server::start(Kind::Ours, &[]);
    token(&server.client().line("LOCK.ACQUIRE held a 86400000"));
    terminate(&mut server);
    server.start_again(&[]).unwrap();
    quarantine_ms(&server.client().line("LOCK.ACQUIRE held b 10"));
    token(&server.client().line("LOCK.ACQUIRE other b 10"));
}

#[test]
fn an_operator_ends_the_quarantine_as_the_error_says() {
    let mut server = Server::start(Kind::Ours, &[]);
    token(&server.client().line("LOCK.ACQUIRE k a 86400000"));
    let mut client = crash_and_start(&mut server, &[]);
    let (refusal, advice) = (client.line("LOCK.ACQUIRE k b 10"), "CONFIG SET lock-quarantine no");
    assert!(refusal.text().contains(advice), "{refusal:?}");
    assert!(client.line(advice).is_ok());
    assert!(client.line("CONFIG SET lock-quarantine auto").is_ok());
    assert_eq!(client.info("locks", "locks_quarantine_left_ms"), "0");
    wait_until_the_bound_is_zero(&server);
    token(&crash_and_start(&mut server, &[]).line("LOCK.ACQUIRE k b 10"));
}

#[test]
fn changing_appendfsync_does_not_erase_the_quarantine() {
    let mut server = Server::start(Kind::Ours, &[]);
    token(&server.client().line("LOCK.ACQUIRE k a 60000"));
    assert!(crash_and_start(&mut server, &JOURNAL).line("CONFIG SET appendfsync no").is_ok());
    quarantine_ms(&crash_and_start(&mut server, &[]).line("LOCK.ACQUIRE k b 10"));
}

#[test]
fn an_operator_may_say_how_long() {
    let dir = Dir::new();
    // An empty directory is a new node, unless the operator says that it replaces a lost one.
    token(&dir.start(&[]).client().line("LOCK.ACQUIRE k a 600000"));
    token(&dir.start(&["--lock-quarantine", "no"]).client().line("LOCK.ACQUIRE k a 600000"));
    let empty = Dir::new();
    let server = empty.start(&["--lock-quarantine", "300"]);
    let mut client = server.client();
    assert!(quarantine_ms(&client.line("LOCK.ACQUIRE k a 10")) <= 300);
    // Longer than the quarantine.
    std::thread::sleep(Duration::from_millis(310));
    token(&client.line("LOCK.ACQUIRE k a 10"));
}

#[test]
fn the_scope_may_include_plain_locks() {
    let dir = Dir::new();
    let args = ["--lock-quarantine-scope", "all"];
    let server = dir.start(&args);
    assert!(server.client().line("SET k a NX PX 1000").is_ok());
    drop(server);
    let server = dir.start(&args);
    let mut client = server.client();
    quarantine_ms(&client.line("SET k b NX PX 1000"));
    quarantine_ms(&client.line("LOCK.ACQUIRE l b 1000"));
    // Without both NX and PX, SET takes no lock.
    assert!(client.line("SET k b PX 1000").is_ok());
    assert!(client.line("SET j b NX").is_ok());
    // Longer than the quarantine, which lasts as long as the lock.
    std::thread::sleep(Duration::from_millis(1_150));
    assert!(client.line("SET k b NX PX 1000").is_ok());
}

#[test]
fn a_damaged_file_is_told_and_not_ignored() {
    let dir = Dir::new();
    token(&dir.start(&[]).client().line("LOCK.ACQUIRE k a 1000"));
    let path = dir.0.path().join("holdfast-locks");
    let mut bytes = fs::read(&path).unwrap();
    bytes[25] ^= 1;
    fs::write(&path, bytes).unwrap();
    let started = std::panic::catch_unwind(|| dir.start(&[]));
    let message = match started {
        Ok(_) => panic!("it started on a damaged file"),
        Err(panic) => panic.downcast::<String>().unwrap(),
    };
    assert!(message.contains("holdfast-locks: it is damaged"), "{message}");
    assert!(message.contains("lock-token-floor"), "{message}");
}

#[test]
fn a_server_without_locks_leaves_no_file() {
    let dir = Dir::new();
    let mut server = dir.start(&[]);
    assert!(server.client().line("SET k v NX PX 1000").is_ok());
    terminate(&mut server);
    assert!(!dir.0.path().join("holdfast-locks").exists());
}

const JOURNAL: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];

#[test]
fn a_synced_journal_brings_locks_and_tokens_back() {
    let dir = Dir::new();
    let server = dir.start(&JOURNAL);
    let mut client = server.client();
    let lease = client.line("LEASE.GRANT 600000").int();
    // Several threads, so that the records of different shards are written in any order.
    let tokens: Vec<(String, i64)> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..4)
            .map(|worker| {
                let mut client = server.client();
                scope.spawn(move || {
                    let mut taken = Vec::new();
                    for n in 0..100 {
                        let key = format!("k:{worker}:{n}");
                        let reply = client.cmd(&["LOCK.ACQUIRE", &key, "me", "600000"]);
                        taken.push((key, token(&reply)));
                    }
                    taken
                })
            })
            .collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    token(&client.line("LOCK.ACQUIRE readers a 600000 SHARED DATA here"));
    token(&client.line("LOCK.ACQUIRE readers b 600000 SHARED DELAY 5"));
    token(&client.cmd(&["LOCK.ACQUIRE", "leased", "a", "LEASE", &lease.to_string()]));
    assert_eq!(client.line("LOCK.RENEW k:0:0 me 600000 FENCE 7000").int(), 7000);
    let last = token(&client.line("LOCK.ACQUIRE last a 600000"));
    assert_eq!(last, 7001);
    let before = client.line("LOCK.INFO readers");
    drop(server);

    let server = dir.start(&JOURNAL);
    let mut client = server.client();
    for (key, token) in &tokens[1..] {
        assert!(client.cmd(&["LOCK.CHECK", key, &token.to_string()]).is_ok(), "{key} {token}");
    }
    assert!(client.line("LOCK.CHECK k:0:0 7000").is_ok());
    let after = client.line("LOCK.INFO readers");
    // Everything but the remaining times must be equal.
    let owner = |info: &Reply| info.elements()[3].elements()[1].elements()[1].text();
    assert_eq!((owner(&before), owner(&after)), ("b".to_owned(), "b".to_owned()));
    assert_eq!(client.cmd(&["LEASE.RENEW", &lease.to_string()]).int(), 600_000);
    assert_eq!(client.cmd(&["LEASE.REVOKE", &lease.to_string()]).int(), 1);
    assert_eq!(client.line("EXISTS leased").int(), 0);
    // There is no quarantine, and no token is granted twice.
    assert!(token(&client.line("LOCK.ACQUIRE next a 600000")) > last);
    drop(server);
    // A journal that was rewritten from a snapshot has the same content.
    let server = dir.start(&JOURNAL);
    let mut client = server.client();
    assert!(client.line("BGREWRITEAOF").text().starts_with("Background"));
    wait_until("the journal is rewritten", || {
        client.info("persistence", "aof_rewrite_in_progress") == "0"
    });
    drop(server);
    let server = dir.start(&JOURNAL);
    let mut client = server.client();
    for (key, token) in &tokens[1..] {
        assert!(client.cmd(&["LOCK.CHECK", key, &token.to_string()]).is_ok(), "{key} {token}");
    }
    assert!(client.line("LOCK.CHECK last 7001").is_ok());
    assert!(client.line("LOCK.ACQUIRE last b 5").is_nil());
}

#[test]
fn a_restart_at_another_wall_time_neither_ends_locks_nor_keeps_them() {
    let dir = Dir::new();
    let environment = match wall_clock::environment(dir.0.path()) {
        Ok(environment) => environment,
        Err(why) => return skip::unsupported(&format!("a wall clock that is set: {why}")),
    };
    let mut server = Server::start_in(Kind::Ours, &JOURNAL, &environment);
    let held = token(&server.client().line("LOCK.ACQUIRE k a 600000"));
    for seconds in [3_600, -3_600] {
        server.crash();
        wall_clock::set(dir.0.path(), seconds);
        server.start_again(&JOURNAL).unwrap();
        let mut client = server.client();
        assert!(client.cmd(&["LOCK.CHECK", "k", &held.to_string()]).is_ok(), "{seconds} s");
        assert!(client.line("LOCK.ACQUIRE k b 1000").is_nil(), "{seconds} s");
        let left_ms = client.line("LOCK.INFO k").elements()[5].int();
        assert!((500_000..=600_000).contains(&left_ms), "{seconds} s: {left_ms} ms");
    }
    // A damaged clock file is ignored: the clock starts at wall time, by the journal's offset of dates.
    server.crash();
    let path = server.dir().join("holdfast-clock");
    let mut bytes = fs::read(&path).unwrap();
    bytes[60] ^= 1;
    fs::write(&path, bytes).unwrap();
    server.start_again(&JOURNAL).unwrap();
    assert!(server.client().cmd(&["LOCK.CHECK", "k", &held.to_string()]).is_ok());
}

#[test]
fn a_journal_that_may_have_lost_its_end_needs_the_quarantine() {
    let dir = Dir::new();
    let args = ["--appendonly", "yes", "--appendfsync", "everysec"];
    token(&dir.start(&args).client().line("LOCK.ACQUIRE k a 600000"));
    // The journal is synced always now, but it was not when the lock was granted.
    let server = dir.start(&JOURNAL);
    quarantine_ms(&server.client().line("LOCK.ACQUIRE other b 10"));
    drop(server);
    let dir = Dir::new();
    let server = dir.start(&JOURNAL);
    let mut client = server.client();
    token(&client.line("LOCK.ACQUIRE k a 600000"));
    assert!(client.line("CONFIG SET appendfsync everysec").is_ok());
    drop(server);
    quarantine_ms(&dir.start(&JOURNAL).client().line("LOCK.ACQUIRE other b 10"));
}

#[test]
fn a_snapshot_at_the_end_keeps_locks() {
    let dir = Dir::new();
    let args = ["--save", "3600 1"];
    let mut server = dir.start(&args);
    let mut client = server.client();
    let held = token(&client.line("LOCK.ACQUIRE k a 600000"));
    assert!(client.line("DUMP k").is_error("ERR a lock cannot be dumped"));
    terminate(&mut server);
    let mut server = dir.start(&args);
    let mut client = server.client();
    assert!(client.cmd(&["LOCK.CHECK", "k", &held.to_string()]).is_ok());
    assert!(token(&client.line("LOCK.ACQUIRE j a 600000")) > held);
    client.send(&["SHUTDOWN"]).unwrap();
    assert_eq!(server.wait_exit(Duration::from_secs(10)), Some(0));
    let server = dir.start(&args);
    let mut client = server.client();
    assert!(client.line("LOCK.ACQUIRE j b 5").is_nil());
    token(&client.line("LOCK.ACQUIRE free b 5"));
    // After a crash the file is older than the locks, so there is a quarantine.
    drop(server);
    quarantine_ms(&dir.start(&args).client().line("LOCK.ACQUIRE free b 5"));
}
