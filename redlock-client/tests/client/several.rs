//! A lock on several resources gets its turn among clients that wait in the servers' queues.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redlock_client::{Builder, Error, Lease, Lock, Retry};
use tokio::task::JoinSet;

use crate::common::server::{Server, cluster, defaults, everywhere, nowhere, ours};
use crate::common::{BOUND, LONG, eventually, eventually_async};

/// Tasks that take locks again and again, and check that holders follow one another.
#[derive(Default)]
struct Contest {
    latest: Arc<Mutex<HashMap<Vec<u8>, Lease>>>,
    turns: Vec<Arc<AtomicU64>>,
    tasks: JoinSet<()>,
}

impl Contest {
    fn add(&mut self, lock: Lock, work: Duration) {
        let (latest, turns) = (Arc::clone(&self.latest), Arc::<AtomicU64>::default());
        self.turns.push(Arc::clone(&turns));
        self.tasks.spawn(async move {
            loop {
                let guard = lock.acquire_for(2 * BOUND).await.unwrap();
                for (key, token) in guard.check() {
                    let last = latest.lock().unwrap().insert(key.to_vec(), guard.lease());
                    assert!(last.is_none_or(|last| !last.is_held() && last.token() < Some(token)));
                }
                tokio::time::sleep(work).await;
                assert!(!matches!(guard.release().await, Err(Error::Lost)));
                turns.fetch_add(1, SeqCst);
            }
        });
    }

    async fn all_get_turns(&mut self, count: u64) {
        self.turns.iter().for_each(|turns| turns.store(0, SeqCst));
        eventually("all get their turns", || {
            assert!(self.tasks.try_join_next().is_none());
            self.turns.iter().all(|turns| turns.load(SeqCst) >= count)
        })
        .await;
    }
}

/// First one resource is never free, then neither is, then locks on several overlap in a ring.
async fn nobody_starves(builder: Builder) {
    let stages: [&[&str]; 4] = [&["a"; 3], &["a b"], &["b"; 3], &["b c", "c a", "c b a"]];
    let mut contest = Contest::default();
    for stage in stages {
        for keys in stage {
            let lock = builder.clone().build().unwrap().lock_many(keys.split(' '), LONG);
            contest.add(lock, Duration::from_millis(10));
        }
        contest.all_get_turns(3).await;
    }
}

#[tokio::test]
async fn nobody_starves_on_independent_servers() {
    nobody_starves(defaults(&ours(3).await)).await;
}

#[tokio::test]
async fn nobody_starves_beside_a_frozen_server() {
    let servers = ours(3).await;
    servers[0].signal("STOP");
    nobody_starves(defaults(&servers)).await;
}

#[tokio::test]
async fn nobody_starves_on_a_cluster() {
    nobody_starves(defaults(&cluster(3, 1).await).cluster()).await;
}

#[tokio::test]
async fn nobody_starves_across_raft_groups() {
    nobody_starves(defaults(&cluster(1, 4).await).cluster()).await;
}

#[tokio::test]
async fn many_tasks_of_one_client_transfer_between_few_accounts() {
    let servers = ours(3).await;
    let (redlock, mut contest) = (defaults(&servers).build().unwrap(), Contest::default());
    for from in 0..6 {
        for to in from..6 {
            let accounts = [from, to].map(|number| format!("account:{number}"));
            contest.add(redlock.lock_many(accounts, LONG), Duration::from_millis(2));
        }
    }
    contest.all_get_turns(2).await;
}

#[tokio::test]
async fn the_turns_of_others_may_be_longer_than_the_ttl() {
    let servers = ours(1).await;
    let (client, mut contest) = (|| defaults(&servers).build().unwrap(), Contest::default());
    for (key, work_ms) in [("a", 10), ("a", 10), ("a", 10), ("b", 600), ("b", 600)] {
        contest.add(client().lock(key, LONG), Duration::from_millis(work_ms));
    }
    awaited(&servers[0], "b").await;
    let both = client().lock_many(["a", "b"], Duration::from_millis(400));
    assert_eq!(both.acquire_for(BOUND).await.unwrap().check().count(), 2);
}

async fn awaited(server: &Server, key: &str) {
    let has_waiter = async || server.call(&format!("LOCK.INFO {key}")).await.contains("waited");
    eventually_async("a client waits", has_waiter).await;
}

#[tokio::test]
async fn a_waiter_gives_way_to_a_holder_that_needs_its_other_resource() {
    let servers = ours(1).await;
    let client = || defaults(&servers).retry(Retry::forever(Duration::from_millis(50))).build();
    let holder = client().unwrap();
    let first = holder.lock("a", LONG).acquire().await.unwrap();
    let second = holder.lock("b", LONG).acquire().await.unwrap();
    let both = client().unwrap().lock_many(["a", "b"], LONG);
    let waiter = tokio::spawn(async move { both.acquire().await.unwrap() });
    awaited(&servers[0], "a").await;
    drop(first);
    awaited(&servers[0], "b").await;
    // The opposite order: a waiter that kept `a` would deadlock with this.
    drop((holder.lock("a", LONG).acquire_for(BOUND).await.unwrap(), second));
    waiter.await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn a_waiter_that_gives_up_leaves_nothing_behind() {
    let servers = ours(3).await;
    let redlock = defaults(&servers).build().unwrap();
    let held = redlock.lock("b", LONG).acquire().await.unwrap();
    everywhere(&servers, "b").await;
    let both = redlock.lock_many(["a", "b"], LONG);
    assert!(matches!(both.acquire().await, Err(Error::Contended { .. })));
    let waiter = tokio::spawn(async move { both.acquire_for(BOUND).await });
    awaited(&servers[0], "b").await;
    nowhere(&servers, "a").await;
    waiter.abort();
    drop(held);
    nowhere(&servers, "b").await;
}
