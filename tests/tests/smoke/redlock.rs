//! RedLock over five independent servers, of which two at a time are dead or frozen.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::{TIME_LIMIT, wait_until};
use redlock_client::{RedLock, Retry};
use tokio::sync::Mutex;

/// The resource under the lock. It refuses a write whose token is smaller than `newest_token`.
#[derive(Default)]
struct Register {
    newest_token: u64,
    value: u64,
}

#[derive(Default)]
struct Work {
    register: Mutex<Register>,
    acknowledged: AtomicU64,
    is_done: AtomicBool,
}

/// Reads the register and writes it a moment later, so two unfenced holders would lose a write.
async fn increment_until_done(urls: Vec<String>, work: Arc<Work>) {
    let redlock = RedLock::builder()
        .nodes(urls)
        .node_timeout(Duration::from_millis(300))
        .silence_timeout(Duration::from_millis(500))
        .retry(Retry::forever(Duration::from_millis(20)))
        .build()
        .unwrap();
    let lock = redlock.lock("k", Duration::from_secs(3));
    while !work.is_done.load(SeqCst) {
        let Ok(guard) = lock.acquire_before(Instant::now() + TIME_LIMIT).await else { continue };
        let token = guard.token().unwrap();
        let value = work.register.lock().await.value;
        tokio::time::sleep(Duration::from_millis(2)).await;
        let mut register = work.register.lock().await;
        assert_ne!(token, register.newest_token, "a token was granted twice");
        if token > register.newest_token {
            *register = Register { newest_token: token, value: value + 1 };
            work.acknowledged.fetch_add(1, SeqCst);
        }
        drop(register);
        let _ = guard.release().await;
    }
}

#[test]
fn no_acknowledged_write_is_lost_while_nodes_die_and_freeze() {
    let mut servers: Vec<_> = (0..5).map(|_| Server::start(Kind::Ours, &[])).collect();
    let urls: Vec<_> = servers.iter().map(|server| format!("redis://{}", server.addr())).collect();
    let work = Arc::new(Work::default());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let start_worker = |_| runtime.spawn(increment_until_done(urls.clone(), Arc::clone(&work)));
    let workers: Vec<_> = (0..4).map(start_worker).collect();
    let wait_for_writes = || {
        let wanted = work.acknowledged.load(SeqCst) + 20;
        wait_until("the work goes on", || work.acknowledged.load(SeqCst) >= wanted);
    };

    wait_for_writes();
    servers[0].kill();
    wait_for_writes();
    servers[1].signal("STOP");
    wait_for_writes();
    servers[1].signal("CONT");
    servers[0].start_again(&[]).unwrap();
    servers[2].kill();
    wait_for_writes();
    servers[2].start_again(&[]).unwrap();
    wait_for_writes();

    work.is_done.store(true, SeqCst);
    for worker in workers {
        runtime.block_on(worker).unwrap();
    }
    let value = work.register.blocking_lock().value;
    assert_eq!(value, work.acknowledged.load(SeqCst), "a write was lost");
    for server in &servers[3..] {
        wait_until("the lock is released", || server.client().line("EXISTS k").int() == 0);
    }
}
