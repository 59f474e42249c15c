//! Leases: LEASE.GRANT, LEASE.RENEW, LEASE.REVOKE, LEASE.INFO.
//!
//! A lease ties keys together: strings and locks in any shards. They live until the lease ends, and
//! one renewal prolongs all of them. Each key has the expiry of the lease, so they end without
//! further action. A string belongs to its lease as long as it has the lease's expiry: another SET,
//! EXPIRE or PERSIST removes it from the lease. A lock stores the id of its lease.
//!
//! A lease has no owner. Only a user that may write all of its keys can renew it, revoke it, or add a key.
//!
//! These commands lock every shard. They are rare: a process usually has one lease.

use std::collections::BTreeSet;

use holdfast_engine::command::{Args, Flags, Group, Scope};
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::integer;
use holdfast_engine::handler::{Command, LeaseUse, Merge, Retold, Spread};
use holdfast_engine::host::{Grant, GrantKind, GrantTarget};
use holdfast_engine::keyspace::{View, locks};
use holdfast_engine::record::is_lock;
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::time::{ClockMillis, DbIndex};

use super::{find, ttl_of};

/// The error for a lease that has expired or never existed.
pub(crate) const NO_LEASE: CommandError = CommandError::known("ERR no such lease");
/// The error for a lease that already has the maximum number of keys.
pub(crate) const TOO_MANY_KEYS: CommandError =
    CommandError::known("ERR the lease has too many keys");

/// Parses the id of a lease.
///
/// # Errors
/// If it is not an integer; `ERR no such lease` if it is negative.
pub(crate) fn id_of(arg: &[u8]) -> Result<u64, CommandError> {
    u64::try_from(integer(arg)?).map_err(|_| NO_LEASE)
}

/// The lifetime and the expiry of a lease to which the caller wants to add a key.
///
/// # Errors
/// `ERR no such lease`, `NOPERM …`
pub(super) fn times_for_tie(view: &View<'_>, id: u64) -> Result<(i64, ClockMillis), CommandError> {
    let times = view.lease_times(id).ok_or(NO_LEASE)?;
    view.locks().check_keys(id, |keys| view.host().may_use_lease(LeaseUse::Ties, keys))?;
    Ok(times)
}

/// Adds a string to a lease. Returns the expiry that the string must have.
///
/// # Errors
/// Those of [`times_for_tie`], and `ERR the lease has too many keys`.
pub(crate) fn tie_string(
    view: &View<'_>,
    key: &[u8],
    id: &[u8],
) -> Result<ClockMillis, CommandError> {
    let id = id_of(id)?;
    let (_, expires_at) = times_for_tie(view, id)?;
    if !view.locks().tie(id, view.db(), key) {
        return Err(TOO_MANY_KEYS);
    }
    Ok(expires_at)
}

fn number(n: u64) -> Reply {
    Reply::Integer(i64::try_from(n).unwrap_or(i64::MAX))
}

/// `LEASE.GRANT ttl-ms`: the id of a new lease. O(shards).
fn grant(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let ttl_ms = ttl_of(args[1], view.now(), "lease.grant")?;
    let token = view.locks().token() + 1;
    let target = GrantTarget::Lease(token);
    view.ask_to_grant(Grant { kind: GrantKind::Native, target, lifetime_ms: ttl_ms, token })?;
    // Ids come from the token counter, because it never returns the same number twice.
    let id = view.draw_token();
    if !view.locks().add_lease(id, ttl_ms, view.now()) {
        return Err(CommandError::known("ERR there are too many leases"));
    }
    view.note_write();
    effects.changed(1);
    Ok(number(id))
}

/// Called once a hold has left its lease. The lock stays in the lease's table while another hold depends on that.
pub(super) fn untie_lock(view: &View<'_>, id: u64, key: &[u8]) {
    let is_needed = view.context().rules().leases_keep_shared_locks
        && matches!(view.peek(key).map(super::lock_in), Some(Ok((lock, _))) if lock.has_lease(id, view.now()));
    if !is_needed {
        view.locks().untie(id, view.db(), key);
    }
}

/// The keys in the lease's table that still belong to it.
fn tied(
    view: &mut View<'_>,
    id: u64,
    keys: BTreeSet<(DbIndex, Box<[u8]>)>,
    expires_at: ClockMillis,
) -> BTreeSet<(DbIndex, Box<[u8]>)> {
    let selected = view.db();
    let now = view.now();
    let mut still = BTreeSet::new();
    for (db, key) in keys {
        view.select(db);
        let belongs = view.peek(&key).is_some_and(|record| match super::lock_in(record) {
            Ok((lock, _)) => lock.has_lease(id, now),
            Err(_) => record.expires_at() == Some(expires_at),
        });
        if belongs {
            still.insert((db, key));
        }
    }
    view.select(selected);
    still
}

