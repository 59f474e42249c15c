//! Locks the shards that a command needs.
//!
//! Invariant: a command that waits for a shard holds none. It tries several shards in ascending
//! order, without waiting. If one is not free, it releases all before it waits. So no two commands
//! can wait for each other, and a script that needs further shards while it holds some (see
//! [`View::widen_to`](super::View::widen_to)) gets them in the end. `turns` ensures that a command
//! that has waited for long is no longer overtaken.

use std::ops::{Deref, DerefMut};
use std::time::{Duration, Instant};

use dashmap::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use parking_lot::MutexGuard;
use smallvec::SmallVec;

use super::databases::{Db, Keyspace};
use super::place::{LockMode, Plan, SHARDS, ShardId};
use super::side::Side;
use super::turns::{Turn, Wanted};
use crate::error::CommandError;
use crate::host::Host;
use crate::record::Table;
use crate::time::DbIndex;

/// A waiting command claims its shards briefly after this time. Until then their holder runs
/// undisturbed, with the data in the cache of its processor.
const CLAIM_AFTER: Duration = Duration::from_micros(500);
/// For this long a command that has claimed its shards retries without sleeping.
const INSIST_FOR: Duration = Duration::from_micros(500);

/// A wait that has lasted this long is not for an ordinary command.
const STALLED_AFTER: Duration = Duration::from_millis(1);
/// A wait makes so many attempts before it first gives up the processor.
const SPINS: u32 = 200;

pub(super) enum Guard<'k> {
    Read(RwLockReadGuard<'k, Table>),
    Write(RwLockWriteGuard<'k, Table>),
}

impl<'k> Guard<'k> {
    #[inline(always)]
    fn try_lock(db: &'k Db, shard: u16, mode: LockMode) -> Option<Self> {
        let (lock, side) = (&db.map.shards()[usize::from(shard)], &db.sides[usize::from(shard)]);
        let guard = Self::try_table(lock, mode)?;
        if side.is_uncut(guard.table()) {
            drop(guard);
            return Self::try_after_split(lock, side, mode);
        }
        Some(guard)
    }

    #[cold]
    fn try_after_split(lock: &'k RwLock<Table>, side: &Side, mode: LockMode) -> Option<Self> {
        loop {
            let guard = Self::try_table(lock, mode)?;
            if !side.is_uncut(guard.table()) {
                return Some(guard);
            }
            drop(guard);
            side.cut(&mut *lock.try_write()?);
        }
    }

    #[inline(always)]
    fn try_table(lock: &'k RwLock<Table>, mode: LockMode) -> Option<Self> {
        match mode {
            LockMode::Read => lock.try_read().map(Self::Read),
            LockMode::Write => lock.try_write().map(Self::Write),
        }
    }

    #[inline]
    pub(super) fn table(&self) -> &Table {
        match self {
            Self::Read(guard) => guard,
            Self::Write(guard) => guard,
        }
    }

    #[inline]
    pub(super) fn table_mut(&mut self) -> &mut Table {
        match self {
            Self::Write(guard) => guard,
            Self::Read(_) => panic!("Invariant: only a write handler gets a mutable view"),
        }
    }
}

pub(super) struct HeldShard<'k> {
    pub(super) place: ShardId,
    pub(super) db: &'k Db,
    pub(super) guard: Guard<'k>,
}

/// A list of locked shards. Most commands have one, which is found and released without a loop.
#[derive(Default)]
pub(super) enum Shards<'k> {
    #[default]
    None,
    One(HeldShard<'k>),
    Several(Vec<HeldShard<'k>>),
}

impl<'k> Shards<'k> {
    pub(super) fn insert(&mut self, at: usize, shard: HeldShard<'k>) {
        let mut shards = match std::mem::take(self) {
            Self::None => Vec::new(),
            Self::One(only) => {
                let mut shards = Vec::with_capacity(4);
                shards.push(only);
                shards
            }
            Self::Several(shards) => shards,
        };
        shards.insert(at, shard);
        *self = Self::Several(shards);
    }
}

impl<'k> Deref for Shards<'k> {
    type Target = [HeldShard<'k>];

    #[inline]
    fn deref(&self) -> &Self::Target {
        match self {
            Self::None => &[],
            Self::One(only) => std::slice::from_ref(only),
            Self::Several(shards) => shards,
        }
    }
}

impl DerefMut for Shards<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Self::Target {
        match self {
            Self::None => &mut [],
            Self::One(only) => std::slice::from_mut(only),
            Self::Several(shards) => shards,
        }
    }
}

/// The shards that a view has locked, in ascending order.
#[derive(Default)]
pub(super) struct Held<'k> {
    pub(super) shards: Shards<'k>,
    /// Present if all shards are locked. It prevents the creation of databases.
    pub(super) everything: Option<MutexGuard<'k, ()>>,
}

