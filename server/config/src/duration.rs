//! Durations of Holdfast's own directives: `500ms`, `7d`, `1h30m`, or a bare number in the directive's unit.
//!
//! Values are kept and printed as bare numbers.

use super::value::Reason;

const SUFFIXES_MS: [(&str, i128); 7] = [
    ("ms", 1),
    ("s", 1000),
    ("m", 60_000),
    ("min", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
    ("w", 604_800_000),
];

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

fn milliseconds(mut text: &str) -> Option<i128> {
    let mut sum = 0;
    loop {
        let (number, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
        let (suffix, rest) =
            rest.split_at(rest.find(|c: char| c.is_ascii_digit()).unwrap_or(rest.len()));
        // `M` may be meant as months.
        let (_, ms) = SUFFIXES_MS
            .iter()
            .find(|(known, _)| suffix != "M" && known.eq_ignore_ascii_case(suffix))?;
        sum += i128::from(number.parse::<u64>().ok()?) * ms;
        if rest.is_empty() {
            return Some(sum);
        }
        text = rest;
    }
}
