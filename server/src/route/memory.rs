//! Enforces `maxmemory` by evicting keys.
//!
//! Before a command runs, the server removes what has expired, and then evicts keys. A command that may need
//! memory evicts all that the commands before it have added. An older excess, as after `maxmemory` was
//! lowered, is evicted for a limited time (`maxmemory-eviction-tenacity`): the command runs even if memory
//! is still full, and the periodic work evicts more. A command is refused only if no key may be evicted.
//! Source: <https://redis.io/docs/latest/develop/reference/eviction/>

mod expired;
pub mod messages;

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_cluster::Cluster;
use holdfast_cluster::host::Memory;
use holdfast_config::settings::EvictionPolicy;
use holdfast_engine::command::{Args, Flags};
use holdfast_engine::context::Touch;
use holdfast_engine::effects::Effects;
use holdfast_engine::handler::{Command, Handler};
use holdfast_engine::keyspace::{Among, Candidate, First, Pool};
use holdfast_engine::time::DbIndex;
use holdfast_raft::runtime::threads::{LongWork, run_long};
use holdfast_resp::request_len;

use super::live::Live;
use super::{deliver, lazyfree};
use crate::context;
use crate::node::Node;
use crate::node::agreement::EvictionScope;
use crate::node::memory_limits::MemoryLimit;
use crate::observe::stats::Counter;

/// How often a node with several groups looks whether it is full.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Meanwhile it may exceed `maxmemory` by this part of it.
const EXCESS_PARTS: u64 = 16;
/// After so many draws in a row without an eviction, the keys are probably locked for long.
const VAIN_DRAWS_MAX: u32 = 64;

/// How much a command evicts before it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effort {
    /// What `maxmemory-eviction-tenacity` leaves time for.
    Brief,
    /// At least what was added since the last eviction, however long that takes.
    KeepUp {
        /// The bytes of the command or transaction that is about to run.
        request_len: usize,
    },
}

impl Effort {
    /// Only commands that may add data wait for the eviction of what others have added.
    #[inline]
    #[must_use]
    pub fn of(row: &Command, args: Args<'_>) -> Self {
        let may_add = row.flags.has(Flags::DENYOOM)
            || matches!(row.handler, Handler::Script(_)) && row.is_write();
        if may_add { Self::KeepUp { request_len: request_len(args) } } else { Self::Brief }
    }

    /// The bytes to evict beyond the time limit, if `added_bytes` were added since the last eviction.
    fn due_bytes(self, node: &Node, added_bytes: u64) -> u64 {
        /// Small keys take up to about this many times the bytes of their request.
        const GROWTH_MAX: u64 = 4;
        let Self::KeepUp { request_len } = self else { return 0 };
        // The messages about an eviction can be larger than its key. If commands evicted for those too,
        // each would evict more than the one before.
        let surely_data_bytes = added_bytes.saturating_sub(node.eviction.message_bytes());
        surely_data_bytes.max(added_bytes.min(GROWTH_MAX * request_len as u64))
    }
}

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
#[inline(always)]
#[must_use]
pub fn has_room(node: &Arc<Node>, effort: impl FnOnce() -> Effort) -> bool {
    !node.is_full() || make_room(node, effort())
}

/// Evicts keys if memory is full, unless a write is running. What a script has allocated so far may be gone at its end.
/// Returns whether another call could evict more.
pub fn evict_between_commands(node: &Arc<Node>) -> bool {
    let limit = node.memory_limit();
    if !limit.is_some_and(MemoryLimit::is_exceeded) {
        node.eviction.set_ceiling(limit.map(|limit| limit.bytes));
        return false;
    }
    if node.replica.engine.keyspace().is_being_written() {
        return false;
    }
    let before = holdfast_alloc::counted_memory();
    make_room(node, Effort::Brief) && node.is_full() && holdfast_alloc::counted_memory() < before
}

#[cold]
fn make_room(node: &Arc<Node>, effort: Effort) -> bool {
    if node.mode().is_member() {
        // The leader evicts when it runs the command.
        return level(node) != Memory::Closed;
    }
    let mut effects = Effects::new(deliver::wanted_events(node));
    expired::remove(node, &mut effects);
    make_room_with(node, effort, &mut |candidate| {
        let context = context::new(candidate.db, node.now(), Touch::No);
        let evicted = node.replica.engine.evict(candidate, context, &Live::new(node), &mut effects);
        // Frees the value at once. If another thread freed it later, more keys would be evicted
        // meanwhile.
        drop(std::mem::take(&mut effects.garbage));
        if !effects.is_quiet() {
            messages::note(node, &effects.notices);
            deliver::deliver(node, &mut effects, None);
        }
        evicted
    })
}

/// The node's limit, if more than it allows is in use even after flushed keys were freed.
#[inline]
fn exceeded_limit(node: &Node) -> Option<MemoryLimit> {
    let limit = node.memory_limit().filter(|limit| limit.is_exceeded())?;
    if lazyfree::has_flushed() {
        // With a margin, so that a script that is admitted now still finds room at its first write.
        let low = MemoryLimit { bytes: limit.bytes - limit.bytes / EXCESS_PARTS, ..limit };
        run_long(|| lazyfree::free_flushed_while(|| low.is_exceeded()));
    }
    limit.is_exceeded().then_some(limit)
}

