//! Delivers the effects of commands: messages, keyspace events, wake-ups, and large values to free.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use holdfast_blocking::{Attempt, BlockingCommand, Key, Served};
use holdfast_cluster::host::Changes;
use holdfast_cluster::protocol::message::Publication;
use holdfast_commands::lock::acquire::ACQUIRE;
use holdfast_commands::lock::hold::{RELEASE, RENEW};
use holdfast_engine::Reply;
use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::context::Touch;
use holdfast_engine::effects::{Audience, Change, Effects, EventClass, Flush, KeyEvent, Notice};
use holdfast_engine::handler::Command;
use holdfast_engine::keyspace::ANY_RECORD;
use holdfast_engine::popped::is_pop;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::DbIndex;
use holdfast_engine::value::lock::Mode;

use super::lazyfree;
use super::live::Live;
use crate::context;
use crate::node::Node;
use crate::observe::Counter;
use crate::pubsub::Carrier;
use crate::session::tracking::{Cause, Reads, Tracked};
use crate::session::{Client, Kill};

/// The classes of keyspace events that anyone listens to.
#[inline]
#[must_use]
pub fn wanted_events(node: &Node) -> EventClass {
    node.wanted_events()
}

/// Delivers everything that `effects` recorded, in order, and empties it. `by` is the command that
/// caused the effects, if a tracking client sent it.
#[inline]
pub fn deliver(node: &Arc<Node>, effects: &mut Effects, by: Option<&Tracked>) {
    deliver_after(node, effects, by, ANY_RECORD);
}

/// As [`deliver`], for a client whose commands have changed or seen nothing beyond the journal's position `seen`.
/// Its messages need not wait for later records.
#[inline(never)]
pub(super) fn deliver_after(
    node: &Arc<Node>,
    effects: &mut Effects,
    by: Option<&Tracked>,
    seen: u64,
) {
    let is_told = |notice: &Notice| {
        matches!(notice, Notice::Event(_) | Notice::Message(_) | Notice::Flushed(_))
    };
    if node.persist.journal.is_on() && effects.notices.iter().any(is_told) {
        let unmarked = node.replica.engine.keyspace().last_unmarked_record();
        node.persist.journal.announce(seen.max(unmarked));
    }
    if effects.changes > 0 {
        // A connection counts the changes of its own commands. These are of a blocked client's.
        node.changes.fetch_add(std::mem::take(&mut effects.changes), Relaxed);
        node.observe.stats.add_expired(effects);
    }
    let garbage = std::mem::take(&mut effects.garbage);
    if !garbage.is_empty() {
        lazyfree::free_elsewhere(node, garbage);
    }
    let mut ready = Vec::new();
    if node.tracking.any() {
        invalidate(node, &effects.notices, by);
    }
    for notice in effects.notices.drain(..) {
        node.replica.blocked.add_ready_keys(&notice, &mut ready);
        match notice {
            Notice::Event(event) => publish_event(node, &event),
            Notice::Message(message) => {
                // Replicas get no events, because they make their own.
                let keyspace = node.replica.engine.keyspace();
                keyspace.tell_message(message.audience, &message.channel, &message.payload);
                publish(
                    node,
                    message.audience,
                    (&message.channel, &message.payload),
                    Origin::Change,
                );
            }
            Notice::Flushed(Some(flush)) => note_flush(node, flush),
            Notice::Flushed(None)
            | Notice::Ready(..)
            | Notice::StreamExpired(..)
            | Notice::ReadyDb(_) => {}
        }
    }
    if !ready.is_empty() {
        serve_waiters(node, ready);
    }
}

/// Tells the log and the backup when a flush has happened, since undoing it needs that time.
#[cold]
fn note_flush(node: &Node, Flush { at, db }: Flush) {
    if db.is_none() {
        node.persist.flushes.fetch_add(1, Relaxed);
    }
    // A restore ends at an entry, and the command of a source runs at a much earlier time than that. But a flush across
    // groups is decided before its entry in this one.
    let is_across =
        node.replica.engine.keyspace().slots() != SlotRange::ALL && !node.source.is_set();
    let at = node.mode().log_time().filter(|_| !is_across).map_or(at, |log| log.entry_time());
    let flush = holdfast_backup::Flush {
        time: holdfast_backup::Time(node.date_offset().date(at).0),
        db: db.map(|db| db.0),
    };
    // Every group runs it, and every node has the first one.
    if node.replica.engine.keyspace().slots().contains(0) && node.backup.note_flush(flush) {
        match node.settings.backup_url().is_empty() {
            true => tracing::info!("{flush}"),
            false => tracing::warn!("{flush}: to undo it, restore with --until {}", flush.before()),
        }
    }
}

