//! Clients that are connected to followers, while the leader is well. `failover` has the rest.
#![allow(clippy::unwrap_used)]

use std::time::{Duration, Instant};

use holdfast_tests::client::{Client, Received, encode};
use holdfast_tests::cluster::{CLUSTER_MODE, Cluster, Node};
use holdfast_tests::followers::{
    SOON, followers, receive, send, until_blocked, until_parked, with_three,
};
use holdfast_tests::wait::wait_until;

/// Blocked clients of all nodes are in one queue, in order of arrival.
#[test]
fn waiters_of_all_nodes_are_served_in_order() {
    with_three(|cluster| {
        let mut waiters: Vec<Client> = Vec::new();
        let leader = cluster.leader();
        for number in 0..6 {
            let place = number % 3;
            let mut client = cluster.nodes[place].client();
            send(&mut client, "BLPOP queue 0");
            until_blocked(&cluster.nodes[place], number / 3 + 1);
            let of_others = (0..=number).filter(|number| number % 3 != leader).count();
            until_parked(cluster, of_others as u64);
            waiters.push(client);
        }
        let mut pusher = cluster.nodes[0].client();
        for number in 0..6 {
            assert_eq!(pusher.line(&format!("RPUSH queue {number}")).int(), 1);
        }
        for (number, waiter) in waiters.iter_mut().enumerate() {
            let reply = receive(waiter, "an element");
            assert_eq!(reply.elements()[1].text(), number.to_string());
        }
    });
}

/// A client is listed, unblocked and killed on the node to which it is connected.
#[test]
fn clients_are_known_by_their_own_node() {
    with_three(|cluster| {
        let place = followers(cluster)[0];
        let node = &cluster.nodes[place];
        let mut waiter = node.client();
        let id = waiter.line("CLIENT ID").int();
        waiter.line("CLIENT SETNAME worker");
        send(&mut waiter, "BLPOP nothing 0");
        until_blocked(node, 1);
        let mut other = node.client();
        let list = other.line("CLIENT LIST").text();
        let line = list.lines().find(|line| line.contains("name=worker")).unwrap();
        assert!(line.contains("flags=b") && line.contains("cmd=blpop"), "{line}");
        assert_eq!(other.line(&format!("CLIENT UNBLOCK {id}")).int(), 1);
        assert!(receive(&mut waiter, "unblocked").is_nil());
        send(&mut waiter, "BLPOP nothing 0");
        until_blocked(node, 1);
        assert_eq!(other.line(&format!("CLIENT UNBLOCK {id} ERROR")).int(), 1);
        assert!(receive(&mut waiter, "unblocked").is_error("UNBLOCKED"));
        let began = Instant::now();
        assert!(waiter.line("BLPOP nothing 0.2").is_nil());
        assert!(began.elapsed() >= Duration::from_millis(190));
        send(&mut waiter, "BLPOP nothing 0");
        until_blocked(node, 1);
        assert_eq!(other.line(&format!("CLIENT KILL ID {id}")).int(), 1);
        assert!(matches!(waiter.receive(SOON), Received::Closed));
        until_blocked(node, 0);
        // It also left the leader's queue, so a new element stays in the list.
        assert_eq!(other.line("RPUSH nothing x").int(), 1);
        assert_eq!(other.line("LLEN nothing").int(), 1);
        // MONITOR shows this node's clients.
        let mut monitor = node.client();
        assert!(monitor.line("MONITOR").is_ok());
        assert!(other.line("SET seen 1").is_ok());
        let shown = receive(&mut monitor, "a line").text();
        assert!(shown.contains("\"SET\" \"seen\" \"1\""), "{shown}");
        // CLIENT PAUSE WRITE at the leader delays the writes of all nodes, but no reads.
        let mut at_leader = cluster.client();
        assert!(at_leader.line("CLIENT PAUSE 60000 WRITE").is_ok());
        send(&mut other, "SET held 1");
        assert!(matches!(other.receive(Duration::from_millis(300)), Received::Nothing));
        assert!(cluster.nodes[place].client().line("GET held").is_nil());
        assert!(at_leader.line("CLIENT UNPAUSE").is_ok());
        assert!(receive(&mut other, "the write").is_ok());
    });
}

