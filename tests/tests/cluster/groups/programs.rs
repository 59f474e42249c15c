//! Scripts and moves across groups. With four groups, `b`, `c`, `d` and `a` are in groups 0 to 3.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Node, OUTAGE_ERRORS, Place};
use holdfast_tests::slow_disk;
use holdfast_tests::wait::{wait_until, wait_until_blocked};

use super::{alone, begin, expect, flat, form, form_with_lone_group};

const TAKE: &str = "return redis.call('rpush', ARGV[1], redis.call('lpop', KEYS[1]))";

/// Loads the function `take`, which does what [`TAKE`] does.
fn load_take(client: &mut Client) {
    let code =
        format!("#!lua name=lib\nredis.register_function('take', function(KEYS, ARGV) {TAKE} end)");
    assert_eq!(client.cmd(&["FUNCTION", "LOAD", &code]).text(), "lib");
}

fn fill(client: &mut Client, key: &str) {
    let script = "for i = 1, 300 do redis.call('rpush', KEYS[1], i .. string.rep(' ', 10000)) end";
    assert!(client.cmd(&["EVAL", script, "1", key]).is_nil());
}

/// About the length of a node's log, whose files begin as zeros.
fn written_len(node: &Node) -> usize {
    let files = std::fs::read_dir(node.dir().join("raft/log")).unwrap();
    let contents = files.filter_map(|file| std::fs::read(file.unwrap().path()).ok());
    contents.map(|bytes| bytes.iter().filter(|byte| **byte != 0).count()).sum()
}

fn reloads(cluster: &Cluster) -> u64 {
    cluster.nodes.iter().map(|node| node.number("raft_reloads")).sum()
}

#[test]
fn a_script_that_meets_another_slot_is_undone_and_runs_once() {
    alone(|| {
        let mut cluster = form(3, 4, &[]);
        let (client, listener) = (&mut cluster.nodes[1].client(), &mut cluster.nodes[2].client());
        fill(client, "a");
        assert_eq!(client.cmd(&["EVAL", TAKE, "1", "a", "c"]).int(), 1);
        expect(listener, "SUBSCRIBE news", "subscribe news 1");
        let script = "redis.call('publish', 'news', 'once')
            local token = redis.call('lock.acquire', '{a}lock', 'me', 600000)[1]
            redis.call('set', '{a}new', 1, 'px', 600000) redis.call('del', '{a}new')
            return {redis.call('getdel', '{a}old'), redis.call('incr', 'd'), token > 0}";
        expect(client, "SET {a}old x EX 600;WATCH {a}new {a}old;MULTI;INCR {a}count", "QUEUED");
        client.cmd(&["EVAL", script, "1", "a"]);
        expect(client, "EXEC", "1 x 1 1");
        client.line("PUBLISH news next");
        assert_eq!(
            [(); 2].map(|()| flat(&listener.read())),
            ["message news once", "message news next"]
        );
        assert_eq!(reloads(&cluster), 0);

        // Large values are no longer copied for a script that has kept to its slot.
        let trusted = format!("{TAKE} -- another");
        for count in 1..=5 {
            assert_eq!(client.cmd(&["EVAL", &trusted, "1", "a", "{a}near"]).int(), count);
        }
        expect(client, "CONFIG SET raft-wait-timeout 20000", "OK");
        assert_eq!(client.cmd(&["EVAL", &trusted, "1", "a", "c"]).int(), 2);
        expect(client, "LLEN a", "293");
        wait_until("the leader has loaded its data again", || reloads(&cluster) == 1);
        cluster.assert_groups_alike();
    });
}

#[test]
fn the_scripts_of_a_transaction_draw_different_numbers() {
    let cluster = form(3, 4, &[]);
    let client = &mut cluster.nodes[0].client();
    expect(client, "MULTI", "OK");
    for key in ["a", "c"] {
        client.cmd(&["EVAL", "return math.random(1e15)", "1", key]);
    }
    let drawn = flat(&client.line("EXEC"));
    let (first, second) = drawn.split_once(' ').unwrap();
    assert_ne!(first.parse::<u64>().unwrap(), second.parse::<u64>().unwrap());
}