/// `LEASE.RENEW id`: the new remaining ms; nil if the lease has expired. O(N) in its keys.
fn renew(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let (id, now) = (id_of(args[1])?, view.now());
    let Some(lease) = view.lease(id) else { return Ok(Reply::Nil) };
    let keys = tied(view, id, lease.keys, lease.expires_at);
    view.host().may_use_lease(LeaseUse::Renews, &keys)?;
    let token = view.locks().token();
    let target = GrantTarget::Lease(id);
    let grant = Grant { kind: GrantKind::Native, target, lifetime_ms: lease.ttl_ms, token };
    view.ask_to_grant(grant)?;
    let from_now = ClockMillis(now.0.saturating_add(lease.ttl_ms));
    let expires_at = view.host().lease_floor().map_or(from_now, |floor| floor.max(from_now));
    let selected = view.db();
    for (db, key) in &keys {
        view.select(*db);
        if view.peek(key).is_some_and(is_lock) {
            super::change(view, key, effects, |full| full.prolong(id, expires_at));
        } else {
            view.set_expiry(key, Some(expires_at), effects);
            view.tell_expiry(key);
        }
    }
    view.select(selected);
    view.locks().renew_lease(id, expires_at, keys);
    view.note_write();
    effects.changed(1);
    Ok(Reply::Integer(lease.ttl_ms))
}

/// `LEASE.REVOKE id`: 1, or 0 if the lease has expired. Ends all its keys at once, without
/// lock-delay, if the user may delete them all. O(N) in its keys.
fn revoke(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let (id, now) = (id_of(args[1])?, view.now());
    let Some(lease) = view.lease(id) else { return Ok(Reply::Integer(0)) };
    let keys = tied(view, id, lease.keys, lease.expires_at);
    view.host().may_use_lease(LeaseUse::Revokes, &keys)?;
    let selected = view.db();
    for (db, key) in keys {
        view.select(db);
        let Ok(lock) = find(view, &key) else {
            view.remove(&key, effects);
            view.tell_expiry(&key);
            effects.event(EventClass::GENERIC, "del", db, &key);
            continue;
        };
        let holders = lock.into_iter().flat_map(|(lock, _)| lock.tied(id, now));
        let held: Vec<_> = holders.map(|one| (one.owner.to_vec(), one.token)).collect();
        super::change(view, &key, effects, |full| full.revoke(id));
        locks::count(&view.locks().counts.released, held.len());
        for (owner, token) in &held {
            effects.lock_event("lock.released", db, &key, (owner, *token));
        }
        super::wake(view, &key, effects);
    }
    view.select(selected);
    view.locks().remove_lease(id);
    view.note_write();
    effects.changed(1);
    Ok(Reply::Integer(1))
}

/// `LEASE.INFO id`: lifetime, remaining time and keys of the lease; nil if it has expired. O(N) in
/// its keys. Keys that the user may not read are left out.
fn info(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let (id, now) = (id_of(args[1])?, view.now());
    let Some(lease) = view.lease(id) else { return Ok(Reply::NilArray) };
    let key = |(db, key): &(DbIndex, Box<[u8]>)| {
        Reply::Array(vec![number(db.0.into()), Reply::bulk(key)])
    };
    let visible = lease.keys.iter().filter(|(db, key)| super::inspect::is_visible(view, *db, key));
    Ok(Reply::Map(vec![
        (Reply::bulk(b"ttl"), Reply::Integer(lease.ttl_ms)),
        (Reply::bulk(b"pttl"), Reply::Integer(lease.expires_at.ms_since(now))),
        (Reply::bulk(b"keys"), Reply::Array(visible.map(key).collect())),
    ]))
}

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("lease.grant", 2, Group::Lock, grant)
        .lease(LeaseUse::Grants)
        .spread(Spread::Everywhere(Merge::Join))
        .retold(Retold::Never)
        .scope(Scope::All)
        .flags(Flags::DENYOOM)
        .doc(
            "holdfast 0.1",
            "O(1)",
            "ttl-ms",
            "Creates a lease. Its keys live until it ends, and one renewal prolongs all of them.",
        )
        .differs("Holdfast's own."),
    Command::write("lease.renew", 2, Group::Lock, renew)
        .lease(LeaseUse::Renews)
        .spread(Spread::Everywhere(Merge::Join))
        .retold(Retold::Never)
        .scope(Scope::All)
        .doc(
            "holdfast 0.1",
            "O(N) where N is the number of its keys.",
            "id",
            "Prolongs a lease and all of its keys.",
        )
        .differs("Holdfast's own."),
    Command::write("lease.revoke", 2, Group::Lock, revoke)
        .lease(LeaseUse::Revokes)
        .spread(Spread::Everywhere(Merge::Join))
        .retold(Retold::Never)
        .scope(Scope::All)
        .doc(
            "holdfast 0.1",
            "O(N) where N is the number of its keys.",
            "id",
            "Ends a lease, and its keys with it.",
        )
        .differs("Holdfast's own."),
    Command::read("lease.info", 2, Group::Lock, info)
        .lease(LeaseUse::Shows)
        .spread(Spread::Everywhere(Merge::Join))
        .scope(Scope::Free)
        .flags(Flags::FILTERS_KEYS)
        .doc(
            "holdfast 0.1",
            "O(N) where N is the number of its keys.",
            "id",
            "Tells how long a lease lives and which keys it ties.",
        )
        .differs("Holdfast's own."),
];
