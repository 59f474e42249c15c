//! The queue of commands that have waited long for shards.
//!
//! A command tries to lock its shards until they are free. That is fast, but later commands can
//! overtake it. After [`PATIENCE`] the command joins this queue:
//! - If it waits for a single shard, later commands that need this shard wait behind it.
//! - Later commands that need all shards wait behind every command in the queue.
//! - A command that needs several shards claims them only for short periods, in which later
//!   commands wait behind it. While one of its shards is locked for long, clients of the others
//!   must go on.
//!
//! Before that it may claim its shards for a moment, see [`Turn::claim_briefly`].
//!
//! Invariant: a command in the queue holds no shard, except a script that needs more shards after
//! it has written. Such a script goes first. So the first in the queue waits only for running
//! commands.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use super::place::{Plan, SHARDS, ShardId};

/// Time after which a waiting command joins the queue. Ordinary commands hold a shard for less
/// time, so normally the queue is empty. It must be much longer than a sleep between two attempts.
pub(super) const PATIENCE: Duration = Duration::from_millis(20);
/// A command that needs all shards goes behind others that began to wait up to this much later.
/// They delay it only for a moment, but it may delay them for as long as a script runs.
const COURTESY: Duration = Duration::from_millis(100);
/// Bounds of a claim of several shards. A claim lasts a fifth of the time waited, within these
/// bounds, or a fiftieth if that is longer. So it delays others by at most 40 ms during the first
/// two seconds, and by 100 ms after five seconds, when a long script makes all commands answer
/// `BUSY`.
const CLAIM_MIN: Duration = Duration::from_millis(5);
const CLAIM_MAX: Duration = Duration::from_millis(40);
/// Maximum length of a claim, because other commands must go on while one holds a shard for long.
const CLAIM_LIMIT: Duration = Duration::from_secs(1);

/// The length of a claim after this time of waiting.
fn claim_len(waited: Duration) -> Duration {
    (waited / 5).clamp(CLAIM_MIN, CLAIM_MAX).max(waited / 50).min(CLAIM_LIMIT)
}

const WORDS: usize = SHARDS / 64;

/// A set of shards by number, without their databases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Shards([u64; WORDS]);

impl Shards {
    const NONE: Self = Self([0; WORDS]);
    const ALL: Self = Self([u64::MAX; WORDS]);

    fn add(&mut self, place: ShardId) {
        self.0[usize::from(place.shard) / 64] |= 1 << (place.shard % 64);
    }

    fn meets(&self, other: &Self) -> bool {
        self.0.iter().zip(&other.0).any(|(one, other)| one & other != 0)
    }
}

/// The shards that a command waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Wanted {
    shards: Shards,
    extent: Extent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Extent {
    One,
    Several,
    Every,
}

impl Wanted {
    pub(super) fn of(plan: &Plan) -> Self {
        let mut shards = Shards::NONE;
        let extent = match plan {
            Plan::Nothing => Extent::One,
            Plan::One(place) => {
                shards.add(*place);
                Extent::One
            }
            Plan::Some(places) => {
                places.iter().for_each(|place| shards.add(*place));
                if places.iter().all(|place| *place == places[0]) {
                    Extent::One
                } else {
                    Extent::Several
                }
            }
            Plan::Db(_) | Plan::All => {
                shards = Shards::ALL;
                Extent::Every
            }
        };
        Self { shards, extent }
    }
}

/// A command in the queue.
#[derive(Debug)]
struct Entered {
    /// When it began to wait, plus `COURTESY` if it needs all shards. The queue is sorted by this.
    since: Instant,
    number: u64,
    wanted: Wanted,
    /// Whether later commands wait behind it.
    claims: bool,
}

/// The queue, in the order in which the commands may lock their shards.
#[derive(Debug, Default)]
pub(super) struct Turns {
    /// Whether the queue is not empty. While it is empty, commands read only this.
    any: AtomicBool,
    /// The shards that commands outside the queue may not lock now.
    claimed: [AtomicU64; WORDS],
    line: Mutex<Vec<Entered>>,
    last_number: AtomicU64,
}

impl Turns {
    /// Whether the queue is empty.
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        !self.any.load(Relaxed)
    }

    /// Whether a command outside the queue may lock this shard.
    #[inline]
    pub(super) fn admits(&self, place: ShardId) -> bool {
        self.is_idle() || !self.is_claimed(place)
    }

    #[cold]
    fn is_claimed(&self, place: ShardId) -> bool {
        self.claimed[usize::from(place.shard) / 64].load(Relaxed) & (1 << (place.shard % 64)) != 0
    }

    fn line(&self) -> MutexGuard<'_, Vec<Entered>> {
        self.line.lock()
    }

    /// Updates what commands outside the queue read, after the queue has changed.
    fn show(&self, line: &[Entered]) {
        let claiming = || line.iter().filter(|entered| entered.claims);
        for (word, shown) in self.claimed.iter().enumerate() {
            let claimed = claiming().fold(0, |all, one| all | one.wanted.shards.0[word]);
            shown.store(claimed, Relaxed);
        }
        self.any.store(!line.is_empty(), Relaxed);
    }
}

