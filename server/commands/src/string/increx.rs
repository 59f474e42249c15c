//! INCREX: counts between bounds and sets the expiry, which makes a rate limiter of one command.

use std::cmp::Ordering;

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::context::rules::Rules;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::{Options, is};
use holdfast_engine::keyspace::View;
use holdfast_engine::record::{Record, StringValue, Value};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::value::integer_text;
use holdfast_engine::value::long_double::LongDouble;

use super::basic::string_bytes;
use super::set::Lifetime;

/// The increment.
#[derive(Debug, Clone, Copy)]
enum Increment {
    /// `BYINT`, or 1 without an option.
    Integer(i64),
    /// `BYFLOAT`
    Float(LongDouble),
}

impl Increment {
    fn integer(text: &[u8]) -> Result<Self, CommandError> {
        let error = "ERR Increment is not an integer or out of range";
        integer_text(text).map(Self::Integer).ok_or(CommandError::known(error))
    }

    fn float(text: &[u8]) -> Result<Self, CommandError> {
        match LongDouble::parse(text) {
            None => Err(CommandError::known("ERR Increment is not a valid float")),
            Some(by) if by.is_infinite() => {
                Err(CommandError::known("ERR BYFLOAT increment cannot be Infinity"))
            }
            Some(by) => Ok(Self::Float(by)),
        }
    }
}

/// The options as given. What the bounds mean depends on the kind of increment, which may follow
/// them.
struct Request<'a> {
    increment: Option<Increment>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturates: bool,
    lifetime: Lifetime<'a>,
    /// `ENX`
    only_without_expiry: bool,
    /// Whether the key must exist (`XX`), or must not (`NX`).
    must_exist: Option<bool>,
}

impl<'a> Request<'a> {
    fn parse(args: Args<'a>, rules: Rules) -> Result<Self, CommandError> {
        let mut request = Self {
            increment: None,
            lower: None,
            upper: None,
            saturates: false,
            lifetime: Lifetime::Default,
            only_without_expiry: false,
            must_exist: None,
        };
        let mut options = Options::after(args, 2);
        while let Some(option) = options.next() {
            let is_first = request.increment.is_none();
            let has_lifetime = !matches!(request.lifetime, Lifetime::Default);
            if is(option, "BYINT") && is_first {
                request.increment = Some(Increment::integer(options.value()?)?);
            } else if is(option, "BYFLOAT") && is_first {
                request.increment = Some(Increment::float(options.value()?)?);
            } else if is(option, "LBOUND") && request.lower.is_none() {
                request.lower = Some(options.value()?);
            } else if is(option, "UBOUND") && request.upper.is_none() {
                request.upper = Some(options.value()?);
            } else if is(option, "SATURATE") && !request.saturates {
                request.saturates = true;
            } else if is(option, "ENX") && !request.only_without_expiry {
                request.only_without_expiry = true;
            } else if (is(option, "NX") || is(option, "XX"))
                && request.must_exist.is_none()
                && rules.has_options_of_valkey_9_2
            {
                request.must_exist = Some(is(option, "XX"));
            } else if is(option, "PERSIST") && !has_lifetime {
                request.lifetime = Lifetime::Cleared;
            } else if has_lifetime || !request.lifetime.read_expiry(option, &mut options)? {
                return Err(CommandError::SYNTAX);
            }
        }
        match request.lifetime {
            Lifetime::Cleared if request.only_without_expiry => Err(CommandError::SYNTAX),
            Lifetime::Default if request.only_without_expiry => {
                Err(CommandError::known("ERR ENX flag requires an expiration"))
            }
            _ => Ok(request),
        }
    }

    /// Whether NX or XX rules out a key with this record.
    fn declines(&self, before: Option<&Record>) -> bool {
        self.must_exist == Some(before.is_none())
    }
}

/// A number of either kind that can be counted within bounds.
trait Count: Copy {
    const ZERO: Self;
    const MIN: Self;
    const MAX: Self;
    /// The error for a result whose distance from the old value cannot be told.
    const TOO_FAR: CommandError;

    /// The sum; `None` if it overflows.
    fn plus(self, other: Self) -> Option<Self>;
    /// The difference; `None` if it overflows.
    fn minus(self, other: Self) -> Option<Self>;
    fn order(self, other: Self) -> Ordering;
}

impl Count for i64 {
    const ZERO: Self = 0;
    const MIN: Self = Self::MIN;
    const MAX: Self = Self::MAX;
    const TOO_FAR: CommandError = CommandError::known("ERR applied increment would overflow");

