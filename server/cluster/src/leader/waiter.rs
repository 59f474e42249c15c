//! What the leader needs to know of a waiter's command.

use holdfast_blocking::{BlockingCommand, Waiter, WaiterOrigin, may_block};
use holdfast_commands::lock;
use holdfast_engine::command::Flags;
use holdfast_engine::context::Touch;
use holdfast_engine::engine::Engine;
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_raft::types::NodeId;

use crate::entry::batch::{Item, Items, Proposal, Sender};
use crate::replica::Replica;

/// `None` unless these are the arguments of a blocking command.
pub(crate) fn blocking_command(
    replica: &Replica,
    db: DbIndex,
    args: Vec<Vec<u8>>,
) -> Option<BlockingCommand> {
    let slices: Vec<_> = args.iter().map(Vec::as_slice).collect();
    let row = replica.engine().table().row_of(slices.first().and(Some(&slices))?)?;
    let may_wait = row.accepts(args.len()) && row.flags.has(Flags::BLOCKING);
    may_wait.then_some(BlockingCommand { row, args, db, touch: Touch::Counts })
}

/// The command of a proposal, if it is one that may block.
pub(crate) fn if_blocking(item: &Item<'_>) -> Option<BlockingCommand> {
    let row = item.row(holdfast_commands::table())?;
    (item.proposal == Proposal::Command && may_block(row, &item.args)).then(|| {
        let args = item.args.iter().map(|arg| arg.to_vec()).collect();
        BlockingCommand { row, args, db: item.db, touch: item.touch }
    })
}

/// Until when a lock is certainly not available, see [`lock::closed_until`]. Usually it is still held, and looking at it
/// costs less than running a waiter.
pub(crate) fn closed_until(
    engine: &Engine,
    db: DbIndex,
    key: &[u8],
    now: ClockMillis,
) -> Option<Option<ClockMillis>> {
    engine.look_at(db, key, now, |record| lock::closed_until(record, now)).flatten()
}

/// The command of a waiter in the queues of `node` as a batch. The keys that a tracking client reads were entered when it
/// blocked.
pub(crate) fn items_of(waiter: &Waiter, node: NodeId) -> Items {
    let tracking = match &waiter.origin {
        WaiterOrigin::Local { is_tracking, .. } => is_tracking.then_some((node, waiter.client_id)),
        _ => waiter.delegation().and_then(|of| Some((of.node, of.tracking_id?))),
    };
    let (mut items, command) = (Items::default(), &waiter.command);
    items.sent_by(tracking.map(|(node, client)| Sender { node, client, reads_tracked: false }));
    items.command(command.db, command.touch, &command.arg_slices());
    items
}