/// After a write is acknowledged, every client on every node reads it, also with READONLY.
#[test]
fn followers_read_what_was_acknowledged() {
    with_three(|cluster| {
        cluster.configure(CLUSTER_MODE);
        let places = followers(cluster);
        let mut writers: Vec<Client> = cluster.nodes.iter().map(Node::client).collect();
        let mut readers: Vec<Client> =
            places.iter().map(|at| cluster.nodes[*at].client()).collect();
        assert!(readers[0].line("READONLY").is_ok());
        for number in 0..600 {
            assert!(writers[number % 3].line(&format!("SET k {number}")).is_ok());
            let read = readers[number % 2].line("GET k").text();
            assert_eq!(read, number.to_string());
        }
        // Stale reads need `raft-stale-reads` and READONLY. Other clients read their own writes.
        let place = places[0];
        let mut own = cluster.nodes[place].client();
        assert!(own.line("CONFIG SET raft-stale-reads yes").is_ok());
        assert!(own.line("READONLY").is_ok());
        let mut plain = cluster.nodes[place].client();
        for number in 0..300 {
            // READONLY clients get MOVED for a write, so this client writes.
            assert!(plain.line(&format!("SET own {number}")).is_ok());
            assert_eq!(plain.line("GET own").text(), number.to_string());
            let read = own.line("GET own");
            assert!(read.is_nil() || read.text().parse::<u32>().unwrap() <= 300, "{read:?}");
        }
    });
}

/// Messages reach the subscribers of all nodes. PUBLISH and PUBSUB count all of them.
#[test]
fn messages_reach_the_subscribers_of_all_nodes() {
    with_three(|cluster| {
        let mut subscribers: Vec<Client> = cluster.nodes.iter().map(Node::client).collect();
        for client in &mut subscribers {
            client.line("SUBSCRIBE news");
            client.line("SSUBSCRIBE shard");
            client.line("PSUBSCRIBE n*");
        }
        for node in &cluster.nodes {
            let mut client = node.client();
            assert_eq!(client.line("PUBLISH news 1").int(), 6);
            assert_eq!(client.line("SPUBLISH shard 2").int(), 3);
            assert_eq!(client.line("PUBLISH nobody 3").int(), 3);
            assert_eq!(client.line("PUBLISH silence 4").int(), 0);
            assert_eq!(client.line("PUBSUB NUMSUB news silence").elements()[1].int(), 3);
            assert_eq!(client.line("PUBSUB SHARDNUMSUB shard").elements()[1].int(), 3);
            assert_eq!(client.line("PUBSUB NUMPAT").int(), 1);
            let channels = client.line("PUBSUB CHANNELS");
            assert_eq!(channels.elements().len(), 1, "{channels:?}");
            assert_eq!(client.line("PUBSUB SHARDCHANNELS s*").elements()[0].text(), "shard");
            for subscriber in &mut subscribers {
                let kinds: Vec<String> =
                    (0..4).map(|_| receive(subscriber, "a message").elements()[0].text()).collect();
                assert_eq!(kinds, ["message", "pmessage", "smessage", "pmessage"]);
            }
            // A message that is published in a transaction goes through the log.
            client.line("MULTI");
            client.line("PUBLISH news 5");
            client.line("EXEC");
            for subscriber in &mut subscribers {
                assert_eq!(receive(subscriber, "a message").elements()[2].text(), "5");
                assert_eq!(receive(subscriber, "a message").elements()[3].text(), "5");
            }
        }
    });
}

/// Publishes 450 messages, in transactions, alone and in scripts.
fn publish_in_all_ways(publisher: &mut Client) {
    for round in 0..150 {
        let [first, second, third] = [0, 1, 2].map(|n| (3 * round + n).to_string());
        let script = "return redis.call('publish', 'ch', ARGV[1])";
        let commands = [
            &["MULTI"][..],
            &["PUBLISH", "ch", &first],
            &["EXEC"],
            &["PUBLISH", "ch", &second],
            &["EVAL", script, "0", &third],
        ];
        let pipeline: Vec<u8> = commands.iter().flat_map(|args| encode(args)).collect();
        publisher.send_raw(&pipeline).unwrap();
        for args in commands {
            let reply = publisher.read();
            assert!(!reply.is_any_error(), "{args:?}: {reply:?}");
        }
    }
}

/// One client's messages reach every subscriber in the order in which they were published. Those of
/// transactions and scripts go through the log, the others do not.
#[test]
fn messages_of_a_client_keep_their_order_on_every_node() {
    with_three(|cluster| {
        let places = followers(cluster);
        let mut subscribers: Vec<Client> = cluster.nodes.iter().map(Node::client).collect();
        for client in &mut subscribers {
            client.line("SUBSCRIBE ch");
        }
        for place in [places[0], places[1], cluster.leader()] {
            publish_in_all_ways(&mut cluster.nodes[place].client());
            for (at, subscriber) in subscribers.iter_mut().enumerate() {
                for number in 0..450 {
                    let message = receive(subscriber, "a message");
                    let text = message.elements()[2].text();
                    assert_eq!(text, number.to_string(), "by node {place}, to node {at}");
                }
            }
        }
    });
}

