//! CL.THROTTLE: the rate limiter of the module redis-cell.
//!
//! It is the generic cell rate algorithm. The key holds one number, the theoretical arrival time:
//! when the limit is unused again if nothing more is counted. It expires at that time.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::integer;
use holdfast_engine::keyspace::View;
use holdfast_engine::record::{Record, StringValue};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::time::{ClockMillis, DateOffset};

use super::basic::string_bytes;

const NS_PER_SECOND: i128 = 1_000_000_000;
const NS_PER_MS: i128 = 1_000_000;

const TOO_LARGE: CommandError =
    CommandError::known("ERR the burst, period or quantity is too large");

/// A limit. Times are in nanoseconds, as redis-cell stores them.
struct Limit {
    /// How much may be counted at once.
    burst: i128,
    /// Time after which one more may be counted.
    interval_ns: i128,
    /// How much is counted now; 0 only asks.
    quantity: i128,
}

impl Limit {
    /// Parses `max_burst count period [quantity]`.
    fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let at_least = |at: usize, least: i64, error: &'static str| {
            let number = args.get(at).map_or(Ok(1), |text| integer(text))?;
            if number < least { Err(CommandError::known(error)) } else { Ok(i128::from(number)) }
        };
        let burst = at_least(0, 0, "ERR max_burst must not be negative")? + 1;
        let count = at_least(1, 1, "ERR count must be greater than 0")?;
        let period = at_least(2, 1, "ERR period must be greater than 0")?;
        let quantity = at_least(3, 0, "ERR quantity must not be negative")?;
        let interval_ns = period * NS_PER_SECOND / count;
        if interval_ns == 0 {
            return Err(CommandError::known("ERR count must be at most 1000000000 per second"));
        }
        if burst > i128::from(i64::MAX) {
            return Err(TOO_LARGE);
        }
        Ok(Self { burst, interval_ns, quantity })
    }
}

/// Whole seconds, rounded up, so that a client that waits this long does not retry too early.
fn seconds(ns: i128) -> Reply {
    let seconds = (ns + NS_PER_SECOND - 1) / NS_PER_SECOND;
    Reply::Integer(i64::try_from(seconds).unwrap_or(i64::MAX))
}

/// The time of arrival that a key has, on the clock by which it expires.
///
/// The value is a date, so that it also holds on other servers. It may be from before a correction of dates, whereas the
/// key's expiry, which is that time rounded up, has not moved.
fn stored_arrival_ns(record: &Record, offset: DateOffset) -> Result<i128, CommandError> {
    let date_ns = i128::from(integer(string_bytes(record, &mut itoa::Buffer::new())?)?);
    Ok(match record.own_expiry() {
        Some(at) if offset != DateOffset::NONE => {
            i128::from(at.0) * NS_PER_MS - (-date_ns).rem_euclid(NS_PER_MS)
        }
        _ => date_ns - i128::from(offset.0) * NS_PER_MS,
    })
}

