//! The view: the locked part of the keyspace, which handlers use like a map.
//!
//! An expired key is absent here, even if it is still stored. Every change sets the version of the
//! record, which WATCH compares, to the proposal's sequence, and updates the shard's `Side`.
//! Handlers never lock anything. Access to a key outside the locked shards is a bug and panics.

mod change;
mod due;
mod feeding;
mod garbage;
mod hold;
mod jobs;
mod look;
mod members;
mod pace;
mod pending;
mod recording;
mod seen;
mod shelf;
mod trimming;
mod undo;
mod unlocked;
mod versions;
mod whole;
mod write_set;

use std::cell::{Cell, OnceCell};
use std::sync::Arc;

use super::copies::Undo;
use super::databases::Keyspace;
use super::hooks;
use super::libraries::Libraries;
use super::lock::{Held, Shards};
use super::locks::Locks;
use super::place::{LockMode, Plan};
use super::told::Told;
use crate::access::{FREQUENCY, LAST_CHANGE, Rates, Uses};
use crate::context::{Context, Touch};
use crate::dump::journal::Changes;
use crate::error::CommandError;
use crate::host::Host;
use crate::limits::Limits;
use crate::time::{ClockMillis, Date, DateOffset, DbIndex};
use crate::value::Object;

pub(super) use garbage::drop_expired;

/// Stands for the last record so far.
pub const ANY_RECORD: u64 = u64::MAX;

/// Number of steps from which on a command is long. A step is the work for one element of a
/// collection: 50 to 500 ns. The number must be the same on all nodes, because a command that runs
/// again draws other random numbers.
pub const LONG_STEPS: usize = 1 << 14;

/// Which thread a command runs on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::keyspace) enum Pace {
    /// A thread that serves other clients too.
    #[default]
    Short,
    /// The command has stopped before any change, because it would take too long on such a thread.
    Asked,
    /// A thread whose other clients were moved to another one.
    Long,
}

/// The result of the work of [`View::edit`], and what the work changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Edit<T> {
    /// The record has changed.
    Made(T),
    /// Only the groups of a stream have changed. For WATCH and client-side caches that is not a
    /// change of the key.
    Bookkeeping(T),
    /// Nothing has changed.
    Declined(T),
}

impl<T> Edit<T> {
    /// The result of the work, whatever it changed.
    pub fn into_result(self) -> T {
        match self {
            Self::Made(result) | Self::Bookkeeping(result) | Self::Declined(result) => result,
        }
    }

    /// The same edit with another result.
    pub fn map<U>(self, work: impl FnOnce(T) -> U) -> Edit<U> {
        match self {
            Self::Made(result) => Edit::Made(work(result)),
            Self::Bookkeeping(result) => Edit::Bookkeeping(work(result)),
            Self::Declined(result) => Edit::Declined(work(result)),
        }
    }
}

/// Statistics of the key look-ups of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lookups {
    /// Number of look-ups that found a key.
    pub hits: u32,
    /// Number of look-ups that found no key.
    pub misses: u32,
    /// Whether it met something whose time has come, and which is still stored: a key, a field, a member,
    /// a delayed message, the holder of a lock, or a lease. Its reply then depends on the clock.
    pub overdue: bool,
    /// Whether its reply has something that no record tells, and so only a leader knows.
    pub unreplicated: bool,
    /// Whether it has checked the token of a lock. Its reply must then not rely on a leader's lease.
    pub checks_token: bool,
    /// The number of the last record of a leader or a journal that its reply may show, or [`ANY_RECORD`].
    pub last_record: u64,
}

