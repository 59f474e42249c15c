//! Only the leader acts on time, and followers answer what it would.
#![allow(clippy::unwrap_used)]

use std::thread::sleep;
use std::time::Duration;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::slow_disk;
use holdfast_tests::wait::wait_until;

fn with_cluster(place: &Place, args: &[&str], check: impl FnOnce(&Node, &Node, &Cluster)) {
    if place.is_possible() {
        let mut cluster = Cluster::at(&vec![place.clone(); 3], args);
        let leader = cluster.leader();
        check(&cluster.nodes[leader], &cluster.nodes[(leader + 1) % 3], &cluster);
        cluster.assert_alike();
    }
}

/// Sets `count` keys, each with the TTL that the Lua expression of `i` gives.
fn fill(client: &mut Client, count: u64, ttl_ms: &str) {
    let script =
        format!("for i = 1, {count} do redis.call('set', 'key:' .. i, i, 'px', {ttl_ms}) end");
    assert!(client.cmd(&["EVAL", &script, "0"]).is_nil());
}

fn expired(node: &Node) -> u64 {
    node.client().info("stats", "expired_keys").parse().unwrap()
}

#[test]
fn a_reader_at_a_follower_misses_no_entry_among_delayed_ones() {
    with_cluster(
        &Place { slow_disk: true, ..Place::default() },
        &[],
        |leader, follower, cluster| {
            cluster.nodes.iter().for_each(|node| slow_disk::set_delay(node.dir(), 5));
            let read = |mut client: Client, option: &str| {
                let mut ids: Vec<String> = Vec::new();
                loop {
                    let last = ids.last().map_or("0", String::as_str);
                    let reply = client.line(&format!("XREAD {option} STREAMS s {last}"));
                    for entry in if reply.is_nil() {
                        &[]
                    } else {
                        reply.elements()[0].elements()[1].elements()
                    } {
                        ids.push(entry.elements()[0].text());
                        if entry.elements()[1].texts()[0] == "end" {
                            return ids;
                        }
                    }
                }
            };
            let readers = ["COUNT 999", "BLOCK 0"].map(|option| {
                let client = follower.client();
                std::thread::spawn(move || read(client, option))
            });
            let mut writer = leader.client();
            for line in ["XADD s DELAY 30 * f v", "XADD s * f v"]
                .repeat(60)
                .into_iter()
                .chain(["XADD s DELAY 200 * end v"])
            {
                assert!(!writer.line(line).is_any_error());
            }
            let seen = readers.map(|reader| reader.join().unwrap());
            let all = read(writer, "COUNT 999");
            assert_eq!(all.len(), 121);
            assert_eq!(seen, [all.clone(), all]);
        },
    );
}

#[test]
fn a_holder_whose_renewal_is_not_committed_yet_is_not_fenced() {
    with_cluster(
        &Place { slow_disk: true, ..Place::default() },
        &[],
        |leader, follower, cluster| {
            let (mut holder, mut checker) = (leader.client(), follower.client());
            assert!(!holder.line("LOCK.ACQUIRE k other 60000 SHARED").is_nil());
            let token = holder.line("LOCK.ACQUIRE k me 1000 SHARED").elements()[0].int();
            let followers = || cluster.nodes.iter().filter(|node| node.addr() != leader.addr());
            followers().for_each(|node| slow_disk::stall(node.dir()));
            holder.send(&["LOCK.RENEW", "k", "me", "60000"]).unwrap();
            sleep(Duration::from_millis(1100));
            checker.send(&["LOCK.CHECK", "k", &token.to_string()]).unwrap();
            sleep(Duration::from_millis(200));
            followers().for_each(|node| slow_disk::set_delay(node.dir(), 0));
            assert_eq!(holder.read().int(), token);
            assert_eq!(checker.read().text(), "OK");
        },
    );
}

