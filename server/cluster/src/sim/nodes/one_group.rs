//! One group on five nodes whose voters change, under all faults. Clients run scripts, functions, locks, leases, and
//! commands that depend on chance and time. The host compares the replicas after each entry.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{join, join_all};
use holdfast_engine::Reply;
use holdfast_raft::sim::executor::{self, below, on, sleep_below};
use holdfast_raft::sim::network;
use holdfast_raft::types::NodeId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::clients::{insist, numbers, send, send_to};
use super::cluster::{Counts, Nodes};
use super::faults::strike;
use super::server::set_clients;
use crate::membership::changes::Change;

const SEEDS: u64 = 40;
/// A lock of 200 ms lasts at least this long: the cluster's clock counts whole milliseconds, and slews.
const HELD_FOR: Duration = Duration::from_millis(197);
const LIBRARY: &str = "#!lua\tname=lists\nredis.register_function('push',function(k,a)return(redis.call('rpush',k[1],a[1]))end)";

/// What the clients of the lock know.
#[derive(Default)]
struct Grants {
    token: usize,
    held_until: Option<Instant>,
}

async fn take_lock(nodes: &Nodes, grants: &Mutex<Grants>, owner: &str) {
    let (asked, known) = (Instant::now(), grants.lock().token);
    let Ok(reply @ Reply::Record(_)) = send(nodes, &format!("lock.acquire lock {owner} 200")).await
    else {
        return;
    };
    let (token, mut grants) = (numbers(&reply)[0], grants.lock());
    assert!(token > known, "token {token} after {known}");
    grants.token = grants.token.max(token);
    if asked.elapsed() < HELD_FOR {
        assert!(grants.held_until.replace(asked + HELD_FOR) <= Some(Instant::now()), "two holders");
        nodes.count("locks");
    }
}

async fn use_chance_and_time(nodes: &Nodes, name: &str) {
    let _ =
        send(nodes, &format!("sadd set {name} a b;spop set;set short{} 1 px 90", below(4))).await;
    if let Ok(Reply::Integer(lease)) = send(nodes, "lease.grant 150").await {
        let change = ["renew", "revoke"][below(2) as usize];
        let _ = send(
            nodes,
            &format!("set {name} 1 lease {lease};lock.acquire shared {name} lease {lease} shared"),
        )
        .await;
        let _ = send(nodes, &format!("lease.{change} {lease}")).await;
    }
}

fn assert_has(list: &Reply, acknowledged: &[usize]) {
    let mut list = numbers(list);
    assert_eq!(BTreeSet::from_iter(&list).len(), list.len(), "a write has run twice: {list:?}");
    list.retain(|number| acknowledged.contains(number));
    assert_eq!(list, acknowledged);
}

/// Appends to its own list in every way, and finds there all that was acknowledged.
async fn run_client(nodes: &Nodes, list: &str, grants: &Mutex<Grants>, is_over: &AtomicBool) {
    let (read, mut acknowledged) = (format!("lrange {list} 0 -1"), Vec::new());
    for number in (0..).take_while(|_| !is_over.load(Relaxed)) {
        let append = match below(4) {
            0 => format!("rpush {list} {number}"),
            1 => format!("incr count;rpush {list} {number}"),
            2 => format!("eval return(redis.call('rpush',KEYS[1],ARGV[1])) 1 {list} {number}"),
            _ => format!("fcall push 1 {list} {number}"),
        };
        if send(nodes, &append).await.is_ok() {
            nodes.count("acknowledged");
            acknowledged.push(number);
        }
        match below(3) {
            0 => take_lock(nodes, grants, &format!("{list}{number}")).await,
            1 => use_chance_and_time(nodes, &format!("{list}{number}")).await,
            _ => send(nodes, &read).await.iter().for_each(|list| assert_has(list, &acknowledged)),
        }
        sleep_below(300).await;
    }
    assert_has(&insist(nodes, &read).await, &acknowledged);
}

fn part(one: NodeId, other: NodeId) {
    network::with(|network| network.cut.extend([(one, other), (other, one)]));
}

async fn change_voter(nodes: &Nodes, change: Change) -> Option<()> {
    let leader = nodes.leader_of(0)?;
    let home = Arc::clone(nodes.node(leader).home());
    on(leader, async move { home.changes.change_keeping(change, 3).await }).await.ok()?.ok()
}

/// The others forget when they have heard the leader, and replace it before it knows.
async fn restart_followers(nodes: &Nodes) {
    let Some(leader) = nodes.leader_of(0) else { return };
    for other in nodes.ids().into_iter().filter(|id| *id != leader) {
        part(leader, other);
        nodes.crash(other);
        nodes.start(other).await;
    }
}

async fn disturb(nodes: &Nodes) {
    for _ in 0..4 {
        let change = [Change::Demote, Change::Promote][below(2) as usize](nodes.any_id());
        let fault = async {
            sleep_below(60).await;
            if below(5) == 0 {
                restart_followers(nodes).await
            } else {
                strike(nodes).await
            }
            sleep_below(900).await;
            nodes.heal().await;
        };
        join(change_voter(nodes, change), fault).await.0.inspect(|()| nodes.count("changes"));
        sleep_below(700).await;
    }
    // Only a cluster of voters counts as settled.
    for id in nodes.ids() {
        let began = Instant::now();
        while change_voter(nodes, Change::Promote(id)).await.is_none() {
            assert!(began.elapsed() < Duration::from_secs(60), "node {id}: {}", nodes.describe());
            sleep_below(500).await;
        }
    }
}

async fn play() -> Counts {
    // Without clients, followers learn of commits late.
    set_clients(below(2) as usize);
    let nodes = Nodes::form(5, 1).await;
    insist(&nodes, &format!("function load replace {LIBRARY}")).await;
    let (grants, is_over) = (Mutex::default(), AtomicBool::new(false));
    let clients = ["a", "b", "c"].map(|list| run_client(&nodes, list, &grants, &is_over));
    let faults = async {
        disturb(&nodes).await;
        is_over.store(true, Relaxed);
    };
    join(join_all(clients), faults).await;
    nodes.settle().await;
    nodes.counts().clone()
}

#[test]
fn many_seeds() {
    let (played, all) = super::count_seeds(SEEDS, |seed| executor::run(seed, play()));
    for event in ["acknowledged", "locks", "changes", "crashes", "partitions"] {
        assert!(all.get(event).copied().unwrap_or(0) >= played / 4, "too few {event}");
    }
}

/// One follower asks for votes in vain while the other still hears the leader. Then that one restarts.
#[test]
fn a_leader_whose_follower_has_restarted_and_voted_answers_no_stale_read() {
    super::super::play_seeds(12, |seed| {
        executor::run(seed, async {
            let nodes = Nodes::form(3, 1).await;
            insist(&nodes, "set k 1").await;
            let old = nodes.leader_of(0).expect("a leader");
            let [first, second] = [old % 3 + 1, (old + 1) % 3 + 1];
            part(old, first);
            sleep(Duration::from_millis(200 + below(900))).await;
            part(old, second);
            nodes.crash(second);
            nodes.start(second).await;
            send_to(&nodes, first, "set k 2").await.expect("a majority");
            let read = send_to(&nodes, old, "get k").await;
            assert!(read.iter().all(|reply| numbers(reply) == [2]), "{read:?}");
        });
    });
}
