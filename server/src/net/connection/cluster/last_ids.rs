//! Gives the `$` of a blocking read its meaning together with the commands before it. These may be a request that a
//! worker answers in the stream, sooner than a round trip of this node.

use holdfast_blocking::may_block;
use holdfast_cluster::{Cluster, CommandResult};
use holdfast_engine::{CommandError, Reply};

use super::plan::Way;
use super::queue::{CommandQueue, Slot};
use crate::net::connection::state::{Connection, End};
use crate::route::CommandEntry;

/// A `$` among the arguments of a blocking read.
pub(super) struct LastId<'a> {
    pub(super) place: usize,
    pub(super) stream: &'a [u8],
}

/// Finds the `$` arguments of a command whose row has `waits_with`, if it blocks.
pub(super) fn of<'a>(entry: &CommandEntry, args: &[&'a [u8]]) -> Vec<LastId<'a>> {
    let mut keys = Vec::new();
    if may_block(entry.row, args) {
        let _ = entry.row.each_key(args, |index, _| keys.push(index));
    }
    let ids = keys.iter().map(|key| LastId { place: key + keys.len(), stream: args[*key] });
    ids.filter(|id| args.get(id.place).is_some_and(|arg| arg == b"$")).collect()
}

/// Whether these ids are looked up before the batch is sent. A batch that runs in one piece at the leader looks them up itself,
/// and so does one that may add to the streams.
pub(super) fn come_before(queue: &CommandQueue, ids: &[LastId<'_>]) -> bool {
    let is_stream = |arg: &[u8]| ids.iter().any(|id| id.stream == arg);
    let may_add = |slot: &Slot| matches!(slot, Slot::Sent(sent) if sent.exec.is_some() || sent.command.args().into_iter().any(is_stream));
    queue.batch_way().is_some_and(|way| {
        way == Way::Publish || queue.is_batch_alone() && !queue.batch_slots().any(may_add)
    })
}

/// Looks up the `$` arguments of the next command. If that fails, they get their meaning when the command waits.
pub(super) async fn look_up_now(connection: &mut Connection, cluster: &Cluster) -> Result<(), End> {
    let Some(command) = connection.aside.front().cloned() else { return Ok(()) };
    let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
    let fixed = cluster.router.arguments_of_wait(connection.session.db, &args);
    if let Ok(fixed) = connection.finishing(fixed).await? {
        connection.aside[0] = fixed;
    }
    Ok(())
}

/// The id that a look-up within a batch has found.
pub(super) fn id_in(result: &CommandResult) -> Option<Vec<u8>> {
    match result.reply()? {
        Reply::Error(error) if **error == CommandError::NO_SUCH_KEY => Some(b"0-0".into()),
        Reply::Map(fields) => fields.iter().find_map(|(name, value)| match value {
            Reply::Bulk(id) if *name == Reply::bulk(b"last-generated-id") => Some(id.to_vec()),
            _ => None,
        }),
        _ => None,
    }
}
