//! A script or transaction that has begun to write runs to its end.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::client::{Client, Received};
use holdfast_tests::feeds::run;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;

use crate::capacity::memory::{limit, refused};
use crate::storage::records::in_every_mode;

const MIB: usize = 1 << 20;

/// Runs `check` without and with a journal, at a leader and at a follower.
fn everywhere(check: impl Fn(&mut Client)) {
    check(&mut Server::start(Kind::Ours, &[]).client());
    let mut cluster = in_every_mode(&check);
    check(&mut cluster.nodes[1].client());
    cluster.assert_alike();
}

#[test]
fn a_script_moves_all_jobs_however_little_memory_is_free() {
    const MOVE: &str = "local jobs = redis.call('zrange', 'delayed', 0, -1) redis.call('del', 'delayed') \
        for _, job in ipairs(jobs) do redis.call('rpush', 'ready', job) end return #jobs";
    everywhere(|client| {
        run(client, "FLUSHALL SYNC");
        for nth in 0..100 {
            client.cmd(&["ZADD", "delayed", "0", &format!("{nth}{}", "j".repeat(100_000))]);
        }
        limit(client, 4 * MIB, "noeviction");
        assert_eq!(client.cmd(&["EVAL", MOVE, "0"]).int(), 100);
        assert_eq!(client.line("LLEN ready").int(), 100);
        run(client, "CONFIG SET maxmemory 0");
    });
}

#[test]
fn a_transaction_with_a_function_runs_whole_or_not_at_all() {
    const LIBRARY: &str = "#!lua name=jobs\nredis.register_function('fill', function(_, args) \
        for i = 1, args[1] do redis.call('set', i, string.rep('v', 1e6)) end return 1 end)";
    everywhere(|client| {
        run(client, "FLUSHALL SYNC");
        assert_eq!(client.cmd(&["FUNCTION", "LOAD", "REPLACE", LIBRARY]).text(), "jobs");
        assert_eq!(refused(client, 2, "RPUSH jobs $", 1), 0);
        limit(client, 4 * MIB, "noeviction");
        // The first call fills the memory.
        run(client, "MULTI;LPOP jobs;FCALL fill 0 12;FCALL fill 0 1");
        assert_eq!(client.line("EXEC").texts(), ["v", "1", "1"]);
        run(client, "CONFIG SET maxmemory 1;MULTI;FCALL fill 0 1;LPOP jobs");
        let reply = client.line("EXEC");
        assert!(reply.is_error("EXECABORT"), "{reply:?}");
        assert_eq!(client.line("LLEN jobs").int(), 1);
        run(client, "CONFIG SET maxmemory 0");
    });
}

#[test]
fn script_kill_spares_a_script_that_has_just_written() {
    // A script reports its writes between instructions, and LCS takes long without any.
    const MOVE: &str = "for i = 1, 15000 do end local job = redis.call('lpop', 'from') \
        redis.call('lcs', 'text', 'text', 'len') for i = 1, 30000 do end redis.call('rpush', 'to', job)";
    let server = Server::start(Kind::Ours, &[]);
    let (mut client, mut operator) = (server.client(), server.client());
    run(&mut client, &format!("RPUSH from job;SET text {}", "t".repeat(4000)));
    client.send(&["EVAL", MOVE, "0"]).unwrap();
    wait_until("the script has ended", || {
        operator.line("SCRIPT KILL");
        matches!(client.receive(Duration::from_millis(1)), Received::Reply(_))
    });
    assert_eq!(client.line("EXISTS from to").int(), 1, "the job is lost");
}
