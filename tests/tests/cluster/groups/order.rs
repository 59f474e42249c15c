//! Commands on keys of several groups take effect in one order.

use std::time::Duration;

use holdfast_tests::client::{Client, encode};
use holdfast_tests::wait::{is_true_within, wait_until};

use super::{alone, expect, flat, form, operate};

fn send_at_once(client: &mut Client, lines: &[&str]) {
    let bytes = lines.iter().flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>()));
    client.send_raw(&bytes.collect::<Vec<_>>()).unwrap();
}

/// With two groups, `b` is in the first one and `a` in the second.
#[test]
fn a_pipeline_takes_effect_in_its_order_unless_the_directive_says_otherwise() {
    alone(|| {
        let cluster = form(1, 2, &[]);
        let node = &cluster.nodes[0];
        let (mut client, mut other) = (node.client(), node.client());
        // The script keeps its group busy. It then tells the subscriber, as does the quick one.
        let slow = "EVAL for/i=1,2e7/do/end/redis.call('publish','order','first') 1 a";
        let (slow, quick) =
            (slow.replace('/', "\t"), "EVAL redis.call('publish','order','second') 1 b");
        expect(&mut other, "SUBSCRIBE order", "subscribe order 1");
        let mut first_message = || {
            send_at_once(&mut client, &[&slow, quick]);
            assert!(client.read().is_nil() && client.read().is_nil());
            let first = flat(&other.read());
            other.read();
            first
        };
        (0..3).for_each(|_| assert_eq!(first_message(), "message order first"));
        operate(node, "CONFIG SET raft-ordered-pipelines no");
        wait_until("the groups work side by side", || first_message() == "message order second");
    });
}

#[test]
fn no_increment_is_lost_under_a_lock_that_is_released_in_the_same_pipeline() {
    const TURNS: usize = 60;
    alone(|| {
        let mut cluster = form(3, 2, &[]);
        cluster.rebalance();
        expect(&mut cluster.nodes[0].client(), "SET a 0", "OK");
        std::thread::scope(|scope| {
            for (owner, mut client) in cluster.nodes.iter().map(|node| node.client()).enumerate() {
                scope.spawn(move || {
                    for _ in 0..TURNS {
                        let grant =
                            client.line(&format!("LOCK.ACQUIRE b {owner} 60000 BLOCK 25000"));
                        assert!(!grant.elements().is_empty(), "{grant:?}");
                        let next = client.line("GET a").text().parse::<usize>().unwrap() + 1;
                        let (set, release) =
                            (format!("SET a {next}"), format!("LOCK.RELEASE b {owner}"));
                        send_at_once(&mut client, &[&set, &release]);
                        assert!(client.read().is_ok() && !client.read().is_any_error());
                    }
                });
            }
        });
        expect(&mut cluster.nodes[0].client(), "GET a", &(3 * TURNS).to_string());
    });
}

/// `b` and `f` are in the first of two groups, `a` is in the second. A transaction sets `b` and `a`,
/// and `{f}later` gets a value that `a` has had. So `{f}later` is never newer than `b`.
#[test]
fn a_slow_read_sees_a_state_that_has_existed() {
    alone(|| {
        let cluster = form(3, 2, &[]);
        let (node, driver) = (&cluster.nodes[0], &cluster.nodes[2]);
        let (mut reader, mut other, mut writer) = (node.client(), node.client(), driver.client());
        expect(&mut other, "MSET b old a old {f}later old", "OK");
        let read = "local b = redis.call('get', KEYS[1]) for i = 1, 8e7 do end \
                    return {b, redis.call('get', '{f}later')}";
        reader.send(&["EVAL_RO", read, "2", "b", "f"]).unwrap();
        expect(&mut writer, "MULTI; SET b new", "QUEUED");
        writer.cmd(&["EVAL", "for i = 1, 1e7 do end redis.call('set', KEYS[1], 'new')", "1", "a"]);
        writer.send(&["EXEC"]).unwrap();
        // The driver stops while `a` is set, so that `b` stays locked. Any other course is right, too.
        let is_prepared = || driver.number("raft_transactions_prepared") > 0;
        let _ = is_true_within(Duration::from_secs(2), is_prepared);
        driver.signal("STOP");
        let seen = other.line("GET a").text();
        expect(&mut other, &format!("SET {{f}}later {seen}"), "OK");
        driver.signal("CONT");
        let state = flat(&reader.read());
        assert!(["old old", "new old", "new new"].contains(&&*state), "{state}");
    });
}

#[test]
fn a_pipeline_whose_client_has_closed_its_side_is_answered_to_its_end() {
    alone(|| {
        for groups in [1, 4] {
            let cluster = form(2, groups, &[]);
            for node in &cluster.nodes {
                let mut client = node.client();
                let lines = [
                    "MSET a 0 b 0",
                    "WATCH a",
                    "MULTI",
                    "INCR a",
                    "INCR b",
                    "EXEC",
                    "PUBLISH news x",
                    "INCR a",
                    "GET b",
                ];
                send_at_once(&mut client, &lines);
                client.finish_sending();
                let replies = lines.map(|_| super::flat(&client.read()));
                assert_eq!(replies[5..], ["1 1", "0", "2", "1"]);
            }
        }
    });
}
