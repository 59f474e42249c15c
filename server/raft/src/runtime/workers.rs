//! Which worker runs a task of the cluster. Each worker is a runtime with one thread.
//!
//! Raft, the members' sockets and the first clients share the first one, so that a write wakes no other. Further groups
//! have further workers, and the commands of other members' clients spread as those of this node's do.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;

use super::reserves::Reserves;
use super::tasks;
use super::turns::{Clients, Turns};
use crate::types::GroupId;

struct Workers {
    all: Vec<Arc<Turns>>,
    used: Arc<AtomicUsize>,
    reserves: Arc<Reserves>,
    turn: AtomicUsize,
}

static WORKERS: OnceLock<Workers> = OnceLock::new();

/// Names the workers of this process. The first `used` of them serve clients.
pub fn set(all: Vec<Arc<Turns>>, used: Arc<AtomicUsize>, reserves: Arc<Reserves>) {
    let _ = WORKERS.set(Workers { all, used, reserves, turn: AtomicUsize::new(0) });
}

/// Starts a task that runs forwarded commands, on the next of the workers that serve clients.
pub fn spawn_with_clients(task: BoxFuture<'static, ()>) {
    let Some(Workers { all, used, turn, .. }) = WORKERS.get() else { return tasks::spawn(task) };
    all[turn.fetch_add(1, Relaxed) % used.load(Relaxed)].spawn(Clients::Forwarded, task);
}

/// Runs `work`. The tasks, timers and sockets that it makes belong to the worker of this group, or to the first if threads
/// are scarce.
pub async fn of_group<T>(group: GroupId, work: impl Future<Output = T>) -> T {
    let worker = WORKERS.get().map(|Workers { all, reserves, .. }| {
        let own = group as usize % all.len();
        &all[if reserves.provide(own) { own } else { 0 }]
    });
    let mut work = pin!(work);
    poll_fn(|context| {
        let _entered = worker.map(|turns| turns.worker().enter());
        work.as_mut().poll(context)
    })
    .await
}