/// The locked part of the keyspace with the context of the command that runs on it.
///
/// Invariant: `View::owns_nothing` checks every field that can own memory or a lock.
pub struct View<'k> {
    keyspace: &'k Keyspace,
    held: Held<'k>,
    /// The only key of the command, and its hash.
    key: Option<(&'k [u8], u64)>,
    host: &'k dyn Host,
    context: Context,
    mode: LockMode,
    random: Cell<u64>,
    /// See [`View::date_us`]; 0 until it is first asked.
    date_us: Cell<i64>,
    hits: Cell<u32>,
    misses: Cell<u32>,
    overdue: Cell<bool>,
    unreplicated: Cell<bool>,
    checks_token: Cell<bool>,
    last_record: Cell<u64>,
    /// Its keys are collected only for a log.
    written: write_set::WriteSet,
    /// Hits and misses before the current call.
    looks_before: Cell<(u32, u32)>,
    pace: Cell<Pace>,
    wrote: bool,
    /// The lock that the current call needs, which in a script or transaction may be weaker than `mode`.
    call_mode: LockMode,
    /// Whether the current call has sent a message that the log must have.
    has_sent: bool,
    /// What the current call has chosen, or is to choose as a record says.
    choice: Option<Vec<u8>>,
    /// An argument that the current call has replaced, and its index.
    replaced: Option<Box<(usize, Vec<u8>)>>,
    /// Extra duties of a command that may write; see [`hooks`].
    hooks: u16,
    /// The calls of a script or transaction that changed something, for the journal.
    changes: Changes,
    /// What its calls have changed, for replicas.
    told: Option<Box<Told>>,
    /// What they have for change feeds.
    pending: Option<Box<pending::Pending>>,
    /// See [`View::drop_jobs`].
    dropped_jobs: Vec<super::DeliveryId>,
    /// The fencing token that the current call has drawn; 0 if none.
    drawn: Cell<u64>,
    /// Whether a script has stopped, and must run again with all shards.
    wants_everything: bool,
    /// See [`View::take_back`].
    is_taken_back: bool,
    /// See [`View::repeated_len`].
    repeated_len: Cell<u32>,
    /// See [`View::begin_undo`].
    undo: Option<Box<Undo>>,
    /// See [`View::keep`].
    shelf: OnceCell<Box<shelf::Shelf>>,
}

impl<'k> View<'k> {
    /// Locks the shards of `plan`.
    ///
    /// # Errors
    /// `BUSY …` if a script holds a shard for too long.
    #[inline]
    pub fn lock(
        keyspace: &'k Keyspace,
        plan: &Plan,
        mode: LockMode,
        context: Context,
        host: &'k dyn Host,
    ) -> Result<Self, CommandError> {
        let mut view = Self::empty(keyspace, mode, context, host);
        view.hold(plan)?;
        Ok(view)
    }

    /// A view that has locked nothing. [`View::hold`] must follow before a command runs.
    #[inline]
    pub(crate) fn empty(
        keyspace: &'k Keyspace,
        mode: LockMode,
        context: Context,
        host: &'k dyn Host,
    ) -> Self {
        Self {
            hooks: 0,
            changes: Changes::default(),
            told: None,
            pending: None,
            dropped_jobs: Vec::new(),
            undo: None,
            is_taken_back: false,
            repeated_len: Cell::new(0),
            drawn: Cell::new(0),
            shelf: OnceCell::new(),
            keyspace,
            held: Held::default(),
            key: None,
            host,
            context,
            mode,
            random: Cell::new(context.seed),
            date_us: Cell::new(0),
            hits: Cell::new(0),
            misses: Cell::new(0),
            overdue: Cell::new(false),
            unreplicated: Cell::new(false),
            checks_token: Cell::new(false),
            last_record: Cell::new(0),
            written: write_set::WriteSet::default(),
            looks_before: Cell::new((0, 0)),
            pace: Cell::default(),
            wrote: false,
            call_mode: mode,
            has_sent: false,
            choice: None,
            replaced: None,
            wants_everything: false,
        }
    }

    /// Locks the shards of `plan`.
    ///
    /// # Errors
    /// As [`View::lock`].
    #[inline(always)]
    pub(crate) fn hold(&mut self, plan: &Plan) -> Result<(), CommandError> {
        self.keyspace.lock_into(&mut self.held, plan, self.mode, self.host)?;
        self.hooks = self.keyspace.hooks_for(self.mode);
        if self.hooks & hooks::LOG != 0 {
            self.join_log();
        }
        Ok(())
    }

    /// Locks the shard of `key`.
    ///
    /// # Errors
    /// As [`View::lock`].
    #[inline(always)]
    pub(crate) fn hold_key(&mut self, key: &'k [u8]) -> Result<(), CommandError> {
        let hash = self.keyspace.hash(key);
        self.key = Some((key, hash));
        self.hold(&Plan::One(self.place(hash)))
    }