#[test]
fn many_keys_expire_in_few_entries_and_none_during_a_pause() {
    with_cluster(&Place::default(), &[], |leader, follower, _| {
        let mut client = leader.client();
        fill(&mut client, 20_000, "3000");
        assert!(client.line("CLIENT PAUSE 60000 WRITE").is_ok());
        wait_until("their time is over", || client.line("GET key:1").is_nil());
        sleep(Duration::from_millis(300));
        assert_eq!([leader, follower].map(expired), [0, 0]);
        let before = leader.number("raft_last_index");
        assert!(client.line("CLIENT UNPAUSE").is_ok());
        wait_until("all are removed", || [leader, follower].map(expired) == [20_000; 2]);
        let entries = leader.number("raft_last_index") - before;
        assert!(entries < 50, "{entries} entries");
    });
}

#[test]
fn reads_cause_no_entries_while_other_keys_are_due() {
    with_cluster(&Place::default(), &[], |leader, follower, _| {
        let mut client = leader.client();
        assert!(client.line("SET k v").is_ok());
        fill(&mut client, 1000, "3 * i");
        // So the entries of expiry itself do not count.
        assert!(client.line("CLIENT PAUSE 60000 WRITE").is_ok());
        sleep(Duration::from_millis(300));
        let before = leader.number("raft_last_index");
        for mut reader in [leader.client(), follower.client()] {
            (0..200).for_each(|_| assert_eq!(reader.line("GET k").text(), "v"));
        }
        assert_eq!(leader.number("raft_last_index"), before);
        assert!(client.line("CLIENT UNPAUSE").is_ok() && client.line("FLUSHALL").is_ok());
    });
}

#[test]
fn a_holder_that_expires_before_its_lock_does_so_on_all_members() {
    let args = ["--notify-keyspace-events", "Ek", "--raft-compare-interval", "1"];
    with_cluster(&Place::default(), &args, |leader, follower, _| {
        let (mut client, mut subscriber) = (leader.client(), follower.client());
        subscriber.line("SUBSCRIBE __keyevent@0__:lock.expired");
        assert!(!client.line("LOCK.ACQUIRE k a 100 DELAY 60000").is_nil());
        for _ in 0..100 {
            assert!(client.line("LOCK.ACQUIRE k w 1000").is_nil());
            sleep(Duration::from_millis(2));
        }
        assert_eq!(subscriber.read().texts()[2], "k");
        wait_until("all shards are compared", || follower.number("raft_compared_shards") >= 512);
        assert_eq!(follower.number("raft_differences"), 0);
    });
}

#[test]
fn a_leader_that_reloads_tells_no_expiry_twice() {
    with_cluster(&Place::default(), &["--notify-keyspace-events", "Ex"], |leader, _, _| {
        let (mut client, mut subscriber) = (leader.client(), leader.client());
        subscriber.line("SUBSCRIBE __keyevent@0__:expired");
        fill(&mut client, 50, "10");
        (0..50).for_each(|_| assert!(subscriber.read().texts()[2].starts_with("key:")));
        assert!(
            client
                .cmd(&["EVAL", "redis.call('set', 'k', 1) redis.call('debug', 'panic')", "0"])
                .is_any_error()
        );
        wait_until("it has loaded its data", || leader.number("raft_reloads") == 1);
        assert!(client.line("SET last v PX 200").is_ok());
        assert_eq!(subscriber.read().texts()[2], "last");
    });
}

#[test]
fn a_follower_knows_that_a_consumer_polls() {
    with_cluster(&Place::default(), &[], |_, follower, _| {
        let mut client = follower.client();
        assert!(client.line("XGROUP CREATE s g $ MKSTREAM").is_ok());
        assert!(client.line("XREADGROUP GROUP g c STREAMS s >").is_nil());
        sleep(Duration::from_secs(1));
        let polled = std::time::Instant::now();
        assert!(client.line("XREADGROUP GROUP g c STREAMS s >").is_nil());
        let script = "return redis.call('xinfo', 'consumers', KEYS[1], 'g')";
        for reply in
            [client.line("XINFO CONSUMERS s g"), client.cmd(&["EVAL_RO", script, "1", "s"])]
        {
            let idle_ms = reply.elements()[0].elements()[5].int();
            assert!(idle_ms <= polled.elapsed().as_millis() as i64 + 100, "{reply:?}");
        }
    });
}
