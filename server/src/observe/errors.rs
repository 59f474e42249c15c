//! Error replies by code: INFO errorstats. And the last command that was refused because of the
//! state of the server or its cluster.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{SystemTime, UNIX_EPOCH};

use holdfast_engine::error::CommandError;
use parking_lot::{Mutex, RwLock};

/// Maximum number of codes that are counted separately, because scripts can invent any number of
/// codes.
pub const CODES_MAX: usize = 128;

/// Codes of errors that say that a command was refused, or has an unknown outcome, because of the
/// state of the server or its cluster.
const REFUSALS: [&str; 6] =
    ["CLUSTERDOWN", "MISCONF", "NOREPLICAS", "OOM", "QUARANTINE", "UNKNOWN"];

/// A command that was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// When, in Unix milliseconds.
    pub unix_ms: u64,
    /// The error.
    pub text: String,
}

/// Number of error replies for each code.
#[derive(Debug, Default)]
pub struct ErrorStats {
    codes: RwLock<BTreeMap<Box<str>, AtomicU64>>,
    total: AtomicU64,
    last_refusal: Mutex<Option<Refusal>>,
}

impl ErrorStats {
    /// Counts an error reply, unless it was counted before, as an error of a command that a script
    /// called. Once there are [`CODES_MAX`] codes, new ones count in the total only.
    pub fn record(&self, error: &CommandError) {
        if error.is_counted() {
            return;
        }
        self.total.fetch_add(1, Relaxed);
        let code = error.code();
        if REFUSALS.contains(&code) {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let unix_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
            *self.last_refusal.lock() = Some(Refusal { unix_ms, text: error.text().to_owned() });
        }
        if let Some(count) = self.codes.read().get(code) {
            count.fetch_add(1, Relaxed);
            return;
        }
        let mut codes = self.codes.write();
        if codes.len() < CODES_MAX || codes.contains_key(code) {
            codes.entry(code.into()).or_default().fetch_add(1, Relaxed);
        }
    }

    /// `total_error_replies`
    #[must_use]
    pub fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    /// Error replies with this code.
    #[must_use]
    pub fn count(&self, code: &str) -> u64 {
        self.codes.read().get(code).map_or(0, |count| count.load(Relaxed))
    }

    /// How many commands were refused because of the state of the server or its cluster, and the
    /// last one.
    #[must_use]
    pub fn refusals(&self) -> (u64, Option<Refusal>) {
        let count = REFUSALS.iter().map(|code| self.count(code)).sum();
        (count, self.last_refusal.lock().clone())
    }

    /// The lines of INFO errorstats, without line ends, sorted by code.
    #[must_use]
    pub fn info_lines(&self) -> Vec<String> {
        let codes = self.codes.read();
        let lines = codes.iter().map(|(code, n)| {
            let n = n.load(Relaxed);
            format!("errorstat_{code}:count={n}")
        });
        lines.collect()
    }

    /// Resets all counts, for CONFIG RESETSTAT.
    pub fn reset(&self) {
        self.codes.write().clear();
        self.total.store(0, Relaxed);
        *self.last_refusal.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_counted_by_code() {
        let stats = ErrorStats::default();
        stats.record(&CommandError::SYNTAX);
        stats.record(&CommandError::NOT_AN_INTEGER);
        stats.record(&CommandError::WRONG_TYPE);
        assert_eq!(stats.info_lines(), ["errorstat_ERR:count=2", "errorstat_WRONGTYPE:count=1"]);
        assert_eq!(stats.total(), 3);
        stats.record(&CommandError::SYNTAX.counted());
        assert_eq!(stats.total(), 3);
        assert_eq!(stats.refusals(), (0, None));
        stats.record(&CommandError::OUT_OF_MEMORY);
        let (count, last) = stats.refusals();
        let last = last.expect("a refusal");
        assert_eq!((count, last.text.as_str()), (1, CommandError::OUT_OF_MEMORY.text()));
        for n in 0..1_000 {
            stats.record(&CommandError::new(format!("MADEUP{n} by a script")));
        }
        assert_eq!(stats.info_lines().len(), CODES_MAX);
        assert_eq!(stats.total(), 1_004);
        stats.reset();
        assert!(stats.info_lines().is_empty() && stats.total() == 0);
        assert_eq!(stats.refusals(), (0, None));
    }
}