    /// Unlocks the shards. Unlike `drop`, this does not copy the view.
    #[inline(always)]
    pub(crate) fn release(&mut self) {
        if let Shards::One(only) = std::mem::take(&mut self.held.shards) {
            drop(only);
        }
        self.held.everything = None;
    }

    /// Whether dropping it would free nothing, as is true of most views once they are released. Finding that out
    /// field by field costs a fast command a tenth of its time.
    #[inline(always)]
    pub(crate) fn owns_nothing(&self) -> bool {
        matches!(self.held, Held { shards: Shards::None, everything: None })
            & self.written.owns_nothing()
            & self.changes.owns_nothing()
            & (self.dropped_jobs.capacity() == 0)
            & self.choice.is_none()
            & self.replaced.is_none()
            & self.told.is_none()
            & self.pending.is_none()
            & self.undo.is_none()
            & self.shelf.get().is_none()
    }

    /// The hash of a key.
    #[inline(always)]
    fn hash(&self, key: &[u8]) -> u64 {
        match self.key {
            Some((known, hash)) if std::ptr::eq(known, key) => hash,
            _ => self.hash_of_other(key),
        }
    }

    #[inline(never)]
    fn hash_of_other(&self, key: &[u8]) -> u64 {
        self.keyspace.hash(key)
    }

    /// Notes that a script has stopped at a key whose shard was not free. Returns an error to end
    /// the call with; the script runs again with all shards, so no client sees it.
    pub(crate) fn want_everything(&mut self) -> CommandError {
        self.wants_everything = true;
        CommandError::known("ERR the script needs further keys")
    }

    /// Whether the last call ended by [`View::want_everything`].
    #[inline]
    pub(crate) fn wants_everything(&self) -> bool {
        self.wants_everything
    }

    /// The context of the running command.
    #[inline]
    #[must_use]
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// The current time, which decides expiry.
    #[inline]
    #[must_use]
    pub fn now(&self) -> ClockMillis {
        self.context.now
    }

    /// What converts between dates and the times that are stored.
    #[inline]
    #[must_use]
    pub fn date_offset(&self) -> DateOffset {
        self.keyspace.date_offset()
    }

    /// The date of a stored time.
    #[inline]
    #[must_use]
    pub fn date_of(&self, time: ClockMillis) -> Date {
        self.date_offset().date(time)
    }

    /// The date in microseconds when this view first asks. Its shards are locked by then, so the scripts
    /// on one key see their times in the order in which they run.
    #[must_use]
    pub fn date_us(&self) -> i64 {
        if self.date_us.get() == 0 {
            let least_us = self.context.now.0.saturating_mul(1000);
            let now_us = self.host.time_us().map_or(least_us, |now_us| now_us.max(least_us));
            self.date_us.set(now_us.saturating_add(self.date_offset().0.saturating_mul(1000)));
        }
        self.date_us.get()
    }

    /// The selected database.
    #[inline]
    #[must_use]
    pub fn db(&self) -> DbIndex {
        self.context.db
    }

    /// Selects another database for later accesses (SELECT in a transaction, the destination of
    /// COPY).
    pub fn select(&mut self, db: DbIndex) {
        self.context.db = db;
    }

