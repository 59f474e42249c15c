//! Moments, as operators read and type them.

use std::fmt;
use std::str::FromStr;

use chrono::{DateTime, SecondsFormat};
use serde::{Deserialize, Serialize};

use crate::error::Error;

/// Milliseconds since 1970, by the clock of the server or cluster that is backed up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Time(pub i64);

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match DateTime::from_timestamp_millis(self.0) {
            Some(time) => f.write_str(&time.to_rfc3339_opts(SecondsFormat::Millis, true)),
            None => write!(f, "{} ms", self.0),
        }
    }
}

impl FromStr for Time {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        DateTime::parse_from_rfc3339(text.trim()).map(|time| Self(time.timestamp_millis())).map_err(|_| {
            Error::Refused(format!(
                "'{}' is no time: write it with seconds and a zone, as in 2026-03-01T14:30:00Z or \
                 2026-03-01T15:30:00.250+01:00",
                text.escape_debug()
            ))
        })
    }
}