/// What has made a message.
#[derive(Debug, Clone, Copy)]
enum Origin {
    /// A change, which every replica applies.
    Change,
    /// A read, which only this node has run.
    Read,
}

/// Sends a message to the subscribers of this node, and of the nodes that do not hold its group.
fn publish(node: &Node, audience: Audience, (channel, payload): (&[u8], &[u8]), origin: Origin) {
    if let (Some(raft), Some(cluster)) = (node.mode().raft(), node.groups.get()) {
        let message = || Publication {
            audience,
            channel: Bytes::copy_from_slice(channel),
            payload: Bytes::copy_from_slice(payload),
        };
        match origin {
            Origin::Read => cluster.publisher.relay(raft, message),
            Origin::Change if raft.is_home() && !raft.applied().is_muted() => {}
            Origin::Change if !raft.is_home() && cluster.streams().keep_event(raft, message) => {}
            Origin::Change => return,
        }
    }
    match audience {
        Audience::Channel => node.pubsub.publish(channel, payload, Carrier::Log),
        Audience::Shard => node.pubsub.publish_shard(channel, payload, Carrier::Log),
    };
}

/// Disconnects the subscribers that were listening `ago`, because they may have missed a message that
/// was published until then. Their libraries subscribe again, and look at what they waited for.
pub(crate) fn end_subscribers(node: &Node, ago: Duration) {
    let ago_us = u64::try_from(ago.as_micros()).unwrap_or(u64::MAX);
    let missed_us = node.clock.monotonic_us().saturating_sub(ago_us);
    let mut count = 0;
    for id in node.pubsub.listeners(|_, _| true) {
        if let Some(client) = node.clients.get(id)
            && client.shown.listens_since_us.load(Relaxed) <= missed_us
        {
            client.kill(Kill::Now);
            count += 1;
        }
    }
    if count > 0 {
        tracing::warn!("disconnected {count} subscribers that may have missed a message");
    }
}

/// Disconnects the clients that wait for a message, a key or an invalidation, so that they can go to another node.
pub(crate) fn end_waiting_clients(node: &Node) {
    // For the connections to which invalidations are redirected.
    node.tracking.flushed(&node.clients);
    end_subscribers(node, Duration::ZERO);
    let mut waiting = node.clients.all();
    waiting
        .retain(|client| client.shown.tracking.load(Relaxed) || client.shown.blocked.load(Relaxed));
    waiting.iter().for_each(|client| client.kill(Kill::Now));
    if !waiting.is_empty() {
        tracing::warn!(
            "disconnected {} blocked or tracking clients, because no change reaches this node",
            waiting.len()
        );
    }
}

/// Sends tracking clients invalidations for the keys that changed.
#[cold]
fn invalidate(node: &Node, notices: &[Notice], by: Option<&Tracked>) {
    if has_flush(notices) {
        node.tracking.flushed(&node.clients);
    }
    let changed: Vec<(Bytes, Cause)> = notices.iter().filter_map(changed_key).collect();
    if !changed.is_empty() {
        node.tracking.invalidate(&node.clients, &changed, by);
    }
}

/// Adds the keys that changed to `changes`, for the tracking clients of other nodes. `None` if it tells nothing.
#[cold]
pub(crate) fn with_changed_keys(notices: &[Notice], mut changes: Changes) -> Option<Changes> {
    let changed = notices.iter().filter_map(changed_key);
    changes.changed.extend(changed.map(|(key, cause)| (key, cause == Cause::Server)));
    changes.is_flush = has_flush(notices);
    (changes != Changes::default()).then_some(changes)
}

fn has_flush(notices: &[Notice]) -> bool {
    notices.iter().any(|notice| matches!(notice, Notice::Flushed(_)))
}

