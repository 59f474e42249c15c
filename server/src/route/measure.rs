//! Measures answered commands for COMMANDLOG's large requests and replies, HOTKEYS and CLUSTER
//! SLOT-STATS.
//!
//! A command is measured on the node that its client is connected to. An ordinary command only
//! passes [`is_wanted`], which has no branch of its own.

use holdfast_engine::Reply;
use holdfast_engine::command::{Access, Args};
use holdfast_engine::handler::Command;
use holdfast_engine::slots::slot_of;
use holdfast_resp::{Output, encode, request_len};
use smallvec::SmallVec;

use super::tally::Tally;
use crate::node::Node;
use crate::observe::redact::without_passwords;
use crate::observe::slowlog::{Sender, SlowLog};
use crate::observe::usage::Usage;
use crate::session::Session;

/// Whether a command of this batch with such a reply must be passed to [`answered`].
#[inline]
#[must_use]
pub fn is_wanted(node: &Node, tally: &Tally, reply_len: usize) -> bool {
    is_large(node.settings.large_request_len_min(), tally.request_len_max)
        | is_large(node.settings.large_reply_len_min(), reply_len)
        | counts_keys(node)
}

/// Measures the command that `tally` has counted last, or one that was queued.
#[cold]
pub fn answered(
    node: &Node,
    session: &Session,
    (row, args): (&Command, Args<'_>),
    tally: &Tally,
    reply_len: usize,
) {
    let (settings, request_len) = (&node.settings, request_len(args));
    let enter = |log: &SlowLog, entries_max, len: usize| {
        let name = session.client.names().name;
        let sender =
            Sender { address: &session.client.addr, name: &String::from_utf8_lossy(&name) };
        let unix_s = node.clock.date().unix_s();
        log.record(entries_max, unix_s, len as u64, &without_passwords(row, args), sender);
    };
    if is_large(settings.large_request_len_min(), request_len) {
        enter(&node.observe.large_requests, settings.large_requests_max(), request_len);
    }
    if is_large(settings.large_reply_len_min(), reply_len) {
        enter(&node.observe.large_replies, settings.large_replies_max(), reply_len);
    }
    // A queued command counts for its keys when EXEC runs it.
    if counts_keys(node) && session.queue.is_none() {
        count_for_keys(node, (row, args), tally, reply_len);
    }
}

/// Measures a command of a transaction, which `tally` has counted last.
#[inline]
pub(super) fn executed(
    node: &Node,
    session: &Session,
    command: (&Command, Args<'_>),
    tally: &Tally,
    reply: Option<&Reply>,
) {
    if counts_keys(node)
        && let Some(reply) = reply
    {
        count_for_keys(node, command, tally, encoded_len(session, reply));
    }
}

/// The length of a reply in the session's protocol.
pub(super) fn encoded_len(session: &Session, reply: &Reply) -> usize {
    let mut encoded = Output::new();
    encode(reply, session.protocol, &mut encoded);
    encoded.len()
}

/// A threshold of -1 becomes the greatest number, which no length reaches.
#[inline]
fn is_large(threshold: i64, len: usize) -> bool {
    len as u64 >= threshold.cast_unsigned()
}

#[inline]
fn counts_keys(node: &Node) -> bool {
    node.observe.hot_keys.is_active() | node.settings.cluster_slot_stats_enabled()
}

fn count_for_keys(node: &Node, (row, args): (&Command, Args<'_>), tally: &Tally, reply_len: usize) {
    let mut keys = SmallVec::<&[u8], 4>::new();
    let _ = row.each_key(args, |index, access| {
        if access != Access::NotKey {
            keys.extend(args.get(index).copied());
        }
    });
    // Keys of one command may be in several slots here. The first key decides.
    let Some(slot) = keys.first().map(|key| slot_of(key)) else { return };
    let usage = Usage {
        cpu_ns: tally.last_took_ns,
        request_bytes: request_len(args) as u64,
        reply_bytes: reply_len as u64,
    };
    if node.settings.cluster_slot_stats_enabled() {
        node.observe.slots.add(slot, usage);
    }
    if node.observe.hot_keys.is_active() {
        node.observe.hot_keys.record(&keys, slot, usage);
    }
}
