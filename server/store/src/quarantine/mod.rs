//! Keeps locks exclusive and tokens unique across restarts.
//!
//! A server that restarts without its locks must not grant them again while their holders may still
//! rely on them: RedLock's majority would break. So the data directory holds an upper bound on the
//! lifetime of any lock, which is synced before a longer grant is acknowledged. After a stop that
//! did not record the remaining locks, grants are refused for that long with
//! `QUARANTINE <ms left>`. The same file holds an upper bound on the tokens given out, reserved in
//! blocks, so that no token is given twice.
//!
//! A long lock must not keep that bound high. So the held locks are scanned soon after such a grant,
//! and the file then names the long ones, whose quarantine concerns no other lock.

mod age;
mod bounds;
mod file;
mod forgotten;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::{Acquire, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub use age::Age;
pub use bounds::HeldLocks;
use bounds::{LONG_MS, Window, rounded_up};
use file::{Names, State, Stop};
use forgotten::Forgotten;
use holdfast_engine::CommandError;
use holdfast_engine::host::{Grant, GrantKind};
use parking_lot::Mutex;

use crate::claim::Claims;
use crate::files;

/// Number of tokens reserved with one write: at a million grants per second, one write per second.
const RESERVED_AHEAD: u64 = 1 << 20;
/// Reserve again once fewer than this many tokens are left: concurrent grants check first and take
/// their tokens later.
const RESERVED_MIN: u64 = 1 << 12;
/// The least time between two scans, each of which may make the next long grant write the file.
const SCAN_PAUSE_MIN_US: u64 = 2_000_000;
/// The pause is this many times as long as the scan, so that scans take at most 1 % of a core.
const SCAN_PAUSE_FACTOR: u64 = 100;

/// The end of the error `QUARANTINE`.
pub const HOW_TO_END: &str =
    "if their holders have stopped, CONFIG SET lock-quarantine no ends the quarantine";

/// The value of `lock-quarantine`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// `auto`: until every forgotten lock has expired.
    Auto,
    /// `no`: no quarantine.
    No,
    /// This many ms at every start.
    Millis(i64),
}

impl Policy {
    /// Reads the directive's text.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        match std::str::from_utf8(text).ok()? {
            word if word.eq_ignore_ascii_case("auto") => Some(Self::Auto),
            word if word.eq_ignore_ascii_case("no") => Some(Self::No),
            number => number.parse().ok().filter(|ms| *ms >= 0).map(Self::Millis),
        }
    }
}

/// Whether the locks of the last run were recovered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    /// Yes: the journal was replayed to its last byte.
    Complete,
    /// Perhaps not all of them.
    Incomplete,
}

/// Decides which locks may be granted after a restart.
#[derive(Debug, Default)]
pub struct Quarantine {
    /// Until `open` is called everything is granted and nothing is written, for unit tests.
    opened: AtomicBool,
    /// Whether every grant is written to a journal that is synced before the reply.
    journaled: AtomicBool,
    forgotten: OnceLock<Forgotten>,
    /// Whether `forgotten` no longer counts: its locks have expired, or an operator has said so.
    is_over: AtomicBool,
    /// The directory's age, and the time in µs at which it had that age.
    age: Mutex<Option<(Age, u64)>>,
    /// Whether the server is shutting down.
    is_closing: AtomicBool,
    /// Whether the final snapshot, after which nothing changes, contains every lock.
    saved: AtomicBool,
    /// Upper bound on disk of the lifetime of any lock that the file does not name.
    lifetime_ms: AtomicI64,
    /// Upper bound on disk of the tokens given out.
    tokens: AtomicU64,
    /// The longest lifetime granted since [`Quarantine::lower`] last looked.
    longest_ms: AtomicI64,
    /// Grants lock this while they hold a shard, so it is never held during a scan.
    writer: Mutex<Writer>,
    history: Mutex<History>,
    /// Claims the data directory before the first write. Unset in unit tests.
    claims: OnceLock<Arc<Claims>>,
}

