//! The leader runs commands as one server does, and the log keeps what they changed. All through a
//! follower.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::client::{Client, Received, encode};
use holdfast_tests::cluster::{Cluster, Node, OUTAGE_ERRORS, Place};
use holdfast_tests::slow_disk;
use holdfast_tests::wait::wait_until;

/// Plays a check with a cluster of three, its leader and a follower.
fn with_cluster(args: &[&str], check: impl FnOnce(&Node, &Node)) {
    let mut cluster = Cluster::new(3, args);
    let leader = cluster.leader();
    check(&cluster.nodes[leader], &cluster.nodes[(leader + 1) % 3]);
    cluster.assert_alike();
}

fn is_silent(client: &mut Client) -> bool {
    matches!(client.receive(Duration::from_millis(200)), Received::Nothing)
}

#[test]
fn a_script_may_write_after_keys_and_may_ask_the_server() {
    with_cluster(&[], |_, follower| {
        let mut client = follower.client();
        assert!(client.line("MSET p:1 a p:2 b q c").is_ok());
        let script = "return redis.call('del', unpack(redis.call('keys', 'p:*')))";
        assert_eq!(client.cmd(&["EVAL", script, "0"]).int(), 2);
        let script =
            "return redis.call('set', redis.call('randomkey'), redis.call('info', 'server'))";
        assert!(client.cmd(&["EVAL", script, "0"]).is_ok());
        assert!(client.line("GET q").text().contains("process_id"));
    });
}