/// How full a member is.
#[inline]
pub(crate) fn level(node: &Node) -> Memory {
    let Some(limit) = exceeded_limit(node) else {
        return Memory::Available;
    };
    if node.mode().raft().is_none() {
        Memory::Closed
    } else if !node.is_exhausted() || can_free_memory(node, limit) {
        Memory::Full
    } else if !limit.is_exceeded() {
        // Another thread has just removed what was due.
        Memory::Available
    } else if limit.evicts() {
        Memory::Exhausted
    } else {
        Memory::Closed
    }
}

/// Whether a member has something expired or an oversized feed, which its leader frees before it judges a command.
fn can_free_memory(node: &Node, limit: MemoryLimit) -> bool {
    let (keyspace, now) = (node.replica.engine.keyspace(), node.running_time());
    !keyspace.group_rules().shares_memory && (keyspace.has_due(now) || keyspace.has_due_fields(now))
        || keyspace.oversized_feeds(limit.feeds_len_max()).iter().len() > 0
}

/// As [`has_room`], with `evict` to remove a key.
pub fn make_room_with(
    node: &Arc<Node>,
    effort: Effort,
    evict: &mut dyn FnMut(&Candidate) -> bool,
) -> bool {
    let made = evict_for_a_while(node, effort, evict);
    node.eviction.note(node.is_full(), node.clock.monotonic_us());
    made
}

/// Evicts keys until memory suffices or the `effort` is made. Returns `false` if no key can be evicted.
fn evict_for_a_while(
    node: &Arc<Node>,
    effort: Effort,
    evict: &mut dyn FnMut(&Candidate) -> bool,
) -> bool {
    let Some(mut limit) = exceeded_limit(node) else {
        return true;
    };
    if node.source.is_set() {
        // A replica has the keys of its source, which evicts by its own limit.
        node.eviction.set_ceiling(None);
        return true;
    }
    let with_excess = limit.bytes.saturating_add(limit.bytes / EXCESS_PARTS);
    if limit.evicts() && awaits_comparison(node) {
        return !MemoryLimit { bytes: with_excess, ..limit }.is_exceeded();
    }
    let Some(by) = order(node, limit.policy) else {
        node.eviction.set_ceiling(None);
        if limit.evicts() {
            node.eviction.exhausted.store(true, Relaxed);
        }
        return false;
    };
    let began_us = node.clock.monotonic_us();
    if node.pause.is_active() {
        return true;
    }
    let limit_us = limit_us(node.settings.maxmemory_eviction_tenacity());
    let is_shared = node.replica.engine.keyspace().group_rules().shares_memory;
    if is_shared {
        limit.bytes = with_excess;
    }
    warn_if_data_does_not_fit(node);
    let ceiling = MemoryLimit { bytes: node.eviction.lower_ceiling(limit), ..limit };
    // The excess of a node with several groups may be in groups that other nodes lead.
    let effort = if is_shared { Effort::Brief } else { effort };
    // The size of the evicted keys decides, as in Redis, because their entries in a feed may take as much again.
    let keyspace = node.replica.engine.keyspace();
    let added_bytes = holdfast_alloc::counted_memory().saturating_sub(ceiling.bytes);
    let goal_bytes = keyspace.evicted_bytes() + effort.due_bytes(node, added_bytes);
    let is_behind = || keyspace.evicted_bytes() < goal_bytes && ceiling.is_exceeded();
    let mut work = LongWork::new(began_us);
    let goes_on = |Progress { vain_draws, .. }| {
        let now_us = node.clock.monotonic_us();
        work.go_on(now_us);
        if now_us - began_us <= limit_us {
            limit.is_exceeded()
        } else {
            vain_draws < VAIN_DRAWS_MAX && is_behind()
        }
    };
    let (_, found) = evict_while(node, by, goes_on, evict);
    node.eviction.lower_ceiling(limit);
    let threshold_ms = node.settings.latency_monitor_threshold_ms();
    let elapsed_ms = (node.clock.monotonic_us() - began_us) / 1000;
    let unix_s = node.clock.date().unix_s();
    node.observe.latency.record(threshold_ms, "eviction-cycle", unix_s, elapsed_ms);
    if is_shared {
        return !node.is_exhausted();
    }
    let room = found || !node.is_full();
    node.eviction.exhausted.store(!room, Relaxed);
    room
}

/// Evicts up to `count` keys for another node. Returns how many.
pub fn evict_keys(node: &Node, count: u32, evict: &mut dyn FnMut(&Candidate) -> bool) -> u32 {
    /// Keys may be drawn again and again although a transaction keeps them.
    const LIMIT_US: u64 = 10_000;
    let of_others = || order(node, node.member_limits.lowest()?.policy);
    let Some(by) = order(node, node.settings.eviction_policy()).or_else(of_others) else {
        return 0;
    };
    let (began_us, tries) = (node.clock.monotonic_us(), Cell::new(0));
    let is_early = || {
        tries.replace(tries.get() + 1) < 2 * count
            || node.clock.monotonic_us() - began_us < LIMIT_US
    };
    warn_if_data_does_not_fit(node);
    evict_while(node, by, |progress| progress.evicted < count && is_early(), evict).0
}

