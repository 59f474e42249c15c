//! Decides how many threads serve clients.
//!
//! If the threads in use are busy, twice as many are tried for a moment. They stay if clients get much
//! more done than before, or if a command costs no more than before, because clients then wait
//! less. Otherwise the next try is later, and later each time. If the load would fit on fewer
//! threads, one less is used.
//!
//! The last free processor is different, because clients on the same machine and the kernel need it.
//! Only more commands justify a thread there, and from time to time one thread less is tried,
//! because a short trial can err and the load changes.

use std::mem;

/// Above this share of its time a thread is busy.
const BUSY: f64 = 0.8;
/// Below this share of their time, threads could serve their clients with one thread less.
const IDLE: f64 = 0.6;
/// More threads are tried if all were busy for as many rounds.
const BUSY_ROUNDS: u32 = 3;
/// One thread less is used if the load was low for as many rounds.
const IDLE_ROUNDS: u32 = 20;
/// A trial begins with a round that does not count, because clients move in it.
const TRIAL_ROUNDS: u32 = 5;
/// More threads must increase the number of commands by this factor, because each costs time of the
/// machine, and clients wait longer if there are more threads than free processors …
const GAIN_MIN: f64 = 1.2;
/// … or the threads' time per command at most by this one.
const COST_MAX: f64 = 1.03;
/// A thread on the last free processor stays while it increases the commands by this factor.
const GAIN_KEPT_MIN: f64 = 1.15;
/// Rounds between two trials without that thread: at first, and at most.
const DOUBT_ROUNDS: (u32, u32) = (4, 100);
/// Rounds between a trial that did not pay and the next: at first, and at most.
const PAUSE_ROUNDS: (u32, u32) = (50, 1200);

/// Sums since the start.
#[derive(Debug, Clone, Default)]
pub(super) struct Load {
    pub(super) now_us: u64,
    /// Commands that were run.
    pub(super) commands: u64,
    /// For how long each thread was busy.
    pub(super) busy_us: Vec<u64>,
}

/// Another number of threads, on trial.
#[derive(Debug)]
struct Trial {
    /// How many there were before.
    before: usize,
    /// The work of a round before.
    work: Work,
    rounds: u32,
    /// The work of all rounds since.
    sum: Work,
}

/// What the threads did in a round.
#[derive(Debug, Clone, Copy, Default)]
struct Work {
    /// Commands per second.
    rate: f64,
    /// How many threads were busy on average.
    busy: f64,
}

impl Work {
    fn add(&mut self, other: Self) {
        self.rate += other.rate;
        self.busy += other.busy;
    }

    /// Whether a command costs no more in `self`, the work of more threads, than in `before`.
    fn is_as_cheap_as(self, before: Self) -> bool {
        self.busy * before.rate <= before.busy * self.rate * COST_MAX
    }

    fn share(self, rounds: u32) -> Self {
        let rounds = f64::from(rounds);
        Self { rate: self.rate / rounds, busy: self.busy / rounds }
    }
}

/// The state between two rounds.
#[derive(Debug)]
pub(super) struct Balance {
    used: usize,
    last: Load,
    /// The work of the last rounds.
    recent: [Work; BUSY_ROUNDS as usize],
    busy_rounds: u32,
    idle_rounds: u32,
    trial: Option<Trial>,
    /// Rounds until the next trial, and the length of the next pause.
    pause: (u32, u32),
    /// The same for trials of one thread less.
    doubt: (u32, u32),
    processors: usize,
    has_strays: bool,
}

impl Default for Balance {
    fn default() -> Self {
        Self {
            used: 1,
            last: Load::default(),
            recent: Default::default(),
            busy_rounds: 0,
            idle_rounds: 0,
            trial: None,
            pause: (0, PAUSE_ROUNDS.0),
            doubt: (0, 0),
            processors: std::thread::available_parallelism().map_or(1, usize::from),
            has_strays: false,
        }
    }
}

impl Balance {
    /// Whether threads that are not in use serve clients all the same.
    pub(super) fn has_strays(&self) -> bool {
        self.has_strays
    }

    /// Whether more threads are on trial. Then a round should be as short as the load can be measured,
    /// because clients wait longer if they do not pay.
    pub(super) fn is_on_trial(&self) -> bool {
        self.trial.is_some()
    }

    /// Takes the load up to now. Returns how many threads to use.
    pub(super) fn follow(&mut self, load: Load) -> usize {
        let passed_us = load.now_us.saturating_sub(self.last.now_us).max(1) as f64;
        let commands = load.commands.saturating_sub(self.last.commands) as f64;
        let shares: Vec<f64> = (load.busy_us.iter().enumerate())
            .map(|(nth, busy_us)| {
                let before_us = self.last.busy_us.get(nth).copied().unwrap_or(*busy_us);
                busy_us.saturating_sub(before_us) as f64 / passed_us
            })
            .collect();
        self.last = load;
        self.decide(commands * 1e6 / passed_us, &shares);
        self.has_strays = shares[self.used..].iter().any(|share| *share > 0.02);
        self.used
    }

