//! Turns for clients that keep asking for a lock without a lasting place in its queue.
//!
//! A release hands a lock to the next waiter at once, so a client that polls with SET NX would never find it free.
//! The pollers of a lock therefore count as one waiter. At its turn, the lock stays free until their next attempt.
//! Times are monotonic microseconds.

use std::collections::BTreeMap;

use crate::waiter::Key;

/// A client that does not ask for this long has given up.
const INTERVAL_MAX_US: i64 = 3_000_000;
/// Added to a turn, for the delays of a poller's machine.
const JITTER_US: i64 = 50_000;
/// Most locks with pollers, and most owners with timeouts, that are remembered.
const REMEMBERED_MAX: usize = 10_000;

/// The failed attempts at a lock.
#[derive(Debug)]
struct Attempts {
    first_us: i64,
    last_us: i64,
    longest_interval_us: i64,
    /// Set once the turn has begun.
    turn_end_us: Option<i64>,
}

impl Attempts {
    fn is_over(&self, now_us: i64) -> bool {
        now_us >= self.turn_end_us.unwrap_or(self.last_us + INTERVAL_MAX_US)
    }
}

/// The waits of one owner for a lock, which have ended without it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timeouts {
    pub(crate) first_wait_us: i64,
    last_us: i64,
    count: u32,
}

impl Timeouts {
    /// Since when the owner counts as waiting. One timeout does not yet show that it keeps asking.
    pub(crate) fn waiting_since_us(self) -> Option<i64> {
        (self.count > 1).then_some(self.first_wait_us)
    }

    /// Those after one more wait.
    pub(crate) fn after(earlier: Option<Self>, since_us: i64, now_us: i64) -> Self {
        let first = Self { first_wait_us: since_us, last_us: now_us, count: 1 };
        earlier.map_or(first, |earlier| Self {
            last_us: now_us,
            count: earlier.count.saturating_add(1),
            ..earlier
        })
    }

    fn is_over(&self, now_us: i64) -> bool {
        now_us >= self.last_us + INTERVAL_MAX_US
    }
}

/// Who has recently asked for which lock in vain.
#[derive(Debug, Default)]
pub(crate) struct Polls {
    attempts: BTreeMap<Key, Attempts>,
    /// By lock and owner.
    timeouts: BTreeMap<(Key, Vec<u8>), Timeouts>,
    /// Number of waits that have ended without the lock, and that their owners have not resumed.
    pub(crate) given_up: u64,
}

impl Polls {
    /// Whether any lock has pollers.
    pub(crate) fn any(&self) -> bool {
        !self.attempts.is_empty()
    }

    pub(crate) fn has(&self, key: &Key) -> bool {
        self.attempts.contains_key(key)
    }

    pub(crate) fn note_failure(&mut self, key: Key, now_us: i64) {
        if let Some(attempts) =
            self.attempts.get_mut(&key).filter(|attempts| !attempts.is_over(now_us))
        {
            attempts.longest_interval_us =
                attempts.longest_interval_us.max(now_us - attempts.last_us);
            attempts.last_us = now_us;
        } else if self.attempts.len() < REMEMBERED_MAX {
            let first = Attempts {
                first_us: now_us,
                last_us: now_us,
                longest_interval_us: 0,
                turn_end_us: None,
            };
            self.attempts.insert(key, first);
        }
    }

    pub(crate) fn note_success(&mut self, key: &Key) {
        self.attempts.remove(key);
    }

    /// Begins the pollers' turn at an available lock, if it has come. Returns how long it still lasts.
    pub(crate) fn turn_us(
        &mut self,
        key: &Key,
        first_waiter_us: Option<i64>,
        now_us: i64,
    ) -> Option<i64> {
        let attempts = self.attempts.get_mut(key).filter(|attempts| !attempts.is_over(now_us))?;
        let len_us = attempts.longest_interval_us * 3 / 2 + JITTER_US;
        let end_us = attempts.last_us + len_us;
        // So the lock is idle for at most a third of the time, even if no turn is used.
        let is_earned = attempts.last_us - attempts.first_us >= 2 * len_us;
        let is_next = first_waiter_us.is_none_or(|since_us| attempts.first_us < since_us);
        if is_earned && is_next && end_us > now_us {
            attempts.turn_end_us.get_or_insert(end_us);
        }
        Some(attempts.turn_end_us? - now_us)
    }

    pub(crate) fn note_timeouts(&mut self, key: Key, owner: Vec<u8>, timeouts: Timeouts) {
        if self.timeouts.len() < REMEMBERED_MAX {
            self.timeouts.insert((key, owner), timeouts);
        } else {
            self.given_up += 1;
        }
    }

    pub(crate) fn take_timeouts(
        &mut self,
        key: &Key,
        owner: &[u8],
        now_us: i64,
    ) -> Option<Timeouts> {
        if self.timeouts.is_empty() {
            return None;
        }
        let timeouts = self.timeouts.remove(&(key.clone(), owner.to_vec()))?;
        if timeouts.is_over(now_us) {
            self.given_up += 1;
            return None;
        }
        Some(timeouts)
    }

    /// Forgets the clients that have given up.
    pub(crate) fn sweep(&mut self, now_us: i64) {
        self.attempts.retain(|_, attempts| !attempts.is_over(now_us));
        let over = self.timeouts.extract_if(.., |_, timeouts| timeouts.is_over(now_us));
        self.given_up += over.count() as u64;
    }
}