/// Keeps a member within `maxmemory`. Runs until the process ends.
pub async fn relieve(home: Arc<Node>, cluster: Arc<Cluster>) {
    loop {
        let is_needed = home.memory_limit().is_some_and(MemoryLimit::evicts)
            && cluster.home().group_rules().shares_memory;
        if is_needed {
            let has_room = !home.is_full() || holdfast_cluster::relieve(&cluster.gossip).await;
            home.eviction.exhausted.store(!has_room, Relaxed);
        }
        tokio::time::sleep(if is_needed && !home.is_exhausted() {
            LOOK_EVERY
        } else {
            10 * LOOK_EVERY
        })
        .await;
    }
}

/// How far an eviction has come.
#[derive(Debug, Clone, Copy)]
struct Progress {
    evicted: u32,
    /// The draws since the last key was evicted.
    vain_draws: u32,
}

/// Evicts while `goes_on` says so. Returns the number of keys, and whether any key is left to be evicted.
fn evict_while(
    node: &Node,
    by: (Among, First),
    mut goes_on: impl FnMut(Progress) -> bool,
    evict: &mut dyn FnMut(&Candidate) -> bool,
) -> (u32, bool) {
    let (evictable, samples) = (node.settings.evictable_keys(), node.settings.maxmemory_samples());
    // Checked on the very patterns that are used, because CONFIG SET may have just removed them.
    let needs_patterns = node.settings.eviction_policy() != node.settings.maxmemory_policy()
        || node.agreement.eviction_needs_patterns();
    if needs_patterns && evictable.is_all() {
        return (0, false);
    }
    let mut drawn = DRAWN.take();
    if drawn.by.replace(by) != Some(by) {
        drawn.pool.clear();
    }
    let (mut count, mut found) = (0, true);
    let mut vain_draws = 0;
    while goes_on(Progress { evicted: count, vain_draws }) {
        let now = node.proposal_time();
        let random = context::new(DbIndex(0), now, Touch::No).seed;
        let keyspace = node.replica.engine.keyspace();
        found = keyspace.draw_candidates(by, &evictable, samples, now, random, &mut drawn.pool);
        let mut evicted = false;
        while !evicted && let Some(candidate) = drawn.pool.pop() {
            evicted = evict(&candidate);
        }
        vain_draws = if evicted { 0 } else { vain_draws.saturating_add(1) };
        if evicted {
            count += 1;
            node.observe.stats.count(Counter::EvictedKeys);
            holdfast_alloc::settle();
        } else if !found {
            break;
        }
    }
    DRAWN.set(drawn);
    (count, found)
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

fn order(node: &Node, policy: EvictionPolicy) -> Option<(Among, First)> {
    // Keys keep their last use or their frequency by this node's own policy, and `policy` may be another's.
    let least_used = if node.settings.eviction_policy().is_lfu() {
        First::LeastFrequent
    } else {
        First::LeastRecent
    };
    let (among, first) = match policy {
        EvictionPolicy::VolatileLru | EvictionPolicy::VolatileLrm | EvictionPolicy::VolatileLfu => {
            (Among::Volatile, least_used)
        }
        EvictionPolicy::VolatileRandom => (Among::Volatile, First::Any),
        EvictionPolicy::VolatileTtl => (Among::Volatile, First::Soonest),
        EvictionPolicy::AllKeysLru | EvictionPolicy::AllKeysLrm | EvictionPolicy::AllKeysLfu => {
            (Among::All, least_used)
        }
        EvictionPolicy::AllKeysRandom => (Among::All, First::Any),
        EvictionPolicy::NoEviction => return None,
    };
    match node.agreement.eviction_scope() {
        _ if awaits_comparison(node) => None,
        EvictionScope::Nothing => None,
        EvictionScope::Volatile => Some((Among::Volatile, first)),
        EvictionScope::All => Some((among, first)),
    }
}

/// Whether this member has just started, and does not know yet which keys the others would keep.
fn awaits_comparison(node: &Node) -> bool {
    node.mode().is_member() && !node.agreement.has_compared()
}

/// Warns if the data that a start has loaded exceeds `maxmemory`. Only the first call does anything: it comes once
/// the data is loaded, or before the first eviction.
pub fn warn_if_data_does_not_fit(node: &Node) {
    let is_checked = &node.eviction.is_start_checked;
    if !is_checked.load(Relaxed)
        && !is_checked.swap(true, Relaxed)
        && let Some(limit) = MemoryLimit::of(&node.settings).filter(|limit| limit.is_exceeded())
    {
        node.eviction.set_ceiling(None);
        tracing::warn!(
            "WARNING the data does not fit: it needs {} bytes, and 'maxmemory' is {}. By '{}', {} \
             until you raise 'maxmemory'",
            holdfast_alloc::counted_memory(),
            limit.bytes,
            limit.policy.name(),
            if limit.evicts() { "keys will be evicted" } else { "writes will be refused" }
        );
    }
}