impl Keyspace {
    /// Locks the shards of `plan`.
    ///
    /// # Errors
    /// The error with which the host ends the wait: `BUSY …` if a script has been running for too
    /// long.
    pub(super) fn lock(
        &self,
        plan: &Plan,
        mode: LockMode,
        host: &dyn Host,
    ) -> Result<Held<'_>, CommandError> {
        let mut held = Held::default();
        self.lock_into(&mut held, plan, mode, host)?;
        Ok(held)
    }

    /// Does the same as [`Keyspace::lock`], where the result is needed. For a fast command, moving it
    /// costs as much as the lock.
    ///
    /// # Errors
    /// As [`Keyspace::lock`]. Then nothing is locked.
    #[inline(always)]
    pub(super) fn lock_into<'k>(
        &'k self,
        held: &mut Held<'k>,
        plan: &Plan,
        mode: LockMode,
        host: &dyn Host,
    ) -> Result<(), CommandError> {
        if let Plan::One(place) = plan {
            let db = match self.existing(place.db) {
                Some(db) => db,
                None => self.new_db(*place, host)?,
            };
            let free = if self.turns.admits(*place) {
                Guard::try_lock(db, place.shard, mode)
            } else {
                None
            };
            let guard = match free {
                Some(guard) => guard,
                None => self.wait_for_one(db, *place, mode, host)?,
            };
            let one = Shards::One(HeldShard { place: *place, db, guard });
            match std::mem::replace(&mut held.shards, one) {
                // Saves the call that would find out the same.
                none @ Shards::None => std::mem::forget(none),
                others => drop(others),
            }
        } else if !matches!(plan, Plan::Nothing) {
            *held = self.lock_several(plan, mode, host)?;
        }
        Ok(())
    }

    #[cold]
    fn wait_for_one<'k>(
        &self,
        db: &'k Db,
        place: ShardId,
        mode: LockMode,
        host: &dyn Host,
    ) -> Result<Guard<'k>, CommandError> {
        self.wait(&Plan::One(place), host, || Guard::try_lock(db, place.shard, mode))
    }

    /// Creates a database at its first use. This must wait while a command holds all shards,
    /// possibly for as long as a script runs.
    #[cold]
    fn new_db(&self, place: ShardId, host: &dyn Host) -> Result<&Db, CommandError> {
        self.wait(&Plan::One(place), host, || {
            self.try_guard_creation().map(|_creating| self.create(place.db))
        })
    }

    #[inline(never)]
    fn lock_several(
        &self,
        plan: &Plan,
        mode: LockMode,
        host: &dyn Host,
    ) -> Result<Held<'_>, CommandError> {
        let mut places = SmallVec::<ShardId, 16>::new();
        match plan {
            Plan::Nothing | Plan::All => {}
            Plan::One(place) => places.push(*place),
            Plan::Some(some) => {
                places.extend_from_slice_copy(some);
                places.sort_unstable();
                places.dedup();
            }
            Plan::Db(db) => places.push(ShardId { db: *db, shard: 0 }),
        }
        for place in places.iter().filter(|place| self.existing(place.db).is_none()) {
            self.new_db(*place, host)?;
        }
        let mut several = Several { keyspace: self, mode, busy: None };
        let mut attempt = || match plan {
            Plan::All => several.try_everything(),
            Plan::Db(db) => several.try_all(all_places(*db), SHARDS),
            _ => several.try_all(places.iter().copied(), places.len()),
        };
        let may_try = || self.turns.is_idle() || Turn::new(&self.turns, Wanted::of(plan)).may_try();
        if may_try()
            && let Some(held) = attempt()
        {
            return Ok(held);
        }
        self.wait(plan, host, attempt)
    }

    /// Retries until `attempt` succeeds: without a pause for about as long as an ordinary command
    /// takes, then with short sleeps, and once with a brief claim. Before each yield and after each sleep the host may end the wait. The thread does
    /// not block on the lock, because a script may hold it for seconds, and the wait must then be
    /// able to end with `BUSY`.
    #[cold]
    fn wait<T>(
        &self,
        plan: &Plan,
        host: &dyn Host,
        mut attempt: impl FnMut() -> Option<T>,
    ) -> Result<T, CommandError> {
        const YIELDS: u32 = 20;
        const SLEEP_MAX: Duration = Duration::from_millis(1);
        let mut turn = Turn::new(&self.turns, Wanted::of(plan));
        // The clock is allowed here: the time waited affects nothing that is stored, and no reply
        // but `BUSY`.
        #[allow(clippy::disallowed_methods)]
        let began = Instant::now();
        for tries in 0..SPINS + YIELDS {
            if tries < SPINS {
                std::hint::spin_loop();
            } else if began.elapsed() < STALLED_AFTER {
                host.waiting_for_lock(0)?;
                std::thread::yield_now();
            } else {
                // On an overloaded machine each yield costs the time slices of other processes, and this
                // thread's other tasks, which may be those of Raft, wait for all of them.
                break;
            }
            if turn.may_try()
                && let Some(done) = attempt()
            {
                return Ok(done);
            }
        }
        #[allow(clippy::disallowed_methods)]
        let since = Instant::now();
        let mut pause = Duration::from_micros(20);
        let mut has_claimed = false;
        let mut step = || {
            // The same is true of this sleep.
            #[allow(clippy::disallowed_methods)]
            std::thread::sleep(pause);
            if turn.may_try()
                && let Some(done) = attempt()
            {
                return Some(Ok(done));
            }
            let waited = since.elapsed();
            let was_queued = turn.is_queued();
            turn.wait_on(since, waited);
            if turn.is_queued() && !was_queued {
                // This command now blocks later ones, so it retries at once. During a sleep, more
                // commands would join the queue than leave it.
                if let Some(done) = insist(&turn, &mut attempt) {
                    return Some(Ok(done));
                }
            } else if !has_claimed
                && waited >= CLAIM_AFTER
                && let Some(claim) = turn.claim_briefly(since)
            {
                has_claimed = true;
                if let Some(done) = insist(&claim, &mut attempt) {
                    return Some(Ok(done));
                }
            }
            pause = (pause * 2).min(SLEEP_MAX);
            host.waiting_for_lock(waited.as_micros() as u64).err().map(Err)
        };
        while began.elapsed() < STALLED_AFTER {
            if let Some(end) = step() {
                return end;
            }
        }
        self.stalls().wait(|| {
            loop {
                if let Some(end) = step() {
                    return end;
                }
            }
        })
    }

    /// Whether a write is running. Only a hint, as [`Self::is_busy`].
    #[must_use]
    pub fn is_being_written(&self) -> bool {
        self.is_busy(&Plan::All, LockMode::Read)
    }

    /// Whether a command would have to wait for the shards of `plan`. Only a hint, because nothing stays locked.
    #[must_use]
    pub fn is_busy(&self, plan: &Plan, mode: LockMode) -> bool {
        let is_held = |place: ShardId| match self.existing(place.db) {
            Some(db) => !self.turns.admits(place) || try_shard(db, place, mode).is_none(),
            None => self.try_guard_creation().is_none(),
        };
        let mut used = (0..self.databases()).map(DbIndex).filter(|db| self.existing(*db).is_some());
        match plan {
            Plan::Nothing => false,
            Plan::One(place) => is_held(*place),
            Plan::Some(places) => places.iter().copied().any(is_held),
            Plan::Db(db) => all_places(*db).any(is_held),
            Plan::All => used.any(|db| all_places(db).any(is_held)),
        }
    }
}