    fn decide(&mut self, rate: f64, shares: &[f64]) {
        let work = Work { rate, busy: shares.iter().sum() };
        if let Some(trial) = &mut self.trial {
            trial.rounds += 1;
            if trial.rounds > 1 {
                trial.sum.add(work);
            }
            if trial.rounds == TRIAL_ROUNDS {
                let (tried, before) =
                    (trial.sum.share(TRIAL_ROUNDS - 1), (trial.before, trial.work));
                self.trial = None;
                self.judge(tried, before);
                self.recent = Default::default();
                (self.busy_rounds, self.idle_rounds) = (0, 0);
            }
            return;
        }
        self.recent.rotate_left(1);
        self.recent[BUSY_ROUNDS as usize - 1] = work;
        self.pause.0 = self.pause.0.saturating_sub(1);
        let used = &shares[..self.used];
        let is_busy = used.iter().all(|share| *share > BUSY);
        self.busy_rounds = if is_busy { self.busy_rounds + 1 } else { 0 };
        let fits = used.iter().sum::<f64>() < (self.used - 1) as f64 * IDLE;
        self.idle_rounds = if fits { self.idle_rounds + 1 } else { 0 };
        self.doubt.0 = self.doubt.0.saturating_sub(1);
        if self.busy_rounds >= BUSY_ROUNDS && self.pause.0 == 0 && self.used < shares.len() {
            self.try_with((self.used * 2).min(shares.len()));
        } else if self.idle_rounds >= IDLE_ROUNDS {
            self.used -= 1;
            self.idle_rounds = 0;
        } else if self.used == self.processors.max(2) && self.doubt.0 == 0 {
            self.try_with(self.used - 1);
        }
    }

    fn try_with(&mut self, threads: usize) {
        let mut work = Work::default();
        self.recent.iter().for_each(|round| work.add(*round));
        let (before, work) = (mem::replace(&mut self.used, threads), work.share(BUSY_ROUNDS));
        self.trial = Some(Trial { before, work, rounds: 0, sum: Work::default() });
    }

    /// Ends a trial. `before` threads did `work`, and those in use now did `tried`.
    fn judge(&mut self, tried: Work, (before, work): (usize, Work)) {
        let doubled = |rounds: u32, most: u32| (rounds, (rounds * 2).min(most));
        if self.used < before {
            // With many threads, the last one can add no more than its share.
            let gain_min = 1.0 + (GAIN_KEPT_MIN - 1.0) / self.used as f64;
            if work.rate > tried.rate * gain_min {
                self.used = before;
                self.doubt = doubled(self.doubt.1, DOUBT_ROUNDS.1);
            } else {
                self.pause = doubled(self.pause.1, PAUSE_ROUNDS.1);
            }
        } else if tried.rate >= work.rate * GAIN_MIN
            || self.used < self.processors && tried.is_as_cheap_as(work)
        {
            self.pause = (0, PAUSE_ROUNDS.0);
            self.doubt = doubled(DOUBT_ROUNDS.0, DOUBT_ROUNDS.1);
        } else {
            self.used = before;
            self.pause = doubled(self.pause.1, PAUSE_ROUNDS.1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients that offer `offered` commands per second to threads that each run `each` of them, or
    /// `together` if two or more run.
    struct Machine {
        balance: Balance,
        load: Load,
        each: u64,
        together: u64,
    }

    impl Machine {
        fn new(threads: usize, each: u64, together: u64) -> Self {
            let load = Load { busy_us: vec![0; threads], ..Load::default() };
            Self {
                balance: Balance { processors: threads + 1, ..Balance::default() },
                load,
                each,
                together,
            }
        }

        /// Plays `rounds` rounds of 100 ms. Returns how many threads were used in each.
        fn play(&mut self, offered: u64, rounds: usize) -> Vec<usize> {
            let mut seen = Vec::new();
            for _ in 0..rounds {
                let used = self.balance.used as u64;
                let most =
                    if used == 1 { self.each } else { (self.each * used).min(self.together) };
                let done = offered.min(most);
                self.load.now_us += 100_000;
                self.load.commands += done / 10;
                for busy_us in &mut self.load.busy_us[..used as usize] {
                    *busy_us += 100_000 * done / most;
                }
                seen.push(self.balance.follow(self.load.clone()));
            }
            seen
        }
    }

    #[test]
    fn a_load_that_one_thread_carries_stays_on_it() {
        let mut machine = Machine::new(8, 100_000, u64::MAX);
        assert!(machine.play(70_000, 100).iter().all(|used| *used == 1));
    }

    #[test]
    fn a_high_load_gets_all_threads_and_gives_them_back() {
        let mut machine = Machine::new(8, 100_000, u64::MAX);
        assert_eq!(machine.play(u64::MAX, 40).last(), Some(&8));
        assert_eq!(machine.play(150_000, 200).last(), Some(&3));
        assert_eq!(machine.play(0, 100).last(), Some(&1));
    }

    #[test]
    fn clients_of_a_busy_thread_are_shared_if_that_costs_nothing() {
        // They ask for no more than one thread can do, but wait for it most of the time.
        let mut machine = Machine::new(2, 100_000, u64::MAX);
        assert_eq!(machine.play(95_000, 100).last(), Some(&2));
        assert_eq!(machine.play(30_000, 100).last(), Some(&1));
    }

    #[test]
    fn the_last_processor_is_used_only_while_more_gets_done() {
        let mut machine = Machine::new(2, 100_000, u64::MAX);
        machine.balance.processors = 2;
        let on_both = |seen: Vec<usize>| seen.iter().filter(|used| **used == 2).count();
        assert!(on_both(machine.play(95_000, 40)) <= 5);
        assert!(on_both(machine.play(u64::MAX, 1000)) > 850);
        // Now the clients meet on one key.
        machine.together = 105_000;
        assert!(on_both(machine.play(u64::MAX, 1000)) < 150);
    }

    #[test]
    fn threads_that_do_not_pay_are_tried_more_and_more_rarely() {
        // Two threads that meet on one key run less than one alone.
        let mut machine = Machine::new(2, 100_000, 80_000);
        let seen = machine.play(u64::MAX, 6_000);
        let on_trial = seen.iter().filter(|used| **used == 2).count();
        assert!((5..=60).contains(&on_trial), "{on_trial} of 6,000 rounds");
    }
}
