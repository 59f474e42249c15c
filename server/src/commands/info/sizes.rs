//! The sizes of the databases, for INFO and MEMORY STATS.
//!
//! Measuring them looks at the shards that have changed, and so waits on its thread for a script that holds one. Many clients send INFO
//! when they connect. So that they do not take a thread each, all but the first wait as tasks.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_engine::Reply;
use holdfast_engine::keyspace::DbSize;
use holdfast_engine::time::DbIndex;
use holdfast_raft::runtime::threads::park_while;

use crate::node::{Node, groups};
use crate::route::waiting::{Continuation, Later};
use crate::route::{Answer, Call, Waiting};

/// The number of threads in [`measure`].
static MEASURING: AtomicUsize = AtomicUsize::new(0);

/// The sizes of the databases that have keys.
pub(super) fn measure(node: &Node) -> Vec<(DbIndex, DbSize)> {
    MEASURING.fetch_add(1, Relaxed);
    let sizes = groups::sizes(node);
    MEASURING.fetch_sub(1, Relaxed);
    sizes
}

/// Answers with `reply`, which calls [`measure`], once that would not stall a further thread.
pub(super) fn when_measurable(call: &Call<'_>, reply: fn(&Call<'_>) -> Reply) -> Answer {
    if call.in_transaction || !must_park(call.node) {
        return reply(call).into();
    }
    let node = Arc::clone(call.node);
    let args: Vec<Vec<u8>> = call.args.iter().map(|arg| arg.to_vec()).collect();
    Answer::Wait(Waiting::Then(Later(Box::pin(async move {
        park_while(|| must_park(&node)).await;
        let rest: Continuation = Box::new(move |session| {
            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            reply(&Call { node: &node, session, args: &args, in_transaction: false, tracked: None })
        });
        rest
    }))))
}

fn must_park(node: &Node) -> bool {
    MEASURING.load(Relaxed) > 0
        && groups::sum(node, |replica| usize::from(replica.engine.keyspace().is_being_written()))
            > 0
}
