//! Scripted runs send the recorded requests, in their order, and return the recorded results.
//!
//! The files in `traces` freeze the client's behaviour. If you mean to change it, write them again
//! with `HOLDFAST_RECORD_TRACES=1`, and read the difference.

mod stage;

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use holdfast_tests::server::find;
use holdfast_tests::skip;
use redlock_client::{Builder, Retry};
use tokio::time::sleep;

use crate::common::LONG;
use crate::common::server::our_binary;
use stage::{Stage, Third};

/// With this policy only a release causes another attempt.
const UNTIL_RELEASED: Retry = Retry::forever(LONG);
/// A wait of `CONFIRMED_WAIT` exceeds this TTL's drift, so the client always confirms its turn.
const TTL: Duration = Duration::from_secs(60);
const CONFIRMED_WAIT: Duration = Duration::from_millis(700);

#[derive(Clone, Copy, Debug)]
enum Script {
    Free,
    Refused,
    Split,
    Retries,
    CancelledAttempt,
    Waits,
    CancelledWait,
    WaitsInVain,
    WaitsBehindOwnTask,
    WaitsForSeveral,
}

impl Script {
    const ALL: [Self; 10] = [
        Self::Free,
        Self::Refused,
        Self::Split,
        Self::Retries,
        Self::CancelledAttempt,
        Self::Waits,
        Self::CancelledWait,
        Self::WaitsInVain,
        Self::WaitsBehindOwnTask,
        Self::WaitsForSeveral,
    ];

    fn configure(self, builder: Builder) -> Builder {
        match self {
            Self::Retries => {
                builder.queueing(false).retry(Retry::jittered(2, Duration::from_millis(5)))
            }
            _ => builder.retry(UNTIL_RELEASED),
        }
    }

    async fn play(self, stage: &Stage) {
        let lock = stage.redlock.lock("k", TTL).skip_occupant();
        match self {
            Self::Free => {
                stage.raise_counter().await;
                let mut guard = stage.acquired(lock.acquire().await).unwrap();
                stage.returned("extend", &guard.extend(LONG).await);
                stage.returned("release", &guard.release().await);
            }
            Self::Refused | Self::Retries => {
                stage.occupy("k", 2).await;
                let is_once = matches!(self, Self::Refused);
                let call = if is_once { lock.try_acquire().await } else { lock.acquire().await };
                stage.acquired(call);
            }
            Self::Split => {
                stage.occupy("k", 1).await;
                stage.acquired(lock.try_acquire().await);
            }
            Self::CancelledAttempt => {
                stage.hold_replies();
                tokio::select! {
                    call = lock.acquire() => panic!("nobody has answered: {call:?}"),
                    () = stage.received(1) => {}
                }
                stage.pass_replies();
            }
            Self::Waits | Self::WaitsForSeveral => {
                let keys: &[&str] = if matches!(self, Self::Waits) { &["k"] } else { &["j", "k"] };
                // Without queues, several resources are only retried.
                let is_polled = keys.len() > 1 && !stage.is_native;
                let lock = stage.redlock.lock_many(keys.iter().copied(), TTL).skip_occupant();
                stage.occupy("k", 2).await;
                if is_polled {
                    stage.acquired(lock.acquire_for(CONFIRMED_WAIT).await);
                    return stage.ignore_repeated_attempts();
                }
                let rival = async {
                    stage.has_waiter("k").await;
                    sleep(CONFIRMED_WAIT).await;
                    stage.vacate("k").await;
                };
                let (call, ()) = tokio::join!(lock.acquire(), rival);
                stage.returned("release", &stage.acquired(call).unwrap().release().await);
            }
            Self::CancelledWait => {
                stage.occupy("k", 2).await;
                tokio::select! {
                    // An attempt that is cancelled before it has read its refusals would release them.
                    biased;
                    call = lock.acquire() => panic!("a rival holds the lock: {call:?}"),
                    () = stage.has_waiter("k") => {}
                }
            }
            Self::WaitsInVain => {
                stage.occupy("k", 2).await;
                stage.acquired(lock.acquire_for(Duration::from_secs(3)).await);
                stage.ignore_repeated_attempts();
            }
            Self::WaitsBehindOwnTask => {
                let guard = stage.acquired(lock.acquire().await).unwrap();
                let holder = async {
                    if stage.is_native {
                        stage.has_waiter("k").await;
                    }
                    sleep(CONFIRMED_WAIT).await;
                    stage.hold_replies();
                    drop(guard);
                    stage.has_no_waiter("k").await;
                    stage.pass_replies();
                };
                let (call, ()) = tokio::join!(lock.acquire(), holder);
                stage.returned("release", &stage.acquired(call).unwrap().release().await);
            }
        }
    }
}

async fn assert_reproduced(name: &str, binary: PathBuf, third: Third) {
    let mut trace = String::new();
    // In two halves, so that the scripts' waits overlap, but few servers run at once.
    for scripts in Script::ALL.chunks(Script::ALL.len() / 2) {
        let stages = join_all(scripts.iter().map(|script| {
            Stage::set(&binary, third, |builder: Builder| script.configure(builder))
        }));
        let runs = stages.await.into_iter().zip(scripts).map(async |(stage, script)| {
            script.play(&stage).await;
            format!("== {script:?}\n{}", stage.trace().await)
        });
        trace.extend(join_all(runs).await);
    }
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/client/traces/{name}.txt"));
    if std::env::var_os("HOLDFAST_RECORD_TRACES").is_some() {
        std::fs::write(&path, &trace).unwrap();
    }
    let recorded = std::fs::read_to_string(&path).unwrap();
    for (run, recorded) in trace.split("== ").zip(recorded.split("== ")) {
        assert!(run == recorded, "{name} has\n{recorded}\nbut the run was\n{run}");
    }
    assert_eq!(trace.len(), recorded.len(), "{name} has other scripts");
}

async fn assert_reproduced_on_redis(name: &str, third: Third) {
    match find("redis-server") {
        Some(binary) => assert_reproduced(name, binary, third).await,
        None => skip::missing_tool("no redis-server in PATH"),
    }
}

#[tokio::test]
async fn on_holdfast() {
    assert_reproduced("holdfast", our_binary(), Third::Absent).await;
}

#[tokio::test]
async fn on_holdfast_with_a_dead_node() {
    assert_reproduced("holdfast-dead", our_binary(), Third::Dead).await;
}

#[tokio::test]
async fn on_holdfast_with_a_slow_node() {
    assert_reproduced("holdfast-slow", our_binary(), Third::Slow).await;
}

#[tokio::test]
async fn on_redis() {
    assert_reproduced_on_redis("redis", Third::Absent).await;
}

#[tokio::test]
async fn on_redis_with_a_dead_node() {
    assert_reproduced_on_redis("redis-dead", Third::Dead).await;
}

#[tokio::test]
async fn on_redis_with_a_slow_node() {
    assert_reproduced_on_redis("redis-slow", Third::Slow).await;
}