    fn plus(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.checked_sub(other)
    }

    fn order(self, other: Self) -> Ordering {
        self.cmp(&other)
    }
}

impl Count for LongDouble {
    const ZERO: Self = Self::ZERO;
    const MIN: Self = Self::MAX.negated();
    const MAX: Self = Self::MAX;
    const TOO_FAR: CommandError = CommandError::known("ERR applied increment would be Infinity");

    fn plus(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.checked_add(other.negated())
    }

    fn order(self, other: Self) -> Ordering {
        self.compare(other)
    }
}

/// An increment with its bounds.
struct Step<T> {
    by: T,
    lower: T,
    upper: T,
    saturates: bool,
}

/// The new value and the increment that was applied.
struct Counted<T> {
    value: T,
    applied: T,
    /// Whether the value is to be stored.
    stores: bool,
}

impl<T: Count> Counted<T> {
    fn unchanged(value: T) -> Self {
        Self { value, applied: T::ZERO, stores: false }
    }
}

impl<T: Count> Step<T> {
    /// # Errors
    /// `ERR LBOUND can't be greater than UBOUND`, or that of `read`.
    fn new(
        by: T,
        request: &Request<'_>,
        read: impl Fn(&[u8]) -> Option<T>,
        errors: [&'static str; 2],
    ) -> Result<Self, CommandError> {
        let bound = |text: Option<&[u8]>, otherwise, error| match text {
            Some(text) => read(text).ok_or(CommandError::known(error)),
            None => Ok(otherwise),
        };
        let lower = bound(request.lower, T::MIN, errors[0])?;
        let upper = bound(request.upper, T::MAX, errors[1])?;
        if lower.order(upper).is_gt() {
            return Err(CommandError::known("ERR LBOUND can't be greater than UBOUND"));
        }
        Ok(Self { by, lower, upper, saturates: request.saturates })
    }

    /// Adds the increment. A sum outside the bounds becomes the bound with SATURATE; without it
    /// nothing is added.
    fn take(&self, before: T) -> Result<Counted<T>, CommandError> {
        let bound = match before.plus(self.by) {
            Some(sum) if sum.order(self.upper).is_gt() => self.upper,
            Some(sum) if sum.order(self.lower).is_lt() => self.lower,
            Some(value) => return Ok(Counted { value, applied: self.by, stores: true }),
            None if self.by.order(T::ZERO).is_lt() => self.lower,
            None => self.upper,
        };
        if !self.saturates {
            return Ok(Counted::unchanged(before));
        }
        let applied = bound.minus(before).ok_or(T::TOO_FAR)?;
        Ok(Counted { value: bound, applied, stores: true })
    }
}

fn count_integer(
    request: &Request<'_>,
    by: i64,
    before: Option<&Record>,
) -> Result<Counted<i64>, CommandError> {
    let errors = [
        "ERR LBOUND is not an integer or out of range",
        "ERR UBOUND is not an integer or out of range",
    ];
    let step = Step::new(by, request, integer_text, errors)?;
    let value = match before {
        Some(record) => match record.value() {
            Value::Integer(number) => number,
            _ => integer_text(string_bytes(record, &mut itoa::Buffer::new())?)
                .ok_or(CommandError::NOT_AN_INTEGER)?,
        },
        None => 0,
    };
    if request.declines(before) { Ok(Counted::unchanged(value)) } else { step.take(value) }
}

fn count_float(
    request: &Request<'_>,
    by: LongDouble,
    before: Option<&Record>,
    rules: Rules,
) -> Result<Counted<LongDouble>, CommandError> {
    let errors = ["ERR LBOUND is not a valid float", "ERR UBOUND is not a valid float"];
    let step = Step::new(by, request, LongDouble::parse, errors)?;
    let is_declined = request.declines(before);
    let before = match before {
        Some(record) => LongDouble::parse(string_bytes(record, &mut itoa::Buffer::new())?)
            .ok_or(CommandError::NOT_A_FLOAT)?,
        None => LongDouble::ZERO,
    };
    if before.is_infinite() {
        return Err(CommandError::known("ERR value cannot be Infinity"));
    }
    if is_declined {
        return Ok(Counted::unchanged(before));
    }
    let mut counted = step.take(before)?;
    // A script in an old entry may have stored the reply.
    if rules.increx_reports_rounded_increment {
        counted.applied = counted.value.minus(before).unwrap_or(counted.applied);
    }
    Ok(counted)
}

/// `INCREX key [BYINT increment | BYFLOAT increment] [LBOUND bound] [UBOUND bound] [SATURATE] [EX s
/// | PX ms | EXAT t | PXAT t | PERSIST] [ENX] [NX | XX]`: the new value and the increment that was applied.
/// O(1).
///
/// If NX or XX fails, or the sum is outside the bounds and SATURATE is missing, the key and its expiry
/// stay as they are, and the reply is the old value and 0. An expiry in the past deletes the key.
fn increx(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let key = args[1];
    let request = Request::parse(args, view.context().rules())?;
    let until = match request.lifetime {
        Lifetime::Until(expiry) => {
            Some(expiry.resolve(view.now(), view.date_offset(), "increx")?)
        }
        _ => None,
    };
    let before = view.uncounted(|view| view.get(key));
    let expired_at = before.and_then(Record::expires_at);
    let until = until.filter(|_| !request.only_without_expiry || expired_at.is_none());
    let expires_at = match request.lifetime {
        Lifetime::Cleared => None,
        _ => until.or(expired_at),
    };
    let is_past = expires_at.is_some_and(|at| at <= view.now());
    let (stores, event, reply) = match request.increment.unwrap_or(Increment::Integer(1)) {
        Increment::Float(by) => {
            let counted = count_float(&request, by, before, view.context().rules())?;
            let value = counted.value.to_text();
            if counted.stores && !is_past {
                view.set_string(key, StringValue::Text(value.as_bytes()), expires_at, effects);
            }
            let applied = counted.applied.to_text();
            let reply = vec![Reply::Decimal(value.into()), Reply::Decimal(applied.into())];
            (counted.stores, "incrbyfloat", reply)
        }
        Increment::Integer(by) => {
            let counted = count_integer(&request, by, before)?;
            if counted.stores && !is_past {
                view.set_string(key, StringValue::Integer(counted.value), expires_at, effects);
            }
            let reply = vec![Reply::Integer(counted.value), Reply::Integer(counted.applied)];
            (counted.stores, "incrby", reply)
        }
    };
    let db = view.db();
    if stores && is_past {
        if view.remove(key, effects) {
            effects.changed(1);
            effects.event(EventClass::GENERIC, "del", db, key);
        }
    } else if stores {
        effects.changed(1);
        effects.event(EventClass::STRING, event, db, key);
        if until.is_some() {
            effects.event(EventClass::GENERIC, "expire", db, key);
        } else if expires_at.is_none() && expired_at.is_some() {
            effects.event(EventClass::GENERIC, "persist", db, key);
        }
    }
    Ok(Reply::Array(reply))
}

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::write("increx", -2, Group::String, increx)
    .keys(&[KeySpec::one(1, Access::Update)])
    .flags(Flags::DENYOOM.with(Flags::FAST))
    .doc(
        "8.8.0",
        "O(1)",
        "key [BYFLOAT increment-float | BYINT increment] [LBOUND lowerbound] [UBOUND upperbound] [SATURATE] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] [ENX] [NX | XX]",
        "Increments the numeric value of a key by a number and sets its expiration time. Uses 0 as initial value if the key doesn't exist.",
    )
    .differs("Not in Redis 7.2; as Redis 8.8. Has NX and XX, as Valkey 9.2.")];

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::testing::Bench;

    /// Integers, many of them near the limits of their type.
    fn edge() -> impl Strategy<Value = i64> {
        prop_oneof![any::<i64>(), -3i64..3, i64::MAX - 3..=i64::MAX, i64::MIN..=i64::MIN + 3]
    }

    proptest! {
        #[test]
        fn every_integer_is_counted_exactly(
            (before, by, lower, upper) in (edge(), edge(), edge(), edge()),
            saturates in any::<bool>())
        {
            let (lower, upper) = (lower.min(upper), lower.max(upper));
            let sum = i128::from(before) + i128::from(by);
            let bound = if sum > i128::from(upper) { upper } else { lower };
            let expected = if (i128::from(lower)..=i128::from(upper)).contains(&sum) {
                format!("[{sum} {by}]")
            } else if !saturates {
                format!("[{before} 0]")
            } else {
                bound.checked_sub(before).map_or(
                    "-ERR applied increment would overflow".to_owned(),
                    |applied| format!("[{bound} {applied}]"),
                )
            };
            let option = if saturates { " SATURATE" } else { "" };
            let mut bench = Bench::new();
            bench.show(&format!("SET k {before}"));
            let line = format!("INCREX k BYINT {by} LBOUND {lower} UBOUND {upper}{option}");
            prop_assert_eq!(bench.show(&line), expected);
        }
    }

    #[test]
    fn integers_stay_within_their_bounds() {
        Bench::new().check(&[
            ("INCREX k", "[1 1]"),
            ("INCREX k BYINT 9", "[10 9]"),
            ("INCREX k BYINT 5 UBOUND 12", "[10 0]"),
            ("INCREX k BYINT 5 UBOUND 12 SATURATE", "[12 2]"),
            ("INCREX k BYINT 5 UBOUND 5 SATURATE", "[5 -7]"),
            ("INCREX k LBOUND 20", "[5 0]"),
            ("INCREX new UBOUND 0", "[0 0]"),
            ("EXISTS new", "0"),
            ("INCREX new UBOUND 0 SATURATE", "[0 0]"),
            ("EXISTS new", "1"),
            ("SET k 9223372036854775800", "OK"),
            ("INCREX k BYINT 9223372036854775800", "[9223372036854775800 0]"),
            ("INCREX k BYINT 10 SATURATE", "[9223372036854775807 7]"),
            (
                "INCREX k BYINT -5 UBOUND -9223372036854775808 SATURATE",
                "-ERR applied increment would overflow",
            ),
            ("SET k -9223372036854775808", "OK"),
            ("INCREX k BYINT -1 SATURATE", "[-9223372036854775808 0]"),
        ]);
    }

    #[test]
    fn floats_stay_within_their_bounds() {
        Bench::new().check(&[
            ("INCREX k BYFLOAT 0.1", "[\"0.1\" \"0.1\"]"),
            ("INCREX k BYFLOAT 0.2", "[\"0.3\" \"0.2\"]"),
            ("SET k 10", "OK"),
            ("INCREX k BYFLOAT 5.5 UBOUND 12.5", "[\"10\" \"0\"]"),
            ("INCREX k BYFLOAT 5.5 UBOUND 12.5 SATURATE", "[\"12.5\" \"2.5\"]"),
            ("INCREX k BYFLOAT -100 LBOUND -inf", "[\"-87.5\" \"-100\"]"),
            ("INCREX k", "-ERR value is not an integer or out of range"),
            ("INCREX k BYFLOAT inf", "-ERR BYFLOAT increment cannot be Infinity"),
            (
                "INCREX k BYFLOAT 1 LBOUND inf UBOUND inf SATURATE",
                "-ERR applied increment would be Infinity",
            ),
            ("GET k", "\"-87.5\""),
        ]);
    }

    #[test]
    fn the_expiry_follows_the_options() {
        Bench::new().check(&[
            ("INCREX k EX 60 ENX", "[1 1]"),
            ("PTTL k", "60000"),
            ("INCREX k EX 10 ENX", "[2 1]"),
            ("PTTL k", "60000"),
            ("INCREX k", "[3 1]"),
            ("PTTL k", "60000"),
            ("INCREX k UBOUND 3 PERSIST", "[3 0]"),
            ("PTTL k", "60000"),
            ("INCREX k PERSIST", "[4 1]"),
            ("PTTL k", "-1"),
            ("INCREX k EXAT 1", "[5 1]"),
            ("EXISTS k", "0"),
        ]);
    }

    #[test]
    fn bad_options_change_nothing() {
        Bench::new().check(&[
            ("INCREX k FOO", "-ERR syntax error"),
            ("INCREX k BYINT 1 BYFLOAT 1", "-ERR syntax error"),
            ("INCREX k PERSIST EX 1", "-ERR syntax error"),
            ("INCREX k PERSIST ENX", "-ERR syntax error"),
            ("INCREX k ENX", "-ERR ENX flag requires an expiration"),
            ("INCREX k EX 0", "-ERR invalid expire time in 'increx' command"),
            ("INCREX k BYINT 1.5", "-ERR Increment is not an integer or out of range"),
            ("INCREX k BYFLOAT x", "-ERR Increment is not a valid float"),
            ("INCREX k LBOUND 1.5", "-ERR LBOUND is not an integer or out of range"),
            ("INCREX k LBOUND 2 UBOUND 1", "-ERR LBOUND can't be greater than UBOUND"),
            ("INCREX k BYFLOAT 1 UBOUND -inf", "-ERR LBOUND can't be greater than UBOUND"),
            ("EXISTS k", "0"),
        ]);
    }
}
