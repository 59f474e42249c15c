//! Removes what has expired and trims feeds, before one server evicts a key or refuses a write. The leader of a cluster
//! does the same by records.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_commands::hash::expire::HSWEEP;
use holdfast_engine::Reply;
use holdfast_engine::context::Touch;
use holdfast_engine::effects::Effects;
use holdfast_engine::host::Host;
use holdfast_engine::keyspace::ShardId;

use crate::context;
use crate::node::Node;
use crate::route::deliver;
use crate::route::live::Live;

/// Shards and values that are swept between two looks at the memory.
const STEP: usize = 16;

/// Returns once memory suffices, or nothing is left to remove.
pub(super) fn remove(node: &Arc<Node>, effects: &mut Effects) {
    if node.source.is_set() || node.pause.is_active() {
        return;
    }
    let (engine, now) = (&node.replica.engine, node.now());
    while node.is_full() {
        let sweep = engine.keyspace().begin_sweep();
        let due = engine.keyspace().due_shards(now).into_iter().take(STEP);
        let expire = |place: ShardId| {
            engine.expire_shard_unlogged(
                place,
                context::new(place.db, now, Touch::No),
                &Live::new(node),
                effects,
            )
        };
        let mut count: usize = due.map(expire).sum();
        drop(sweep);
        for (db, key) in engine.keyspace().hashes_to_sweep(now, STEP) {
            let (args, context) =
                ([HSWEEP.name.as_bytes(), &key], context::new(db, now, Touch::No));
            let swept = engine.run(&HSWEEP, &args, context, &Live::new(node), effects);
            count += usize::from(matches!(swept.reply, Reply::Integer(1..)));
        }
        let host = Live::new(node);
        for feed in engine.keyspace().oversized_feeds(host.feeds_len_max()).iter() {
            let context = context::new(feed.place.db, now, Touch::No);
            count += usize::from(engine.keyspace().trim_feed(feed, context, &host, effects));
        }
        effects.garbage.clear();
        node.observe.stats.add_expired(effects);
        node.changes.fetch_add(std::mem::take(&mut effects.changes), Relaxed);
        if !effects.is_quiet() {
            deliver::deliver(node, effects, None);
        }
        if count == 0 {
            return;
        }
    }
}
