//! `activedefrag`: decides when values are moved out of sparse pages, and how fast.
//!
//! A round runs on a thread of its own, so that its copies fill new pages and no worker waits for it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_alloc::defrag::Mover;
use holdfast_config::Settings;
use holdfast_engine::keyspace::DefragCursor;
use tokio::sync::oneshot;

use super::excess::purge_all;
use crate::net::workers::Workers;
use crate::node::{DefragRound, Node, groups};
use crate::observe::Counter;

const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The same while it is off, or no client sends anything.
const IDLE_LOOK_EVERY: Duration = Duration::from_secs(1);
/// Waste that a round could not reduce is tried again after this time, unless it grows.
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// The thread sleeps after it has worked for this long.
const WORK_SLICE: Duration = Duration::from_millis(1);
/// A round copies at most this part of the memory in use.
const COPIED_PARTS: u64 = 12;

/// The resident memory that is not in use.
fn waste() -> u64 {
    holdfast_alloc::rss().saturating_sub(holdfast_alloc::used_memory())
}

/// Less memory than this is not worth a round. Each size of blocks has a page or two that are not full.
fn gain_min() -> u64 {
    (holdfast_alloc::used_memory() / 64).max(2 << 20)
}

/// The percentage of a processor to spend now; `None` if there is too little waste.
fn effort(settings: &Settings) -> Option<u64> {
    let (waste, used, max) = (waste(), holdfast_alloc::used_memory(), settings.maxmemory());
    let ignored = settings.defrag_ignore_bytes().min(if max == 0 { u64::MAX } else { max / 10 });
    let (lower, upper) = (settings.defrag_lower_percent(), settings.defrag_upper_percent());
    let above = (waste * 100 / used.max(1)).checked_sub(lower).filter(|_| waste >= ignored)?;
    let (least, most) = (settings.defrag_cycle_min_percent(), settings.defrag_cycle_max_percent());
    // Containers are given a third more than `maxmemory`.
    let is_urgent = max != 0 && used + waste > max.saturating_add(max / 5);
    let by_waste = least + most.saturating_sub(least) * above / upper.saturating_sub(lower).max(1);
    Some(if is_urgent { most } else { by_waste.min(most) })
}

/// Runs until the process ends.
pub async fn run(node: Arc<Node>, workers: Arc<Workers>) {
    // The waste that the last round has left, and when.
    let (mut left, mut left_at) = (0, Instant::now());
    loop {
        let is_idle = !node.settings.activedefrag() || node.observe.stats.is_idle();
        tokio::time::sleep(if is_idle { IDLE_LOOK_EVERY } else { LOOK_EVERY }).await;
        while node.settings.activedefrag() {
            left = if left_at.elapsed() > RETRY_AFTER { 0 } else { waste().min(left) };
            let before = waste();
            let Some(effort) = effort(&node.settings).filter(|_| before > left + gain_min()) else {
                break;
            };
            let (done, ended) = oneshot::channel();
            let home = Arc::clone(&node);
            // Without a thread the sender is dropped, which counts as a round without a gain.
            let _ = std::thread::Builder::new().name("defrag".into()).spawn(move || {
                let _ = done.send(round(&home, effort));
            });
            let has_moved = ended.await.unwrap_or(false);
            // The emptied pages belong to the threads that have filled them.
            purge_all(&workers).await;
            if !has_moved || waste().abs_diff(before) < gain_min() / 4 {
                (left, left_at) = (waste(), Instant::now());
            }
        }
    }
}

/// Returns whether it has found enough to move.
fn round(node: &Node, effort_percent: u64) -> bool {
    let (began, mut mover) = (Instant::now(), Mover::default());
    *node.defrag.lock() = Some(DefragRound { began, effort_percent });
    walk(node, &mut mover, effort_percent);
    let copied_max = (holdfast_alloc::used_memory() / COPIED_PARTS).max(4 * gain_min());
    let is_worth_it = mover.choose(copied_max as usize) as u64 >= gain_min();
    if is_worth_it {
        walk(node, &mut mover, effort_percent);
        holdfast_alloc::purge();
    }
    *node.defrag.lock() = None;
    for (counter, count) in [
        (Counter::DefragHits, mover.hits),
        (Counter::DefragMisses, mover.misses),
        (Counter::DefragKeyHits, mover.value_hits),
        (Counter::DefragKeyMisses, mover.value_misses),
        (Counter::DefragUs, began.elapsed().as_micros() as u64),
    ] {
        node.observe.stats.add(counter, count);
    }
    is_worth_it
}

/// Shows `mover` the values of all groups, unless `activedefrag` is turned off meanwhile.
fn walk(home: &Node, mover: &mut Mover, mut effort_percent: u64) {
    let mut woke = Instant::now();
    groups::each(home, |node| {
        let mut next = Some(DefragCursor::default());
        while let Some(cursor) = next.filter(|_| home.settings.activedefrag()) {
            mover.begin_step(home.settings.defrag_max_scan_fields());
            next = node.replica.engine.keyspace().defrag(cursor, mover);
            if woke.elapsed() >= WORK_SLICE {
                effort_percent = effort(&home.settings).unwrap_or(effort_percent);
                home.defrag
                    .lock()
                    .iter_mut()
                    .for_each(|round| round.effort_percent = effort_percent);
                // Anything longer was spent waiting for a processor.
                let worked = woke.elapsed().min(2 * WORK_SLICE);
                std::thread::sleep(worked * (100 - effort_percent) as u32 / effort_percent as u32);
                woke = Instant::now();
            }
        }
    });
}
