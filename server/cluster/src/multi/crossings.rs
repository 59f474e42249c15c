//! Counts by prefix the commands of this node's clients that have needed several groups.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// A prefix stays in the table if it has more than this part of all commands (Misra and Gries).
const COUNTED_MAX: usize = 64;
const PREFIX_LEN_MAX: usize = 64;
const SHOWN_MAX: usize = 5;

/// The most frequent prefixes. A count may be too low, and is never too high.
#[derive(Debug, Default)]
pub(crate) struct Crossings(Mutex<BTreeMap<Vec<u8>, u64>>);

impl Crossings {
    /// Counts a command by its first key, up to the first colon.
    pub(crate) fn note(&self, key: &[u8]) {
        let len = key.iter().position(|byte| *byte == b':').map_or(key.len(), |at| at + 1);
        let prefix = &key[..len.min(PREFIX_LEN_MAX)];
        let mut counts = self.0.lock();
        if counts.len() < COUNTED_MAX || counts.contains_key(prefix) {
            *counts.entry(prefix.to_vec()).or_default() += 1;
        } else {
            counts.values_mut().for_each(|count| *count -= 1);
            counts.retain(|_, count| *count > 0);
        }
    }

    /// A few prefixes in printable form with their counts, the greatest first.
    #[must_use]
    pub(crate) fn most(&self) -> Vec<(String, u64)> {
        let counts = self.0.lock();
        // INFO separates its fields by these two.
        let text = |prefix: &[u8]| {
            prefix.escape_ascii().to_string().replace(',', "\\x2c").replace('=', "\\x3d")
        };
        let mut all: Vec<_> = counts.iter().map(|(prefix, count)| (text(prefix), *count)).collect();
        all.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        all.truncate(SHOWN_MAX);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frequent_prefix_shows_among_many_rare_ones() {
        let crossings = Crossings::default();
        for number in 0..10_000 {
            crossings.note(number.to_string().as_bytes());
            crossings.note(format!("a,\r\n:{number}").as_bytes());
        }
        let (prefix, count) = crossings.most().remove(0);
        assert_eq!(prefix, r"a\x2c\r\n:");
        assert!((9_800..=10_000).contains(&count), "{count}");
    }
}
