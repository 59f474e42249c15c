//! When a lease ends, as all tasks that share it see it.

use std::time::Duration;

use tokio::sync::watch;

use crate::base::clock::{BootInstant, sleep_until};

/// When a lease ends.
///
/// Invariant: the clock is read while the watch channel is locked, both by readers and when the
/// deadline changes. So once a task has seen the lease end, nothing revives it.
#[derive(Clone, Copy)]
pub(crate) struct Term {
    deadline: BootInstant,
    /// Whether it ended before its deadline: released, or denied by too many nodes.
    ended: bool,
}

impl Term {
    pub(crate) fn until(deadline: BootInstant) -> Self {
        Self { deadline, ended: false }
    }

    /// How long the lease still lasts; zero if it has ended.
    pub(crate) fn left(&self) -> Duration {
        if self.ended {
            return Duration::ZERO;
        }
        self.deadline.since(BootInstant::now())
    }

    /// Moves the deadline to `deadline` if that is later. Returns whether the lease had not ended.
    pub(crate) fn prolong(term: &watch::Sender<Self>, deadline: BootInstant) -> bool {
        term.send_if_modified(|term| {
            let held = !term.left().is_zero();
            if held {
                term.deadline = term.deadline.max(deadline);
            }
            held
        })
    }

    /// Moves the deadline to `deadline` if that is earlier.
    pub(crate) fn shorten(term: &watch::Sender<Self>, deadline: BootInstant) {
        term.send_modify(|term| term.deadline = term.deadline.min(deadline));
    }

    /// Ends the lease. Returns whether it was not ended before; its deadline may have passed.
    pub(crate) fn end(term: &watch::Sender<Self>) -> bool {
        term.send_if_modified(|term| !std::mem::replace(&mut term.ended, true))
    }
}

/// Completes when at most `margin` is left of the lease.
pub(crate) async fn ending(mut term: watch::Receiver<Term>, margin: Duration) {
    loop {
        let deadline = {
            let term = term.borrow_and_update();
            if term.left() <= margin {
                return;
            }
            term.deadline.before(margin)
        };
        tokio::select! {
            () = sleep_until(deadline) => {}
            changed = term.changed() => if changed.is_err() {
                // The sender was dropped, which ended the lease.
                return;
            },
        }
    }
}
