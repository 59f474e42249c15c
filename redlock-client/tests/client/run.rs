//! `run`: renewal, cancellation of the body, and the result.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use redlock_client::Error;

use crate::common::fake::{Act, FakeNode};
use crate::common::{BOUND, LONG, all_clear, eventually, patient};

#[tokio::test]
async fn the_body_runs_under_the_lock_and_its_result_comes_back() {
    let nodes = FakeNode::many(3).await;
    let redlock = patient(&nodes).build().unwrap();
    let local = String::from("borrowed");
    let result = redlock
        .lock("k", LONG)
        .run(async |lease| {
            assert!(lease.is_held());
            assert!(crate::common::held_on(&nodes, "k") >= 2);
            local.len()
        })
        .await;
    assert_eq!(result.unwrap(), 8);
    all_clear(&nodes).await;
    let stats = redlock.stats();
    assert_eq!((stats.acquired, stats.released, stats.lost), (1, 1, 0));
}

#[tokio::test]
async fn a_body_longer_than_the_ttl_keeps_the_lock_by_renewal() {
    let nodes = FakeNode::many(3).await;
    let redlock = patient(&nodes).build().unwrap();
    let ttl = Duration::from_secs(2);
    let start = Instant::now();
    let result = redlock
        .lock("k", ttl)
        .run(async |lease| {
            tokio::time::sleep(ttl * 2).await;
            lease.is_held()
        })
        .await;
    assert!(result.unwrap());
    assert!(start.elapsed() >= ttl * 2 && redlock.stats().extended >= 2);
    all_clear(&nodes).await;
}

#[tokio::test]
async fn the_body_is_cancelled_when_renewal_gets_no_answers() {
    let nodes = FakeNode::many(3).await;
    let redlock = patient(&nodes).build().unwrap();
    let cancelled = Arc::new(AtomicBool::new(false));
    struct OnDrop(Arc<AtomicBool>);
    impl Drop for OnDrop {
        fn drop(&mut self) {
            self.0.store(true, Ordering::SeqCst);
        }
    }
    let on_drop = OnDrop(Arc::clone(&cancelled));
    let result = redlock
        .lock("k", Duration::from_secs(1))
        .run(async |_lease| {
            let _on_drop = on_drop;
            nodes.iter().for_each(FakeNode::blackhole);
            std::future::pending::<()>().await;
        })
        .await;
    assert!(matches!(result, Err(Error::Lost)));
    assert!(cancelled.load(Ordering::SeqCst));
    eventually("counted", || redlock.stats().lost == 1).await;
}

#[tokio::test]
async fn the_body_is_cancelled_as_soon_as_a_majority_denies_the_lock() {
    let nodes = FakeNode::many(3).await;
    let redlock = patient(&nodes).build().unwrap();
    // The first renewal comes after a fifth of `BOUND`, the deadline after three fifths.
    let ttl = BOUND * 3 / 5;
    let start = Instant::now();
    let result = redlock
        .lock("k", ttl)
        .run(async |_lease| {
            nodes.iter().for_each(FakeNode::forget);
            std::future::pending::<()>().await;
        })
        .await;
    assert!(matches!(result, Err(Error::Lost)));
    assert!(start.elapsed() < ttl, "{:?}", start.elapsed());
}

#[tokio::test]
async fn a_body_that_outlives_the_lock_by_blocking_is_not_taken_for_a_success() {
    let nodes = FakeNode::many(1).await;
    let redlock = patient(&nodes).build().unwrap();
    let ttl = Duration::from_millis(300);
    let result = redlock.lock("k", ttl).run(async |_lease| std::thread::sleep(ttl * 2)).await;
    assert!(matches!(result, Err(Error::Lost)));
}

#[tokio::test]
async fn a_panic_in_the_body_releases() {
    let nodes = FakeNode::many(3).await;
    let redlock = patient(&nodes).build().unwrap();
    let lock = redlock.lock("k", LONG);
    let running = tokio::spawn(async move { lock.run(async |_lease| panic!("on purpose")).await });
    assert!(running.await.unwrap_err().is_panic());
    all_clear(&nodes).await;
}