#[test]
fn a_script_outlives_its_driver_and_a_snapshot() {
    alone(|| {
        let mut cluster = form(3, 4, &[]);
        let script = "for i = 1, 1500 do local luck = math.random(1e9)
            redis.call('rpush', 'c', luck) redis.call('rpush', 'a', luck) end";
        let mut sender = cluster.nodes[1].client();
        sender.send(&["EVAL", script, "0"]).unwrap();
        wait_until("it has both slots", || {
            cluster.nodes[2].number("raft_transactions_prepared") == 2
        });
        cluster.nodes[1].kill();
        for node in [0, 2] {
            cluster.nodes[node].client().line("BGREWRITEAOF");
        }
        wait_until("another node goes on", || cluster.nodes[0].log().contains("finishes a script"));
        cluster.nodes[0].kill();
        cluster.nodes[..2].iter_mut().for_each(|node| node.start());
        let (client, mut len) = (&mut cluster.nodes[2].client(), None);
        wait_until("its slots are free", || {
            len = client.attempt("LLEN a").filter(|reply| !reply.is_any_error());
            len.is_some()
        });
        assert_eq!(len.unwrap().int(), 1500);
        assert_eq!(client.line("LRANGE a 0 -1"), client.line("LRANGE c 0 -1"));
        cluster.assert_groups_alike();
    });
}

#[test]
fn a_script_waits_for_a_group_that_is_down_only_if_it_has_written() {
    alone(|| {
        let mut cluster = form_with_lone_group();
        let client = &mut cluster.nodes[1].client();
        expect(client, "CONFIG SET raft-wait-timeout 1000;RPUSH c x y", "2");
        cluster.nodes[2].kill();
        expect(client, "EVAL redis.call('llen','c')redis.call('llen','a') 0", "-CLUSTERDOWN");
        expect(client, "LMOVE c d LEFT LEFT", "x");
        assert!(client.cmd(&["EVAL", TAKE, "1", "c", "a"]).is_error("UNKNOWN"));
        expect(client, "MSET b 1 {d}other 1", "OK");
        cluster.nodes[2].start();
        wait_until("the script ends", || flat(&client.line("LRANGE a 0 -1")) == "y");
        expect(client, "LLEN c", "0");
        cluster.assert_groups_alike();
    });
}