/// One command's wait for its shards. Dropping this removes the command from the queue.
#[derive(Debug)]
pub(super) struct Turn<'a> {
    turns: &'a Turns,
    wanted: Wanted,
    /// Its number in the queue, if it has joined.
    entered: Option<u64>,
    /// The time waited after which its claim begins or ends next.
    next_change: Duration,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        if let Some(number) = self.entered {
            let mut line = self.turns.line();
            line.retain(|entered| entered.number != number);
            self.turns.show(&line);
        }
    }
}

impl<'a> Turn<'a> {
    /// The turn of a command that is not in the queue yet.
    pub(super) fn new(turns: &'a Turns, wanted: Wanted) -> Self {
        Self { turns, wanted, entered: None, next_change: Duration::ZERO }
    }

    /// Puts a script at the head of the queue. It holds shards and cannot release them, because it
    /// has written.
    pub(super) fn ahead_of_all(turns: &'a Turns, wanted: Wanted) -> Self {
        let mut turn = Self::new(turns, wanted);
        let number = turns.last_number.fetch_add(1, Relaxed) + 1;
        let mut line = turns.line();
        // The clock is allowed here: the time waited affects nothing that is stored or replied.
        #[allow(clippy::disallowed_methods)]
        let since = line.first().map_or_else(Instant::now, |first| first.since);
        let since = since.checked_sub(PATIENCE).unwrap_or(since);
        line.insert(0, Entered { since, number, wanted, claims: true });
        turns.show(&line);
        turn.entered = Some(number);
        turn
    }

    /// Whether the command has joined the queue.
    pub(super) fn is_queued(&self) -> bool {
        self.entered.is_some()
    }

    /// Whether the command may take its shards if they are free.
    #[inline]
    pub(super) fn may_try(&self) -> bool {
        self.turns.is_idle() || self.is_next()
    }

    /// Commands that began to wait within [`PATIENCE`] of one another have no order. Each one sleeps
    /// between its attempts, so in strict order they would leave the queue more slowly than others join
    /// it. After one slow command, a hot key would stay at a thousand commands per second.
    #[cold]
    fn is_next(&self) -> bool {
        let line = self.turns.line();
        let own = line.iter().find(|other| Some(other.number) == self.entered);
        let before = line
            .iter()
            .take_while(|other| own.is_none_or(|own| other.since + PATIENCE <= own.since));
        let is_wide = self.wanted.extent == Extent::Every;
        !before
            .filter(|other| other.claims || is_wide)
            .any(|other| other.wanted.shards.meets(&self.wanted.shards))
    }

    /// Makes later commands wait for as long as the result lives. Returns `None` if the command is in
    /// the queue or must wait behind another one.
    ///
    /// A pipeline on one key releases its shard only for nanoseconds, which a waiting thread seldom hits.
    /// The caller must not sleep meanwhile, or the shards would be unused.
    pub(super) fn claim_briefly(&self, since: Instant) -> Option<Self> {
        (!self.is_queued() && self.may_try()).then(|| {
            let mut claim = Self::new(self.turns, self.wanted);
            claim.enter(since, true);
            claim
        })
    }

    /// Must be called repeatedly while the command waits. Adds it to the queue after `PATIENCE`,
    /// and begins and ends its claims.
    pub(super) fn wait_on(&mut self, since: Instant, waited: Duration) {
        if waited < PATIENCE {
            return;
        }
        if self.entered.is_none() {
            self.enter(since, self.wanted.extent == Extent::One);
        }
        if self.wanted.extent == Extent::One || waited < self.next_change {
            return;
        }
        let mut line = self.turns.line();
        let Some(own) = line.iter_mut().find(|other| Some(other.number) == self.entered) else {
            return;
        };
        own.claims = !own.claims;
        let len = claim_len(waited);
        self.next_change = waited + if own.claims { len } else { len * 2 };
        self.turns.show(&line);
    }