#[tokio::test]
async fn a_release_that_fails_does_not_take_the_result_away() {
    let nodes = FakeNode::many(3).await;
    let redlock = patient(&nodes).build().unwrap();
    let result = redlock
        .lock("k", LONG)
        .run(async |_lease| {
            for node in &nodes {
                node.rule(|name| match name {
                    "release" => Act::Error("ERR not now"),
                    _ => Act::Obey,
                });
            }
            7
        })
        .await;
    assert_eq!(result.unwrap(), 7);
    // Refused releases are repeated.
    nodes.iter().for_each(FakeNode::obey);
    all_clear(&nodes).await;
}

#[tokio::test]
async fn a_loss_that_only_the_release_notices_is_reported() {
    let nodes = FakeNode::many(3).await;
    let redlock = patient(&nodes).build().unwrap();
    // The first renewal would come much later.
    let work = async |_lease| nodes.iter().for_each(FakeNode::forget);
    let result = redlock.lock("k", LONG).run(work).await;
    assert!(matches!(result, Err(Error::Lost)), "{result:?}");
}

#[tokio::test]
async fn run_can_be_spawned() {
    let nodes = FakeNode::many(3).await;
    let lock = patient(&nodes).build().unwrap().lock("k", LONG);
    let text = String::from("moved");
    let spawned = tokio::spawn(async move {
        lock.run(async |lease| {
            tokio::task::yield_now().await;
            (lease.owner().as_str().len(), text.len())
        })
        .await
    });
    assert_eq!(spawned.await.unwrap().unwrap(), (22, 5));
}

/// Generic code that spawns work under a lock. It must be able to demand that the work is `Send`.
fn spawn_under<Work>(
    lock: redlock_client::Lock,
    body: impl FnOnce(redlock_client::Lease) -> Work + Send + 'static,
) -> tokio::task::JoinHandle<Result<Work::Output, Error>>
where
    Work: Future<Output: Send + 'static> + Send + 'static,
{
    tokio::spawn(async move { lock.run_with(body).await })
}

#[tokio::test]
async fn generic_code_can_spawn_work_under_a_lock() {
    let nodes = FakeNode::native(3).await;
    let lock = patient(&nodes).build().unwrap().lock("k", LONG);
    let running = spawn_under(lock.clone(), |lease| async move { lease.token() });
    assert!(running.await.unwrap().unwrap() > Some(0));
    let held = lock.try_hold().await.unwrap();
    assert!(matches!(lock.try_run(async |_lease| ()).await, Err(Error::Contended { .. })));
    held.release().await.unwrap();
    all_clear(&nodes).await;
}

#[tokio::test]
async fn work_that_hangs_loses_the_lock_in_the_end() {
    let nodes = FakeNode::many(3).await;
    let ttl = Duration::from_secs(1);
    let lock = patient(&nodes).build().unwrap().lock("k", ttl).max_hold(3 * ttl);
    let start = Instant::now();
    let result = lock.run(async |_lease| std::future::pending::<()>().await).await;
    assert!(matches!(result, Err(Error::Lost)));
    assert!(start.elapsed() > ttl, "it was not renewed");
    all_clear(&nodes).await;
}

#[tokio::test]
async fn work_hears_that_its_lock_is_about_to_end_and_stops_under_it() {
    let nodes = FakeNode::many(3).await;
    let redlock = patient(&nodes).build().unwrap();
    let margin = Duration::from_secs(1);
    let kept = redlock.lock("k", 3 * margin).hold().await.unwrap();
    let ending = tokio::spawn(kept.ending(margin));
    eventually("renewed twice", || redlock.stats().extended >= 2).await;
    assert!(!ending.is_finished(), "the renewals succeed");
    nodes.iter().for_each(FakeNode::blackhole);
    ending.await.unwrap();
    assert!(kept.is_held() && kept.remaining() <= margin, "{kept:?}");
}
