//! Remembers the keys that tracking clients read.

use holdfast_engine::command::{Access, Args, Flags};
use holdfast_engine::handler::{Command, Handler};

use crate::node::Node;
use crate::session::tracking::Tracked;

/// Records the keys that a command is about to read or change. In a transaction or script, call
/// this in the order in which the commands run.
pub(super) fn track_reads(node: &Node, tracked: &Tracked, row: &Command, args: Args<'_>) {
    each_use(row, args, |used| track_key(node, tracked, used));
}

/// Calls `visit` with each key of a command, and with whether the command only reads.
pub(super) fn each_use(row: &Command, args: Args<'_>, mut visit: impl FnMut((&[u8], bool))) {
    // A script's keys are those of the commands it calls.
    if matches!(row.handler, Handler::Script(_)) {
        return;
    }
    let _ = row.each_key(args, |index, access| {
        if access != Access::NotKey {
            visit((args[index], row.flags.has(Flags::READONLY)));
        }
    });
}

/// Records one key that [`each_use`] has named.
pub(super) fn track_key(node: &Node, tracked: &Tracked, (key, is_read): (&[u8], bool)) {
    if is_read {
        let keys_max = node.settings.tracking_table_max_keys();
        tracked.note_read(key);
        node.tracking.remember(&node.clients, tracked.client_id(), key, keys_max);
    } else {
        tracked.note_change(&node.tracking, key);
    }
}