    /// The keyspace, for what belongs to no shard.
    #[inline]
    #[must_use]
    pub fn keyspace(&self) -> &'k Keyspace {
        self.keyspace
    }

    /// Number of databases.
    #[must_use]
    pub fn databases(&self) -> u16 {
        self.keyspace.databases()
    }

    /// Thresholds of encodings and sizes.
    #[must_use]
    pub fn limits(&self) -> &'k Limits {
        self.keyspace.limits()
    }

    /// The token counter and the leases.
    #[must_use]
    pub fn locks(&self) -> &'k Locks {
        self.keyspace.locks()
    }

    /// Draws a fencing token greater than all before. The journal records it.
    #[must_use]
    pub fn draw_token(&self) -> u64 {
        let token = self.locks().next_token();
        self.drawn.set(token);
        token
    }

    /// Records a change of state that belongs to no key, such as a lease.
    pub fn note_write(&mut self) {
        self.wrote = true;
    }

    /// The libraries of functions.
    #[must_use]
    pub fn libraries(&self) -> Arc<Libraries> {
        if self.held.shards.is_empty() {
            // Their change may have a record that is not noted for all keys yet.
            self.note_seen(ANY_RECORD);
        }
        self.keyspace.libraries()
    }

    /// Replaces the libraries. All shards must be locked.
    pub fn set_libraries(&mut self, libraries: Libraries) {
        assert!(self.covers_all(), "Invariant: libraries change while every shard is held");
        self.wrote = true;
        self.written.add_all_keys();
        self.keyspace.set_libraries(libraries);
    }

    /// Keeps a value that the command has made until the next call, to read it like a stored one.
    pub fn keep(&self, object: Object) -> &Object {
        self.shelf.get_or_init(Box::default).keep(object)
    }

    /// Frees what the last call has kept.
    pub(crate) fn clear_shelf(&mut self) {
        self.shelf.take();
    }

    /// The host of the command.
    #[must_use]
    pub fn host(&self) -> &'k dyn Host {
        self.host
    }

    /// The error for write commands while changes are refused. What has begun to write may finish.
    #[must_use]
    pub fn refusal(&self) -> Option<CommandError> {
        if self.hooks & hooks::REFUSE == 0 || self.wrote { None } else { self.host.refusal() }
    }

    /// Whether anything was changed through this view.
    #[must_use]
    pub fn wrote(&self) -> bool {
        self.wrote
    }

    /// What the look-ups in this view have found.
    #[inline]
    #[must_use]
    pub fn lookups(&self) -> Lookups {
        Lookups {
            hits: self.hits.get(),
            misses: self.misses.get(),
            overdue: self.overdue.get(),
            unreplicated: self.unreplicated.get(),
            checks_token: self.checks_token.get(),
            last_record: self.last_record.get(),
        }
    }

    /// Notes that the reply says whether a token still holds its lock.
    pub fn note_token_check(&self) {
        self.checks_token.set(true);
    }

    /// The next random number of the sequence that begins with the proposal's seed (splitmix64).
    #[must_use]
    pub fn random(&self) -> u64 {
        let mut state = self.random.get();
        let number = crate::random::next(&mut state);
        self.random.set(state);
        number
    }

    /// A random number below `bound`, which must not be 0. The bias is negligible.
    #[must_use]
    pub fn random_below(&self, bound: usize) -> usize {
        ((u128::from(self.random()) * bound as u128) >> 64) as usize
    }

    /// The bytes of the replies so far whose elements may repeat, so that the data does not limit their size.
    #[must_use]
    pub fn repeated_len(&self) -> usize {
        self.repeated_len.get() as usize
    }

    /// Sets [`View::repeated_len`].
    pub fn set_repeated_len(&self, len: usize) {
        self.repeated_len.set(u32::try_from(len).unwrap_or(u32::MAX));
    }

    /// See [`hooks`].
    #[inline]
    pub(crate) fn hooks(&self) -> u16 {
        self.hooks
    }

    /// Whether a read counts as a use of a key.
    #[inline]
    fn reads_count(&self) -> bool {
        self.context.touch == Touch::Counts && self.limits().use_recorded() != LAST_CHANGE
    }

    /// How this command records the use of a key: as a time or, under an LFU policy, as a
    /// frequency.
    #[inline]
    fn uses(&self) -> Uses {
        if self.keyspace.limits().use_recorded() != FREQUENCY {
            return Uses::Clock(self.context.access_clock());
        }
        // Members may differ in their policy, so there it must not change what a command draws next.
        let luck = match self.host.is_replica() {
            true => crate::random::next(&mut (self.random.get() ^ self.context.sequence)),
            false => self.random(),
        };
        Uses::Counter(self.context.now, luck, Rates::of(self.keyspace.limits()))
    }
}

impl std::fmt::Debug for View<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View")
            .field("context", &self.context)
            .field("shards", &self.held.shards.len())
            .finish_non_exhaustive()
    }
}
