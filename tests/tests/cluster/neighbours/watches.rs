//! WATCH of absent keys, while other keys come and go.

use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::followers::followers;
use holdfast_tests::neighbour::Neighbour;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;

use super::{come_and_go, many_keys, run, send};
use crate::operations::upgrade::make_leader;

#[test]
fn a_watch_is_exact_at_every_node_across_transfers() {
    let mut cluster = Cluster::new(3, &[]);
    let addr = cluster.nodes[0].addr();
    let _neighbour = Neighbour::start(move || Client::connect(addr).ok());
    let mut other = cluster.client();
    for round in 0..4 {
        let watch = |prefix| {
            [0, 1, 2].map(|node| {
                let mut client = cluster.nodes[node].client();
                assert!(run(&mut client, &format!("WATCH {}", many_keys(prefix))).is_ok());
                client
            })
        };
        let [untouched, touched] = ["job", "taken"].map(watch);
        run(&mut other, &come_and_go("page"));
        if round > 0 {
            make_leader(&mut cluster, round % 3);
        }
        run(&mut other, "SET taken:7 1; DEL taken:7 order");
        for mut client in touched {
            assert!(run(&mut client, "MULTI; APPEND order wrong; EXEC").is_nil());
        }
        for mut client in untouched {
            // A transaction that is sent again keeps its place in the pipeline.
            let lines = "APPEND order a; MULTI; APPEND order b; EXEC; APPEND order c; GETDEL order";
            assert_eq!(run(&mut client, lines).text(), "abc", "round {round}");
        }
    }
}

#[test]
fn the_transaction_of_a_client_that_leaves_is_sent_again_too() {
    let mut cluster = Cluster::new(2, &[]);
    let follower = followers(&mut cluster)[0];
    let mut leaving = cluster.nodes[follower].client();
    let mut other = cluster.client();
    run(&mut leaving, &format!("WATCH {}", many_keys("job")));
    run(&mut other, &come_and_go("page"));
    send(&mut leaving, "MULTI; APPEND order a; EXEC; APPEND order b");
    drop(leaving);
    wait_until("both have run", || other.line("GET order").text() == "ab");
}

/// Watches absent keys, and has the data of their node replaced. Only a conflict may then answer nil.
fn watch_across(connect: impl Fn() -> Client, replace_data: impl FnOnce(&mut Client)) {
    let [mut untouched, mut touched, mut other] = [(); 3].map(|()| connect());
    let watch = format!("WATCH {}", many_keys("job"));
    run(&mut untouched, &watch);
    run(&mut touched, &format!("{watch} taken"));
    run(&mut other, &format!("SET taken 1; {}", come_and_go("page")));
    run(&mut other, &["a", "b", "c"].map(come_and_go).join(";"));
    replace_data(&mut other);
    assert!(run(&mut touched, "MULTI; INCR runs; EXEC").is_nil());
    let reply = run(&mut untouched, "MULTI; INCR runs; EXEC");
    assert!(reply.is_error("EXECABORT Transaction discarded because of: TRYAGAIN"), "{reply:?}");
    let retry = format!("{watch}; MULTI; INCR runs; EXEC");
    assert_eq!(run(&mut untouched, &retry).elements()[0].int(), 1);
}

#[test]
fn a_leader_that_has_reloaded_claims_no_conflict_and_keeps_its_clients() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    let node = &cluster.nodes[leader];
    let reload = |client: &mut Client| {
        client.cmd(&[
            "EVAL",
            "redis.call('SET', KEYS[1], 1) redis.call('DEBUG', 'PANIC')",
            "1",
            "k",
        ]);
        wait_until("it has loaded its data", || node.number("raft_reloads") == 1);
    };
    watch_across(|| node.client(), reload);
}

#[test]
fn a_single_server_that_has_reloaded_claims_no_conflict() {
    let server = Server::start(Kind::Ours, &["--enable-debug-command", "yes"]);
    watch_across(|| server.client(), |client| assert!(client.line("DEBUG RELOAD").is_ok()));
}

#[test]
fn a_real_conflict_leaves_no_watches_at_the_leader() {
    let mut cluster = Cluster::new(2, &["--raft-wait-timeout", "60000"]);
    let follower = followers(&mut cluster)[0];
    let mut client = cluster.nodes[follower].client();
    let mut leader = cluster.client();
    let mut used = || leader.info("memory", "used_memory").parse::<usize>().unwrap();
    client.line("SET stored 0");
    let before = used();
    let absent = many_keys(&"long".repeat(250));
    for _ in 0..30 {
        let lines = format!("WATCH stored {absent}; INCR stored; MULTI; PING; EXEC");
        assert!(run(&mut client, &lines).is_nil());
    }
    wait_until("the leader keeps none of these 6 MB", || used() < before + (3 << 20));
}

#[test]
fn a_failed_condition_is_final() {
    let cluster = Cluster::new(2, &[]);
    for node in &cluster.nodes {
        let client = &mut node.client();
        run(client, &format!("WATCH {}; {}", many_keys("job"), come_and_go("page")));
        assert!(run(client, "MULTI; LOCK.CHECK lock 1; SET wrong 1; EXEC").is_nil());
    }
}

#[test]
fn a_large_flush_or_swap_touches_only_its_keys() {
    let server = Server::start(Kind::Ours, &["--enable-debug-command", "yes"]);
    let [mut untouched, mut touched] = [(); 2].map(|()| server.client());
    for removal in ["FLUSHDB", "SWAPDB 0 1"] {
        untouched.line("WATCH job");
        run(&mut touched, &format!("WATCH key:7; DEBUG POPULATE 80000; {removal}"));
        assert!(!run(&mut untouched, "MULTI; PING; EXEC").is_nil(), "{removal}");
        assert!(run(&mut touched, "MULTI; PING; EXEC").is_nil(), "{removal}");
    }
}

#[test]
fn a_key_that_is_no_longer_watched_takes_no_memory() {
    let server = Server::start(Kind::Ours, &[]);
    let mut observer = server.client();
    let mut used = || observer.info("memory", "used_memory").parse::<usize>().unwrap();
    let before = used();
    for (round, end) in
        (0..1000).zip(["UNWATCH", "MULTI; EXEC", "MULTI; DISCARD", "RESET", "PING"].iter().cycle())
    {
        run(&mut server.client(), &format!("WATCH {}; {end}", many_keys(&round.to_string())));
    }
    wait_until("the marks are freed", || used() < before + (1 << 20));
}
