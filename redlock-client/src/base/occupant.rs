//! What a lock says about its holder, and what a caller who is refused learns of that.

use std::fmt;
use std::time::Duration;

/// Most characters of a description that an error shows.
const SHOWN_CHARS_MAX: usize = 256;

/// What the nodes tell about the owner who has kept a caller out. It may be out of date.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Occupant {
    /// Its [description](crate::Lock::describe), by default `host:pid`. Redis and Valkey store none.
    pub description: Option<String>,
    /// How long it holds the lock without another renewal.
    pub remaining: Option<Duration>,
}

/// A space and a remark in parentheses, or nothing if nothing is known.
impl fmt::Display for Occupant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut facts = Vec::new();
        if let Some(description) = &self.description {
            let shown: String = description.chars().take(SHOWN_CHARS_MAX).collect();
            facts.push(format!("{shown:?}"));
        }
        if let Some(remaining) = self.remaining {
            facts.push(format!("for another {:.3} s unless it renews", remaining.as_secs_f64()));
        }
        if facts.is_empty() { Ok(()) } else { write!(f, " ({})", facts.join(", ")) }
    }
}

/// The default description of a holder: `host:pid`.
pub(crate) fn this_process() -> String {
    #[cfg(unix)]
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    #[cfg(windows)]
    let host = std::env::var("COMPUTERNAME").unwrap_or_default();
    format!("{host}:{}", std::process::id())
}