/// Replies come in the order of the commands, whichever node executes each of them.
#[test]
fn a_long_pipeline_is_answered_in_order() {
    with_three(|cluster| {
        let place = followers(cluster)[0];
        let mut client = cluster.nodes[place].client();
        let mut text = Vec::new();
        for number in 0..10_000 {
            let line = match number % 10 {
                0 => format!("SET k {number}\r\n"),
                1 | 2 => "GET k\r\n".to_owned(),
                3 => format!("ECHO {number}\r\n"),
                4 => "INCR n\r\n".to_owned(),
                5 => "LOCK.INFO nobody\r\n".to_owned(),
                6 => format!("PUBLISH nobody {number}\r\n"),
                7 => "MULTI\r\n".to_owned(),
                8 => "INCR n\r\n".to_owned(),
                _ => "EXEC\r\n".to_owned(),
            };
            text.extend_from_slice(line.as_bytes());
        }
        client.send_raw(&text).unwrap();
        let (mut set, mut n) = (0, 0);
        for number in 0..10_000_i64 {
            let reply = receive(&mut client, "a reply");
            match number % 10 {
                0 => {
                    set = number;
                    assert!(reply.is_ok());
                }
                1 | 2 => assert_eq!(reply.text(), set.to_string()),
                3 => assert_eq!(reply.text(), number.to_string()),
                4 => {
                    n += 1;
                    assert_eq!(reply.int(), n);
                }
                5 => assert!(reply.is_nil(), "{reply:?}"),
                6 => assert_eq!(reply.int(), 0),
                7 => assert!(reply.is_ok()),
                8 => assert_eq!(reply.text(), "QUEUED"),
                _ => {
                    n += 1;
                    assert_eq!(reply.elements()[0].int(), n);
                }
            }
        }
    });
}

/// A script that was loaded through one node can be run at once through every other.
#[test]
fn scripts_are_known_everywhere_once_loaded() {
    with_three(|cluster| {
        let mut clients: Vec<Client> = cluster.nodes.iter().map(Node::client).collect();
        for number in 0..30 {
            let body = format!("redis.call('incr', KEYS[1]) return {number}");
            let (one, other) = (number % 3, (number + 1) % 3);
            let sha = clients[one].cmd(&["SCRIPT", "LOAD", &body]).text();
            let exists = clients[other].cmd(&["SCRIPT", "EXISTS", &sha]);
            assert_eq!(exists.elements()[0].int(), 1);
            let body = format!("{body} + 100");
            let sha = clients[one].cmd(&["SCRIPT", "LOAD", &body]).text();
            assert_eq!(clients[other].cmd(&["EVALSHA", &sha, "1", "n"]).int(), number as i64 + 100);
            let body = format!("{body} + 1");
            let sha = clients[one].cmd(&["SCRIPT", "LOAD", &body]).text();
            clients[other].line("MULTI");
            clients[other].cmd(&["EVALSHA", &sha, "1", "n"]);
            let reply = clients[other].line("EXEC");
            assert_eq!(reply.elements()[0].int(), number as i64 + 101);
        }
        let unknown = "0".repeat(40);
        assert!(clients[1].cmd(&["EVALSHA", &unknown, "0"]).is_error("NOSCRIPT"));
    });
}

/// If a client of a follower disconnects while it waits for a lock, the next client gets the lock.
#[test]
fn a_lock_is_not_kept_for_a_disconnected_client() {
    with_three(|cluster| {
        let place = followers(cluster)[0];
        let mut holder = cluster.client();
        holder.line("LOCK.ACQUIRE k a 60000");
        let mut gone = cluster.nodes[place].client();
        send(&mut gone, "LOCK.ACQUIRE k b 60000 BLOCK 60000");
        let mut next = cluster.nodes[place].client();
        until_blocked(&cluster.nodes[place], 1);
        send(&mut next, "LOCK.ACQUIRE k c 60000 BLOCK 60000");
        until_blocked(&cluster.nodes[place], 2);
        drop(gone);
        until_blocked(&cluster.nodes[place], 1);
        assert_eq!(holder.line("LOCK.RELEASE k a").int(), 1);
        assert_eq!(receive(&mut next, "the lock").elements().len(), 2);
        // WAIT counts the replicas that the leader knows, on whichever node it is called.
        assert_eq!(next.line("WAIT 2 5000").int(), 2);
    });
}

