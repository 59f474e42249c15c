use std::sync::atomic::AtomicUsize;
use std::sync::mpsc;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

use super::long_commands::RUNNING_MAX;
use super::slice::SLICE;
use super::*;

const CROWD: usize = 600;

fn worker() -> (Runtime, Arc<Turns>) {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let turns = Turns::start(runtime.handle());
    (runtime, turns)
}

/// Clients that each run one command, which is longer than a slice, once they are told to. Returns how many have run.
fn crowd(turns: &Arc<Turns>, go: &watch::Receiver<bool>) -> Arc<AtomicUsize> {
    let (served, (ready, all_ready)) = (Arc::<AtomicUsize>::default(), mpsc::channel());
    for _ in 0..CROWD {
        let (mut go, served, ready) = (go.clone(), Arc::clone(&served), ready.clone());
        let client = async move {
            ready.send(()).unwrap();
            go.wait_for(|go| *go).await.unwrap();
            std::thread::sleep(SLICE);
            served.fetch_add(1, Relaxed);
        };
        turns.spawn(Clients::Own, Box::pin(client));
    }
    assert_eq!(all_ready.iter().take(CROWD).count(), CROWD);
    served
}

#[test]
fn another_task_waits_for_a_few_commands_of_a_crowd_and_all_clients_are_served() {
    let (runtime, turns) = worker();
    let (go, told) = watch::channel(false);
    let served = crowd(&turns, &told);
    let longest_wait = runtime.block_on(runtime.spawn(async move {
        go.send_replace(true);
        let (mut seen, mut longest_wait) = (0, 0);
        while seen < CROWD {
            // A new task goes to the end of tokio's queue, as one does whose socket has become ready.
            let steps = [tokio::spawn(async {}), tokio::spawn(async {})];
            futures_util::future::join_all(steps).await;
            tokio::task::yield_now().await;
            let now = served.load(Relaxed);
            longest_wait = longest_wait.max(now - std::mem::replace(&mut seen, now));
        }
        longest_wait
    }));
    assert!(longest_wait.as_ref().is_ok_and(|commands| *commands <= 8), "{longest_wait:?}");
}

#[test]
fn a_forwarded_command_does_not_wait_for_the_crowd_of_this_node() {
    let (runtime, turns) = worker();
    let (go, told) = watch::channel(false);
    let served = crowd(&turns, &told);
    let (tell, waited) = mpsc::channel();
    runtime.spawn(async move {
        go.send_replace(true);
        tokio::task::yield_now().await;
        let forwarded = async move { tell.send(served.load(Relaxed)).unwrap() };
        turns.spawn(Clients::Forwarded, Box::pin(forwarded));
    });
    assert!(waited.recv().unwrap() <= 8);
}

#[test]
fn clients_that_are_always_ready_get_equal_shares() {
    let (_runtime, turns) = worker();
    let (tell, served) = mpsc::channel();
    let count = 2 * CALLED_MAX;
    for nth in 0..count {
        let tell = tell.clone();
        let client = async move {
            while tell.send(nth).is_ok() {
                std::thread::sleep(SLICE);
                tokio::task::yield_now().await;
            }
        };
        turns.spawn(Clients::Own, Box::pin(client));
    }
    let mut shares = vec![0; count];
    served.into_iter().take(4 * count).for_each(|nth| shares[nth] += 1);
    assert!(shares.iter().all(|share| *share >= 2), "{shares:?}");
}

#[test]
fn a_long_command_that_leaves_its_thread_holds_up_no_client() {
    let (_runtime, turns) = worker();
    let (release, released) = mpsc::channel();
    let (go, told) = watch::channel(false);
    let served = crowd(&turns, &told);
    let (tell, seen) = mpsc::channel();
    let long = async move {
        go.send_replace(true);
        tokio::task::block_in_place(|| released.recv()).unwrap();
        tell.send(served.load(Relaxed)).unwrap();
    };
    turns.spawn(Clients::Own, Box::pin(long));
    while !turns.is_closed.load(Relaxed) {
        std::thread::yield_now();
    }
    turns.spawn(Clients::Own, Box::pin(async move { release.send(()).unwrap() }));
    assert!(seen.recv().unwrap() > 0);
}

#[test]
fn a_crowd_of_long_commands_takes_few_threads() {
    let (_runtime, turns) = worker();
    let (running, (tell, seen)) = (Arc::<AtomicUsize>::default(), mpsc::channel());
    for _ in 0..10 * RUNNING_MAX {
        let (running, tell) = (Arc::clone(&running), tell.clone());
        let long = async move {
            tell.send(running.fetch_add(1, Relaxed)).unwrap();
            tokio::task::block_in_place(|| std::thread::sleep(50 * SLICE));
            running.fetch_sub(1, Relaxed);
        };
        turns.spawn(Clients::Own, Box::pin(long));
    }
    let most = seen.iter().take(10 * RUNNING_MAX).max().unwrap();
    assert!(most < 2 * RUNNING_MAX, "{most}");
}

#[test]
fn a_client_gets_past_a_crowd_of_endless_commands() {
    let (_runtime, turns) = worker();
    let (tell, begun) = mpsc::channel();
    for clients in [Clients::Own, Clients::Forwarded].into_iter().cycle().take(CROWD) {
        let tell = tell.clone();
        let endless = async move {
            let (keep_running, ended) = mpsc::channel::<()>();
            let _ = tell.send(keep_running);
            tokio::task::block_in_place(|| _ = ended.recv());
        };
        turns.spawn(clients, Box::pin(endless));
    }
    let _running: Vec<_> = begun.iter().take(RUNNING_MAX + 2).collect();
    let (tell, has_run) = mpsc::channel();
    turns.spawn(Clients::Own, Box::pin(async move { _ = tell.send(()) }));
    assert_eq!(has_run.recv_timeout(Duration::from_secs(20)), Ok(()));
    assert!(begun.try_iter().count() < RUNNING_MAX);
}

#[test]
fn a_slice_begins_anew_once_the_worker_has_run_out_of_tasks() {
    let (runtime, _turns) = worker();
    let slice = Slice::new(runtime.handle());
    let rounds = runtime.spawn(async move {
        slice.charge(SLICE);
        let parks = Handle::current().metrics().worker_park_count(0);
        while Handle::current().metrics().worker_park_count(0) == parks {
            tokio::time::sleep(SLICE).await;
        }
        slice.charge(SLICE);
        assert!(!slice.is_over());
        slice.charge(SLICE);
        assert!(slice.is_over());
    });
    runtime.block_on(rounds).unwrap();
}
