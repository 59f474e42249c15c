//! Shared by the tests: client settings for fake nodes, and waiting for a condition.
#![allow(unreachable_pub, reason = "a test program exports nothing")]

pub mod drops;
pub mod fake;
pub mod recorder;
pub mod relay;
pub mod server;
pub mod stall;

use std::time::{Duration, Instant};

use fake::FakeNode;
use redlock_client::{Builder, RedLock, Retry};

/// A TTL that never ends during a test, so a key that has gone was released.
pub const LONG: Duration = Duration::from_secs(600);

/// Time limit for every condition, generous enough for a busy machine.
pub const BOUND: Duration = Duration::from_secs(20);

/// Client settings with which only a silent node causes a timeout.
pub fn patient(nodes: &[FakeNode]) -> Builder {
    RedLock::builder()
        .nodes(nodes.iter().map(FakeNode::url))
        .node_timeout(Duration::from_secs(10))
        .connect_timeout(Duration::from_secs(2))
        .retry(Retry::none())
}

/// Client settings for tests in which the client must give up on a silent node.
pub fn hasty(nodes: &[FakeNode]) -> Builder {
    patient(nodes)
        .node_timeout(Duration::from_millis(300))
        .silence_timeout(Duration::from_millis(500))
        .connect_timeout(Duration::from_millis(500))
}

pub async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    eventually_async(what, async || condition()).await;
}

pub async fn eventually_async(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !condition().await {
        assert!(start.elapsed() < BOUND, "not within {BOUND:?}: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Waits until no node holds any key.
pub async fn all_clear(nodes: &[FakeNode]) {
    eventually("no key is left on any node", || nodes.iter().all(|node| node.keys().is_empty()))
        .await;
}

pub fn held_on(nodes: &[FakeNode], key: &str) -> usize {
    nodes.iter().filter(|node| node.get(key).is_some()).count()
}
