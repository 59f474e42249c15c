//! Very many tasks of one client each want a free lock at once, with the default settings.

use std::time::Duration;

use redlock_client::{Error, NodeCause, RedLock};
use tokio::task::JoinSet;

use crate::common::fake::{Act, FakeNode};
use crate::common::server::{cluster, defaults, ours};
use crate::common::{BOUND, LONG};

/// Runs the tasks under a lock of 3 s. None of them may fail, and that lock must last.
async fn burst(redlock: &RedLock, count: usize) {
    let work = async |_| {
        let mut tasks = JoinSet::new();
        for number in 0..count {
            let lock = redlock.lock(format!("k{number}"), Duration::from_secs(10));
            tasks.spawn(async move { lock.acquire().await?.release().await });
        }
        tasks.join_all().await.into_iter().filter_map(Result::err).collect::<Vec<_>>()
    };
    let errors = redlock.lock("held", Duration::from_secs(3)).run(work).await.unwrap();
    assert!(errors.is_empty(), "{} errors, such as: {}", errors.len(), errors[0]);
}

/// A node that takes `time` for each acquisition, one after the other, and a client of it.
async fn serial_node(time: Duration) -> (FakeNode, RedLock) {
    let node = FakeNode::native(1).await.remove(0);
    node.rule(move |name| if name == "LOCK.ACQUIRE" { Act::Delay(time) } else { Act::Obey });
    let redlock = RedLock::builder().node(node.url()).build().unwrap();
    (node, redlock)
}

#[tokio::test]
async fn a_burst_that_outlasts_the_ttl_fails_nobody_and_loses_no_lock() {
    let (_node, redlock) = serial_node(Duration::from_millis(3)).await;
    burst(&redlock, 800).await;
    assert!(redlock.stats().extended >= 2);
}

#[tokio::test]
async fn ten_thousand_tasks_on_independent_servers() {
    burst(&defaults(&ours(3).await).build().unwrap(), 10_000).await;
}

#[tokio::test]
async fn thousands_of_tasks_on_a_cluster() {
    burst(&defaults(&cluster(3, 1).await).cluster().build().unwrap(), 5000).await;
}

#[tokio::test]
async fn tasks_that_give_up_leave_no_backlog_before_a_renewal() {
    let (node, redlock) = serial_node(Duration::from_millis(5)).await;
    let mut held = redlock.lock("held", LONG).acquire().await.unwrap();
    let mut tasks = JoinSet::new();
    for number in 0..1000 {
        let lock = redlock.lock(format!("k{number}"), LONG);
        // The first in line is always about to give up.
        let patience = Duration::from_micros(100_000 + 300 * number);
        tasks.spawn(async move { lock.acquire_for(patience).await.err() });
    }
    let errors: Vec<Error> = tasks.join_all().await.into_iter().flatten().collect();
    let before = node.count("LOCK.ACQUIRE");
    held.extend(LONG).await.unwrap();
    let ahead = node.count("LOCK.ACQUIRE") - before;
    assert!(ahead <= 64, "{ahead} acquisitions came before the renewal");
    assert!(errors.iter().any(|error| error.to_string().contains("allow more time")));
}

#[tokio::test]
async fn thousands_of_locks_are_extended_at_once() {
    let servers = ours(1).await;
    let redlock = defaults(&servers).build().unwrap();
    let mut guards = Vec::new();
    for number in 0..1500 {
        guards.push(redlock.lock(format!("k{number}"), LONG).acquire().await.unwrap());
    }
    let extensions = guards.into_iter().map(|mut guard| async move { guard.extend(LONG).await });
    extensions.collect::<JoinSet<_>>().join_all().await;
    assert_eq!(redlock.stats().extended, 1500);
}

#[tokio::test]
async fn tasks_do_not_wait_in_line_for_a_silent_node() {
    let (node, redlock) = serial_node(Duration::ZERO).await;
    node.always(Act::Ignore);
    let mut tasks = JoinSet::new();
    for number in 0..2000 {
        let lock = redlock.lock(format!("k{number}"), LONG);
        tasks.spawn(async move { lock.try_acquire().await.unwrap_err() });
    }
    for error in tokio::time::timeout(BOUND, tasks.join_all()).await.unwrap() {
        let Error::Unreachable { failures, .. } = &error else { panic!("{error}") };
        assert_ne!(failures[0].cause, NodeCause::Overloaded);
    }
}
