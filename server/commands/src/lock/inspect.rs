//! LOCK.INFO and LOCK.LIST: the holders of locks, and the clients that wait for them.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec, Scope};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{Options, integer, is};
use holdfast_engine::handler::{Command, Merge, Spread};
use holdfast_engine::keyspace::View;
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::value::glob::Glob;
use holdfast_engine::value::lock::{Holder, Lock, Mode};

use super::{find, lock_in};
use crate::keys::browse::{matches, parse_cursor};

/// Number of locks that LOCK.LIST visits if COUNT is not given.
const LIST_COUNT: usize = 10;

type Fields = Vec<(Reply, Reply)>;

fn field(name: &str, value: Reply) -> (Reply, Reply) {
    (Reply::bulk(name.as_bytes()), value)
}

fn number(n: u64) -> Reply {
    Reply::Integer(i64::try_from(n).unwrap_or(i64::MAX))
}

/// The fields of a holder. The address and the name of its client, and since when it has the lock,
/// are among them if the node knows the client.
fn holder(view: &View<'_>, key: &[u8], holder: Holder<'_>, now: ClockMillis) -> Reply {
    let mut fields = vec![
        field("owner", Reply::bulk(holder.owner)),
        field("token", number(holder.token)),
        field("pttl", Reply::Integer(holder.expires_at.ms_since(now))),
        field("permits", number(holder.permits.into())),
    ];
    if let Some(lease) = holder.lease {
        fields.push(field("lease", number(lease)));
    }
    if holder.delay_ms > 0 {
        fields.push(field("delay", Reply::Integer(holder.delay_ms)));
    }
    if let Some(data) = holder.data {
        fields.push(field("data", Reply::bulk(data)));
    }
    if let Some(client) = view.host().lock_holder(view.db(), key, holder.token) {
        fields.push(field("addr", Reply::bulk(client.addr.as_bytes())));
        fields.push(field("name", Reply::bulk(&client.name)));
        fields.push(field("since", Reply::Integer(view.date_of(client.since).0)));
    }
    Reply::Map(fields)
}

/// The fields of LOCK.INFO's reply.
fn describe(view: &View<'_>, key: &[u8], lock: Lock<'_>, ends_at: ClockMillis) -> Fields {
    let now = view.now();
    let mut fields = vec![field("mode", Reply::bulk(lock.mode().name().as_bytes()))];
    if let Mode::Permits(limit) = lock.mode() {
        fields.push(field("limit", number(limit.into())));
    }
    let mut holders: Vec<Holder<'_>> = lock.holders(ends_at, now).collect();
    // In the order in which they got the lock.
    holders.sort_unstable_by_key(|holder| holder.token);
    let holders = holders.into_iter().map(|one| holder(view, key, one, now)).collect();
    fields.push(field("holders", Reply::Array(holders)));
    fields.push(field("remaining", Reply::Integer(ends_at.ms_since(now))));
    if let Lock::Full(full) = lock
        && let Some(until) = full.delayed_until(now)
    {
        fields.push(field("delayed", Reply::Integer(until.ms_since(now))));
    }
    view.note_unreplicated();
    let waiters = view.host().lock_waiters(view.db(), key);
    let waiter = |one: &holdfast_engine::host::LockWaiter| {
        Reply::Map(vec![
            field("owner", Reply::bulk(&one.owner)),
            field("client", number(one.client_id)),
            field("waited", number(one.waited_ms)),
        ])
    };
    fields.push(field("waiters", Reply::Array(waiters.iter().map(waiter).collect())));
    fields
}

/// Whether a list may show a key to the caller.
pub(super) fn is_visible(view: &View<'_>, db: DbIndex, key: &[u8]) -> bool {
    // A script in an old entry may have stored what it has seen.
    let shows_all = view.host().is_replica() && !view.context().rules().lock_lists_follow_acl;
    shows_all || view.host().may_read_key(db, key)
}

/// `LOCK.INFO key`: mode, holders with their tokens, remaining ms and waiting clients; nil if the
/// key does not exist. O(N) in holders and waiting clients.
fn info(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let key = args[1];
    let Some((lock, ends_at)) = find(view, key)? else { return Ok(Reply::NilArray) };
    Ok(Reply::Map(describe(view, key, lock, ends_at)))
}

/// `LOCK.LIST cursor [MATCH pattern] [COUNT count]`: the next cursor, 0 at the end, and some locks,
/// each with its key and the fields of LOCK.INFO. O(1) per call, O(N) in the locks for a whole iteration.
///
/// COUNT is the number of locks to visit, before MATCH is applied. Locks whose keys the
/// user may not read are left out.
fn list(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let cursor = parse_cursor(args[1])?;
    let (mut pattern, mut count) = (None, LIST_COUNT);
    let mut options = Options::after(args, 2);
    while let Some(option) = options.next() {
        let value = options.value()?;
        if is(option, "COUNT") {
            count = usize::try_from(integer(value)?)
                .ok()
                .filter(|count| *count > 0)
                .ok_or(CommandError::SYNTAX)?;
        } else if is(option, "MATCH") {
            pattern = Some(Glob::new(value));
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    let mut found = Vec::new();
    let next = view.scan_locks(cursor, count, |record| {
        let key = record.key();
        if pattern.as_ref().is_none_or(|pattern| matches(pattern, key))
            && let Ok((lock, ends_at)) = lock_in(record)
            && is_visible(view, view.db(), key)
        {
            let mut fields = vec![field("key", Reply::bulk(key))];
            fields.extend(describe(view, key, lock, ends_at));
            found.push(Reply::Map(fields));
        }
    })?;
    let next = Reply::bulk(itoa::Buffer::new().format(next.0).as_bytes());
    Ok(Reply::Array(vec![next, Reply::Array(found)]))
}

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::read("lock.info", 2, Group::Lock, info)
        .keys(&[KeySpec::one(1, Access::Read)])
        .flags(Flags::LEADER)
        .doc(
            "holdfast 0.1",
            "O(N) where N is the number of holders and waiting clients.",
            "key",
            "Tells who holds a lock, under which tokens and until when, and who waits for it.",
        )
        .differs("Holdfast's own."),
    Command::read("lock.list", -2, Group::Lock, list)
        .spread(Spread::Everywhere(Merge::Cursor))
        .scope(Scope::Free)
        .flags(Flags::UNORDERED.with(Flags::LEADER).with(Flags::FILTERS_KEYS))
        .doc(
            "holdfast 0.1",
            "O(1) for every call. O(N) for a complete iteration, N being the number of locks.",
            "cursor [MATCH pattern] [COUNT count]",
            "Iterates over the locks of the database.",
        )
        .differs("Holdfast's own."),
];