#[derive(Debug, Default)]
struct Writer {
    dir: PathBuf,
    /// Whether the file existed when the server started.
    existed: bool,
    /// Whether this run has written it.
    has_written: bool,
    /// The locks of this run that outlast the bound.
    held: Names,
    /// The named locks of earlier runs, as of the last call of [`Quarantine::lower`].
    forgotten: Names,
}

/// What [`Quarantine::lower`] remembers of the grants.
#[derive(Debug, Default)]
struct History {
    all: Window,
    /// Keeps the bound from falling between the grants of ordinary locks.
    short: Window,
    next_scan_us: u64,
}

impl Quarantine {
    /// Whether any server has granted native locks in `dir`.
    #[must_use]
    pub fn was_used(dir: &Path) -> bool {
        file::path(dir).exists()
    }

    /// Reads the state that the last run left in `dir` and starts a quarantine if one is due.
    /// `held_ms` is the longest remaining time of the loaded locks. Returns the quarantine's length
    /// in ms and the token that all new tokens must exceed.
    ///
    /// # Errors
    /// When the file cannot be read or is damaged.
    pub fn open(
        &self,
        dir: &Path,
        policy: Policy,
        recovery: Recovery,
        held_ms: i64,
        now_us: u64,
    ) -> io::Result<(i64, u64)> {
        let state = file::read(dir).map_err(files::naming(&file::path(dir)))?;
        let (existed, tokens) = (state.is_some(), state.as_ref().map_or(0, |state| state.tokens));
        let age = match policy {
            Policy::No => Age::UNLIMITED,
            _ if existed || recovery == Recovery::Complete => {
                let covered = Age::of_directory(dir);
                let has_all_keys = recovery == Recovery::Complete && self.journaled.load(Acquire);
                Age { covered, journaled: if has_all_keys { covered } else { Duration::ZERO } }
            }
            _ => Age::default(),
        };
        *self.age.lock() = Some((age, now_us));
        let (any_ms, names) = match (policy, recovery, state) {
            (Policy::No, ..) | (Policy::Auto, _, None) => (0, Names::new()),
            (Policy::Millis(ms), ..) => (ms, Names::new()),
            (Policy::Auto, Recovery::Complete, Some(state)) if state.stop == Stop::Journaled => {
                (0, state.forgotten)
            }
            (Policy::Auto, _, Some(State { lifetime_ms, held, mut forgotten, .. })) => {
                for (name, ms) in held {
                    forgotten.entry(name).and_modify(|other| *other = ms.max(*other)).or_insert(ms);
                }
                (lifetime_ms, forgotten)
            }
        };
        *self.writer.lock() =
            Writer { dir: dir.to_owned(), existed, forgotten: names.clone(), ..Writer::default() };
        let forgotten = Forgotten { started_us: now_us, any_ms, names, last_lease: tokens };
        let left_ms = forgotten.last_left_ms(now_us);
        if left_ms > 0 {
            let _ = self.forgotten.set(forgotten);
        }
        // Loaded locks count as granted by this run: a crash may forget them too.
        self.longest_ms.store(held_ms, SeqCst);
        // No token is reserved yet, so the first grant writes the file, which also marks this run
        // as not cleanly ended.
        self.tokens.store(tokens, Release);
        self.opened.store(true, Release);
        Ok((left_ms, tokens))
    }

    /// Sets the claims through which the data directory is claimed before the first write.
    pub fn claim_with(&self, claims: Arc<Claims>) {
        let _ = self.claims.set(claims);
    }

    /// Claims the data directory before a write.
    fn claim(&self, writer: &Writer) -> io::Result<()> {
        let Some(claims) = self.claims.get() else { return Ok(()) };
        if claims.take(&writer.dir)? && !writer.existed && file::path(&writer.dir).exists() {
            // The other server's locks and tokens are unknown here.
            claims.release(&writer.dir);
            return Err(io::Error::new(
                io::ErrorKind::ResourceBusy,
                "another server has granted locks in this directory since this one started: \
                 give each server a 'dir' of its own",
            ));
        }
        Ok(())
    }

