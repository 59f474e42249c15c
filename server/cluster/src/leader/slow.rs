//! Reports the slow commands that this node has run for the clients of other members.
//!
//! They hold up the clients of this node, whose operator looks for the cause here. A fast batch is not decoded again.

use holdfast_raft::types::NodeId;

use crate::entry::batch::DecodedBatch;
use crate::entry::outcome::Outcome;
use crate::host::Environment;
use crate::protocol::delegate::Delegate;

fn took_us(outcome: &Outcome) -> Option<u64> {
    match outcome {
        Outcome::Reply { took_us, .. } | Outcome::Transaction(Some((_, took_us))) => Some(*took_us),
        Outcome::Transaction(None) | Outcome::Wait(_) | Outcome::NotExecuted(_) => None,
    }
}

/// Looks at the `outcomes` of the proposals `items`, which the member `from` has sent.
#[inline]
pub(crate) fn report(env: &Environment, from: NodeId, items: &[u8], outcomes: &[Outcome]) {
    if outcomes
        .iter()
        .filter_map(took_us)
        .max()
        .is_some_and(|longest| env.settings.is_slow(longest))
    {
        report_each(env, from, items, outcomes);
    }
}

#[cold]
fn report_each(env: &Environment, from: NodeId, items: &[u8], outcomes: &[Outcome]) {
    let Ok(batch) = DecodedBatch::new(items, None) else { return };
    for (item, outcome) in batch.items.iter().zip(outcomes) {
        let Some(took_us) = took_us(outcome) else { continue };
        let steps = item.steps(env.engine.table());
        // The commands of a transaction are timed together, and each counts an equal share, as at its own node.
        let share_us = took_us / steps.clone().count().max(1) as u64;
        if env.settings.is_slow(share_us) {
            steps.for_each(|step| env.note_slow(from, step.row, step.args, share_us));
        }
    }
}

/// Looks at a command that has waited here for its keys, and then run.
pub(super) fn report_waiter(env: &Environment, command: &Delegate, took_us: u64) {
    if !env.settings.is_slow(took_us) {
        return;
    }
    let args: Vec<&[u8]> = command.args.iter().map(|arg| &arg[..]).collect();
    if let Some(row) = env.engine.table().row_of(&args) {
        env.note_slow(command.node, row, &args, took_us);
    }
}