/// ACL users, and settings that concern data or clients, are the same on all members, also after a
/// restart and on members that join later.
#[test]
fn settings_and_users_are_shared() {
    with_three(|cluster| {
        let places = followers(cluster);
        let (one, other) = (places[0], places[1]);
        let mut client = cluster.nodes[one].client();
        assert!(
            client.line("CONFIG SET notify-keyspace-events KEA hll-sparse-max-bytes 500").is_ok()
        );
        assert!(client.line("CONFIG SET notify-keyspace-events wrong").is_error("ERR CONFIG SET"));
        assert!(client.line("ACL SETUSER alice on >pw ~a:* resetchannels +@all -flushall").is_ok());
        assert!(client.line("ACL SETUSER bob on nopass ~* +@all").is_ok());
        assert_eq!(client.line("ACL DELUSER bob nobody").int(), 1);
        // This setting belongs to one node and is not shared.
        assert!(client.line("CONFIG SET slowlog-max-len 77").is_ok());
        let listener = |node: &Node| {
            let mut client = node.client();
            client.line("SUBSCRIBE __keyevent@0__:set");
            client
        };
        let mut listeners: Vec<Client> = cluster.nodes.iter().map(listener).collect();
        assert!(client.line("SET a:1 x").is_ok());
        for listener in &mut listeners {
            assert_eq!(receive(listener, "the event").elements()[2].text(), "a:1");
        }
        // A member that joins later gets them from the log or from a snapshot.
        let joined = cluster.add(&[]);
        cluster.settle();
        for node in &mut cluster.nodes {
            node.kill();
        }
        for node in &mut cluster.nodes {
            node.start();
        }
        cluster.settle();
        for (place, node) in cluster.nodes.iter().enumerate() {
            let mut client = node.client();
            let value = |client: &mut Client, name: &str| {
                client.cmd(&["CONFIG", "GET", name]).elements()[1].text()
            };
            assert_eq!(value(&mut client, "notify-keyspace-events"), "AKE", "node {place}");
            assert_eq!(value(&mut client, "hll-sparse-max-bytes"), "500");
            assert_ne!(value(&mut client, "slowlog-max-len"), "77");
            assert!(client.line("AUTH bob x").is_error("WRONGPASS"), "node {place}");
            assert!(client.line("AUTH alice pw").is_ok(), "node {place}");
            assert!(client.line("GET b:1").is_error("NOPERM"));
            assert_eq!(client.line("GET a:1").text(), "x");
        }
        // Removing a user closes its connections on every node.
        let mut alice = cluster.nodes[other].client();
        assert!(alice.line("AUTH alice pw").is_ok());
        assert_eq!(cluster.nodes[joined].client().line("ACL DELUSER alice").int(), 1);
        assert!(matches!(alice.receive(SOON), Received::Closed));
        let mut client = cluster.nodes[one].client();
        assert!(client.line("MULTI").is_ok());
        assert_eq!(client.line("CONFIG SET hll-sparse-max-bytes 9").text(), "QUEUED");
        assert!(client.line("EXEC").elements()[0].is_ok());
        assert_eq!(client.line("CONFIG GET hll-sparse-max-bytes").elements()[1].text(), "9");
    });
}

/// TIME advances on every node, even if nobody writes.
#[test]
fn time_goes_on_while_nobody_writes() {
    with_three(|cluster| {
        let micros = |client: &mut Client| {
            let reply = client.line("TIME");
            let parts: Vec<i64> =
                reply.elements().iter().map(|part| part.text().parse().unwrap()).collect();
            parts[0] * 1_000_000 + parts[1]
        };
        let mut clients: Vec<Client> = cluster.nodes.iter().map(Node::client).collect();
        let before: Vec<i64> = clients.iter_mut().map(micros).collect();
        // Time itself is tested.
        std::thread::sleep(Duration::from_millis(300));
        for (client, before) in clients.iter_mut().zip(before) {
            let passed = micros(client) - before;
            assert!((200_000..10_000_000).contains(&passed), "{passed} us");
        }
        let wall = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
        let off = micros(&mut clients[0]) - wall.as_micros() as i64;
        assert!(off.abs() < 5_000_000, "{off} us off");
    });
}

