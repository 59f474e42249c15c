//! Decides how many threads serve clients.
//!
//! If the threads in use are loaded, twice as many are tried for a moment. They win the trial if
//! clients get more done than just before. If the threads were busy, they also win if a command
//! costs no more than before, because clients then wait less. One short trial can err, so the number
//! changes only after several wins in a row. After a loss the next trial is later, and later each
//! time. If the load would fit on fewer threads, one less is used. A pause in the load changes
//! nothing: the next burst is probably like the last.
//!
//! The last free processor is different, because clients on the same machine and the kernel need it.
//! Only more commands justify a thread there, and from time to time one thread less is tried,
//! because the load changes.

/// Above this share of its time a thread is busy.
const BUSY: f64 = 0.8;
/// Above this share it is loaded. More threads can pay even then: clients on the same machine can
/// share the processors better with several threads than with one.
const LOADED: f64 = 0.5;
/// Below this share of their time, threads could serve their clients with one thread less.
const IDLE: f64 = 0.6;
/// Below this share there is no load, and so nothing to learn about the next one.
const NO_LOAD: f64 = 0.02;
/// A trial has no result if the threads are busy for less than this part of the time before it: the load
/// has ended.
const ENDED: f64 = 0.1;
/// A trial follows as many loaded rounds, so that the load has filled the whole last one.
const LOADED_ROUNDS: u32 = 2;
/// One thread less is used if the load was low for as many rounds.
const IDLE_ROUNDS: u32 = 20;
/// The rounds of a trial, and how many of them do not count, because clients move in them.
const TRIAL_ROUNDS: (u32, u32) = (5, 1);
/// More threads are kept after as many wins in a row, and fewer threads after as many.
const WINS_MIN: (u32, u32) = (3, 2);
/// More threads must increase the number of commands by this factor, because each costs time of the
/// machine, and clients wait longer if there are more threads than free processors …
const GAIN_MIN: f64 = 1.1;
/// … or the threads' time per command at most by this one.
const COST_MAX: f64 = 1.03;
/// A thread on the last free processor stays while it adds this part of an even share of the commands:
/// 2.5 % of them if there are two threads. That is far below `GAIN_MIN`, so that chance seldom undoes a gain.
const SHARE_KEPT_MIN: f64 = 0.05;
/// Rounds between the first lost trial and the next.
const PAUSE_ROUNDS: u32 = 4;
/// A loss that follows a win divides the pause by this.
const NEARLY_WON_SOONER: u32 = 4;
/// Later pauses grow to a round for each client, because a trial moves them, within these bounds.
const LONGEST_PAUSE_ROUNDS: (usize, usize) = (40, 1200);

/// Sums since the start.
#[derive(Debug, Clone, Default)]
pub(super) struct Load {
    pub(super) now_us: u64,
    /// Commands that were run.
    pub(super) commands: u64,
    /// For how long each thread was busy.
    pub(super) busy_us: Vec<u64>,
    /// How many clients are connected now.
    pub(super) clients: usize,
}

/// Another number of threads, on trial.
#[derive(Debug)]
struct Trial {
    /// How many there were before.
    before: usize,
    /// The work of the round before.
    work: Work,
    rounds: u32,
    /// The work of the rounds since that count.
    sum: Work,
}

/// What the threads did in some time.
#[derive(Debug, Clone, Copy, Default)]
struct Work {
    passed_us: f64,
    commands: f64,
    /// The time for which they were busy, together.
    busy_us: f64,
}

impl Work {
    fn add(&mut self, other: Self) {
        self.passed_us += other.passed_us;
        self.commands += other.commands;
        self.busy_us += other.busy_us;
    }

    fn rate(self) -> f64 {
        self.commands / self.passed_us
    }

    /// How many threads were busy on average.
    fn busy(self) -> f64 {
        self.busy_us / self.passed_us
    }

    /// Whether a command costs no more in `self`, the work of more threads, than in `before`.
    fn is_as_cheap_as(self, before: Self) -> bool {
        self.busy_us * before.commands <= before.busy_us * self.commands * COST_MAX
    }
}

/// The state between two rounds.
#[derive(Debug)]
pub(super) struct Balance {
    used: usize,
    last: Load,
    loaded_rounds: u32,
    idle_rounds: u32,
    trial: Option<Trial>,
    /// The number of threads that has won the last trials, and how many in a row.
    wins: (usize, u32),
    /// Rounds until the next trial, and the length of the next pause.
    pause: (u32, u32),
    /// Whether the last trial was one of fewer threads.
    has_tried_fewer: bool,
    processors: usize,
    has_strays: bool,
}