#[test]
fn the_monitor_of_the_leader_shows_what_scripts_call() {
    with_cluster(&[], |leader, follower| {
        let mut monitor = leader.client();
        assert!(monitor.line("MONITOR").is_ok());
        assert!(follower.client().cmd(&["EVAL", "return redis.call('get', 'k')", "0"]).is_nil());
        assert!(monitor.read().text().ends_with(r#"[0 lua] "get" "k""#));
    });
}

#[test]
fn a_command_that_changes_nothing_writes_nothing() {
    with_cluster(&[], |leader, follower| {
        let mut client = follower.client();
        let looks = ["EVAL", "return redis.call('get', KEYS[1])", "1", "k"];
        assert!(client.line("SET k v").is_ok());
        assert_eq!(client.cmd(&looks).text(), "v");
        let before = leader.number("raft_last_index");
        for _ in 0..200 {
            assert!(client.line("SET k other NX").is_nil());
            assert!(client.line("LPOP missing").is_nil());
            assert!(client.line("INCR k").is_error("ERR"));
            assert_eq!(client.cmd(&looks).text(), "v");
        }
        assert_eq!(leader.number("raft_last_index"), before);
    });
}

#[test]
fn a_long_script_holds_up_only_its_keys_and_can_be_killed() {
    with_cluster(&["--busy-reply-threshold", "200"], |_, follower| {
        let (mut runner, mut other) = (follower.client(), follower.client());
        runner.send(&["EVAL", "while true do end", "1", "held"]).unwrap();
        wait_until("the script holds its key", || other.line("SET held v").is_error("BUSY"));
        // Any one key may be in the script's shard.
        assert!((0..4).any(|nth| other.line(&format!("SET free{nth} v")).is_ok()));
        assert!(other.line("SCRIPT KILL").is_ok());
        assert!(runner.read().text().contains("Script killed by user"));
        assert!(other.line("SET held w").is_ok());
    });
}

#[test]
fn a_script_has_the_limits_of_one_server_and_may_write_a_million_keys() {
    with_cluster(&[], |_, follower| {
        let mut client = follower.client();
        let garbage = "for i = 1, 300 do local s = string.rep('x', 1000000) .. i end return 1";
        assert_eq!(client.cmd(&["EVAL", garbage, "0"]).int(), 1);
        let many = "for i = 1, 1000000 do redis.call('set', i, i) end return 1";
        assert_eq!(client.cmd(&["EVAL", many, "0"]).int(), 1);
        assert_eq!(client.line("DBSIZE").int(), 1_000_000);
        assert!(client.line("FLUSHALL").is_ok());
    });
}

#[test]
fn members_compare_their_data_in_service() {
    with_cluster(&["--raft-compare-interval", "1"], |_, follower| {
        let mut client = follower.client();
        for line in ["SADD s a b c", "SPOP s", "XADD x MAXLEN ~ 1 * f v", "SET t v PX 1500"] {
            assert!(!client.line(line).is_any_error());
        }
        wait_until("all shards are compared", || follower.number("raft_compared_shards") >= 512);
        assert_eq!(follower.number("raft_differences"), 0);
    });
}

#[test]
fn nothing_of_a_write_is_seen_before_a_majority_has_it() {
    let place = Place { slow_disk: true, ..Place::default() };
    if !place.is_possible() {
        return;
    }
    let mut cluster = Cluster::at(&vec![place; 3], &[]);
    let at = cluster.leader();
    let (leader, followers) =
        (&cluster.nodes[at], [1, 2].map(|nth| &cluster.nodes[(at + nth) % 3]));
    let [mut writer, mut reader, mut subscriber, mut waiter] = [(); 4].map(|()| leader.client());
    assert!(writer.line("MSET k 1 settled 7").is_ok());
    subscriber.line("SUBSCRIBE news");
    waiter.send(&["BLPOP", "queue", "0"]).unwrap();
    assert!(is_silent(&mut waiter));
    followers.iter().for_each(|node| slow_disk::stall(node.dir()));
    let script = "redis.call('publish', 'news', 'm') redis.call('rpush', KEYS[2], 'job') \
                  return redis.call('incr', KEYS[1])";
    writer.send(&["EVAL", script, "2", "k", "queue"]).unwrap();
    assert!(is_silent(&mut writer));
    assert_eq!(reader.line("GET settled").int(), 7);
    reader.send(&["GET", "k"]).unwrap();
    assert!([&mut reader, &mut subscriber, &mut waiter].into_iter().all(is_silent));
    followers.iter().for_each(|node| slow_disk::set_delay(node.dir(), 0));
    assert_eq!((writer.read().int(), reader.read().int()), (2, 2));
    assert_eq!(subscriber.read().texts(), ["message", "news", "m"]);
    assert_eq!(waiter.read().texts(), ["queue", "job"]);
}

#[test]
fn waiting_clients_do_not_wait_for_the_commits_of_one_another() {
    let place = Place { slow_disk: true, ..Place::default() };
    if !place.is_possible() {
        return;
    }
    let mut cluster = Cluster::at(&vec![place; 3], &[]);
    let leader = cluster.leader();
    let mut waiters: Vec<_> = (0..30).map(|nth| cluster.nodes[nth % 3].client()).collect();
    for (nth, waiter) in waiters.iter_mut().enumerate() {
        let list = format!("CLIENT LIST ID {}", waiter.line("CLIENT ID").int());
        waiter.send(&["BLPOP", "queue", "0"]).unwrap();
        wait_until("it waits", || cluster.nodes[nth % 3].operate(&list).text().contains("flags=b"));
    }
    cluster.nodes.iter().for_each(|node| slow_disk::set_delay(node.dir(), 100));
    let (before, mut client) =
        (cluster.nodes[leader].number("raft_last_index"), cluster.nodes[(leader + 1) % 3].client());
    let jobs: Vec<_> = (0..waiters.len()).map(|nth| nth.to_string()).collect();
    assert_eq!(client.line(&format!("RPUSH queue {}", jobs.join(" "))).int(), 30);
    assert_eq!(client.line("LLEN queue").int(), 0);
    for (waiter, job) in waiters.iter_mut().zip(&jobs) {
        assert_eq!(waiter.read().texts(), ["queue", job]);
    }
    let entries = cluster.nodes[leader].number("raft_last_index") - before;
    assert!(entries < 15, "{entries} entries");
}

#[test]
fn reads_with_long_replies_are_all_answered_in_order() {
    for groups in [1, 4] {
        let args = ["--raft-ordered-pipelines", "no"];
        let cluster = Cluster::with_groups(&vec![Place::default(); 2], groups, &args);
        let (mut client, value) =
            (cluster.nodes[1].client(), |nth: usize| nth.to_string().repeat(300_000));
        (0..10)
            .for_each(|nth| assert!(client.cmd(&["SET", &nth.to_string(), &value(nth)]).is_ok()));
        let reads: Vec<_> = (0..40).map(|nth| format!("GET {}\r\n", nth % 10)).collect();
        client.send_raw(reads.concat().as_bytes()).unwrap();
        (0..40).for_each(|nth| assert!(client.read().text() == value(nth % 10), "reply {nth}"));
        assert_eq!(client.line("PING").text(), "PONG");
    }
}

fn crashing(how: &str) -> [String; 4] {
    let script = format!("redis.call('SET', KEYS[1], 'half done') redis.call('DEBUG', '{how}')");
    ["EVAL", &script, "1", "poisoned"].map(str::to_owned)
}

#[test]
fn a_command_that_panics_ends_a_term_and_leaves_nothing() {
    for count in [1, 3] {
        let mut cluster = Cluster::new(count, &[]);
        let leader = cluster.leader();
        let mut client = cluster.nodes[(leader + 1) % count].client();
        assert!(client.line("SET k v").is_ok());
        assert!(client.line("CONFIG SET lock-token-floor 500").is_ok());
        let reply = client.cmd(&crashing("PANIC"));
        assert!(reply.is_error("ERR the command has met a bug"), "{reply:?}");
        assert!(client.line("GET poisoned").is_nil());
        assert_eq!(client.line("GETSET k w").text(), "v");
        wait_until("it has loaded its data", || cluster.nodes[leader].number("raft_reloads") == 1);
        assert_eq!(client.line("LOCK.ACQUIRE lock owner 60000").elements()[0].int(), 501);
        cluster.assert_alike();
    }
}

#[test]
fn a_command_that_crashes_the_process_ends_one_leader() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    cluster.nodes[leader].client().send(&crashing("SEGFAULT")).unwrap();
    wait_until("the leader has crashed", || !cluster.nodes[leader].is_alive());
    let mut client = cluster.nodes[(leader + 1) % 3].client();
    assert!(client.line("SET k v").is_ok());
    cluster.nodes[leader].start();
    assert!(cluster.nodes[leader].client().line("GET poisoned").is_nil());
    cluster.assert_alike();
}

/// The test stands in for the kernel, which kills a process whose script has filled the memory.
#[test]
fn a_long_command_whose_leader_is_killed_goes_to_no_other() {
    // Alone, and behind a write of its pipeline that is committed.
    for writes in [0, 1] {
        let mut cluster =
            Cluster::new(3, &[["--busy-reply-threshold", "2000"], OUTAGE_ERRORS].concat());
        let leader = cluster.leader();
        let [mut runner, mut other] = [1, 2].map(|nth| cluster.nodes[(leader + nth) % 3].client());
        let pipeline = [
            encode(&["INCR", "count"]).repeat(writes),
            encode(&["EVAL", "while true do end", "1", "held"]),
        ];
        runner.send_raw(&pipeline.concat()).unwrap();
        wait_until("the script holds its key", || other.line("SET held v").is_error("BUSY"));
        // A later write commits INCR too. Its key may be in the script's shard.
        assert!((0..4).any(|nth| other.line(&format!("SET later{nth} v")).is_ok()));
        cluster.nodes[leader].kill();
        (0..writes).for_each(|_| assert_eq!(runner.read().int(), 1));
        let reply = runner.read();
        assert!(reply.is_error("TRYAGAIN a leader was lost"), "{reply:?}");
        assert!(runner.line("SET held w").is_ok());
        assert_eq!(runner.line("INCR count").int(), writes as i64 + 1);
    }
}

#[test]
fn writes_that_wait_behind_a_long_command_outlive_their_leader() {
    let undeclared = "redis.call('INCR', KEYS[1]) return redis.call('RPUSH', 'held', 'v')";
    let writes: [&[&str]; 3] = [
        &["RPUSH", "held", "v"],
        &["EVAL", undeclared, "1", "calls"],
        &["RAFT.ONCE", "me", "1", "RPUSH", "held", "v"],
    ];
    // The leader lets the first ones wait on threads, and the others as tasks.
    for count in [3, 18] {
        let mut cluster = Cluster::new(3, &["--busy-reply-threshold", "60000"]);
        let leader = cluster.leader();
        let follower = |nth: usize| cluster.nodes[(leader + 1 + nth % 2) % 3].client();
        let mut runner = cluster.nodes[leader].client();
        let script = "redis.log(redis.LOG_WARNING, 'it runs') while true do end";
        runner.send(&["EVAL", script, "1", "held"]).unwrap();
        wait_until("the script holds its key", || cluster.nodes[leader].log().contains("it runs"));
        let mut waiting: Vec<Client> = (0..count).map(follower).collect();
        for (nth, client) in waiting.iter_mut().enumerate() {
            let mut write = writes[nth % 3].to_vec();
            let name = format!("client{nth}");
            write.iter_mut().filter(|arg| **arg == "me").for_each(|arg| *arg = &name);
            client.send(&write).unwrap();
        }
        // This client closes at once, so it could not learn of a refusal.
        follower(0).send(writes[0]).unwrap();
        // In this time the followers ask twice what has become of their writes.
        assert!(matches!(waiting[0].receive(Duration::from_millis(1200)), Received::Nothing));
        let mut reader = follower(0);
        cluster.nodes[leader].kill();
        for (nth, client) in waiting.iter_mut().enumerate() {
            let reply = client.read();
            assert!(!reply.is_any_error(), "{:?} of {count}: {reply:?}", writes[nth % 3]);
        }
        wait_until("all have run", || reader.line("LLEN held").int() > count as i64);
        assert_eq!(reader.line("LLEN held").int(), count as i64 + 1);
    }
}

#[test]
fn a_forwarded_command_that_aborts_the_process_ends_one_leader() {
    for groups in [1, 4] {
        let mut cluster = Cluster::with_groups(&vec![Place::default(); 3], groups, &OUTAGE_ERRORS);
        let slot = i64::from(redis_protocol::redis_keyslot(b"poisoned"));
        let group = cluster.groups().into_iter().find(|of| slot <= of.slots.1).unwrap();
        let mut client =
            cluster.nodes.iter().find(|node| node.id() != group.leader).unwrap().client();
        let reply = client.cmd(&crashing("SEGFAULT"));
        assert!(reply.is_error("TRYAGAIN a leader was lost"), "{reply:?}");
        assert!(client.line("GET poisoned").is_nil());
        assert_eq!(
            cluster.nodes.iter_mut().map(|node| usize::from(node.is_alive())).sum::<usize>(),
            2
        );
    }
}

/// A leader that is killed tells nothing, so a follower tries one more.
#[test]
fn a_follower_sends_a_command_to_two_leaders_at_most() {
    let mut cluster = Cluster::new(5, &OUTAGE_ERRORS);
    let follower = (cluster.leader() + 1) % 5;
    let mut client = cluster.nodes[follower].client();
    // So that it does not become the leader itself.
    assert!(client.line("CONFIG SET raft-election-timeout 3000").is_ok());
    let script =
        "redis.call('SET', KEYS[1], 1) redis.log(redis.LOG_WARNING, 'it runs') while true do end";
    client.send(&["EVAL", script, "1", "poisoned"]).unwrap();
    let asked = std::thread::spawn(move || (client.read(), client.line("GET poisoned")));
    let mut kills = 0;
    wait_until("the client is answered", || {
        for node in &mut cluster.nodes {
            if node.is_alive() && node.log().contains("it runs") {
                node.kill();
                kills += 1;
            }
        }
        asked.is_finished()
    });
    let (reply, value) = asked.join().unwrap();
    assert!(reply.is_error("TRYAGAIN a leader was lost") && value.is_nil(), "{reply:?}");
    assert_eq!(kills, 2);
}