fn changed_key(notice: &Notice) -> Option<(Bytes, Cause)> {
    let Notice::Event(event) = notice else { return None };
    let is_change = event.change == Change::Content
        && !event.class.intersects(EventClass::KEY_MISS.with(EventClass::NEW));
    let by_server = event.class.intersects(EventClass::EXPIRED.with(EventClass::EVICTED));
    let cause = if by_server { Cause::Server } else { Cause::Command };
    is_change.then(|| (Bytes::copy_from_slice(&event.key), cause))
}

/// Publishes a keyspace event as `notify-keyspace-events` says.
fn publish_event(node: &Node, event: &KeyEvent) {
    if event.class.intersects(EventClass::LOCK) && node.settings.admin_port() != 0 {
        note_lock_event(node, event);
    }
    let wanted = EventClass(node.settings.notify_keyspace_events().bits());
    if !wanted.intersects(event.class) {
        return;
    }
    let origin =
        if event.class.intersects(EventClass::KEY_MISS) { Origin::Read } else { Origin::Change };
    if wanted.intersects(EventClass::KEYSPACE) {
        let mut channel = format!("__keyspace@{}__:", event.db.0).into_bytes();
        channel.extend_from_slice(&event.key);
        publish(node, Audience::Channel, (&channel, event.name.as_bytes()), origin);
    }
    if wanted.intersects(EventClass::KEYEVENT) {
        let channel = format!("__keyevent@{}__:{}", event.db.0, event.name);
        publish(node, Audience::Channel, (channel.as_bytes(), &event.key), origin);
    }
}

/// Keeps an event of a lock for the console, and counts how long the lock was held.
fn note_lock_event(node: &Node, event: &KeyEvent) {
    let events = &node.observe.lock_events;
    // A member that restarts or catches up applies entries long after they were made.
    let at = node.mode().log_time().map_or_else(|| node.now(), |applied| applied.entry_time());
    // A journal has no record of an expiry, so a single server finds old ones again when it starts.
    let is_undated = event.name == "lock.expired" && node.mode().is_single() && !events.has_swept();
    if !is_undated {
        events.record(node.date_offset().date(at).unix_ms(), event.db.0, &event.key, event.name);
    }
    let Some((owner, token)) = event.holder.as_deref() else { return };
    if event.name == "lock.granted" {
        node.replica.blocked.locks().note_grant(event.db, &event.key, owner);
    } else if let Some(ended) = node.holders.end(event.db, &event.key, *token) {
        let held_ms = u64::try_from(node.now().ms_since(ended.since)).unwrap_or(0);
        events.held.note(Duration::from_millis(held_ms));
        if event.name == "lock.expired" && node.holders.note_expiry(&ended) {
            events.lost.fetch_add(1, Relaxed);
        }
    }
}

/// Counts a blocking pop that has taken something which no leader keeps. The reply of one that `redeliver-keys` covers has
/// another shape until its delivery begins, so this must be called before that.
pub fn note_uncovered_pop(node: &Node, row: &Command, db: DbIndex, reply: &Reply) {
    if let Reply::Array(parts) = reply
        && let Some(Reply::Bulk(key)) = parts.first()
        && row.flags.has(Flags::BLOCKING)
        && is_pop(row.name)
    {
        node.observe.stats.count(Counter::UncoveredBlockingPops);
        node.observe.uncovered_key.set(db, key);
    }
}

