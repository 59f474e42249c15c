//! Whoever keeps asking for a lock gets a turn, although its waiters hand it from one to the next.
#![allow(clippy::unwrap_used)]

use std::thread::{scope, sleep};
use std::time::Duration;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::{is_true_within, wait_until};
use holdfast_tests::wire::Reply;

const SCRIPT: &str =
    "EVAL return(redis.call('exists',KEYS[1])==0)and(redis.call('set',KEYS[1],1)) 1 lock";
/// Each way to ask for the lock, and to release it.
const POLLS: [(&str, &str); 5] = [
    ("SET lock poller NX PX 60000", "DEL lock"),
    ("SETNX lock poller", "DEL lock"),
    (SCRIPT, "DEL lock"),
    ("LOCK.ACQUIRE lock poller 60000", "LOCK.RELEASE lock poller"),
    ("LOCK.ACQUIRE lock poller 60000 BLOCK 10", "LOCK.RELEASE lock poller"),
];
const HOLD: Duration = Duration::from_millis(30);
const LIMIT: Duration = Duration::from_secs(20);

fn take_turns(mut client: Client, owner: usize) {
    while client.line("GET end").is_nil() {
        assert!(!client.line(&format!("LOCK.ACQUIRE lock {owner} 60000 BLOCK 0")).is_nil());
        client.line("INCR grants");
        sleep(HOLD);
        assert_eq!(client.line(&format!("LOCK.RELEASE lock {owner}")).int(), 1);
    }
}

fn assert_turns(connect: impl Fn(usize) -> Client) {
    scope(|threads| {
        for owner in 0..3 {
            let client = connect(owner);
            threads.spawn(move || take_turns(client, owner));
        }
        let mut client = connect(1);
        let starved = POLLS.iter().find(|(acquire, release)| {
            client.line("SET grants 0");
            wait_until("the waiters take turns", || client.line("GET grants").int() > 3);
            let has_lock = is_true_within(LIMIT, || {
                let reply = client.line(acquire);
                !reply.is_nil() && reply != Reply::Int(0)
            });
            !has_lock || client.line(release).int() != 1
        });
        // A turn that nobody uses ends.
        client.line("SET grants 0");
        let goes_on = is_true_within(LIMIT, || {
            client.line("EVAL return(redis.call('exists',KEYS[1])) 1 lock");
            client.line("GET grants").int() > 15
        });
        client.line("SET end 1");
        assert_eq!(starved, None);
        assert!(goes_on);
    });
}

#[test]
fn a_poller_gets_a_turn_on_one_server() {
    let server = Server::start(Kind::Ours, &[]);
    assert_turns(|_| server.client());
}

#[test]
fn a_poller_gets_a_turn_in_a_cluster() {
    let cluster = Cluster::new(3, &[]);
    assert_turns(|nth| cluster.nodes[nth].client());
}