#[test]
fn a_script_that_waits_for_a_group_holds_up_no_job_on_other_slots() {
    alone(|| {
        let mut cluster = form_with_lone_group();
        let [client, listener, waiter] = &mut [1, 0, 1].map(|nth| cluster.nodes[nth].client());
        expect(
            client,
            "CONFIG SET raft-wait-timeout 1000;RPUSH c x;SADD {d}set 1 2 3 4 5 6 7 8;RPUSH b 1 2 3",
            "3",
        );
        (0..2).for_each(|_| fill(client, "{b}large"));
        load_take(client);
        cluster.nodes[2].kill();
        assert!(client.cmd(&["EVAL", TAKE, "1", "c", "a"]).is_error("UNKNOWN"));
        // More than a node rehearses at a time, and all wait for the locked slot.
        let mut stuck: Vec<_> = (0..40).map(|_| cluster.nodes[1].client()).collect();
        for client in &mut stuck {
            client.send(&["EVAL", "return redis.call('llen', 'c')", "0"]).unwrap();
        }
        assert_eq!(client.cmd(&["EVAL", TAKE, "1", "b", "d"]).int(), 1);
        expect(client, "LMOVE b d LEFT RIGHT;LRANGE d 0 -1", "1 2");
        assert!(client.cmd(&["EVAL", TAKE, "1", "b", "{a}other"]).is_error("CLUSTERDOWN"));

        expect(listener, "SUBSCRIBE news", "subscribe news 1");
        waiter.send(&["BLMOVE", "{d}jobs", "{b}taken", "LEFT", "LEFT", "0"]).unwrap();
        wait_until_blocked(client, 1);
        let script = "local id = redis.call('xadd', '{b}log', 'maxlen', '~', 10, '*', 'f', 'v')
            redis.call('sadd', '{b}set', unpack(redis.call('spop', '{d}set', 4)))
            redis.call('zadd', '{d}sorted', 1.5, 'm') redis.call('zpopmin', '{d}sorted')
            redis.call('lmove', 'b', '{d}jobs', 'left', 'left') redis.call('mset', '{b}x', 1, '{d}x', 2)
            redis.call('publish', 'news', id) return id";
        let id = client.cmd(&["EVAL", script, "0"]).text();
        expect(client, "XRANGE {b}log - +", &format!("{id} f v"));
        expect(client, "SUNIONSTORE {b}all {b}set {d}set", "8");
        assert_eq!(
            (flat(&listener.read()), flat(&waiter.read())),
            (format!("message news {id}"), "3".into())
        );
        let both = "MULTI;EVAL return{redis.call('incr','{b}x'),redis.call('incr','{d}x')} 0;EXEC";
        expect(client, &format!("WATCH d;{both}"), "2 3");
        expect(client, &format!("WATCH d;DEL d;{both}"), "nil");

        let before = written_len(&cluster.nodes[0]);
        assert_eq!(client.line("LMOVE {b}large d LEFT LEFT").text().trim(), "1");
        assert_eq!(client.cmd(&["EVAL", TAKE, "1", "{b}large", "d"]).int(), 2);
        assert!(written_len(&cluster.nodes[0]) < before + 500_000);
        expect(client, "FCALL take 1 {b}large {d}other;LLEN {b}large", "597");

        let long =
            "for i = 1, 600 do redis.call('xadd', KEYS[1], i, 'f', string.rep(' ', 10000)) end";
        assert!(client.cmd(&["EVAL", long, "1", "{d}log"]).is_nil());
        expect(client, "XGROUP CREATE {b}log g $", "OK");
        for key in ["{d}log", "{d}short"] {
            expect(client, &format!("XGROUP CREATE {key} g $ MKSTREAM"), "OK");
            let read = format!("XREADGROUP GROUP g c BLOCK 0 STREAMS {{b}}log {key} > >");
            waiter.send(&Vec::from_iter(read.split(' '))).unwrap();
            wait_until_blocked(client, 1);
            expect(client, &format!("XADD {key} 601 f v"), "601-0");
            assert_eq!(flat(&waiter.read()), format!("{key} 601-0 f v"));
        }

        // It draws a token, and so waits for its turn.
        let lock = "redis.call('lock.acquire', '{b}lock', 'o', 1000) return redis.call('del', 'd')";
        waiter.send(&["EVAL", lock, "0"]).unwrap();
        std::thread::sleep(std::time::Duration::from_millis(500));
        expect(client, "LLEN d", "2");
        cluster.nodes[2].start();
        assert_eq!(waiter.read().int(), 1);
        expect(client, "LRANGE a 0 -1", "x");
        cluster.assert_groups_alike();
    });
}

#[test]
fn scripts_across_other_groups_run_while_group_0_is_down() {
    alone(|| {
        let mut cluster = form_with_lone_group();
        let client = &mut cluster.nodes[0].client();
        expect(client, "RPUSH c x y", "2");
        load_take(client);
        cluster.nodes[1..].iter_mut().for_each(|node| node.kill());
        wait_until("group 0 is down", || !cluster.nodes[0].groups()[0].is_steady);
        assert_eq!(flat(&client.cmd(&["EVAL", TAKE, "1", "c", "d"])), "1");
        expect(client, "LMOVE c d LEFT RIGHT;LRANGE d 0 -1", "x y");
        expect(client, "FCALL take 1 d c", "1");
    });
}

#[test]
fn a_read_that_crashes_a_leader_goes_to_no_other() {
    alone(|| {
        let mut cluster = form(4, 4, &OUTAGE_ERRORS);
        let voters = cluster.groups().remove(3).voters;
        let client =
            &mut cluster.nodes.iter().find(|node| !voters.contains(&node.id())).unwrap().client();
        expect(client, "EVAL_RO redis.call('debug','segfault') 1 a", "-TRYAGAIN a leader was lost");
        wait_until("the leader has crashed", || {
            cluster.nodes.iter_mut().any(|node| !node.is_alive())
        });
        wait_until("the group serves", || client.succeeds("SET a 1"));
    });
}

