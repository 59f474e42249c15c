//! Decides how many clients the writer waits for before its next sync, under `appendfsync always`.
//!
//! On a fast disk, syncs in a row serve few clients each, and take processor time from them. It can pay
//! to wait for half of the clients: one half is then served while the records of the other are synced.
//! But it only delays clients that send at a rate of their own. So the writer tries the other way from
//! time to time, and waits only while more gets done by it.

use std::collections::HashSet;
use std::time::{Duration, Instant};

/// For how long one way is measured.
const WINDOW: Duration = Duration::from_millis(100);
/// One of this many windows is a trial of the other way.
const TRIAL_EVERY: u32 = 12;
/// Waiting must increase the rate of replies by this factor.
const GAIN_MIN: f64 = 1.03;
/// The share of the last trial in the estimate of the gain.
const TRIAL_WEIGHT: f64 = 0.25;
/// A result outside these bounds tells of a stalled disk or another load.
const GAIN_BOUNDS: (f64, f64) = (0.8, 1.25);
/// Below this part of the rate of the last trial, the load is another one, and its gain is unknown.
const SAME_LOAD_MIN: f64 = 0.6;
/// Fewer clients would only wait for one another.
const CROWD: usize = 16;
/// The longest wait for half of the clients.
const PATIENCE: Duration = Duration::from_millis(1);
/// After a sync slower than this, the disk is the limit.
const SLOW_SYNC: Duration = Duration::from_micros(400);

/// What the writer knows of its clients.
#[derive(Debug)]
pub(super) struct Gather {
    began: Instant,
    /// Number of windows in a row that had a busy crowd.
    windows: u32,
    clients: HashSet<u64>,
    replies: u32,
    /// Replies per second in the last window, and in the last trial.
    last_rate: f64,
    trial_rate: f64,
    /// The rate with waiting, divided by that without.
    gain: f64,
    /// Half of the clients, if the writer waits for them in this window.
    half: Option<usize>,
}

impl Gather {
    pub(super) fn new(now: Instant) -> Self {
        let clients = HashSet::new();
        Self {
            began: now,
            windows: 0,
            clients,
            replies: 0,
            last_rate: 0.0,
            trial_rate: 0.0,
            gain: 1.0,
            half: None,
        }
    }

    /// Notes that a sync has let a client reply.
    pub(super) fn note_reply(&mut self, client: u64) {
        self.clients.insert(client);
        self.replies += 1;
    }

    /// How many clients to wait for, and for how long at most. `waited` clients were waiting at the
    /// end of the last sync.
    pub(super) fn goal(
        &mut self,
        waited: usize,
        sync_took: Duration,
        now: Instant,
    ) -> Option<(usize, Duration)> {
        if now - self.began >= WINDOW {
            self.end_window(now);
        }
        // On a slow disk one group of nearly all clients is better than two that take turns.
        let nearly_all = (sync_took > SLOW_SYNC).then(|| (waited - waited / 4, sync_took / 4));
        self.half.map(|half| (half, PATIENCE)).or(nearly_all)
    }

    fn end_window(&mut self, now: Instant) {
        let rate = f64::from(self.replies) / (now - self.began).as_secs_f64();
        if self.is_trial() && rate > 0.0 {
            let gain =
                if self.half.is_some() { rate / self.last_rate } else { self.last_rate / rate };
            self.gain += (gain.clamp(GAIN_BOUNDS.0, GAIN_BOUNDS.1) - self.gain) * TRIAL_WEIGHT;
            self.trial_rate = rate;
        } else if self.windows > 0 && rate.max(self.last_rate) < self.trial_rate * SAME_LOAD_MIN {
            self.gain = 1.0;
        }
        let half = self.clients.len() / 2;
        let is_busy = half >= CROWD / 2 && rate * 2.0 * PATIENCE.as_secs_f64() >= half as f64;
        self.windows = if is_busy { self.windows.wrapping_add(1) } else { 0 };
        self.half = (is_busy && (self.gain >= GAIN_MIN) != self.is_trial()).then_some(half);
        (self.began, self.replies, self.last_rate) = (now, 0, rate);
        self.clients.clear();
    }

    fn is_trial(&self) -> bool {
        // Soon after a load has begun, but after a whole window of it.
        self.windows % TRIAL_EVERY == 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates 120 windows. A window has `with` replies if the writer waits in it, else `without`.
    /// Returns the number of windows in which it waits.
    fn play(gather: &mut Gather, clients: u64, (without, with): (u64, u64)) -> usize {
        let waits = |_: &u32| {
            let replies = if gather.half.is_some() { with } else { without };
            (0..replies).for_each(|nth| gather.note_reply(nth % clients));
            gather.goal(1, SLOW_SYNC / 4, gather.began + WINDOW).is_some()
        };
        (0..120).filter(waits).count()
    }

    #[test]
    fn the_writer_waits_only_while_more_gets_done() {
        let mut gather = Gather::new(Instant::now());
        assert!(play(&mut gather, 64, (4000, 5000)) > 100);
        assert!(play(&mut gather, 64, (5000, 4000)) < 40);
        assert!(play(&mut gather, 64, (4000, 5000)) > 60);
        assert!(play(&mut gather, 64, (2000, 2000)) <= 12, "hardly more than the trials");
    }

    #[test]
    fn few_or_slow_clients_never_wait_on_a_fast_disk() {
        let mut gather = Gather::new(Instant::now());
        play(&mut gather, 64, (4000, 5000));
        assert_eq!(play(&mut gather, 8, (4000, 5000)), 0);
        assert_eq!(play(&mut gather, 1000, (4000, 5000)), 0);
        assert_eq!(gather.goal(8, SLOW_SYNC * 4, gather.began), Some((6, SLOW_SYNC)));
    }
}
