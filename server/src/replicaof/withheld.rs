//! Keeps track of the locks and delayed messages that stay at a source which is Holdfast.
//!
//! Two hidden settings say until when there may be any. After a promotion, the first keeps locks from being granted
//! ([`lost_locks`]). The second makes this server refuse the promotion.
//!
//! Invariant: they are set before the position passes the change that has raised them.

use holdfast_cluster::entry::batch::Items;
use holdfast_config::commands;
use holdfast_config::settings::Origin;
use holdfast_engine::command::Args;
use holdfast_engine::keyspace::{Keyspace, Withheld};
use holdfast_engine::time::Date;
use holdfast_store::rdb::Loaded;
use tokio::runtime::Handle;

use super::repropose::submit;
use super::wire::Failure;
use crate::node::lost_locks::{self, MESSAGES_DUE};
use crate::node::{Node, tokens};

/// Times are rounded up to this, so that a busy source changes a setting about once a second.
const STEP_MS: u64 = 1000;
/// A source sends a message within this time after it is due.
const DELIVERY_MS: u64 = 2000;

fn millis(time: Date) -> u64 {
    u64::try_from(time.0).unwrap_or(0)
}

fn set(node: &Node, name: &str, unix_ms: u64) -> Result<(), Failure> {
    let value = i64::try_from(unix_ms).unwrap_or(i64::MAX).to_string();
    let pair = [name.as_bytes(), value.as_bytes()];
    if node.mode().is_single() {
        let outcome = commands::set(&node.config, &pair, Origin::Local);
        return outcome.map(drop).map_err(|error| Failure::Lost(error.to_string()));
    }
    let mut items = Items::default();
    items.settings(&pair);
    Ok(submit(node, items)?)
}

/// Notes what a snapshot has left at the source. `staged` has its token counter.
pub(super) fn note_snapshot(
    node: &Node,
    loaded: &Loaded,
    staged: &Keyspace,
) -> Result<(), Failure> {
    let due_ms = loaded.left_messages_due.map_or(0, millis);
    if due_ms != node.settings.source_messages_due_ms() {
        set(node, MESSAGES_DUE, due_ms)?;
    }
    let (last, now) = (staged.locks().token(), node.clock.date());
    if last == 0 {
        return Ok(());
    }
    // Even if no lock is held, the setting makes this server's tokens pass those of the source.
    // The locks of an earlier source may outlast those of this one.
    let known_ms = node.settings.lost_locks_end_ms().max(now.unix_ms());
    set(node, lost_locks::SETTING, loaded.left_locks_end.map_or(0, millis).max(known_ms))?;
    if last < tokens::at(now) {
        return Ok(());
    }
    // It cannot do that for a counter that is ahead of the clock.
    let token = tokens::after_loss(last, now, now);
    staged.locks().raise_token(token);
    let raised = node.cluster().map(|cluster| cluster.settings_sync().raise_tokens(token));
    match raised.is_none_or(|raised| Handle::current().block_on(raised)) {
        true => Ok(()),
        false => Err(Failure::Lost("the cluster did not take its fencing tokens".to_owned())),
    }
}

/// Notes what a command of the source says about them. Returns whether it says nothing else.
pub(super) fn note_command(node: &Node, args: Args<'_>) -> Result<bool, Failure> {
    let due_ms = node.settings.source_messages_due_ms();
    let (name, known_ms, time) = match Withheld::read(args) {
        Some(Withheld::Lock(end)) => (lost_locks::SETTING, node.settings.lost_locks_end_ms(), end),
        Some(Withheld::Message(due)) => (MESSAGES_DUE, due_ms, due),
        None => {
            // The clock alone would not tell: a source that is down or paused sends no message.
            if due_ms > 0 && due_ms.saturating_add(DELIVERY_MS) < node.clock.date().unix_ms() {
                set(node, MESSAGES_DUE, 0)?;
            }
            return Ok(false);
        }
    };
    if millis(time) > known_ms {
        set(node, name, millis(time).next_multiple_of(STEP_MS))?;
    }
    Ok(true)
}
