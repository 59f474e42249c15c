//! Remembers the keys that tracking clients read.

use bytes::Bytes;
use holdfast_cluster::host::Changes;
use holdfast_engine::command::{Access, Args, Flags};
use holdfast_engine::handler::{Command, Handler};

use crate::node::Node;
use crate::session::tracking::{Cause, Reads, Tracked};

/// Records the keys that a command is about to read or change. In a transaction or script, call
/// this in the order in which the commands run.
pub(crate) fn track_reads(node: &Node, tracked: &Tracked, row: &Command, args: Args<'_>) {
    each_use(row, args, |used| track_key(node, tracked, used));
}

/// Calls `visit` with each key of a command, and with whether the command only reads.
pub(crate) fn each_use(row: &Command, args: Args<'_>, mut visit: impl FnMut((&[u8], bool))) {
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
fn track_key(node: &Node, tracked: &Tracked, (key, is_read): (&[u8], bool)) {
    if is_read {
        let keys_max = node.settings.tracking_table_max_keys();
        tracked.note_read(key);
        node.tracking.remember(&node.clients, tracked.client_id(), key, keys_max);
    } else {
        tracked.note_change(&node.tracking, key);
    }
}

/// Enters and invalidates keys of a group that this node lacks, in the order of its log, as a replica does.
pub(crate) fn replay(home: &Node, changes: Changes) {
    let this = home.mode().member_id();
    let client =
        changes.client.filter(|(node, id)| Some(*node) == this && home.tracking.is_on(*id));
    let by = client.map(|(_, id)| Tracked::in_log(id, Reads::Tracked));
    if let Some(tracked) = &by {
        changes.used.iter().for_each(|(key, is_read)| track_key(home, tracked, (key, *is_read)));
    }
    if changes.is_flush {
        home.tracking.flushed(&home.clients);
    }
    let cause = |has_expired| if has_expired { Cause::Server } else { Cause::Command };
    let changed: Vec<(Bytes, Cause)> =
        changes.changed.into_iter().map(|(key, has_expired)| (key, cause(has_expired))).collect();
    home.tracking.invalidate(&home.clients, &changed, by.as_ref());
}