#[test]
fn scripts_in_a_row_starve_nothing() {
    alone(|| {
        let (mut cluster, is_over) = (form(3, 4, &[]), AtomicBool::new(false));
        let client = &mut cluster.nodes[1].client();
        expect(client, "RPUSH a 1 2 3 4;RPUSH c 5 6 7 8", "4");
        std::thread::scope(|scope| {
            for node in &cluster.nodes {
                let (mut client, is_over) = (node.client(), &is_over);
                scope.spawn(move || {
                    while !is_over.load(SeqCst) {
                        for (from, to) in [("a", "c"), ("c", "a")] {
                            assert!(client.cmd(&["EVAL", TAKE, "1", from, to]).int() > 0);
                        }
                    }
                });
            }
            let lines = [
                "LLEN a",
                "MSET {a}x 1 {c}x 1",
                "LEASE.GRANT 1000",
                "SAVE",
                "RAFT.GROUP SPLIT 3",
                "SWAPDB 1 2",
            ];
            let replies = lines.map(|line| cluster.nodes[1].operate(line));
            is_over.store(true, SeqCst);
            assert!(replies.iter().all(|reply| !reply.is_error("")), "{replies:?}");
        });
        expect(client, "MULTI;LLEN a;LLEN c;EXEC", "4 4");
        cluster.assert_groups_alike();
    });
}

#[test]
fn an_endless_script_ends_at_its_limit_and_frees_its_slots() {
    alone(|| {
        let cluster = form(1, 64, &["--lua-instruction-limit", "1000000"]);
        let client = &mut cluster.nodes[0].client();
        let reply = client.cmd(&["EVAL", "redis.call('dbsize') while true do end", "0"]);
        assert!(reply.is_error("ERR script exceeded lua-instruction-limit"), "{reply:?}");
        assert_eq!(cluster.nodes[0].number("raft_transactions_prepared"), 0);
        expect(client, "SETRANGE a 9999999 x", "10000000");
        let reply = client.cmd(&["EVAL", "while true do redis.pcall('get', 'a') end", "0"]);
        assert!(reply.is_error(""), "{reply:?}");
        expect(client, "DEL a", "1");
    });
}

#[test]
fn a_lock_whose_release_is_undone_stays_in_its_lease() {
    alone(|| {
        let cluster = form(1, 4, &["--cross-slot", "no"]);
        let client = &mut cluster.nodes[0].client();
        let lease = client.line("LEASE.GRANT 600000").int();
        client.line(&format!("LOCK.ACQUIRE a me LEASE {lease}"));
        expect(
            client,
            "EVAL redis.call('lock.release','a','me')redis.call('get','c') 1 a",
            "-CROSSSLOT",
        );
        expect(client, "EXISTS a", "1");
        expect(client, &format!("LEASE.REVOKE {lease};EXISTS a"), "0");
    });
}

#[test]
fn a_pop_waits_for_no_script_on_other_keys() {
    alone(|| {
        let cluster = form(1, 4, &[]);
        let (node, client) = (&cluster.nodes[0], &mut cluster.nodes[0].client());
        let mut runner = node.client();
        runner
            .send(&["EVAL", "while true do redis.call('incr', KEYS[1]) end", "2", "b", "d"])
            .unwrap();
        wait_until("the script runs", || node.number("raft_transactions_prepared") > 0);
        expect(client, "RPUSH a x y;BRPOP c a 1", "a y");
        expect(client, "LMPOP 2 c a LEFT", "a x");
        expect(client, "RPUSH c z;BLPOP a c 1", "c z");
        assert!(node.number("raft_transactions_prepared") > 0, "they have waited for its end");
    });
}

#[test]
fn a_dead_letter_costs_itself_and_not_its_stream() {
    alone(|| {
        let mut cluster = form(3, 4, &[]);
        let node = &cluster.nodes[1];
        let (client, listener) = (&mut node.client(), &mut node.client());
        // In another group, and in another slot of the same one.
        for dead in ["c", "e"] {
            let fill =
                "for i = 1, 20000 do redis.call('xadd', KEYS[1], '*', 'f', redis.sha1hex(i)) end";
            assert!(client.cmd(&["EVAL", fill, "1", dead]).is_nil());
            expect(
                client,
                &format!(
                    "DEL a;XADD a 1 job x;XGROUP CREATE a g 0 DEADLETTER {dead} MAXDELIVERIES 1"
                ),
                "OK",
            );
            expect(
                client,
                "XREADGROUP GROUP g one STREAMS a >;CONFIG SET notify-keyspace-events Kt",
                "OK",
            );
            let channel = format!("__keyspace@0__:{dead}");
            listener.cmd(&["SUBSCRIBE", &channel]);
            let mut reader = begin(node, &format!("XREAD BLOCK 0 STREAMS {dead} $"));
            wait_until_blocked(client, 1);
            let before = written_len(node);
            expect(client, &format!("XCLAIM a g two 0 1;XLEN {dead}"), "20001");
            assert!((1..50_000).contains(&(written_len(node) - before)));
            assert!(flat(&reader.read()).contains("job x dead-letter-stream a"));
            client.cmd(&["PUBLISH", &channel, "end"]);
            assert_eq!([(); 2].map(|()| listener.read().texts()[2].clone()), ["xadd", "end"]);
        }
        expect(
            client,
            "XADD a 2 job y;XREADGROUP GROUP g one STREAMS a >;SET e 1;XCLAIM a g two 0 2",
            "-WRONGTYPE",
        );
        expect(client, "XPENDING a g", "1 2-0 2-0 one 1");
        cluster.assert_groups_alike();
    });
}