    /// The data directory, also after it was renamed.
    fn dir(&self, writer: &Writer) -> PathBuf {
        self.claims.get().map_or_else(|| writer.dir.clone(), |claims| claims.locate(&writer.dir))
    }

    /// Writes the file again if somebody has deleted it. Otherwise a crash would forget the bounds that
    /// grants rely on.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn replace_deleted_file(&self) -> io::Result<()> {
        let mut writer = self.writer.lock();
        let is_in_use = writer.has_written && !self.is_closing.load(Acquire);
        if is_in_use && files::is_missing(&file::path(&self.dir(&writer))) {
            self.rewrite(&mut writer)?;
        }
        Ok(())
    }

    /// Whether there is a file, which no other server uses.
    fn owns_file(&self, writer: &Writer) -> bool {
        (writer.existed || writer.has_written)
            && self.claims.get().is_none_or(|claims| claims.holds(&writer.dir))
    }

    fn forgotten(&self) -> Option<&Forgotten> {
        self.forgotten.get().filter(|_| !self.is_over.load(Acquire))
    }

    /// The time in ms until the last lock leaves the quarantine.
    #[must_use]
    pub fn left_ms(&self, now_us: u64) -> u64 {
        self.forgotten().map_or(0, |locks| locks.last_left_ms(now_us).unsigned_abs())
    }

    /// The time in ms for which the quarantine covers every lock.
    #[must_use]
    pub fn left_for_all_ms(&self, now_us: u64) -> i64 {
        self.forgotten().map_or(0, |locks| locks.any_left_ms(now_us))
    }

    /// The age that clients compare with their TTL. `None` on a member of a cluster.
    #[must_use]
    pub fn age(&self, now_us: u64) -> Option<Age> {
        let (age, at_us) = (*self.age.lock())?;
        Some(age.after(Duration::from_micros(now_us.saturating_sub(at_us))))
    }

    /// Ends the quarantine, and the clients' distrust of a new directory.
    pub fn end(&self) {
        self.is_over.store(true, Release);
        *self.age.lock() = Some((Age::UNLIMITED, 0));
    }

    /// Checks that a lock may be granted. Before it returns, the lifetime and the token are covered
    /// by the bounds on disk.
    ///
    /// # Errors
    /// `QUARANTINE <ms left>`; `MISCONF …` when the data directory cannot be written.
    pub fn may_grant(
        &self,
        grant: Grant<'_>,
        now_us: impl Fn() -> u64,
    ) -> Result<(), CommandError> {
        if !self.opened.load(Acquire) {
            return Ok(());
        }
        if self.is_closing.load(Acquire) {
            return Err(CommandError::known("QUARANTINE 1000 the server is shutting down"));
        }
        let Grant { kind, target, lifetime_ms, token } = grant;
        if let Some(left_ms @ 1..) = self.forgotten().map(|locks| locks.left_ms(target, now_us())) {
            return Err(CommandError::new(format!(
                "QUARANTINE {left_ms} locks granted before the restart may still be held; \
                 {HOW_TO_END}"
            )));
        }
        // Record the lifetime before checking it against the bound: `lower` relies on this order.
        if self.longest_ms.load(SeqCst) < lifetime_ms {
            self.longest_ms.fetch_max(lifetime_ms, SeqCst);
        }
        let short = lifetime_ms <= self.lifetime_ms.load(SeqCst);
        let known = kind == GrantKind::Plain
            || token.saturating_add(RESERVED_MIN) <= self.tokens.load(Acquire);
        if short && known {
            return Ok(());
        }
        self.promise(lifetime_ms, token)
    }

    /// Raises the bounds on disk to cover this lifetime and this token.
    #[cold]
    fn promise(&self, lifetime_ms: i64, token: u64) -> Result<(), CommandError> {
        let mut writer = self.writer.lock();
        let before = (self.lifetime_ms.load(Acquire), self.tokens.load(Acquire));
        let enough = token.saturating_add(RESERVED_MIN) <= before.1;
        if lifetime_ms <= before.0 && enough {
            // Another thread has just raised them.
            return Ok(());
        }
        let lifetime_ms = lifetime_ms.max(self.longest_ms.load(SeqCst));
        let lifetime_ms = if lifetime_ms <= before.0 { before.0 } else { rounded_up(lifetime_ms) };
        // A counter that has jumped is at the clock. A crash must not take it ahead, where a copy of the files
        // would repeat its tokens.
        let reserve = if token > before.1 { 2 * RESERVED_MIN } else { RESERVED_AHEAD };
        let tokens = if enough { before.1 } else { before.1.max(token) + reserve };
        self.write(&mut writer, self.stop(), lifetime_ms, tokens)
            .map_err(|error| CommandError::new(format!("MISCONF locks cannot be granted: {error}")))
    }

    fn stop(&self) -> Stop {
        if self.journaled.load(Acquire) { Stop::Journaled } else { Stop::Unclean }
    }

    /// Sets whether, from now on, every grant is written to a journal that is synced before the
    /// reply.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn set_journaled(&self, journaled: bool) -> io::Result<()> {
        let mut writer = self.writer.lock();
        let changed = self.journaled.swap(journaled, Release) != journaled;
        // The file of the last run stays true until this run grants a lock, and must keep its bound.
        if !changed || !self.owns_file(&writer) || !writer.has_written && self.forgotten().is_some()
        {
            return Ok(());
        }
        self.rewrite(&mut writer)
    }

    /// Writes the present bounds, which must also cover the loaded locks.
    fn rewrite(&self, writer: &mut Writer) -> io::Result<()> {
        let lifetime_ms = self.lifetime_ms.load(Acquire).max(self.longest_ms.load(SeqCst));
        self.write(writer, self.stop(), rounded_up(lifetime_ms), self.tokens.load(Acquire))
    }

    fn write(
        &self,
        writer: &mut Writer,
        stop: Stop,
        lifetime_ms: i64,
        tokens: u64,
    ) -> io::Result<()> {
        let (held, forgotten) = (writer.held.clone(), writer.forgotten.clone());
        let state = State { stop, lifetime_ms, tokens, held, forgotten };
        self.claim(writer)?;
        let dir = self.dir(writer);
        file::write(&dir, &state).map_err(files::naming(&file::path(&dir)))?;
        writer.has_written = true;
        self.lifetime_ms.store(lifetime_ms, Release);
        self.tokens.store(tokens, Release);
        Ok(())
    }

    /// Lowers the bounds on disk to the locks that may still be held. To be called periodically.
    ///
    /// `scan` gets the longest lifetime that a held lock may have been granted for, and returns the
    /// held locks if it can. Invariant: it waits for the commands that have passed `may_grant`.
    pub fn lower(&self, now_us: impl Fn() -> u64, scan: impl FnOnce(i64) -> Option<HeldLocks>) {
        let Some(mut history) = self.history.try_lock() else { return };
        if !self.opened.load(Acquire) || self.left_for_all_ms(now_us()) > 0 {
            return;
        }
        let lowered = self.expire_forgotten(now_us()).and_then(|()| {
            let bounds = self.find_bounds(&mut history, now_us, scan);
            bounds.map_or(Ok(()), |(lifetime_ms, held)| self.replace_bounds(lifetime_ms, held))
        });
        if let Err(error) = lowered {
            tracing::warn!("the bound on lock lifetimes was not lowered: {error}");
        }
    }

    /// Takes the time that has been waited out of the file, so that the next run does not wait again.
    fn expire_forgotten(&self, now_us: u64) -> io::Result<()> {
        if self.forgotten.get().is_none() {
            return Ok(());
        }
        let mut names = self.forgotten().map(|locks| locks.names_left(now_us)).unwrap_or_default();
        names.values_mut().for_each(|ms| *ms = rounded_up(*ms));
        if names.is_empty() {
            self.is_over.store(true, Release);
        }
        let mut writer = self.writer.lock();
        let is_current = writer.has_written && writer.forgotten == names;
        if is_current || !self.owns_file(&writer) || self.is_closing.load(Acquire) {
            return Ok(());
        }
        writer.forgotten = names;
        self.rewrite(&mut writer)
    }

    /// Returns a bound and the locks that outlast it, unless the present ones cannot be improved now.
    fn find_bounds(
        &self,
        history: &mut History,
        now_us: impl Fn() -> u64,
        scan: impl FnOnce(i64) -> Option<HeldLocks>,
    ) -> Option<(i64, Names)> {
        let (has_written, has_names) = {
            let writer = self.writer.lock();
            (writer.has_written, !writer.held.is_empty())
        };
        // Until the first write, `longest_ms` keeps the loaded locks for it.
        if !has_written || now_us() < history.next_scan_us {
            return None;
        }
        let granted_ms = rounded_up(self.longest_ms.swap(0, SeqCst));
        let began_us = now_us();
        let all_ms = history.all.advance(granted_ms, began_us);
        let short_ms = if granted_ms <= LONG_MS { granted_ms } else { 0 };
        let floor_ms = history.short.advance(short_ms, began_us).max(granted_ms);
        let is_useful = |bound_ms| has_names || bound_ms < self.lifetime_ms.load(Acquire);
        if all_ms <= LONG_MS {
            return is_useful(all_ms).then(|| (all_ms, Names::new()));
        }
        let held = if is_useful(floor_ms) { scan(all_ms) } else { None };
        let pause_us = now_us().saturating_sub(began_us) * SCAN_PAUSE_FACTOR;
        history.next_scan_us = began_us + pause_us.max(SCAN_PAUSE_MIN_US);
        let (bound_ms, mut names) = held?.split(floor_ms);
        names.values_mut().for_each(|ms| *ms = rounded_up(*ms));
        Some((rounded_up(bound_ms), names))
    }

    fn replace_bounds(&self, lifetime_ms: i64, held: Names) -> io::Result<()> {
        let mut writer = self.writer.lock();
        if self.is_closing.load(Acquire) {
            return Ok(());
        }
        // From here grants check the new bound. Those that checked the old one have already
        // recorded their lifetime in `longest_ms`.
        let before_ms = self.lifetime_ms.fetch_min(lifetime_ms, SeqCst);
        let lifetime_ms = lifetime_ms.max(rounded_up(self.longest_ms.load(SeqCst)));
        self.lifetime_ms.store(lifetime_ms.min(before_ms), SeqCst);
        if lifetime_ms == before_ms && held == writer.held {
            return Ok(());
        }
        writer.held = held;
        let written = self.write(&mut writer, self.stop(), lifetime_ms, self.tokens.load(Acquire));
        if written.is_err() {
            // The next write has these names, so it needs this bound.
            self.longest_ms.fetch_max(lifetime_ms, SeqCst);
        }
        written
    }

    /// Refuses every grant from now on, because the server is shutting down.
    pub fn refuse(&self) {
        self.is_closing.store(true, Release);
    }

    /// Records that the final snapshot, after which nothing changes, contains every lock.
    pub fn note_saved(&self) {
        self.saved.store(true, Release);
    }

    /// Whether the final snapshot, after which nothing changes, contains every lock.
    #[must_use]
    pub fn is_saved(&self) -> bool {
        self.saved.load(Acquire)
    }

    /// Records a clean stop: the locks that the next run must wait for, and the last token. Writes
    /// nothing if no lock was ever granted.
    pub fn close(&self, held: &HeldLocks, token: u64, now_us: u64) {
        let mut writer = self.writer.lock();
        if !self.owns_file(&writer) {
            return;
        }
        // Locks of an earlier run may last longer than those of this one.
        let (left_ms, names) =
            held.split(held.longest_short_ms().max(self.left_for_all_ms(now_us)));
        writer.held = names;
        writer.forgotten =
            self.forgotten().map(|locks| locks.names_left(now_us)).unwrap_or_default();
        let tokens = token.max(self.tokens.load(Acquire).saturating_sub(RESERVED_AHEAD));
        if let Err(error) = self.write(&mut writer, Stop::Clean, left_ms, tokens) {
            tracing::warn!("the clean stop was not recorded for the locks: {error}");
        }
    }
}

#[cfg(test)]
mod tests;
