//! Holds a client's output back from a confirmation on, until the other nodes count the change that it confirms.
//!
//! Only bytes wait: the client's next commands run, and their replies and all messages queue behind the confirmation. One
//! wait is under way at a time. The confirmations that are written meanwhile share the next one.

use std::pin::Pin;
use std::task::Context;

use tokio::task::JoinHandle;

/// The confirmations in a client's output that must not be sent yet. Offsets count from the first unsent byte.
#[derive(Debug, Default)]
pub struct Confirmations {
    /// The offset of the first confirmation of the wait that is under way, and the task that waits.
    awaited: Option<(usize, JoinHandle<()>)>,
    /// The offset of the first confirmation that was written after that wait began.
    next: Option<usize>,
}

impl Confirmations {
    /// Holds the output back from this offset on, where a confirmation is about to be written.
    pub fn hold_from(&mut self, offset: usize) {
        self.next.get_or_insert(offset);
    }

    /// Whether a part of the output must not be sent yet.
    #[inline]
    #[must_use]
    pub fn are_held(&self) -> bool {
        self.awaited.is_some() || self.next.is_some()
    }

    /// How many bytes may be sent now; `None` for all. `context` is woken when that grows.
    ///
    /// `begin_wait` starts a task that ends once all changes so far are counted, unless there is nobody to wait for.
    pub fn poll_sendable_len(
        &mut self,
        context: &mut Context<'_>,
        mut begin_wait: impl FnMut() -> Option<JoinHandle<()>>,
    ) -> Option<usize> {
        loop {
            if let Some((offset, wait)) = &mut self.awaited
                && Pin::new(wait).poll(context).is_pending()
            {
                return Some(*offset);
            }
            self.awaited = None;
            self.awaited = Some((self.next.take()?, begin_wait()?));
        }
    }

    /// Notes that some of the bytes in front of the held ones are sent.
    pub fn note_sent(&mut self, len: usize) {
        let awaited = self.awaited.as_mut().map(|(offset, _)| offset);
        for offset in awaited.into_iter().chain(&mut self.next) {
            *offset -= len;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::sync::oneshot;

    use super::*;
    use crate::task;

    #[tokio::test]
    async fn a_wait_releases_only_the_confirmations_that_came_before_it() {
        let mut context = Context::from_waker(Waker::noop());
        let mut confirmations = Confirmations::default();
        let mut waits = Vec::new();
        let mut poll = |confirmations: &mut Confirmations, waits: &mut Vec<_>| {
            confirmations.poll_sendable_len(&mut context, || {
                let (counted, wait) = oneshot::channel::<()>();
                waits.push(counted);
                Some(task::spawn(async { _ = wait.await }))
            })
        };
        confirmations.hold_from(10);
        confirmations.hold_from(20);
        assert_eq!(poll(&mut confirmations, &mut waits), Some(10));
        confirmations.hold_from(30);
        confirmations.hold_from(40);
        confirmations.note_sent(4);
        assert_eq!(poll(&mut confirmations, &mut waits), Some(6));
        for sendable_len in [Some(26), None] {
            assert_eq!(waits.len(), 1);
            waits.clear();
            tokio::task::yield_now().await;
            assert_eq!(poll(&mut confirmations, &mut waits), sendable_len);
        }
        assert!(waits.is_empty() && !confirmations.are_held());
    }
}