#[test]
fn streams_that_share_a_budget_lose_no_dead_letter() {
    alone(|| {
        let cluster = form(1, 4, &[]);
        let client = &mut cluster.nodes[0].client();
        for (key, dead) in [("b", "{b}dead"), ("c", "d"), ("a", "{c}dead")] {
            expect(
                client,
                &format!(
                    "XADD {key} 1 job x;XGROUP CREATE {key} g 0 DEADLETTER {dead} MAXDELIVERIES 1"
                ),
                "OK",
            );
        }
        client.line("XREADGROUP GROUP g one STREAMS b c a > > >");
        expect(client, "XREADGROUP GROUP g two MAXCOUNT 9 CLAIM 0 STREAMS b c a > > >", "nil");
        expect(client, "MULTI;XLEN {b}dead;XLEN d;XLEN {c}dead;EXEC", "1 1 1");
    });
}

#[test]
fn a_key_of_another_type_ends_no_wait_at_an_election() {
    alone(|| {
        let cluster = form(3, 4, &[]);
        let (node, client) = (&cluster.nodes[1], &mut cluster.nodes[1].client());
        let mut waiter = begin(node, "BLPOP a c 0");
        wait_until_blocked(client, 1);
        expect(
            client,
            &format!("SET c text;RAFT.GROUP TRANSFER 3 {}", cluster.nodes[2].id()),
            "OK",
        );
        let silence = waiter.receive(std::time::Duration::from_millis(500));
        assert!(!matches!(silence, Received::Reply(_)), "{silence:?}");
        expect(client, "RPUSH a x", "1");
        assert_eq!(flat(&waiter.read()), "a x");
    });
}

#[test]
fn one_element_wakes_a_wait_across_groups_although_its_commit_is_slow() {
    alone(|| {
        let place = Place { slow_disk: true, ..Place::default() };
        let mut cluster = Cluster::with_groups(&vec![place; 3], 4, &[]);
        cluster.groups();
        cluster.nodes.iter().for_each(|node| slow_disk::set_delay(node.dir(), 20));
        let client = &mut cluster.nodes[0].client();
        expect(client, "XGROUP CREATE {c}s g $ MKSTREAM;XGROUP CREATE {d}s g $ MKSTREAM", "OK");
        for node in &cluster.nodes {
            for (wait, write) in [
                ("BLMOVE d {c}taken LEFT LEFT 5", "MULTI;SET b 1;RPUSH d job;EXEC"),
                ("BRPOP c d 5", "RPUSH d job"),
                ("BZPOPMIN c d 5", "ZADD d 1 job"),
                ("BZMOVE d {c}sorted MIN 5", "ZADD d 1 job"),
                ("XREAD BLOCK 5000 STREAMS {c}r {d}r $ $", "XADD {d}r * f job"),
                ("XREADGROUP GROUP g c BLOCK 5000 STREAMS {c}s {d}s > >", "XADD {d}s * f job"),
            ] {
                let mut waiter = begin(node, wait);
                wait_until_blocked(&mut node.client(), 1);
                // Its first look after it has got its place must be over.
                std::thread::sleep(std::time::Duration::from_millis(200));
                write.split(';').for_each(|line| drop(client.line(line)));
                let reply = flat(&waiter.read());
                assert!(reply.contains("job"), "{wait} at node {}: {reply}", node.id());
            }
        }
    });
}
