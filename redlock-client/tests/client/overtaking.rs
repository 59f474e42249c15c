//! Requests of one acquisition overtake one another, because they use different connections.

use std::time::Duration;

use crate::common::fake::{Act, FakeNode};
use crate::common::{BOUND, LONG, all_clear, eventually, patient};

const LATE: Duration = Duration::from_secs(1);

/// Does `act` with the command of this name that is the `nth` from now on, counted from 1.
fn once(node: &FakeNode, command: &'static str, mut nth: i32, act: Act) {
    node.rule(move |name| {
        nth -= i32::from(name == command);
        if name == command && nth == 0 { act.clone() } else { Act::Obey }
    });
}

#[tokio::test]
async fn a_lock_that_its_own_wait_releases_first_is_not_lost() {
    let nodes = FakeNode::native(3).await;
    nodes.iter().for_each(|node| node.occupy("k", "other"));
    // The second request is the one that waits.
    once(&nodes[0], "LOCK.ACQUIRE", 2, Act::AnswerLate(LATE));
    let redlock = patient(&nodes).build().unwrap();
    redlock.ready().await.unwrap();
    let lock = redlock.lock("k", LONG);
    let waiting = tokio::spawn(async move { lock.acquire_for(BOUND).await.unwrap() });
    eventually("it waits", || nodes.iter().all(|node| node.count("LOCK.ACQUIRE") >= 2)).await;
    nodes[0].vacate("k");
    eventually("the wait is granted", || nodes[0].get("k").is_some()).await;
    nodes[1].vacate("k");
    let guard = waiting.await.unwrap();
    // A wait that is abandoned is closed after 250 ms. Its answer must come before that.
    tokio::time::sleep(LATE - Duration::from_millis(150)).await;
    once(&nodes[0], "LOCK.RELEASE", 1, Act::Delay(LATE));
    guard.release().await.unwrap();
    all_clear(&nodes[..2]).await;
}

#[tokio::test]
async fn a_lock_whose_release_is_repeated_is_not_lost() {
    let nodes = FakeNode::native(1).await;
    let guard = patient(&nodes).build().unwrap().lock("k", LONG).acquire().await.unwrap();
    once(&nodes[0], "LOCK.RELEASE", 1, Act::HangUp);
    guard.release().await.unwrap();
    all_clear(&nodes).await;
}

#[tokio::test]
async fn a_wait_that_connects_late_does_not_shorten_an_extended_lock() {
    let nodes = FakeNode::native(3).await;
    nodes.iter().for_each(|node| node.occupy("k", "other"));
    let redlock = patient(&nodes).build().unwrap();
    redlock.ready().await.unwrap();
    once(&nodes[0], "COMMAND", 1, Act::Delay(LATE));
    let lock = redlock.lock("k", LONG);
    let waiting = tokio::spawn(async move { lock.acquire_for(BOUND).await.unwrap() });
    eventually("it waits", || nodes[1].count("LOCK.ACQUIRE") >= 2).await;
    nodes[..2].iter().for_each(|node| node.vacate("k"));
    let mut guard = waiting.await.unwrap();
    guard.extend(2 * LONG).await.unwrap();
    tokio::time::sleep(3 * LATE).await;
    assert!(nodes[0].ttl("k").unwrap() > LONG, "the guard outlasts its majority");
}
