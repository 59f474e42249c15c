//! MSETEX: sets several strings with one condition and one expiry.

use holdfast_engine::command::{Access, Args, Begin, Find, Flags, Group, KeySpec};
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::{Options, integer, is};
use holdfast_engine::host::{Grant, GrantKind, GrantTarget};
use holdfast_engine::keyspace::View;
use holdfast_engine::record::StringValue;
use holdfast_engine::reply::{CommandResult, Reply};

use super::set::Lifetime;
use crate::lock::spare_lock;
use crate::overwrite::OldType;

/// What must be true of all keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    Always,
    /// `NX`
    Absent,
    /// `XX`
    Present,
}

/// Parses `[NX | XX] [EX s | PX ms | EXAT t | PXAT t | KEEPTTL]` in any order.
fn parse_options(mut options: Options<'_>) -> Result<(Condition, Lifetime<'_>), CommandError> {
    let (mut condition, mut lifetime) = (Condition::Always, Lifetime::Default);
    while let Some(option) = options.next() {
        if is(option, "NX") && condition != Condition::Present {
            condition = Condition::Absent;
        } else if is(option, "XX") && condition != Condition::Absent {
            condition = Condition::Present;
        } else if is(option, "KEEPTTL") && matches!(lifetime, Lifetime::Default | Lifetime::Kept) {
            lifetime = Lifetime::Kept;
        } else if !lifetime.read_expiry(option, &mut options)? {
            return Err(CommandError::SYNTAX);
        }
    }
    Ok((condition, lifetime))
}

/// `MSETEX numkeys key value [key value ...] [NX | XX] [EX s | PX ms | EXAT t | PXAT t | KEEPTTL]`:
/// 1 if all keys were set, 0 if none was because the condition is false for one of them. O(N).
fn msetex(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let count = integer(args[1])
        .ok()
        .and_then(|count| i32::try_from(count).ok())
        .and_then(|count| usize::try_from(count).ok())
        .filter(|count| *count > 0)
        .ok_or(CommandError::known("ERR invalid numkeys value"))?;
    let (pairs, _) = args[2..]
        .split_at_checked(count.saturating_mul(2))
        .ok_or(CommandError::known("ERR wrong number of key-value pairs"))?;
    let (condition, lifetime) = parse_options(Options::after(args, 2 + pairs.len()))?;
    let until = match lifetime {
        Lifetime::Until(expiry) => {
            Some(expiry.resolve(view.now(), view.date_offset(), "msetex")?)
        }
        _ => None,
    };
    let (pairs, _) = pairs.as_chunks::<2>();
    let exists = |view: &View<'_>, key: &[u8]| view.uncounted(|view| view.get(key)).is_some();
    let holds = match condition {
        Condition::Always => true,
        Condition::Absent => !pairs.iter().any(|[key, _]| exists(view, key)),
        Condition::Present => pairs.iter().all(|[key, _]| exists(view, key)),
    };
    if !holds {
        return Ok(Reply::Integer(0));
    }
    pairs.iter().try_for_each(|[key, _]| spare_lock(view, key))?;
    if let (Condition::Absent, Some(expires_at)) = (condition, until) {
        // As with SET NX, these keys may be locks.
        let lifetime_ms = expires_at.ms_since(view.now());
        let token = view.locks().token();
        for [key, _] in pairs {
            let target = GrantTarget::Key(key);
            view.host().may_grant(Grant { kind: GrantKind::Plain, target, lifetime_ms, token })?;
        }
    }
    for &[key, value] in pairs {
        let expires_at = match lifetime {
            Lifetime::Kept => view.peek(key).and_then(|record| record.expires_at()),
            _ => until,
        };
        let old = OldType::of(view, key, effects);
        view.set_string(key, StringValue::Bytes(value), expires_at, effects);
        old.report(view, key, effects);
        effects.changed(1);
        // Redis reports the two events in this order, unlike for SET.
        if until.is_some() {
            effects.event(EventClass::GENERIC, "expire", view.db(), key);
        }
        effects.event(EventClass::STRING, "set", view.db(), key);
    }
    Ok(Reply::Integer(1))
}

/// A count, then that many pairs of a key and a value.
const PAIRS: KeySpec = KeySpec {
    begin: Begin::Index(1),
    find: Find::Count { at: 0, first: 1, step: 2 },
    access: Access::Overwrite,
};

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::write("msetex", -4, Group::String, msetex)
    .keys(&[PAIRS])
    .counts_durations(|args| !args.iter().any(|word| is(word, "exat") || is(word, "pxat")))
    .flags(Flags::DENYOOM.with(Flags::MOVABLE_KEYS))
    .doc(
        "8.4.0",
        "O(N) where N is the number of keys to set.",
        "numkeys key value [key value ...] [NX | XX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
        "Atomically sets multiple string keys with a shared expiration in a single operation.",
    )
    .differs("Not in Redis 7.2; as Redis 8.4.")];

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn all_keys_are_set_or_none() {
        Bench::new().check(&[
            ("MSETEX 2 a 1 b 2 EX 10", "1"),
            ("PTTL b", "10000"),
            ("MSETEX 2 a 3 c 4 NX", "0"),
            ("MSETEX 2 a 3 c 4 XX", "0"),
            ("EXISTS c", "0"),
            ("MSETEX 2 a 5 b 6 KEEPTTL XX", "1"),
            ("PTTL a", "10000"),
            ("MGET a b", "[\"5\" \"6\"]"),
            ("MSETEX 1 a 7", "1"),
            ("PTTL a", "-1"),
            ("MSETEX 1 a 8 PXAT 1", "1"),
            ("EXISTS a", "0"),
        ]);
    }

    #[test]
    fn bad_arguments_set_nothing() {
        Bench::new().check(&[
            ("MSETEX 0 a 1", "-ERR invalid numkeys value"),
            ("MSETEX x a 1", "-ERR invalid numkeys value"),
            ("MSETEX 2147483648 a 1", "-ERR invalid numkeys value"),
            ("MSETEX 2 a 1 b", "-ERR wrong number of key-value pairs"),
            ("MSETEX 1 a 1 NX XX", "-ERR syntax error"),
            ("MSETEX 1 a 1 EX 1 KEEPTTL", "-ERR syntax error"),
            ("MSETEX 1 a 1 EX 0", "-ERR invalid expire time in 'msetex' command"),
            ("EXISTS a", "0"),
        ]);
    }
}
