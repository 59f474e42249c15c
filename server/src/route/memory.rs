//! Enforces `maxmemory` by evicting keys.
//!
//! Before a command that may need memory runs, the server evicts keys for a limited time
//! (`maxmemory-eviction-tenacity`). Then the command runs even if memory is still full, and the
//! next command or the periodic work evicts more. A command is refused only if no key may be
//! evicted.
//! Source: <https://redis.io/docs/latest/develop/reference/eviction/>

pub mod uses;

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_config::settings::EvictionPolicy;
use holdfast_engine::context::Touch;
use holdfast_engine::effects::Effects;
use holdfast_engine::keyspace::{Among, Candidate, First, Pool};
use holdfast_engine::time::DbIndex;

use super::deliver;
use super::live::Live;
use crate::context;
use crate::node::{Node, eviction};
use crate::observe::stats::Counter;

/// Candidates for eviction that a thread keeps from one eviction to the next.
#[derive(Debug, Default)]
struct Drawn {
    /// The policy under which they were drawn.
    by: Option<(Among, First)>,
    pool: Pool,
}

thread_local! {
    static DRAWN: Cell<Drawn> = Cell::default();
}

/// Evicts keys if memory is full. Returns whether a command that may need memory can run.
#[inline]
#[must_use]
pub fn has_room(node: &Arc<Node>) -> bool {
    !node.is_full() || make_room(node)
}

#[cold]
fn make_room(node: &Arc<Node>) -> bool {
    if let Some(raft) = node.replica.raft().filter(|raft| raft.running().is_some()) {
        // The leader evicts when it runs the command.
        holdfast_alloc::settle();
        return !node.is_full() || eviction::evicts(&node.settings) && raft.logs_records();
    }
    let mut effects = Effects::new(deliver::wanted_events(node));
    make_room_by(node, &mut |candidate| {
        let context = context::new(candidate.db, node.now(), Touch::No);
        let evicted = node.replica.engine.evict(candidate, context, &Live::new(node), &mut effects);
        // Frees the value at once. If another thread freed it later, more keys would be evicted
        // meanwhile.
        drop(std::mem::take(&mut effects.garbage));
        if !effects.is_quiet() {
            deliver::deliver(node, &mut effects, None);
        }
        evicted
    })
}

/// As [`has_room`], with `evict` to remove a key.
pub fn make_room_by(node: &Arc<Node>, evict: &mut dyn FnMut(&Candidate) -> bool) -> bool {
    let made = evict_for_a_while(node, evict);
    node.eviction.note(node.is_full(), node.clock.monotonic_us());
    made
}

/// Evicts keys until memory suffices or the time is up. Returns `false` if no key can be evicted.
fn evict_for_a_while(node: &Arc<Node>, evict: &mut dyn FnMut(&Candidate) -> bool) -> bool {
    // Counts what this thread has already freed before anything is evicted.
    holdfast_alloc::settle();
    if !node.is_full() {
        return true;
    }
    if node.source.is_set() {
        // A replica has the keys of its source, which evicts by its own limit.
        return true;
    }
    let Some(by) = order(node.settings.maxmemory_policy()) else {
        return false;
    };
    let began_us = node.clock.monotonic_us();
    if node.pause.stops_expiry(began_us) {
        return true;
    }
    let limit_us = limit_us(node.settings.maxmemory_eviction_tenacity());
    let (evictable, samples) = (node.settings.evictable_keys(), node.settings.maxmemory_samples());
    let mut drawn = DRAWN.take();
    if drawn.by.replace(by) != Some(by) {
        drawn.pool.clear();
    }
    let mut found = true;
    while node.is_full() && node.clock.monotonic_us() - began_us <= limit_us {
        let now = node.now();
        let random = context::new(DbIndex(0), now, Touch::No).seed;
        let keyspace = node.replica.engine.keyspace();
        found = keyspace.draw_candidates(by, &evictable, samples, now, random, &mut drawn.pool);
        let mut evicted = false;
        while !evicted && let Some(candidate) = drawn.pool.pop() {
            evicted = evict(&candidate);
        }
        if evicted {
            node.observe.stats.count(Counter::EvictedKeys);
            holdfast_alloc::settle();
        } else if !found {
            break;
        }
    }
    DRAWN.set(drawn);
    let threshold_ms = node.settings.latency_monitor_threshold_ms();
    let elapsed_ms = (node.clock.monotonic_us() - began_us) / 1000;
    let unix_s = node.clock.now_ms() / 1000;
    node.observe.latency.record(threshold_ms, "eviction-cycle", unix_s, elapsed_ms);
    let room = found || !node.is_full();
    node.eviction.exhausted.store(!room, Relaxed);
    room
}

/// How long one command, or one round of the periodic work, may evict. Same as in Redis.
fn limit_us(tenacity: u32) -> u64 {
    match tenacity {
        0..=10 => 50 * u64::from(tenacity),
        // Each step takes 15 % longer, up to two minutes.
        11..=99 => (500.0 * 1.15_f64.powi(tenacity as i32 - 10)) as u64,
        _ => u64::MAX,
    }
}

fn order(policy: EvictionPolicy) -> Option<(Among, First)> {
    Some(match policy {
        EvictionPolicy::VolatileLru | EvictionPolicy::VolatileLrm => {
            (Among::Volatile, First::LeastRecent)
        }
        EvictionPolicy::VolatileLfu => (Among::Volatile, First::LeastFrequent),
        EvictionPolicy::VolatileRandom => (Among::Volatile, First::Any),
        EvictionPolicy::VolatileTtl => (Among::Volatile, First::Soonest),
        EvictionPolicy::AllKeysLru | EvictionPolicy::AllKeysLrm => (Among::All, First::LeastRecent),
        EvictionPolicy::AllKeysLfu => (Among::All, First::LeastFrequent),
        EvictionPolicy::AllKeysRandom => (Among::All, First::Any),
        EvictionPolicy::NoEviction => return None,
    })
}
