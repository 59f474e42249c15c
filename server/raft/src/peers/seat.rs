//! Whether this process may act in the name of the member whose files it has. The files may be a copy.
//!
//! Invariant: between [`Seat::question`] and [`Seat::confirm`], the process connects to others only to ask who has the seat.
//! It answers the members that call it, because only the member itself gets their calls.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

/// A process's claim to be its member. A node that founds or joins a cluster has it from the start.
#[derive(Debug, Default)]
pub struct Seat {
    is_unconfirmed: AtomicBool,
    /// A watch channel would wake its waiters in a random order, which a simulation cannot replay.
    confirmation: Notify,
    times: Mutex<Times>,
    /// Why this process must end.
    loss: OnceLock<String>,
}

#[derive(Debug, Default)]
struct Times {
    /// When another member last called this process.
    called: Option<Instant>,
    /// Until when this process waits for the answer of a member that it has reached.
    answer_due: Option<Instant>,
}

impl Seat {
    fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock()
    }

    /// Holds back the connections of a process that starts from a member's files.
    pub fn question(&self) {
        self.is_unconfirmed.store(true, SeqCst);
    }

    /// Lets this process act as the member, unless it has lost the seat.
    pub fn confirm(&self) {
        if self.is_unconfirmed.swap(false, SeqCst) {
            self.confirmation.notify_waiters();
        }
    }

    /// Whether this process must not act as the member.
    pub fn is_in_question(&self) -> bool {
        self.is_unconfirmed.load(SeqCst) || self.loss().is_some()
    }

    /// Waits until this process may act as the member.
    pub async fn confirmed(&self) {
        loop {
            let confirmation = self.confirmation.notified();
            if !self.is_in_question() {
                return;
            }
            confirmation.await;
        }
    }

    /// Notes that another member has found this process at the member's address.
    pub fn note_call(&self) {
        self.times().called = Some(Instant::now());
        self.confirm();
    }

    /// Whether another member has done so since that time.
    pub fn was_called_since(&self, since: Instant) -> bool {
        self.times().called >= Some(since)
    }

    /// Notes that a member was reached, and will have told by this time who has the seat.
    pub fn expect_answer(&self, due: Instant) {
        self.times().answer_due = Some(due);
    }

    /// Whether only the wait for such an answer keeps this process from the other members.
    pub fn awaits_answer(&self) -> bool {
        self.is_in_question() && self.times().answer_due > Some(Instant::now())
    }

    /// Gives the seat up for good. `why` is a text for the operator.
    pub fn lose(&self, why: String) {
        let _ = self.loss.set(why);
    }

    /// Why this process must end, if it must.
    pub fn loss(&self) -> Option<&str> {
        self.loss.get().map(String::as_str)
    }
}
