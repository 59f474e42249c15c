//! Closes clients to free memory: the largest ones by `maxmemory-clients`, and listeners that have stopped reading.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_alloc::buffers::{Buffer, MESSAGES_BYTES_MAX};
use tokio::time::Instant;

use super::state::{Connection, End, Progress, Stall};
use crate::node::Node;
use crate::observe::Counter;
use crate::session::Client;
use crate::session::outbox::BACKLOG_LEN_MIN;

/// With more unread messages than this, they are about to cost keys. No listener is closed before, because one that works
/// through what it has read looks like one that has stopped.
const HARMLESS_BYTES_MAX: u64 = MESSAGES_BYTES_MAX / 2;
/// From then on, a listener that has taken no byte for this long counts as stopped.
const STALL_TIME: Duration = Duration::from_secs(1);
/// How often the system is asked how far a listener has read.
const LOOK_EVERY: Duration = Duration::from_millis(100);

impl Connection {
    /// Ends the connection of a listener that has stopped reading, if the unread messages are about to cost keys.
    pub(super) fn check_listener(&mut self) -> Result<(), End> {
        let client = &self.session.client;
        if self.output.len() <= BACKLOG_LEN_MIN || !self.session.is_listener() {
            return Ok(());
        }
        let Some(limit) = self.node.memory_limit() else { return Ok(()) };
        let now = Instant::now();
        if self.stall.as_ref().is_some_and(|stall| now < stall.looked + LOOK_EVERY) {
            return Ok(());
        }
        let progress = Progress {
            sent_len: self.output.sent_len(),
            unacknowledged_len: self.stream.unacknowledged_len(),
            last_used_us: client.shown.last_used_us.load(Relaxed),
        };
        let stall = self.stall.take().filter(|stall| stall.progress == progress);
        let since = stall.map_or(now, |stall| stall.since);
        self.stall = Some(Box::new(Stall { progress, since, looked: now }));
        let messages = Buffer::Messages.bytes();
        if now < since + STALL_TIME
            || messages <= HARMLESS_BYTES_MAX
            || holdfast_alloc::counted_memory() + messages <= limit.bytes
            || client.shown.no_evict.load(Relaxed)
        {
            return Ok(());
        }
        tracing::warn!(
            client = client.id,
            "client closed: it does not read its messages, and 'maxmemory' has no room for them"
        );
        self.node.observe.stats.count(Counter::EvictedClients);
        Err(End::Gone)
    }
}

/// Enforces `maxmemory-clients` after the buffers of `client` have changed.
#[inline]
pub(crate) fn limit_clients(node: &Node, client: &Client) {
    if let Some(bytes_max) = node.settings.clients_bytes_max() {
        client.recount();
        let count = node.clients.evict(bytes_max);
        node.observe.stats.add(Counter::EvictedClients, count);
    }
}
