//! One acquisition's place in the [`Line`] of a lock on servers without queues.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::net::protocol::{Line, Notice, Subject, Verb};
use crate::redlock::Nodes;
use crate::waiting::bell::Bell;

/// How long each waiter ahead may take to use its turn, beside a few round trips.
const TURN_TIMEOUT: Duration = Duration::from_millis(10);

/// Dropping it leaves the line.
pub(crate) struct Ticket {
    nodes: Arc<Nodes>,
    /// Keeps the subscription alive.
    _bell: Arc<Bell>,
    line: watch::Receiver<Line>,
    key: Subject,
    id: u64,
    /// The node on which the others were told that this client waits.
    announced_on: Option<usize>,
    /// Whether the announcement has come back.
    was_listed: bool,
    /// Number of releases before the latest attempt.
    releases_tried: u64,
}

impl Ticket {
    /// Announces nothing yet. `None` if the system gives no random bytes.
    pub(crate) fn new(nodes: &Arc<Nodes>, key: &Bytes, bell: Arc<Bell>) -> Option<Self> {
        Some(Self {
            nodes: Arc::clone(nodes),
            line: bell.line(),
            _bell: bell,
            key: Subject::Key(key.clone()),
            id: getrandom::u64().ok()?,
            announced_on: None,
            was_listed: false,
            releases_tried: 0,
        })
    }

    /// Whether this client has not joined the line yet, and others come first.
    pub(crate) fn would_overtake(&self) -> bool {
        let line = self.line.borrow();
        self.announced_on.is_none() && (line.waiters() > 0 || line.is_taken())
    }

    /// Records that an attempt begins, so only later releases are a reason for another.
    pub(crate) fn note_attempt(&mut self) {
        self.releases_tried = self.line.borrow().releases();
    }

    /// Joins the line, and waits for a release that the waiters ahead do not use.
    ///
    /// # Cancel safety
    /// Safe to drop. The place is kept.
    pub(crate) async fn turn(&mut self) {
        let mut releases = 0;
        let mut released_at = Instant::now();
        loop {
            let node = self.line.borrow_and_update().node();
            if node != self.announced_on {
                self.announced_on = node;
                self.announce(Notice::Waits(self.id));
            }
            let ahead = {
                let line = self.line.borrow();
                if line.releases() != releases {
                    releases = line.releases();
                    released_at = Instant::now();
                }
                let is_free = releases > self.releases_tried && !line.is_taken();
                let position = line.position(self.id);
                // The line may have listed and forgotten it while its task was making an attempt.
                self.was_listed |= position.is_some() || line.has_forgotten(self.id);
                // A waiter that was taken for dead has waited longest, and would else starve.
                let ahead = position.unwrap_or(if self.was_listed { 0 } else { line.waiters() });
                is_free.then(|| u32::try_from(ahead).unwrap_or(u32::MAX))
            };
            // `_bell` owns the sender, so `changed` cannot fail.
            match ahead {
                None => _ = self.line.changed().await,
                Some(0) => return,
                Some(ahead) => {
                    let due = released_at + (TURN_TIMEOUT + self.nodes.spread()) * ahead;
                    if timeout_at(due, self.line.changed()).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Tells the other waiters that they need not ask.
    pub(crate) fn redeem(mut self) {
        self.announce(Notice::Holds(self.id));
        self.announced_on = None;
    }

    fn announce(&self, notice: Notice) {
        if let Some(node) = self.announced_on {
            let deadline = Instant::now() + self.nodes.timeout();
            self.nodes.tell(node, Verb::Announce(notice), &self.key, deadline, None);
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.announce(Notice::Leaves(self.id));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::net::address::Peers;
    use crate::redlock::NodeTimeout;

    #[tokio::test]
    async fn a_waiter_that_lost_its_place_during_an_attempt_asks_at_the_next_release() {
        let peers = Arc::new(Peers::new(std::iter::empty()));
        let nodes =
            Nodes::new(Vec::new(), peers, NodeTimeout::Adaptive, Vec::new(), Arc::default());
        let mut ticket = Ticket::new(&Arc::new(nodes), &"k".into(), Arc::default()).unwrap();
        let mut line = Line::default();
        [ticket.id, 1, 2, 3].into_iter().for_each(|id| line.note(Notice::Waits(id)));
        for other in [1, 2] {
            line.note(Notice::Holds(other));
            line.note_release();
        }
        let (_sender, heard) = watch::channel(line);
        ticket.line = heard;
        assert!(ticket.turn().now_or_never().is_some(), "it waits behind those that came later");
    }
}