/// Retries until the command that holds the shards has ended, unless that takes long.
fn insist<T>(turn: &Turn<'_>, attempt: &mut impl FnMut() -> Option<T>) -> Option<T> {
    // The clock is allowed here for the same reason as in `Keyspace::wait`.
    #[allow(clippy::disallowed_methods)]
    let since = Instant::now();
    while turn.may_try() {
        let done = attempt();
        if done.is_some() || since.elapsed() >= INSIST_FOR {
            return done;
        }
        std::thread::yield_now();
    }
    None
}

/// Several shards that must be locked together.
struct Several<'k> {
    keyspace: &'k Keyspace,
    mode: LockMode,
    /// The shard that was not free last time. It is tried first, because the others are useless without it.
    busy: Option<ShardId>,
}

impl<'k> Several<'k> {
    #[inline(always)]
    fn try_one(&self, place: ShardId) -> Option<HeldShard<'k>> {
        try_shard(self.keyspace.existing(place.db)?, place, self.mode)
    }

    /// Locks these `count` shards if all are free. They must be in ascending order, and their databases must exist.
    fn try_all(
        &mut self,
        mut places: impl Iterator<Item = ShardId>,
        count: usize,
    ) -> Option<Held<'k>> {
        let mut was_busy = match self.busy {
            Some(place) => Some(self.try_one(place)?),
            None => None,
        };
        let mut shards = Vec::with_capacity(count);
        places.try_for_each(|place| {
            let Some(shard) =
                was_busy.take_if(|held| held.place == place).or_else(|| self.try_one(place))
            else {
                self.busy = Some(place);
                return None;
            };
            shards.push(shard);
            Some(())
        })?;
        Some(Held { shards: Shards::Several(shards), everything: None })
    }

    /// Locks all shards of all databases if all are free, and prevents the creation of databases.
    fn try_everything(&mut self) -> Option<Held<'k>> {
        let keyspace = self.keyspace;
        let everything = keyspace.try_guard_creation()?;
        let used =
            (0..keyspace.databases()).map(DbIndex).filter(|db| keyspace.existing(*db).is_some());
        let count = used.clone().count() * SHARDS;
        let Held { shards, .. } = self.try_all(used.flat_map(all_places), count)?;
        Some(Held { shards, everything: Some(everything) })
    }
}