    fn enter(&mut self, since: Instant, claims: bool) {
        let number = self.turns.last_number.fetch_add(1, Relaxed) + 1;
        let since = if self.wanted.extent == Extent::Every { since + COURTESY } else { since };
        let mut line = self.turns.line();
        let place = line.partition_point(|other| other.since <= since);
        line.insert(place, Entered { since, number, wanted: self.wanted, claims });
        self.turns.show(&line);
        self.entered = Some(number);
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;
    use crate::time::DbIndex;

    fn one(shard: u16) -> Plan {
        Plan::One(ShardId { db: DbIndex(0), shard })
    }

    fn some(shards: &[u16]) -> Plan {
        Plan::Some(shards.iter().map(|shard| ShardId { db: DbIndex(0), shard: *shard }).collect())
    }

    fn turn<'a>(turns: &'a Turns, plan: &Plan) -> Turn<'a> {
        Turn::new(turns, Wanted::of(plan))
    }

    #[test]
    fn newcomers_stand_behind_one_that_has_waited_for_their_shard() {
        let (turns, since) = (Turns::default(), Instant::now());
        let mut waiting = turn(&turns, &one(7));
        waiting.wait_on(since, PATIENCE / 2);
        assert!(turn(&turns, &one(7)).may_try() && turns.is_idle());
        waiting.wait_on(since, PATIENCE);
        assert!(waiting.may_try());
        for (plan, may) in [
            (one(7), false),
            (one(8), true),
            (some(&[6, 7]), false),
            (some(&[6, 8]), true),
            (Plan::All, false),
        ] {
            assert_eq!(turn(&turns, &plan).may_try(), may, "{plan:?}");
        }
        assert!(!turns.admits(ShardId { db: DbIndex(0), shard: 7 }));
        drop(waiting);
        assert!(turns.is_idle() && turns.admits(ShardId { db: DbIndex(0), shard: 7 }));
    }

    #[test]
    fn a_brief_claim_holds_up_newcomers_and_overtakes_nobody() {
        let (turns, since) = (Turns::default(), Instant::now());
        for plan in [one(7), some(&[6, 7]), Plan::All] {
            let claim = turn(&turns, &plan).claim_briefly(since).expect("nobody else waits");
            assert!(claim.may_try() && !turn(&turns, &one(7)).may_try());
            assert_eq!(turn(&turns, &one(8)).may_try(), !matches!(plan, Plan::All));
            drop(claim);
            assert!(turns.is_idle() && turns.admits(ShardId { db: DbIndex(0), shard: 7 }));
        }
        let mut waiting = turn(&turns, &one(7));
        waiting.wait_on(since, PATIENCE);
        assert!(waiting.claim_briefly(since).is_none());
        assert!(turn(&turns, &one(7)).claim_briefly(since).is_none());
    }

    #[test]
    fn commands_that_began_to_wait_together_need_not_take_turns() {
        for plan in [one(7), some(&[6, 7]), Plan::All] {
            let (turns, since) = (Turns::default(), Instant::now());
            let waiting = [Duration::ZERO, PATIENCE / 2, PATIENCE].map(|later| {
                let mut waiting = turn(&turns, &plan);
                waiting.wait_on(since + later, PATIENCE);
                waiting
            });
            assert_eq!(waiting.each_ref().map(Turn::may_try), [true, true, false], "{plan:?}");
        }
    }

    #[test]
    fn one_that_needs_every_shard_claims_them_again_and_again_and_never_for_long() {
        let (turns, since) = (Turns::default(), Instant::now());
        let mut all = turn(&turns, &Plan::All);
        let step = Duration::from_millis(1);
        let (mut now, mut held_up, mut claims) = (PATIENCE, Duration::ZERO, 0);
        while now < Duration::from_secs(5) {
            all.wait_on(since, now);
            if turns.admits(ShardId { db: DbIndex(3), shard: 1 }) {
                held_up = Duration::ZERO;
            } else {
                claims += usize::from(held_up.is_zero());
                held_up += step;
            }
            assert!(held_up <= Duration::from_millis(101), "{held_up:?} at {now:?}");
            // Another command that needs all shards never overtakes it.
            assert!(all.may_try() && !turn(&turns, &Plan::Db(DbIndex(0))).may_try());
            now += step;
        }
        assert!(claims > 20, "{claims}");
        assert_eq!(claim_len(Duration::from_secs(3_600)), CLAIM_LIMIT);
    }

    #[test]
    fn one_that_needs_every_shard_gives_way_to_one_that_came_a_little_later() {
        let (turns, since) = (Turns::default(), Instant::now());
        let (mut all, mut read) = (turn(&turns, &Plan::All), turn(&turns, &one(7)));
        all.wait_on(since, PATIENCE);
        read.wait_on(since + COURTESY / 2, PATIENCE);
        assert!(!all.may_try());
        drop(read);
        let mut late = turn(&turns, &one(7));
        late.wait_on(since + COURTESY * 2, PATIENCE);
        assert!(all.may_try());
        let script = Turn::ahead_of_all(&turns, Wanted::of(&one(7)));
        assert!(!all.may_try() && !late.may_try() && script.may_try());
    }
}
