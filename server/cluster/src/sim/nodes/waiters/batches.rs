//! The commands of the tests of waiters, and the jobs in their replies.

use std::sync::Arc;

use holdfast_blocking::{BlockedClient, BlockingCommand};
use holdfast_commands::table;
use holdfast_engine::Reply;
use holdfast_engine::context::Touch;
use holdfast_engine::time::DbIndex;
use holdfast_raft::sim::executor::below;

use crate::Position;
use crate::entry::batch::Items;
use crate::entry::reply::put_reply;
use crate::request::blocked::BlockedCommand;

pub(in crate::sim::nodes) fn batch(lines: &[&str]) -> Items {
    let mut items = Items::default();
    for line in lines {
        items.command(
            DbIndex(0),
            Touch::No,
            &line.split(' ').map(str::as_bytes).collect::<Vec<_>>(),
        );
    }
    items
}

/// The jobs in a reply of any shape.
pub(super) fn jobs(reply: &Reply) -> Vec<usize> {
    let mut bytes = Vec::new();
    put_reply(&mut bytes, reply);
    String::from_utf8_lossy(&bytes)
        .split("<job")
        .skip(1)
        .filter_map(|rest| rest.split_once('>')?.0.parse().ok())
        .collect()
}

/// A command that has found nothing.
pub(in crate::sim::nodes) fn blocked(
    line: &str,
    client: Arc<dyn BlockedClient>,
    user: &str,
) -> BlockedCommand {
    let args: Vec<Vec<u8>> = line.split(' ').map(Vec::from).collect();
    let row = table().find(&args[0]).expect("a command");
    BlockedCommand {
        command: BlockingCommand { row, args, db: DbIndex(0), touch: Touch::No },
        client,
        client_id: below(u64::MAX),
        addr: String::new(),
        user: user.as_bytes().into(),
        queued: None,
        is_tracking: false,
        position: Position::default(),
    }
}
