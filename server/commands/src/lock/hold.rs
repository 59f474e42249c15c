//! The commands of a holder: LOCK.RENEW, LOCK.RELEASE, LOCK.CHECK.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::Effects;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::is;
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::host::{Grant, GrantKind, GrantTarget};
use holdfast_engine::keyspace::{View, locks};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::time::ClockMillis;
use holdfast_engine::value::lock::Lock;

use super::lease::untie_lock;
use super::{
    LOCK_KEY, TOKEN_OUT_OF_RANGE, change, confirm, find, owner_of, token_of, ttl_of, wake,
};

/// The error for a token that does not, or no longer, belong to a holder.
pub const FENCED: CommandError =
    CommandError::known("FENCED the token is not that of a holder of the lock");
const OLD_FENCE: CommandError =
    CommandError::known("FENCED the lock was granted under a greater token");

/// `LOCK.RENEW key owner ttl-ms [FENCE token]`: the token, or nil if the owner does not hold the
/// lock. O(log N) in the holders.
///
/// A lost lock is never granted again by this command. FENCE replaces the owner's token by a given
/// one, which must not be lower, and every later grant has a greater token. It is the second phase
/// of acquiring a lock on several independent servers.
fn renew(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let (key, owner, now) = (args[1], owner_of(args[2])?, view.now());
    let ttl_ms = ttl_of(args[3], now, "lock.renew")?;
    let fence = match &args[4..] {
        [] => None,
        [word, token] if is(word, "FENCE") => Some(token_of(token)?),
        _ => return Err(CommandError::SYNTAX),
    };
    let Some((lock, ends_at)) = find(view, key)? else { return Ok(Reply::Nil) };
    let Some(holder) = lock.find(owner, ends_at, now) else { return Ok(Reply::Nil) };
    if holder.lease.is_some() {
        return Err(CommandError::known("ERR the lock depends on a lease: use LEASE.RENEW"));
    }
    let token = fence.unwrap_or(holder.token);
    if token < holder.token {
        return Err(OLD_FENCE);
    }
    // The host has a lower limit, but it is not asked where every member runs the command.
    if token > holder.token.max(locks::TOKEN_MAX) {
        return Err(TOKEN_OUT_OF_RANGE);
    }
    let lifetime_ms = ttl_ms.saturating_add(holder.delay_ms);
    let sooner = now.0.saturating_add(ttl_ms) < holder.expires_at.0;
    let (is_short, same) = (matches!(lock, Lock::Short(_)), token == holder.token);
    let target = GrantTarget::Key(key);
    let is_unconfirmed = holder.is_unconfirmed;
    view.ask_to_grant(Grant { kind: GrantKind::Native, target, lifetime_ms, token })?;
    let expires_at = ClockMillis(now.0.saturating_add(ttl_ms));
    if is_unconfirmed {
        confirm(view, key, owner, effects);
    }
    if is_short && same {
        view.set_expiry(key, Some(expires_at), effects);
    } else {
        change(view, key, effects, |full| {
            full.update(owner, |hold| (hold.expires_at, hold.token) = (expires_at, token));
        });
    }
    if fence.is_some() {
        view.locks().raise_token(token);
    }
    if sooner {
        wake(view, key, effects);
    }
    effects.changed(1);
    Ok(Reply::Integer(token as i64))
}

/// `LOCK.RELEASE key owner [token [UNCONFIRMED]]`: 1, or 0 if the owner does not hold the lock with this
/// token. O(log N) in the holders.
///
/// The server sends UNCONFIRMED when the reply to a wait cannot be delivered. The lock then stays if the
/// owner may know of it through another connection.
fn release(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let (key, owner, now) = (args[1], owner_of(args[2])?, view.now());
    let token = match &args[3..] {
        [] => None,
        [token] => Some(token_of(token)?),
        [token, word] if is(word, "UNCONFIRMED") => Some(token_of(token)?),
        _ => return Err(CommandError::SYNTAX),
    };
    let Some((lock, ends_at)) = find(view, key)? else { return Ok(Reply::Integer(0)) };
    let Some(holder) = lock.find(owner, ends_at, now) else { return Ok(Reply::Integer(0)) };
    if token.is_some_and(|token| token != holder.token) || args.len() > 4 && !holder.is_unconfirmed
    {
        return Ok(Reply::Integer(0));
    }
    let (token, lease) = (holder.token, holder.lease);
    match lock {
        Lock::Short(_) => {
            view.remove(key, effects);
        }
        Lock::Full(_) => {
            super::purge(view, key, effects);
            change(view, key, effects, |full| full.remove(owner));
            wake(view, key, effects);
        }
    }
    if let Some(lease) = lease {
        untie_lock(view, lease, key);
    }
    locks::count(&view.locks().counts.released, 1);
    effects.changed(1);
    effects.lock_event("lock.released", view.db(), key, (owner, token));
    Ok(Reply::Integer(1))
}

/// `LOCK.CHECK key token`: OK if a holder has this token, else an error. O(N) in the holders.
///
/// Inside MULTI it is a condition, like WATCH: if it fails, EXEC replies nil and runs nothing.
fn check(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let token = token_of(args[2])?;
    view.note_token_check();
    let (lock, expires_at) = find(view, args[1])?.ok_or(FENCED)?;
    if lock.has_token(token, expires_at, view.now()) {
        return Ok(Reply::Ok);
    }
    Err(FENCED)
}

/// LOCK.RENEW.
pub const RENEW: Command = Command::write("lock.renew", -4, Group::Lock, renew)
    .retold(Retold::Never)
    .keys(LOCK_KEY)
    .flags(Flags::FAST)
    .doc(
        "holdfast 0.1",
        "O(log(N)) where N is the number of holders.",
        "key owner ttl-ms [FENCE token]",
        "Prolongs a hold of a lock, if it is not lost.",
    )
    .differs("Holdfast's own.");

/// LOCK.RELEASE. The server also runs it on its own.
pub const RELEASE: Command = Command::write("lock.release", -3, Group::Lock, release)
    .retold(Retold::Never)
    .keys(&[KeySpec::one(1, Access::Remove)])
    .flags(Flags::FAST)
    .doc(
        "holdfast 0.1",
        "O(log(N)) where N is the number of holders.",
        "key owner [token [UNCONFIRMED]]",
        "Gives a lock back; the next client that waits for it has it.",
    )
    .differs("Holdfast's own.");

/// The rows of this file.
pub const ROWS: &[Command] = &[
    RENEW,
    RELEASE,
    Command::read("lock.check", 3, Group::Lock, check)
        .keys(&[KeySpec::one(1, Access::Look)])
        .flags(Flags::FAST.with(Flags::CONDITION))
        .doc(
            "holdfast 0.1",
            "O(N) where N is the number of holders.",
            "key token",
            "Checks that a token is that of a holder of the lock. A condition inside MULTI.",
        )
        .differs("Holdfast's own."),
];
