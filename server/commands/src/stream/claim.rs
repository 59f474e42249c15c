//! XCLAIM and XAUTOCLAIM: a consumer takes over pending entries of others.
//!
//! An entry that was delivered too often becomes a dead letter instead; see `dead`.

use std::collections::BTreeSet;
use std::ops::Bound;

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec, Scope};
use holdfast_engine::effects::Effects;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{integer, is};
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::keyspace::{Edit, LONG_STEPS, Told, View};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::time::{ClockMillis, Date};
use holdfast_engine::value::stream::group::one_more;
use holdfast_engine::value::stream::{Delivery, Entries, Group as StreamGroup, StreamId};

use super::budget::Budget;
use super::dead::{Dead, bury, can_bury};
use super::pending::idle_ms;
use super::{
    bookkeeping_event, edit_group, entry_reply, id_reply, ids_in, no_key_or_group, range_start,
    record_poll, stream_at, tell_group,
};

/// Parses an integer, with a specific error.
fn named_integer(text: &[u8], error: &'static str) -> Result<i64, CommandError> {
    integer(text).map_err(|_| CommandError::known(error))
}

/// The options of XCLAIM.
#[derive(Debug)]
struct Options {
    delivered_at: Option<Date>,
    deliveries: Option<u64>,
    force: bool,
    just_id: bool,
    last_id: StreamId,
}

impl Options {
    fn parse(args: Args<'_>, now: Date) -> Result<Self, CommandError> {
        let mut options = Self {
            delivered_at: None,
            deliveries: None,
            force: false,
            just_id: false,
            last_id: StreamId::MIN,
        };
        let mut rest = args;
        while let [option, after @ ..] = rest {
            rest = after;
            if is(option, "FORCE") {
                options.force = true;
                continue;
            }
            if is(option, "JUSTID") {
                options.just_id = true;
                continue;
            }
            let unrecognized = || {
                let option = String::from_utf8_lossy(option);
                CommandError::new(format!("ERR Unrecognized XCLAIM option '{option}'"))
            };
            let [value, after @ ..] = after else { return Err(unrecognized()) };
            rest = after;
            if is(option, "IDLE") {
                let idle_ms = named_integer(value, "ERR Invalid IDLE option argument for XCLAIM")?;
                options.delivered_at = Some(Date(now.0.wrapping_sub(idle_ms)));
            } else if is(option, "TIME") {
                let at = named_integer(value, "ERR Invalid TIME option argument for XCLAIM")?;
                options.delivered_at = Some(Date(at));
            } else if is(option, "RETRYCOUNT") {
                let count =
                    named_integer(value, "ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
                options.deliveries = u64::try_from(count).ok();
            } else if is(option, "LASTID") {
                options.last_id = super::strict_id(value, 0)?;
            } else {
                return Err(unrecognized());
            }
        }
        Ok(options)
    }
}

/// The claims of one command, and their results.
pub(super) struct Claims<'a> {
    entries: &'a Entries,
    group: &'a mut StreamGroup,
    consumer: &'a [u8],
    min_idle_ms: i64,
    now: ClockMillis,
    just_id: bool,
    replies: Vec<Reply>,
    changes: u64,
    created: bool,
    dead: Vec<Dead>,
}

/// The result for one id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    /// The consumer has it now.
    Taken,
    /// The entry was deleted, so it is no longer pending.
    Deleted,
    /// The entry was delivered too often and is a dead letter now.
    Buried,
    /// Nothing changed.
    Left,
}

