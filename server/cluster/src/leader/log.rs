//! What a leader asks of the log that takes the records of its tenure, and commits them.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::admission::LogRoom;
use crate::entry::outcome::Refusal;

/// Ends once a majority has followed the leader after this was first polled.
pub(crate) type Confirmation = BoxFuture<'static, Result<(), Refusal>>;

/// A replica's log. Unit tests have one in memory.
pub(crate) trait Log: Send + Sync {
    /// What it can take now.
    fn room(&self) -> Result<LogRoom, Refusal>;

    /// Makes sure that this node still leads in that term.
    fn confirm(self: Arc<Self>, term: u64) -> Confirmation;

    /// Whether a record is known to be committed, although a snapshot has replaced its part of the log.
    fn has_survived(&self, term: u64, record: u64) -> BoxFuture<'_, bool>;
}