impl Default for Balance {
    fn default() -> Self {
        Self {
            used: 1,
            last: Load::default(),
            loaded_rounds: 0,
            idle_rounds: 0,
            trial: None,
            wins: (0, 0),
            pause: (0, PAUSE_ROUNDS),
            has_tried_fewer: false,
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

    /// Whether another number of threads is on trial. Then a round should be as short as the load
    /// can be measured, because clients wait longer if it loses.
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
        let work = Work { passed_us, commands, busy_us: shares.iter().sum::<f64>() * passed_us };
        match self.trial.take() {
            Some(trial) => self.go_on_with(trial, work),
            None => self.decide(work, &shares),
        }
        self.has_strays = shares[self.used..].iter().any(|share| *share > NO_LOAD);
        self.used
    }

    fn decide(&mut self, work: Work, shares: &[f64]) {
        let used = &shares[..self.used];
        self.loaded_rounds = if work.busy() > LOADED { self.loaded_rounds + 1 } else { 0 };
        self.pause.0 = self.pause.0.saturating_sub(1);
        if work.busy() < NO_LOAD {
            return;
        }
        let fits = used.iter().sum::<f64>() < (self.used - 1) as f64 * IDLE;
        self.idle_rounds = if fits { self.idle_rounds + 1 } else { 0 };
        if self.idle_rounds >= IDLE_ROUNDS {
            self.used -= 1;
            self.idle_rounds = 0;
        } else if self.loaded_rounds >= LOADED_ROUNDS && self.pause.0 == 0 {
            let are_loaded = used.iter().all(|share| *share > LOADED);
            let more =
                (are_loaded && self.used < shares.len()).then(|| shares.len().min(self.used * 2));
            let fewer = (self.used >= self.processors.max(2)).then(|| self.used - 1);
            // If both are possible they take turns, each until it loses.
            let is_turn_of_fewer = self.has_tried_fewer == (self.wins.1 > 0);
            let Some(threads) = (if is_turn_of_fewer { fewer.or(more) } else { more.or(fewer) })
            else {
                return;
            };
            self.has_tried_fewer = threads < self.used;
            self.trial = Some(Trial { before: self.used, work, rounds: 0, sum: Work::default() });
            self.used = threads;
        }
    }

    fn go_on_with(&mut self, mut trial: Trial, work: Work) {
        if work.busy() < trial.work.busy() * ENDED {
            (self.used, self.loaded_rounds) = (trial.before, 0);
            return;
        }
        trial.rounds += 1;
        if trial.rounds > TRIAL_ROUNDS.1 {
            trial.sum.add(work);
        }
        if trial.rounds < TRIAL_ROUNDS.0 {
            self.trial = Some(trial);
            return;
        }
        let wins_before = if self.wins.0 == self.used { self.wins.1 } else { 0 };
        self.wins = (self.used, if self.has_won(&trial) { wins_before + 1 } else { 0 });
        if self.wins.1 == if self.used > trial.before { WINS_MIN.0 } else { WINS_MIN.1 } {
            (self.wins.1, self.idle_rounds) = (0, 0);
            self.pause = (0, PAUSE_ROUNDS);
            return;
        }
        self.used = trial.before;
        if self.wins.1 == 0 {
            if wins_before > 0 {
                // The load may have changed, and the loss may have been the chance result.
                self.pause.1 = self.pause.1.div_ceil(NEARLY_WON_SOONER).max(PAUSE_ROUNDS);
            }
            let longest = self.last.clients.clamp(LONGEST_PAUSE_ROUNDS.0, LONGEST_PAUSE_ROUNDS.1);
            self.pause = (self.pause.1, (self.pause.1 * 2).min(longest as u32));
        }
    }

    /// Whether the threads in use now did better than those before.
    fn has_won(&self, Trial { before, work, sum: tried, .. }: &Trial) -> bool {
        if self.used < *before {
            let gain_min = 1.0 + SHARE_KEPT_MIN / *before as f64;
            return work.rate() <= tried.rate() * gain_min;
        }
        let were_busy = work.busy() > BUSY * *before as f64;
        tried.rate() >= work.rate() * GAIN_MIN
            || were_busy && self.used < self.processors && tried.is_as_cheap_as(*work)
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

    use super::*;

    /// Clients that offer commands to threads that each run `each` of them per second, or `together`
    /// if two or more run.
    struct Machine {
        balance: Balance,
        load: Load,
        each: u64,
        together: u64,
        /// The machine is slower by up to this percentage, by chance, for 50 ms at a time.
        noise: u64,
    }

    impl Machine {
        fn new(threads: usize, each: u64, together: u64) -> Self {
            let load = Load { busy_us: vec![0; threads], ..Load::default() };
            let balance = Balance { processors: threads + 1, ..Balance::default() };
            Self { balance, load, each, together, noise: 0 }
        }

        fn of_two_processors() -> Self {
            let mut machine = Self::new(2, 100_000, u64::MAX);
            machine.balance.processors = 2;
            machine
        }

        /// Returns how many threads were used in each 10 ms of `seconds`.
        fn play(&mut self, offered: u64, seconds: usize) -> Vec<usize> {
            self.play_with(|_| offered, seconds)
        }

        /// `offered` gets the number of threads.
        fn play_with(&mut self, offered: impl Fn(usize) -> u64, seconds: usize) -> Vec<usize> {
            (0..seconds * 100).map(|_| self.tick(&offered)).collect()
        }

        /// Plays 10 ms.
        fn tick(&mut self, offered: impl Fn(usize) -> u64) -> usize {
            let used = self.balance.used;
            let most =
                if used == 1 { self.each } else { (self.each * used as u64).min(self.together) };
            let done = offered(used).min(most);
            let chance =
                BuildHasherDefault::<DefaultHasher>::default().hash_one(self.load.now_us / 50_000);
            self.load.now_us += 10_000;
            self.load.commands += done / 100 * (100 - chance % (self.noise + 1)) / 100;
            for busy_us in &mut self.load.busy_us[..used] {
                *busy_us += 10_000 * done / most;
            }
            if self.balance.is_on_trial() || self.load.now_us.is_multiple_of(100_000) {
                self.balance.follow(self.load.clone());
            }
            used
        }
    }

    /// The share of the time in which as many threads were used.
    fn share(seen: &[usize], threads: usize) -> f64 {
        seen.iter().filter(|used| **used == threads).count() as f64 / seen.len() as f64
    }

    #[test]
    fn a_load_that_one_thread_carries_stays_on_it() {
        let mut machine = Machine::new(8, 100_000, u64::MAX);
        assert!(machine.play(45_000, 10).iter().all(|used| *used == 1));
        assert!(share(&machine.play(70_000, 60), 1) > 0.97);
    }

    #[test]
    fn a_high_load_gets_all_threads_and_gives_them_back() {
        let mut machine = Machine::new(8, 100_000, u64::MAX);
        assert_eq!(machine.play(u64::MAX, 2).last(), Some(&8));
        assert_eq!(machine.play(140_000, 20).last(), Some(&3));
        assert_eq!(machine.play(0, 10).last(), Some(&3), "the next burst finds its threads");
        assert_eq!(machine.play(10_000, 10).last(), Some(&1));
    }

    #[test]
    fn clients_of_a_busy_thread_are_shared_if_that_costs_nothing() {
        // They ask for no more than one thread can do, but wait for it most of the time.
        let mut machine = Machine::new(2, 100_000, u64::MAX);
        assert_eq!(machine.play(95_000, 10).last(), Some(&2));
        assert_eq!(machine.play(30_000, 10).last(), Some(&1));
    }

    #[test]
    fn the_last_processor_is_used_only_while_more_gets_done() {
        let mut machine = Machine::of_two_processors();
        assert!(share(&machine.play(95_000, 60), 2) < 0.03);
        assert!(share(&machine.play(u64::MAX, 100), 2) > 0.9);
        // Now the clients meet on one key.
        machine.together = 102_000;
        assert!(share(&machine.play(u64::MAX, 100), 2) < 0.1);
    }

    #[test]
    fn a_gain_is_found_although_the_thread_is_not_busy_and_the_speed_varies() {
        let mut machine = Machine::of_two_processors();
        machine.noise = 25;
        assert!(share(&machine.play(65_000, 600), 2) < 0.03, "single trials are won by chance");
        let offered = |threads| if threads == 1 { 65_000 } else { 85_000 };
        assert!(share(&machine.play_with(offered, 600), 2) > 0.9);
    }

    #[test]
    fn a_loss_after_a_win_is_soon_followed_by_another_trial() {
        let mut machine = Machine::of_two_processors();
        machine.play(65_000, 60);
        let (_, longest) = machine.balance.pause;
        for (with_two, has_won) in [(85_000, true), (65_000, false)] {
            let is_decided = (0..6000).any(|_| {
                machine.tick(|threads| if threads == 1 { 65_000 } else { with_two });
                (machine.balance.wins.1 > 0) == has_won
            });
            assert!(is_decided, "no such trial within a minute");
        }
        assert_eq!((longest, machine.balance.pause.0), (40, 10));
    }

    #[test]
    fn a_small_gain_keeps_a_thread_but_adds_none() {
        let mut machine = Machine::of_two_processors();
        let offered = |threads| if threads == 1 { 65_000 } else { 68_000 };
        assert!(share(&machine.play_with(offered, 60), 2) < 0.03);
        machine.play(u64::MAX, 10);
        machine.together = 100_000;
        assert!(share(&machine.play_with(offered, 60), 2) > 0.9);
    }

    #[test]
    fn the_end_of_a_load_is_no_lost_trial() {
        let mut machine = Machine::of_two_processors();
        let offered = |threads| if threads == 1 { 65_000 } else { 0 };
        machine.play_with(offered, 10);
        assert_eq!(machine.balance.pause, (0, PAUSE_ROUNDS));
    }

    #[test]
    fn threads_that_do_not_pay_are_tried_rarely_and_most_rarely_with_many_clients() {
        for (clients, on_trial) in [(50, 0.005..0.02), (10_000, 0.0003..0.002)] {
            // Two threads that meet on one key run less than one alone.
            let mut machine = Machine::new(2, 100_000, 80_000);
            machine.load.clients = clients;
            let share = share(&machine.play(u64::MAX, 600), 2);
            assert!(on_trial.contains(&share), "{share} with {clients} clients");
        }
    }
}
