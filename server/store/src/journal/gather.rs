//! Decides how many clients the writer waits for before its next sync, under `appendfsync always`.
//!
//! Syncs in a row serve few clients each, and take processor time from them. So the writer waits a moment
//! for nearly as many clients as were waiting at the end of the last sync. A lone client never waits.
//!
//! With many clients it can pay to wait longer, for a third of them: the others are then served while the
//! records of these are synced. But that only delays clients that send at a rate of their own. So the
//! writer tries the other way from time to time, and waits for a third only while more gets done by it.

use std::collections::HashSet;
use std::time::{Duration, Instant};

/// Length of one measurement, with or without waiting. It is short, because the machine's speed
/// varies and only the average of many trials shows the gain.
const WINDOW: Duration = Duration::from_millis(25);
/// One of this many windows is a trial of the other way: at first, and once the gain is known.
const TRIAL_EVERY: (u32, u32) = (3, 12);
/// The gain is known after this many trials. It is then a moving average of about as many.
const TRIALS_KNOWN: u32 = 16;
/// Waiting must increase the rate of replies by this factor.
const GAIN_MIN: f64 = 1.03;
/// A result outside these bounds tells of a stalled disk or another load.
const GAIN_BOUNDS: (f64, f64) = (0.8, 1.25);
/// Below this part of the rate of the last trial, the load is another one, and its gain is unknown.
const SAME_LOAD_MIN: f64 = 0.6;
/// Fewer clients would only wait for one another.
const CROWD: usize = 16;
/// The longest wait for a third of the clients.
const PATIENCE: Duration = Duration::from_millis(1);
/// Clients that a sync has released need about this long to come back. The writer waits less for them on
/// a very fast disk, where another sync costs little, and longer on a slow one.
const RETURN: Duration = Duration::from_micros(300);

/// What the writer knows of its clients.
#[derive(Debug)]
pub(super) struct Gather {
    began: Instant,
    /// Number of windows in a row that had a busy crowd, since the last trial.
    windows: u32,
    /// Whether this window is a trial, and how many were made of this load.
    is_trial: bool,
    trials: u32,
    clients: HashSet<u64>,
    replies: u32,
    /// Replies per second in the last window, and in the last trial.
    last_rate: f64,
    trial_rate: f64,
    /// The rate with waiting, divided by that without.
    gain: f64,
    /// A third of the clients, if the writer waits for them in this window.
    group: Option<usize>,
}

impl Gather {
    pub(super) fn new(now: Instant) -> Self {
        let clients = HashSet::new();
        Self {
            began: now,
            windows: 0,
            is_trial: false,
            trials: 0,
            clients,
            replies: 0,
            last_rate: 0.0,
            trial_rate: 0.0,
            gain: 1.0,
            group: None,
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
        let patience = RETURN.clamp(sync_took / 4, sync_took * 2);
        let nearly_all = (waited > 1).then_some((waited - waited / 4, patience));
        self.group.map(|group| (group, PATIENCE)).or(nearly_all)
    }

    fn end_window(&mut self, now: Instant) {
        let rate = f64::from(self.replies) / (now - self.began).as_secs_f64();
        if self.is_trial && rate > 0.0 {
            let gain =
                if self.group.is_some() { rate / self.last_rate } else { self.last_rate / rate };
            self.trials = (self.trials + 1).min(TRIALS_KNOWN);
            let gain = gain.clamp(GAIN_BOUNDS.0, GAIN_BOUNDS.1);
            self.gain += (gain - self.gain) / f64::from(self.trials);
            self.trial_rate = rate;
        } else if self.windows > 0 && rate.max(self.last_rate) < self.trial_rate * SAME_LOAD_MIN {
            (self.gain, self.trials, self.trial_rate) = (1.0, 0, 0.0);
        }
        let clients = self.clients.len();
        let is_busy = clients >= CROWD && rate * 4.0 * PATIENCE.as_secs_f64() >= clients as f64;
        self.windows = if is_busy && !self.is_trial { self.windows + 1 } else { 0 };
        // A trial follows a whole window of the usual way.
        let every = if self.trials < TRIALS_KNOWN { TRIAL_EVERY.0 } else { TRIAL_EVERY.1 };
        self.is_trial = self.windows + 1 >= every;
        let waits = is_busy && (self.gain >= GAIN_MIN) != self.is_trial;
        self.group = waits.then_some(clients / 3);
        (self.began, self.replies, self.last_rate) = (now, 0, rate);
        self.clients.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::hash::BuildHasher;

    use super::*;

    /// Simulates 600 windows. A window has `with` replies if the writer waits in it, else `without`,
    /// and by chance up to `noise` more. Returns the percentage of windows in which it waits.
    fn play(gather: &mut Gather, clients: u64, (without, with): (u64, u64), noise: u64) -> usize {
        let hasher = std::hash::BuildHasherDefault::<std::hash::DefaultHasher>::default();
        let waits = |window: &u32| {
            let replies = if gather.group.is_some() { with } else { without };
            let replies = replies + hasher.hash_one(window) % (noise + 1);
            (0..replies).for_each(|nth| gather.note_reply(nth % clients));
            gather.goal(1, RETURN, gather.began + WINDOW).is_some()
        };
        (0..600).filter(waits).count() / 6
    }

    #[test]
    fn the_writer_waits_only_while_more_gets_done() {
        let mut gather = Gather::new(Instant::now());
        assert!(play(&mut gather, 64, (1000, 1250), 0) > 85);
        assert!(play(&mut gather, 64, (1250, 1000), 0) < 35);
        assert!(play(&mut gather, 64, (1000, 1250), 0) > 50);
        assert!(play(&mut gather, 64, (500, 500), 0) <= 11, "hardly more than the trials");
    }

    #[test]
    fn a_gain_is_found_although_the_speed_varies_by_more() {
        assert!(play(&mut Gather::new(Instant::now()), 64, (800, 890), 400) > 80);
    }

    #[test]
    fn the_writer_never_waits_for_a_third_of_few_or_slow_clients() {
        let mut gather = Gather::new(Instant::now());
        play(&mut gather, 64, (1000, 1250), 0);
        assert_eq!(play(&mut gather, 8, (1000, 1250), 0), 0);
        assert_eq!(play(&mut gather, 1000, (1000, 1250), 0), 0);
    }

    #[test]
    fn it_waits_for_the_clients_of_the_last_sync_as_long_as_another_sync_would_cost() {
        let (mut gather, us) = (Gather::new(Instant::now()), Duration::from_micros);
        let mut goal = |waited, took_us| gather.goal(waited, us(took_us), gather.began);
        assert_eq!(goal(1, 200), None);
        assert_eq!(goal(2, 200), Some((2, RETURN)));
        assert_eq!(goal(8, 20), Some((6, us(40))));
        assert_eq!(goal(8, 8000), Some((6, us(2000))));
    }
}
