//! Warnings about connections between members, each logged at most once a minute.
//!
//! Members retry several times a second, so a lasting fault would otherwise fill the log.

use std::collections::HashMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The same text is not logged again within this time.
const REPEAT_AFTER: Duration = Duration::from_secs(60);
/// Maximum number of texts remembered, because strangers can cause any number of them.
const TEXTS_MAX: usize = 100;

static LOGGED: Mutex<Option<HashMap<String, Instant>>> = Mutex::new(None);

/// Whether to log a text at `now`: not if it was logged recently, or if too many others were.
fn is_due(told: &mut HashMap<String, Instant>, text: &str, now: Instant) -> bool {
    told.retain(|_, at| now.duration_since(*at) < REPEAT_AFTER);
    if told.contains_key(text) || told.len() >= TEXTS_MAX {
        return false;
    }
    told.insert(text.to_owned(), now);
    true
}

/// Logs a warning, unless it was logged within the last minute.
pub fn warn(text: String) {
    warn_about(&text, &text);
}

/// Logs a warning, unless one with this topic was logged within the last minute.
pub fn warn_about(topic: &str, text: impl Display) {
    let mut told = LOGGED.lock();
    let is_due = is_due(told.get_or_insert_default(), topic, Instant::now());
    drop(told);
    if is_due {
        tracing::warn!("{text}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_said_once_a_minute() {
        let (mut told, start) = (HashMap::new(), Instant::now());
        assert!(is_due(&mut told, "a", start));
        assert!(!is_due(&mut told, "a", start + REPEAT_AFTER / 2));
        assert!(is_due(&mut told, "b", start + REPEAT_AFTER / 2));
        assert!(is_due(&mut told, "a", start + REPEAT_AFTER));
        for number in 0..2 * TEXTS_MAX {
            is_due(&mut told, &number.to_string(), start + REPEAT_AFTER);
        }
        assert!(told.len() <= TEXTS_MAX);
    }
}