/// Remembers which client got a lock, if `reply` says that the command has granted or fenced one.
/// Counts a lock as lost if its holder finds that it has expired.
#[inline(always)]
pub fn note_grant(
    node: &Node,
    client: &Arc<Client>,
    (row, args): (&Command, Args<'_>),
    db: DbIndex,
    reply: &Reply,
) {
    if row.group == Group::Lock {
        note_lock_reply(node, client, (row, args), db, reply);
    }
}

fn note_lock_reply(
    node: &Node,
    client: &Arc<Client>,
    (row, args): (&Command, Args<'_>),
    db: DbIndex,
    reply: &Reply,
) {
    match reply {
        Reply::Record(fields) if row.is(&ACQUIRE) => note_holder(node, client, args, db, fields),
        // Only FENCE makes a renewal this long.
        Reply::Integer(token) if args.len() == 6 && row.is(&RENEW) => {
            node.holders.note_fence(db, args[1], args[2], token.unsigned_abs());
        }
        Reply::Nil | Reply::Integer(0) if row.is(&RENEW) || row.is(&RELEASE) => {
            note_miss(node, db, args);
        }
        _ => {}
    }
}

fn note_miss(node: &Node, db: DbIndex, args: Args<'_>) {
    if node.settings.admin_port() != 0 && node.holders.note_miss(db, args[1], args[2]) {
        node.observe.lock_events.lost.fetch_add(1, Relaxed);
    }
}

fn note_holder(
    node: &Node,
    client: &Arc<Client>,
    args: Args<'_>,
    db: DbIndex,
    fields: &[(&'static str, Reply)],
) {
    let Some((_, Reply::Integer(token))) = fields.first() else { return };
    let word =
        |arg: &&[u8]| arg.eq_ignore_ascii_case(b"shared") || arg.eq_ignore_ascii_case(b"permits");
    // Decides only how many holders are remembered.
    let shares = args.iter().skip(4).any(word);
    let mode = if shares { Mode::Shared } else { Mode::Exclusive };
    let token = u64::try_from(*token).unwrap_or(0);
    // The grant may be that of another group, while the log of this one is idle.
    let now = node.mode().raft().map_or_else(|| node.now(), |raft| raft.clock());
    node.holders.note((db, args[1]), (token, mode), client, args[2], now);
}

/// Removes expired keys that a read has met. This also publishes their `expired` events.
#[cold]
pub fn expire_met(
    node: &Arc<Node>,
    db: DbIndex,
    row: &Command,
    args: Args<'_>,
    effects: &mut Effects,
) {
    let now = node.now();
    // The source of a replica says when a key has gone.
    if node.source.is_set() || node.pause.is_active() {
        return;
    }
    let _ = row.each_key(args, |index, _| {
        let context = context::new(db, now, Touch::No);
        node.replica.engine.expire_key(args[index], context, &Live::new(node), effects);
    });
}

/// Records `keymiss` for the keys that a read did not find. Handlers of reads cannot record events.
pub fn note_misses(
    node: &Arc<Node>,
    db: DbIndex,
    row: &Command,
    args: Args<'_>,
    effects: &mut Effects,
) {
    if !wanted_events(node).intersects(EventClass::KEY_MISS) {
        return;
    }
    let now = node.now();
    let _ = row.each_key(args, |index, _| {
        if node.replica.engine.group_of(db, args[index], now).is_none() {
            effects.event(EventClass::KEY_MISS, "keymiss", db, args[index]);
        }
    });
}

/// Runs the commands that wait for the `ready` keys, in order of arrival. Then serves the keys
/// that become ready by that.
pub fn serve_waiters(node: &Arc<Node>, ready: Vec<Key>) {
    if !node.replica.blocked.any() {
        return;
    }
    if let Some(raft) = node.mode().raft() {
        return raft.leader.wake(ready);
    }
    let mut effects = Effects::new(wanted_events(node));
    // The effects of each served client, if any client uses tracking: with NOLOOP a client gets
    // no invalidations for its own changes.
    let mut of_clients = Vec::new();
    node.replica.blocked.serve(
        ready,
        (&node.replica.engine, &|| node.now()),
        &mut |_, waiter, ready| {
            let began_us = node.clock.monotonic_us();
            let reply = run_waiter(node, &waiter.command, &mut effects);
            if let Some(wait) = effects.wait.take() {
                return Attempt::Waits(wait);
            }
            effects.notices.retain(|notice| {
                let (Notice::Ready(db, key) | Notice::StreamExpired(db, key)) = notice else {
                    return true;
                };
                ready.push_back((*db, key.to_vec()));
                false
            });
            if node.tracking.any() {
                let own = std::mem::replace(&mut effects, Effects::new(wanted_events(node)));
                of_clients.push((Tracked::new(waiter.client_id, Reads::Untracked), own));
            }
            Attempt::Served(Served { reply, took_us: node.clock.monotonic_us() - began_us })
        },
    );
    for (by, mut effects) in of_clients {
        deliver(node, &mut effects, Some(&by));
    }
    deliver(node, &mut effects, None);
}

fn run_waiter(node: &Arc<Node>, command: &BlockingCommand, effects: &mut Effects) -> Reply {
    let (context, live) =
        (context::new(command.db, node.now(), command.touch), Live::new(node).next_in_queue());
    node.replica.engine.run(command.row, &command.arg_slices(), context, &live, effects).reply
}