/// `CL.THROTTLE key max_burst count period [quantity]`: five integers. Whether the action is
/// limited (1) or allowed (0); the limit, `max_burst` + 1; what remains of it; seconds until a
/// retry may succeed, -1 if the action was allowed or can never be; seconds until all of the limit
/// is there again. O(1).
fn throttle(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    /// The name and all arguments.
    const ARGS_MAX: usize = 6;
    let key = args[1];
    if args.len() > ARGS_MAX {
        return Err(CommandError::wrong_arity("cl.throttle"));
    }
    let limit = Limit::parse(&args[2..])?;
    let now_ns = i128::from(view.now().0) * NS_PER_MS;
    let arrival_ns = match view.uncounted(|view| view.get(key)) {
        Some(record) => stored_arrival_ns(record, view.date_offset())?,
        None => now_ns,
    };
    let arrival_ns = now_ns.max(arrival_ns);
    let tolerance_ns = limit.interval_ns.checked_mul(limit.burst).ok_or(TOO_LARGE)?;
    let increment_ns = limit.interval_ns.checked_mul(limit.quantity).ok_or(TOO_LARGE)?;
    let next_ns = arrival_ns.checked_add(increment_ns).ok_or(TOO_LARGE)?;
    // How long the action comes too early.
    let early_ns = next_ns - now_ns - tolerance_ns;
    let is_limited = early_ns > 0;
    let reset_ns = if is_limited { arrival_ns - now_ns } else { next_ns - now_ns };
    if !is_limited && limit.quantity > 0 {
        let next = i64::try_from(next_ns + i128::from(view.date_offset().0) * NS_PER_MS)
            .map_err(|_| TOO_LARGE)?;
        let expires_at = ClockMillis(((next_ns + NS_PER_MS - 1) / NS_PER_MS) as i64);
        view.set_string(key, StringValue::Integer(next), Some(expires_at), effects);
        effects.changed(1);
        effects.event(EventClass::STRING, "set", view.db(), key);
        effects.event(EventClass::GENERIC, "expire", view.db(), key);
    }
    let remaining = ((tolerance_ns - reset_ns) / limit.interval_ns).max(0);
    let may_retry = is_limited && increment_ns <= tolerance_ns;
    Ok(Reply::Array(vec![
        Reply::flag(is_limited),
        Reply::Integer(limit.burst as i64),
        Reply::Integer(i64::try_from(remaining).unwrap_or(i64::MAX)),
        if may_retry { seconds(early_ns) } else { Reply::Integer(-1) },
        seconds(reset_ns),
    ]))
}

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::write("cl.throttle", -5, Group::String, throttle)
    .keys(&[KeySpec::one(1, Access::Update)])
    .flags(Flags::DENYOOM.with(Flags::FAST))
    .doc(
        "holdfast 0.1",
        "O(1)",
        "key max-burst count period [quantity]",
        "Counts an action against a rate limit and returns whether it is allowed.",
    )
    .differs("Not in Redis; as the module redis-cell.")];

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::testing::Bench;

    /// Positive integers, many of them near the limits of their type.
    fn edge() -> impl Strategy<Value = i64> {
        prop_oneof![1i64..5, 1..=i64::MAX, i64::MAX - 3..=i64::MAX, 999_999_999i64..1_000_000_001]
    }

    proptest! {
        #[test]
        fn every_limit_is_answered(limits in prop::array::uniform4(edge())) {
            let [burst, count, period, quantity] = limits;
            let mut bench = Bench::new();
            let line = format!("CL.THROTTLE k {burst} {count} {period} {quantity}");
            for _ in 0..2 {
                let reply = bench.show(&line);
                if !reply.starts_with("-ERR ") {
                    let numbers: Vec<i64> = reply
                        .trim_matches(['[', ']'])
                        .split(' ')
                        .map(|number| number.parse().expect("an integer"))
                        .collect();
                    let &[is_limited, limit, left, retry, reset] = &numbers[..] else {
                        panic!("not five numbers: {reply}")
                    };
                    prop_assert_eq!(limit, burst + 1);
                    prop_assert!((0..=limit).contains(&left) && reset >= 0, "{}", reply);
                    prop_assert!(is_limited == 1 || retry == -1, "{}", reply);
                    // What is more than the burst can never be allowed.
                    prop_assert!(quantity <= limit || is_limited == 1 && retry == -1, "{}", reply);
                }
            }
        }
    }

    #[test]
    fn a_burst_is_allowed_and_then_the_rate() {
        let mut bench = Bench::new();
        // Five at once, then one each second.
        bench.check(&[
            ("CL.THROTTLE k 4 1 1 6", "[1 5 5 -1 0]"),
            ("CL.THROTTLE k 4 1 1", "[0 5 4 -1 1]"),
            ("CL.THROTTLE k 4 1 1 4", "[0 5 0 -1 5]"),
            ("CL.THROTTLE k 4 1 1", "[1 5 0 1 5]"),
            ("PTTL k", "5000"),
        ]);
        bench.pass_ms(3_000);
        bench.check(&[
            ("CL.THROTTLE k 4 1 1 0", "[0 5 3 -1 2]"),
            ("CL.THROTTLE k 4 1 1", "[0 5 2 -1 3]"),
            ("CL.THROTTLE k 4 1 1 5", "[1 5 2 3 3]"),
        ]);
        bench.pass_ms(3_000);
        bench.check(&[("EXISTS k", "0")]);
    }

    #[test]
    fn numbers_at_their_limits_are_answered() {
        Bench::new().check(&[
            ("CL.THROTTLE k 4 0 1", "-ERR count must be greater than 0"),
            ("CL.THROTTLE k 4 1 0", "-ERR period must be greater than 0"),
            ("CL.THROTTLE k -1 1 1", "-ERR max_burst must not be negative"),
            ("CL.THROTTLE k 4 1 1 -1", "-ERR quantity must not be negative"),
            ("CL.THROTTLE k 4 x 1", "-ERR value is not an integer or out of range"),
            (
                "CL.THROTTLE k 9223372036854775807 1 1",
                "-ERR the burst, period or quantity is too large",
            ),
            (
                "CL.THROTTLE k 4 9223372036854775807 1",
                "-ERR count must be at most 1000000000 per second",
            ),
            (
                "CL.THROTTLE k 4 1 9223372036854775807",
                "-ERR the burst, period or quantity is too large",
            ),
            ("CL.THROTTLE k 4 1 1 9223372036854775807", "[1 5 5 -1 0]"),
            ("EXISTS k", "0"),
            ("SET k x", "OK"),
            ("CL.THROTTLE k 4 1 1", "-ERR value is not an integer or out of range"),
        ]);
    }
}
