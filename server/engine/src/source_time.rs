//! The time at which a replica runs a command of its source.
//!
//! The source deletes a key that has expired, and sends a DEL for it. So every key that a replica
//! still stores was alive when the source ran the command, however late the command arrives.
//! Invariant: a command of the source never finds one of its keys expired.

use crate::command::Group;
use crate::engine::Engine;
use crate::time::UnixMillis;
use crate::transaction::Step;

/// How a source sends the times at which keys expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceTime {
    /// As points in time. It ran the commands after this one, so their expiries are later.
    After(UnixMillis),
    /// As its clients have sent them, often counted from now. Redis 5 and 6 do so.
    Relative,
}

impl Engine {
    /// The time at which to run a command or transaction of the source: `now`, or earlier.
    #[must_use]
    pub fn time_for(&self, steps: &[Step<'_>], source: SourceTime, now: UnixMillis) -> UnixMillis {
        // Commands on streams set no expiry, and store when entries were delivered.
        let stores_times = steps.iter().all(|step| step.row.group == Group::Stream);
        let mut at = match source {
            SourceTime::After(earliest) if !stores_times => earliest.min(now),
            _ => now,
        };
        for Step { row, args, db } in steps {
            // A command whose keys cannot be found fails when it runs.
            let _ = row.each_key(args, |index, _| {
                if let Some(expiry) = self.keyspace().stored_expiry(*db, args[index]) {
                    at = at.min(UnixMillis(expiry.0.saturating_sub(1)));
                }
            });
        }
        at
    }
}
