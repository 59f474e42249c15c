//! Tries the code of a new library on the client's node, before a cluster gets it.
//!
//! Libraries change with all keys locked, and with several groups every replica of every group runs their
//! code. Code that fails, above all endless code, should cost none of that.

use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::context::Touch;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::handler::{Command, Handler};
use holdfast_engine::host::Alone;
use holdfast_engine::script::REGISTRATION_FAILED;
use holdfast_engine::time::DbIndex;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::threads::run_long;

use crate::context;
use crate::node::Node;

/// Does nothing unless the command adds libraries.
///
/// # Errors
/// That of their code. Others may depend on the libraries at the command's place in the log.
#[inline]
pub(crate) fn try_out(
    node: &Node,
    row: &'static Command,
    args: Args<'_>,
) -> Result<(), CommandError> {
    let adds = row.group == Group::Scripting
        && matches!(row.handler, Handler::Write(_))
        && row.flags.has(Flags::DENYOOM);
    if adds { run_long(|| run_apart(node, row, args)) } else { Ok(()) }
}

#[cold]
fn run_apart(node: &Node, row: &'static Command, args: Args<'_>) -> Result<(), CommandError> {
    let (engine, apart) = (&node.replica.engine, node.replica.engine.stage());
    apart.keyspace().set_libraries((*engine.keyspace().libraries()).clone());
    let context = context::new(DbIndex(0), node.now(), Touch::No);
    match apart.run(row, args, context, &Alone, &mut Effects::new(EventClass(0))).reply {
        Reply::Error(error) if error.text().starts_with(REGISTRATION_FAILED) => Err(*error),
        _ => Ok(()),
    }
}
