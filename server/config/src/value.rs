//! Values of directives; `form` reads and prints them.

use std::borrow::Cow;
use std::sync::Arc;

use super::types::{BufferLimit, EventFlags, SavePoint};

/// Why a value was rejected.
pub type Reason = Cow<'static, str>;

/// The value of a directive.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// yes or no.
    Flag(bool),
    /// A count, a size in bytes or a file mode.
    Number(i128),
    /// A percentage of maxmemory.
    Percent(u8),
    /// The number of an enumeration's word, or the sum of several.
    Word(i64),
    /// Any bytes. A shared slice, because its readers keep clones.
    Text(Arc<[u8]>),
    /// Save points.
    SavePoints(Vec<SavePoint>),
    /// Limits of normal, replica and pub/sub clients.
    BufferLimits([BufferLimit; 3]),
    /// Event classes.
    Events(EventFlags),
    /// Adjustments for primary, replica and child.
    OomScores([i32; 3]),
    /// Addresses, unresolved.
    Addresses(Vec<String>),
    /// Percentiles between 0 and 100.
    Percentiles(Vec<f64>),
    /// Address of a primary, if any.
    HostPort(Option<(String, u16)>),
    /// Glob patterns, none of which needs quotes.
    Patterns(Vec<Vec<u8>>),
}

impl Value {
    /// The bytes of a text; empty for any other type.
    #[must_use]
    pub fn as_text(&self) -> &[u8] {
        match self {
            Self::Text(bytes) => bytes,
            _ => b"",
        }
    }

    /// The value as 64 bits for the atomics of `settings`: signed numbers in two's complement, 0
    /// for values that are not numbers.
    #[must_use]
    pub fn bits(&self) -> u64 {
        match self {
            Self::Flag(yes) => u64::from(*yes),
            // Bounds in the table keep numbers within 64 bits, signed or not.
            Self::Number(n) => *n as u64,
            Self::Word(n) => *n as u64,
            // It is negative, so that it differs from a size.
            Self::Percent(n) => u64::from(*n).wrapping_neg(),
            Self::Events(flags) => u64::from(flags.bits()),
            _ => 0,
        }
    }
}

/// Whether several lines of a directive accumulate or each replaces the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lines {
    /// Replaces the old value: CONFIG SET, or the first line in a file.
    Replace,
    /// Adds to it: a further line in a file.
    AddUp,
}

/// Parses bytes with an optional unit. A number too large for 64 bits becomes the largest, as in
/// Redis.
pub(super) fn size(word: &[u8]) -> Option<i128> {
    let digits = word.iter().take_while(|b| b.is_ascii_digit()).count();
    let (number, unit) = word.split_at(digits);
    let factor: i128 = match unit.to_ascii_lowercase().as_slice() {
        b"" | b"b" => 1,
        b"k" => 1_000,
        b"kb" => 1 << 10,
        b"m" => 1_000_000,
        b"mb" => 1 << 20,
        b"g" => 1_000_000_000,
        b"gb" => 1 << 30,
        _ => return None,
    };
    if digits == 0 {
        return None;
    }
    let most = i128::from(u64::MAX);
    let number = std::str::from_utf8(number).ok()?.parse::<i128>().unwrap_or(most);
    Some(number.saturating_mul(factor).min(most))
}
