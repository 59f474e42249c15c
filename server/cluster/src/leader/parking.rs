//! A batch whose shards are busy waits as a task, once enough threads are stalled.

use holdfast_engine::command::Args;
use holdfast_engine::engine::Engine;
use holdfast_engine::time::DbIndex;
use holdfast_raft::runtime::threads::park_while;

use crate::entry::batch::{Decoder, Items, Proposal};
use crate::state::applied::Applied;

pub(super) async fn park_batch(engine: &Engine, applied: &Applied, items: &Items) {
    let _parked = items.ticket().map(|ticket| applied.gate.park(ticket.number));
    park_while(|| engine.keyspace().stalls().are_many() && would_wait(engine, applied, items))
        .await;
}

fn would_wait(engine: &Engine, applied: &Applied, items: &Items) -> bool {
    let is_busy = |db: DbIndex, args: Args<'_>| {
        let row = engine.table().row_of(args).filter(|row| row.accepts(args.len()));
        db.0 < engine.keyspace().databases()
            && row.is_some_and(|row| engine.would_wait(row, args, db))
    };
    let mut decoder = Decoder::over(items.bytes());
    while let Ok(Some(item)) = decoder.next() {
        let waits = match item {
            Proposal::Command => is_busy(decoder.db, &decoder.args),
            Proposal::Once(_) => applied.try_once().is_none() || is_busy(decoder.db, &decoder.args),
            Proposal::Transaction { steps, .. } => {
                steps.iter().any(|(db, args)| is_busy(*db, args))
            }
            _ => false,
        };
        if waits {
            return true;
        }
    }
    false
}