/// While a member does not answer, every node reports it as failed, and afterwards as connected.
#[test]
fn a_lost_member_is_reported() {
    with_three(|cluster| {
        cluster.configure(CLUSTER_MODE);
        let places = followers(cluster);
        let (alive, gone) = (places[0], places[1]);
        let leader = cluster.leader();
        let lost_addr = cluster.nodes[gone].addr().to_string();
        let told = |node: &Node| {
            let mut client = node.client();
            let nodes = client.line("CLUSTER NODES").text();
            let line = nodes.lines().find(|line| line.contains(&lost_addr)).unwrap().to_owned();
            let slots = format!("{:?}", client.line("CLUSTER SLOTS"));
            let port = lost_addr.rsplit_once(':').unwrap().1;
            (line.contains("slave,fail") && line.ends_with("disconnected"), slots.contains(port))
        };
        let until = |cluster: &Cluster, is_lost: bool| {
            for place in [leader, alive] {
                wait_until(&format!("node {place} reports the member, lost: {is_lost}"), || {
                    told(&cluster.nodes[place]) == (is_lost, !is_lost)
                });
            }
        };
        until(cluster, false);
        let slaves = |cluster: &Cluster| cluster.nodes[leader].client().line("INFO replication");
        assert!(slaves(cluster).text().contains("connected_slaves:2"));
        cluster.nodes[gone].signal("STOP");
        until(cluster, true);
        assert!(slaves(cluster).text().contains("connected_slaves:1"));
        let mut client = cluster.nodes[leader].client();
        let role = client.line("ROLE");
        assert_eq!(role.elements()[0].text(), "master");
        assert_eq!(role.elements()[2].elements().len(), 1, "{role:?}");
        assert!(client.line("INFO server").text().contains("redis_mode:cluster"));
        let role = cluster.nodes[alive].client().line("ROLE");
        assert_eq!(role.elements()[0].text(), "slave");
        assert_eq!(role.elements()[3].text(), "connected");
        cluster.nodes[leader].wait_logged("has not answered the leader for");
        cluster.nodes[gone].signal("CONT");
        until(cluster, false);
        cluster.nodes[leader].wait_logged("answers again");
    });
}

/// A change by a client of another node is not a tracking client's own.
#[test]
fn noloop_hides_no_change_by_a_client_of_another_node() {
    with_three(|cluster| {
        let (leader, follower) = (cluster.leader(), followers(cluster)[0]);
        let (mut reader, mut writer) =
            (cluster.nodes[follower].client(), cluster.nodes[leader].client());
        for client in [&mut reader, &mut writer] {
            let _ = client.line("HELLO 3");
            assert!(client.line("CLIENT TRACKING ON NOLOOP").is_ok());
        }
        let _ = reader.line("GET key");
        assert!(writer.line("SET key value").is_ok());
        let push = receive(&mut reader, "the invalidation");
        assert!(format!("{push:?}").contains("invalidate"), "{push:?}");
    });
}

/// A full follower refuses what its clients write, in scripts too.
#[test]
fn a_full_follower_refuses_writes_of_scripts() {
    with_three(|cluster| {
        let follower = followers(cluster)[0];
        let mut client = cluster.nodes[follower].client();
        let script = ["EVAL", "return redis.call('set', KEYS[1], '1')", "1", "key"];
        assert!(client.line("CONFIG SET maxmemory 1").is_ok());
        assert!(client.line("SET key 1").is_error("OOM"));
        let refused = client.cmd(&script);
        assert!(refused.is_error("OOM"), "{refused:?}");
        assert!(client.line("CONFIG SET maxmemory 0").is_ok());
        assert!(client.cmd(&script).is_ok());
    });
}

#[test]
fn a_write_can_be_followed_through_the_logs_by_its_ticket() {
    with_three(|cluster| {
        let (leader, follower) = (cluster.leader(), followers(cluster)[0]);
        let set_level = |level: &str| {
            for at in [leader, follower] {
                assert!(
                    cluster.nodes[at].client().cmd(&["CONFIG", "SET", "loglevel", level]).is_ok()
                );
            }
        };
        set_level("debug");
        assert!(cluster.nodes[follower].client().line("SET traced 1").is_ok());
        set_level("notice");
        let ticket_at = |at: usize, step: &str| {
            let log = cluster.nodes[at].log();
            let lines = log.lines().filter(|line| line.contains(&format!(" - {step} ")));
            lines.filter_map(|line| Some(line.split_once(" ticket=")?.1.to_owned())).next_back()
        };
        let ticket = ticket_at(follower, "forwarded").expect("a line with a ticket");
        for (at, step) in [
            (leader, "admitted"),
            (leader, "has run"),
            (leader, "committed"),
            (follower, "returned"),
        ] {
            assert_eq!(ticket_at(at, step).as_ref(), Some(&ticket), "{step}");
        }
    });
}