impl<'a> Claims<'a> {
    pub(super) fn new(
        entries: &'a Entries,
        group: &'a mut StreamGroup,
        (consumer, min_idle_ms): (&'a [u8], i64),
        now: ClockMillis,
    ) -> Self {
        let created = group.create_consumer(consumer, now);
        if let Some(consumer) = group.consumer_mut(consumer) {
            consumer.seen_at = now;
        }
        Self {
            entries,
            group,
            consumer,
            min_idle_ms,
            now,
            just_id: false,
            replies: Vec::new(),
            changes: u64::from(created),
            created,
            dead: Vec::new(),
        }
    }

    /// Claims one entry if it has been pending long enough, or if it is not pending and `force` is
    /// set.
    pub(super) fn claim(
        &mut self,
        id: StreamId,
        force: bool,
        delivered_at: ClockMillis,
        deliveries: Option<u64>,
    ) -> Claim {
        let Some(item) = self.entries.get(id) else {
            if !self.group.acknowledge(id) {
                return Claim::Left;
            }
            self.changes += 1;
            return Claim::Deleted;
        };
        let before = match self.group.pending().get(&id) {
            Some(pending) => {
                let idle_ms = idle_ms(pending.delivered_at, self.now);
                if self.min_idle_ms > 0 && idle_ms < self.min_idle_ms {
                    return Claim::Left;
                }
                let letters = self.group.dead_letters.as_ref();
                if !self.just_id
                    && deliveries.is_none()
                    && letters.is_some_and(|to| pending.deliveries >= to.deliveries_max)
                {
                    self.dead.push(Dead::new(item, pending.deliveries));
                    self.group.acknowledge(id);
                    self.changes += 1;
                    return Claim::Buried;
                }
                pending.deliveries
            }
            // As in Redis, an entry that was not pending counts as delivered once.
            None if force => 1,
            None => return Claim::Left,
        };
        let deliveries = deliveries.unwrap_or(if self.just_id { before } else { one_more(before) });
        self.group.assign(id, self.consumer, delivered_at, deliveries);
        if let Some(consumer) = self.group.consumer_mut(self.consumer) {
            consumer.active_at = Some(self.now);
        }
        self.replies.push(if self.just_id { id_reply(id) } else { entry_reply(item) });
        self.changes += 1;
        Claim::Taken
    }

    /// Claims the entries that have been pending long enough, the longest first, at most `count`.
    /// The reply for each also has its idle time and how often it was delivered before. Returns
    /// when the next entry may be claimed, if there was room for it.
    pub(super) fn claim_idle(&mut self, count: usize, budget: &mut Budget) -> Option<ClockMillis> {
        // A claimed entry moves back in the order, where this loop can meet it again.
        let mut claimed = BTreeSet::new();
        let mut after = Bound::Unbounded;
        while self.replies.len() < count && !budget.is_spent() {
            let delivery = self.next_candidate(after)?;
            after = Bound::Excluded(delivery);
            let Delivery { at, id } = delivery;
            let idle_ms = idle_ms(at, self.now);
            if idle_ms < self.min_idle_ms {
                return at.checked_add_ms(self.min_idle_ms);
            }
            let deliveries = self.group.pending()[&id].deliveries;
            if claimed.insert(id)
                && self.claim(id, false, self.now, None) == Claim::Taken
                && let Some(reply) = self.replies.last_mut()
            {
                if let Reply::Array(entry) = reply {
                    entry.extend([Reply::Integer(idle_ms), Reply::Integer(deliveries as i64)]);
                }
                budget.spend(reply);
            }
        }
        None
    }

    /// The next pending entry that exists, or that is not idle yet. As in Redis, a deleted entry
    /// stays pending here; XCLAIM and XAUTOCLAIM remove it.
    fn next_candidate(&self, after: Bound<Delivery>) -> Option<Delivery> {
        self.group.idle_order().range((after, Bound::Unbounded)).copied().find(|delivery| {
            idle_ms(delivery.at, self.now) < self.min_idle_ms
                || self.entries.get(delivery.id).is_some()
        })
    }

    pub(super) fn finish(self) -> Edit<Done> {
        let Self { replies, created, changes, dead, .. } = self;
        let done = Done { replies, created, changes, dead };
        if changes > 0 { Edit::Bookkeeping(done) } else { Edit::Declined(done) }
    }
}

/// Estimates how many pending entries [`Claims::claim_idle`] will examine, up to [`LONG_STEPS`].
/// Deleted entries and dead letters do not count toward `count`.
pub(super) fn idle_steps(
    entries: &Entries,
    group: &StreamGroup,
    count: usize,
    min_idle_ms: i64,
    now: ClockMillis,
) -> usize {
    let first_id = if entries.is_empty() { StreamId::MAX } else { entries.first_id() };
    let mut steps = 0;
    let mut taken = 0;
    for &Delivery { at, id } in group.idle_order().iter().take(LONG_STEPS) {
        if taken == count || idle_ms(at, now) < min_idle_ms {
            break;
        }
        let is_deleted = id < first_id || id <= entries.max_deleted_id && entries.get(id).is_none();
        let letters = group.dead_letters.as_ref();
        let is_dead =
            letters.is_some_and(|to| group.pending()[&id].deliveries >= to.deliveries_max);
        taken += usize::from(!is_deleted && !is_dead);
        steps += 1;
    }
    steps
}

/// The results of a command.
pub(super) struct Done {
    pub(super) replies: Vec<Reply>,
    pub(super) created: bool,
    pub(super) changes: u64,
    pub(super) dead: Vec<Dead>,
}

impl Done {
    fn tell(
        self,
        view: &mut View<'_>,
        (key, group): (&[u8], &[u8]),
        effects: &mut Effects,
    ) -> Result<Vec<Reply>, CommandError> {
        if self.created {
            bookkeeping_event(view, "xgroup-createconsumer", key, effects);
        }
        effects.changed(self.changes);
        bury(view, (key, group), &self.dead, effects)?;
        Ok(self.replies)
    }
}

/// Checks that the group exists.
fn check_group(
    view: &View<'_>,
    key: &[u8],
    group: &[u8],
    effects: &Effects,
) -> Result<(), CommandError> {
    match stream_at(view, key)? {
        Some(stream) if stream.groups.contains_key(group) => can_bury(view, key, group, effects),
        _ => Err(no_key_or_group(key, group, "")),
    }
}

/// `XCLAIM key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds]
/// [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]`: the claimed entries. O(log N) per entry.
fn xclaim(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let (key, group, consumer) = (args[1], args[2], args[3]);
    let now = view.now();
    check_group(view, key, group, effects)?;
    let min_idle_ms =
        named_integer(args[4], "ERR Invalid min-idle-time argument for XCLAIM")?.max(0);
    let ids: Vec<StreamId> = args[5..].iter().map_while(|id| StreamId::parse(id, 0)).collect();
    let options = Options::parse(&args[5 + ids.len()..], view.date_of(now))?;
    let delivered_at = match options.delivered_at {
        Some(at) if (Date(0)..=view.date_of(now)).contains(&at) => view.date_offset().time(at),
        _ => now,
    };
    record_poll(view, key, group, consumer);
    let done = edit_group(view, (key, group), effects, |entries, group| {
        let moves_on = options.last_id > group.last_id;
        if moves_on {
            group.last_id = options.last_id;
        }
        let mut claims = Claims::new(entries, group, (consumer, min_idle_ms), now);
        claims.just_id = options.just_id;
        claims.changes += u64::from(moves_on);
        for id in ids {
            claims.claim(id, options.force, delivered_at, options.deliveries);
        }
        Ok(claims.finish())
    })?;
    let done = done.ok_or_else(|| no_key_or_group(key, group, ""))?;
    Ok(Reply::Array(done.tell(view, (key, group), effects)?))
}

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`: the next start id,
/// the claimed entries, and the ids of deleted ones. O(log N) per entry.
fn xautoclaim(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    const COUNT: u64 = 100;
    /// The maximum of Redis, which reserves memory for this many ids.
    const COUNT_MAX: u64 = i64::MAX as u64 / 16;
    /// Pending entries that are examined for each requested one.
    const ATTEMPTS_FACTOR: u64 = 10;
    let (key, group, consumer) = (args[1], args[2], args[3]);
    let now = view.now();
    let min_idle_ms =
        named_integer(args[4], "ERR Invalid min-idle-time argument for XAUTOCLAIM")?.max(0);
    let start = range_start(args[5])?;
    let (mut count, mut just_id) = (COUNT, false);
    let mut rest = &args[6..];
    while let [option, after @ ..] = rest {
        rest = match after {
            [value, after @ ..] if is(option, "COUNT") => {
                count = integer(value)
                    .ok()
                    .and_then(|count| u64::try_from(count).ok())
                    .filter(|count| (1..=COUNT_MAX).contains(count))
                    .ok_or(CommandError::known("ERR COUNT must be > 0"))?;
                after
            }
            _ if is(option, "JUSTID") => {
                just_id = true;
                after
            }
            _ => return Err(CommandError::SYNTAX),
        };
    }
    check_group(view, key, group, effects)?;
    record_poll(view, key, group, consumer);
    let done = edit_group(view, (key, group), effects, |entries, group| {
        let mut claims = Claims::new(entries, group, (consumer, min_idle_ms), now);
        claims.just_id = just_id;
        let mut deleted = Vec::new();
        let mut attempts = count.saturating_mul(ATTEMPTS_FACTOR);
        let mut next = Some(start);
        let after = |group: &StreamGroup, from: Option<StreamId>| {
            group.pending().range(from?..).next().map(|(id, _)| *id)
        };
        while count > 0
            && attempts > 0
            && let Some(id) = after(claims.group, next)
        {
            attempts -= 1;
            next = id.next();
            match claims.claim(id, false, now, None) {
                Claim::Taken => count -= 1,
                Claim::Deleted => {
                    deleted.push(id_reply(id));
                    count -= 1;
                }
                Claim::Buried | Claim::Left => {}
            }
        }
        let cursor = after(claims.group, next).unwrap_or(StreamId::MIN);
        Ok(claims.finish().map(|done| (cursor, done, deleted)))
    })?;
    let (cursor, done, deleted) = done.ok_or_else(|| no_key_or_group(key, group, ""))?;
    let taken = done.tell(view, (key, group), effects)?;
    Ok(Reply::Array(vec![id_reply(cursor), Reply::Array(taken), Reply::Array(deleted)]))
}

/// Also tells what became of the entries that were not claimed: deleted ones are not pending now.
fn tell_claimed(view: &View<'_>, args: Args<'_>, _: &Reply, told: &mut Told) {
    let ids: Vec<StreamId> = args[5..].iter().map_while(|id| StreamId::parse(id, 0)).collect();
    tell_group(view, (args[1], args[2], args[3]), &ids, told);
}

fn tell_auto_claimed(view: &View<'_>, args: Args<'_>, reply: &Reply, told: &mut Told) {
    let Reply::Array(parts) = reply else { return };
    // The claimed entries, and the ids of deleted ones.
    let ids: Vec<StreamId> = parts.iter().skip(1).flat_map(ids_in).collect();
    tell_group(view, (args[1], args[2], args[3]), &ids, told);
}

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("xclaim", -6, Group::Stream, xclaim).for_feeds().retold(Retold::With(tell_claimed))
        .keys(&[KeySpec::one(1, Access::Modify)])
        .scope(Scope::KeysUnlessDeadLetters)
        .flags(Flags::FAST)
        .doc(
            "5.0.0",
            "O(log N) with N being the number of messages in the PEL of the consumer group.",
            "key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]",
            "Changes, or acquires, ownership of a message in a consumer group, as if the message was delivered a consumer group member.",
        ),
    Command::write("xautoclaim", -6, Group::Stream, xautoclaim).for_feeds().retold(Retold::With(tell_auto_claimed))
        .keys(&[KeySpec::one(1, Access::Take)])
        .scope(Scope::KeysUnlessDeadLetters)
        .flags(Flags::FAST)
        .doc(
            "6.2.0",
            "O(1) if COUNT is small.",
            "key group consumer min-idle-time start [COUNT count] [JUSTID]",
            "Changes, or acquires, ownership of messages in a consumer group, as if the messages were delivered to as consumer group member.",
        ),
];
