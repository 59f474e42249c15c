//! A server under a limit on threads serves, saves, and goes on with its periodic work.
#![allow(clippy::unwrap_used)]

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::no_threads;
use holdfast_tests::preload::Environment;
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::skip;
use holdfast_tests::wait::wait_until;

/// As many workers as a machine with 48 cores has by default.
const WORKERS: [&str; 2] = ["--worker-threads", "47"];
const LIMIT: usize = 100;

/// The owner of the limit's directory, and the environment of a server that it binds.
fn limit() -> Option<(Process, Environment)> {
    let control = Process::new("the limit on threads");
    let Ok(environment) = no_threads::environment(control.dir()) else {
        skip::missing_tool("a limit on threads: there is no C compiler");
        return None;
    };
    no_threads::impose(control.dir(), LIMIT);
    Some((control, environment))
}

fn assert_saves(client: &mut Client) {
    assert!(client.line("SET k v").is_ok());
    let begun = client.line("BGSAVE");
    assert!(!begun.is_any_error(), "{begun:?}");
    wait_until("it has saved", || client.info("persistence", "rdb_bgsave_in_progress") == "0");
    assert_eq!(client.info("persistence", "rdb_last_bgsave_status"), "ok");
}

#[test]
fn unused_workers_reserve_no_threads() {
    let Some((_control, environment)) = limit() else { return };
    let server = Server::start_in(Kind::Ours, &WORKERS, &environment);
    let mut client = server.client();
    for nth in 0..300 {
        assert!(client.line(&format!("SETRANGE {nth} 500000 x")).int() > 0);
    }
    let full = server.rss_bytes();
    assert!(client.line("FLUSHALL SYNC").is_ok());
    wait_until("the periodic task has returned the memory", || server.rss_bytes() < full / 2);
    assert_saves(&mut client);
    let threads = std::fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap().count();
    assert!(threads < 47 + 20, "it has {threads} threads");
}

#[test]
fn a_member_with_many_workers_saves_under_a_limit() {
    let Some((_control, environment)) = limit() else { return };
    for workers in ["31", "47"] {
        let node = Node::within(&environment, &["--worker-threads", workers]);
        assert_saves(&mut Cluster::form([node].into_iter()).client());
    }
}

#[test]
fn busy_workers_leave_threads_for_a_snapshot() {
    let Some((_control, environment)) = limit() else { return };
    let args = [WORKERS, ["--worker-threads-min", "47"]].concat();
    let server = Server::start_in(Kind::Ours, &args, &environment);
    let mut client = server.client();
    let spare = |client: &mut Client| client.info("all", "holdfast_worker_threads_spare");
    wait_until("it uses only some of its workers", || spare(&mut client) != "0");
    assert!(spare(&mut client).parse::<usize>().unwrap() < 40, "there is room for more");
    assert_saves(&mut client);
    assert!(!server.log().contains("panicked"), "{}", server.log());
}

#[test]
fn periodic_work_outlasts_a_limit_on_threads() {
    let Some((control, environment)) = limit() else { return };
    let server = Server::start_in(Kind::Ours, &["--worker-threads", "2"], &environment);
    let mut client = server.client();
    no_threads::impose(control.dir(), 0);
    for nth in 0..300 {
        assert!(client.line(&format!("SETRANGE {nth} 500000 x")).int() > 0);
    }
    let full = server.rss_bytes();
    assert!(client.line("FLUSHALL SYNC").is_ok());
    wait_until("the periodic task has returned the memory", || server.rss_bytes() < full / 2);
    // No command touches this key, so it shows that the task has survived that round.
    assert!(client.line("SET short 1 PX 1").is_ok());
    wait_until("the key expires", || client.info("stats", "expired_keys") == "1");
    assert!(client.line("BGSAVE").is_any_error(), "the limit is in effect");

    no_threads::lift(control.dir());
    assert!(client.cmd(&["CONFIG", "SET", "save", "1 1"]).is_ok());
    server.wait_logged("DB saved on disk");
    assert!(!server.log().contains("panicked"), "{}", server.log());
}