pub(super) fn all_places(db: DbIndex) -> impl Iterator<Item = ShardId> {
    (0..SHARDS as u16).map(move |shard| ShardId { db, shard })
}

/// Tries once to lock a further shard while others are held. Never waits.
#[inline(always)]
pub(super) fn try_shard<'k>(db: &'k Db, place: ShardId, mode: LockMode) -> Option<HeldShard<'k>> {
    let guard = Guard::try_lock(db, place.shard, mode)?;
    Some(HeldShard { place, db, guard })
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;
    use crate::host::SimpleHost;
    use crate::keyspace::turns::PATIENCE;

    const PLACE: ShardId = ShardId { db: DbIndex(0), shard: 7 };

    /// Ends a wait that is about to sleep with a claim, or after this time.
    struct Strict<'k>(&'k Keyspace, Duration);

    impl SimpleHost for Strict<'_> {
        fn waiting_for_lock(&self, waited_us: u64) -> Result<(), CommandError> {
            let may_sleep = self.0.turns.is_idle() && Duration::from_micros(waited_us) < self.1;
            if may_sleep { Ok(()) } else { Err(CommandError::NOT_BUSY) }
        }
    }

    /// Waits for shards that others hold for `held_for`, and then take again at once unless there is a
    /// claim. Returns whether the command gets them without a sleep after `limit`.
    fn gets_its_turn(plan: &Plan, held_for: Duration, limit: Duration) -> bool {
        let (keyspace, began) = (Keyspace::new(1, 0), Instant::now());
        let attempt =
            || (began.elapsed() >= held_for && !keyspace.turns.admits(PLACE)).then_some(());
        keyspace.wait(plan, &Strict(&keyspace, limit), attempt).is_ok() && keyspace.turns.is_idle()
    }

    #[test]
    fn a_command_gets_its_turn_within_a_pipeline_long_before_it_would_join_the_queue() {
        for plan in [Plan::One(PLACE), Plan::All] {
            assert!(gets_its_turn(&plan, Duration::ZERO, CLAIM_AFTER), "{plan:?}");
        }
    }

    #[test]
    fn a_wait_that_the_host_refuses_never_gives_up_the_processor() {
        let keyspace = Keyspace::new(1, 0);
        let mut attempts = 0;
        let ended = keyspace.wait(&Plan::One(PLACE), &Strict(&keyspace, Duration::ZERO), || {
            attempts += 1;
            None::<()>
        });
        assert!(ended.is_err() && attempts <= SPINS + 1, "{attempts} attempts");
    }

    #[test]
    fn a_command_that_joins_the_queue_takes_free_shards_before_it_sleeps_again() {
        for plan in [Plan::One(PLACE), Plan::All] {
            assert!(gets_its_turn(&plan, PATIENCE, PATIENCE), "{plan:?}");
        }
    }
}
