//! Connections are made when needed, shared, made again after failures, and closed when silent.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use redlock_client::{Error, Guard, Lock, NodeCause, Retry};

use crate::common::fake::{Act, FakeNode};
use crate::common::{
    BOUND, LONG, all_clear, eventually, eventually_async, hasty, held_on, patient,
};

/// Acquires the lock, however long it takes to reach the nodes again.
async fn insist(lock: &Lock) -> Guard {
    let lock = lock.clone().retry(Retry::forever(Duration::from_millis(50)));
    lock.acquire_before(Instant::now() + BOUND).await.unwrap()
}

#[tokio::test]
async fn nothing_connects_before_it_is_needed_and_one_connection_serves_all() {
    let nodes = FakeNode::many(3).await;
    let redlock = patient(&nodes).build().unwrap();
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert!(nodes.iter().all(|node| node.connections() == 0));
    let tasks: Vec<_> = (0..200)
        .map(|i| {
            let lock = redlock.lock(format!("k{i}"), LONG);
            tokio::spawn(async move { lock.acquire().await.unwrap().release().await.unwrap() })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    all_clear(&nodes).await;
    assert!(nodes.iter().all(|node| node.connections() == 1));
    assert_eq!(redlock.stats().connected, 3);
}

#[tokio::test]
async fn the_first_try_has_time_to_connect() {
    let nodes = FakeNode::many(3).await;
    for node in &nodes {
        let mut greeted = false;
        node.rule(move |name| {
            // The handshake takes longer than the node timeout.
            if name == "PING" && !std::mem::replace(&mut greeted, true) {
                return Act::Delay(Duration::from_secs(1));
            }
            Act::Obey
        });
    }
    let redlock = patient(&nodes)
        .node_timeout(Duration::from_millis(500))
        .silence_timeout(BOUND)
        .connect_timeout(BOUND)
        .build()
        .unwrap();
    redlock.lock("k", LONG).try_acquire().await.unwrap().release().await.unwrap();
    assert_eq!(redlock.stats().attempts, 1);
}

#[tokio::test]
async fn ready_reports_each_node() {
    let mut nodes = FakeNode::native(2).await;
    nodes.extend(FakeNode::many(1).await);
    nodes[1].stop();
    let redlock = hasty(&nodes).build().unwrap();
    let status = redlock.ready().await.unwrap();
    let urls: Vec<_> = status.iter().map(|node| node.node.clone()).collect();
    assert_eq!(urls, nodes.iter().map(FakeNode::url).collect::<Vec<_>>());
    let ready: Vec<_> = status.iter().map(|node| (node.is_ready(), node.native)).collect();
    assert_eq!(ready, [(true, Some(true)), (false, None), (true, Some(false))]);
    assert!(matches!(status[1].failure, Some(NodeCause::Connect(_))), "{status:?}");
    nodes[1].restart().await;
    eventually_async("it is back", async || {
        redlock.ready().await.unwrap().iter().all(redlock_client::NodeStatus::is_ready)
    })
    .await;
}

#[tokio::test]
async fn a_killed_node_is_used_again_when_it_is_back() {
    let nodes = FakeNode::many(3).await;
    let redlock = patient(&nodes).build().unwrap();
    let lock = redlock.lock("k", LONG);
    insist(&lock).await.release().await.unwrap();
    for node in &nodes {
        node.stop();
        insist(&lock).await.release().await.unwrap();
        node.restart().await;
        // Wait until every node grants again, so that the next one can be killed.
        loop {
            let guard = insist(&lock).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
            let all = held_on(&nodes, "k") == 3;
            guard.release().await.unwrap();
            if all {
                break;
            }
        }
    }
    all_clear(&nodes).await;
}

#[tokio::test]
async fn a_silent_connection_is_given_up_and_made_anew() {
    let nodes = FakeNode::many(3).await;
    let redlock = hasty(&nodes).build().unwrap();
    let lock = redlock.lock("k", LONG);
    lock.acquire().await.unwrap().release().await.unwrap();
    // This connection never answers again. A new one would.
    let mut wedged = false;
    nodes[0].rule(move |name| {
        if name == "SET" && !std::mem::replace(&mut wedged, true) { Act::Ignore } else { Act::Obey }
    });
    let guard = lock.acquire().await.unwrap();
    eventually("given up", || redlock.stats().disconnected == 1).await;
    drop(guard);
    eventually("made anew", || nodes[0].connections() == 2).await;
    all_clear(&nodes).await;
}

#[tokio::test]
async fn releases_wait_for_a_node_that_is_away_and_reach_it_first() {
    let nodes = FakeNode::many(3).await;
    let redlock = patient(&nodes).build().unwrap();
    let guard = redlock.lock("k", LONG).acquire().await.unwrap();
    eventually("all hold it", || held_on(&nodes, "k") == 3).await;
    nodes[0].stop();
    drop(guard);
    eventually("gone from the others", || held_on(&nodes, "k") == 1).await;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&seen);
    nodes[0].rule(move |name| {
        log.lock().unwrap().push(name.to_owned());
        Act::Obey
    });
    nodes[0].restart().await;
    all_clear(&nodes).await;
    insist(&redlock.lock("k", LONG)).await.release().await.unwrap();
    let seen = seen.lock().unwrap();
    let first = |name| seen.iter().position(|seen| seen == name).expect(name);
    assert!(first("release") < first("SET"), "{seen:?}");
}

#[tokio::test]
async fn releases_outlive_the_client() {
    let nodes = FakeNode::many(3).await;
    let redlock = patient(&nodes).build().unwrap();
    let guard = redlock.lock("k", LONG).acquire().await.unwrap();
    nodes.iter().for_each(|node| node.always(Act::AnswerLate(Duration::from_millis(50))));
    drop(redlock);
    drop(guard);
    all_clear(&nodes).await;
}

#[tokio::test]
async fn nothing_is_sent_to_a_node_for_an_attempt_that_is_over() {
    let nodes = FakeNode::many(3).await;
    nodes.iter().for_each(FakeNode::stop);
    let redlock = hasty(&nodes).build().unwrap();
    assert!(matches!(redlock.lock("k", LONG).acquire().await, Err(Error::Unreachable { .. })));
    for node in &nodes {
        node.restart().await;
    }
    insist(&redlock.lock("other", LONG)).await.release().await.unwrap();
    all_clear(&nodes).await;
    // Some acquisitions were never written, so no node gets a release for them either.
    for node in &nodes {
        assert!(node.count("release") <= node.count("SET"), "{:?}", node.log());
    }
}

#[tokio::test]
async fn replies_that_make_no_sense_end_the_connection_not_the_client() {
    let nodes = FakeNode::many(3).await;
    let redlock = patient(&nodes).build().unwrap();
    let mut spoilt = false;
    nodes[0].rule(move |name| {
        if name == "SET" && !std::mem::replace(&mut spoilt, true) {
            // The fake writes "-" and the text, so its second line is an invalid reply.
            Act::Error("ERR x\r\nnonsense")
        } else {
            Act::Obey
        }
    });
    let lock = redlock.lock("k", LONG);
    insist(&lock).await.release().await.unwrap();
    eventually("given up", || redlock.stats().disconnected == 1).await;
    insist(&lock).await.release().await.unwrap();
    all_clear(&nodes).await;
}

#[cfg(windows)]
#[tokio::test]
async fn windows_names_the_way_around_a_unix_socket() {
    let redlock = patient(&[]).node("unix:///redis.sock").build().unwrap();
    let error = redlock.lock("k", LONG).acquire().await.unwrap_err().to_string();
    assert!(error.contains("use redis://host:port"), "{error}");
}

/// A silent name server delays a connection just as this slow handshake does.
#[tokio::test]
async fn a_holder_waits_for_a_connection_that_takes_longer_than_a_request() {
    let nodes = FakeNode::many(1).await;
    let redlock = hasty(&nodes).connect_timeout(BOUND).build().unwrap();
    let disconnect = async || {
        let before = redlock.stats().disconnected;
        nodes[0].stop();
        eventually("the client notices", || redlock.stats().disconnected > before).await;
        nodes[0].restart().await;
        let mut delay = Some(Act::Delay(Duration::from_millis(500)));
        nodes[0].rule(move |_| delay.take().unwrap_or(Act::Obey));
    };
    let mut guard = insist(&redlock.lock("k", LONG)).await;
    disconnect().await;
    guard.extend(LONG).await.unwrap();
    disconnect().await;
    guard.release().await.unwrap();
}
