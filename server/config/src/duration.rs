//! Durations of Holdfast's own directives: `500ms`, `7d`, `1h30m`, or a bare number in the directive's unit.
//!
//! Values are kept and printed as bare numbers.

use super::value::Reason;

/// The library knows more units, and would read `1M` as a month.
const SUFFIXES: [&str; 7] = ["ms", "s", "m", "min", "h", "d", "w"];

/// What a bare number counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// Milliseconds.
    Milliseconds = 1,
    /// Seconds.
    Seconds = 1000,
}

impl Unit {
    /// Its name in the plural.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Milliseconds => "milliseconds",
            Self::Seconds => "seconds",
        }
    }

    /// The number of these units in a duration.
    pub(super) fn read(self, word: &[u8]) -> Result<i128, Reason> {
        let (text, name) = (String::from_utf8_lossy(word), self.name());
        if let Ok(bare) = text.parse::<i64>() {
            return Ok(bare.into());
        }
        match milliseconds(&text) {
            Some(ms) if ms % self as i128 == 0 => Ok(ms / self as i128),
            Some(_) => Err(format!("argument must be a whole number of {name}").into()),
            None => Err(format!(
                "argument must be a number of {name}, or whole numbers with the units ms, s, m, h, d or w, \
                 as in 90s or 1h30m"
            )
            .into()),
        }
    }
}

fn milliseconds(text: &str) -> Option<i128> {
    let is_known =
        |suffix: &str| suffix != "M" && SUFFIXES.contains(&&*suffix.to_ascii_lowercase());
    let mut suffixes = text.split(|c: char| c.is_ascii_digit()).filter(|it| !it.is_empty());
    if text.is_empty() || !suffixes.all(is_known) {
        return None;
    }
    // The library panics if a sum overflows by exactly one second. The nanosecond rules that out.
    let time = humantime::parse_duration(&format!("1ns {}", text.to_ascii_lowercase())).ok()?;
    time.as_millis().try_into().ok()
}
