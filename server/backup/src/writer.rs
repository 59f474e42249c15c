//! Uploads segments, and beside them a snapshot from time to time. It also checks that they are still there.
//!
//! Invariant: a segment is created only if its name is free, and a new chain first closes the one before it. So of two
//! writers on one branch, one notices the other at its next segment.

use std::io::Read;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{Scope, ScopedJoinHandle, sleep};
use std::time::{Duration, Instant};

use holdfast_alloc::buffers::Buffer;
use object_store::PutMode;
use parking_lot::Mutex;

use crate::archive::{Archive, encode};
use crate::error::Error;
use crate::format::{Flush, LATEST, Lineage, Manifest, Segment, SegmentId, SnapshotId};
use crate::prune::prune;
use crate::source::{Snapshot, Source, Turn};
use crate::status::{Failure, Status, WARN_EVERY};
use crate::survey::{self, Before, Place};
use crate::time::Time;

/// How often the writer looks at its source.
const TICK: Duration = Duration::from_millis(100);
/// Each part is an object. Unlike a multipart upload, that has no limit of 10,000 and leaves nothing hidden behind.
const PART_LEN: u64 = 4 << 20;
/// The chain is checked after this many times `backup-lag`, and at least every minute.
const LAGS_PER_CHECK: u32 = 12;
const CHECK_PERIOD_MAX: Duration = Duration::from_secs(60);
/// Pruning lists all objects, so after a failure it is repeated only at every tenth check.
const CHECKS_PER_PRUNING: u32 = 10;
/// The delay after a failure begins at this, and doubles up to the limit. A snapshot costs the source more than a
/// request does.
const RETRY: Duration = Duration::from_millis(250);
const REQUEST_RETRY_MAX: Duration = Duration::from_secs(4);
const SNAPSHOT_RETRY_MAX: Duration = Duration::from_secs(600);

/// The time between two checks of a chain, for this `backup-lag`.
#[must_use]
pub fn check_period(lag: Duration) -> Duration {
    CHECK_PERIOD_MAX.min(LAGS_PER_CHECK * lag)
}

/// Writes the backup for as long as this node's turn lasts. Returns after a moment if it has none.
pub fn back_up(archive: &Archive, source: &dyn Source, status: &Status) {
    let Some(turn) = source.turn() else {
        status.clear();
        return sleep(TICK);
    };
    let writer = Writer {
        source,
        status,
        turn,
        snapshot_retry: Mutex::new((Instant::now(), RETRY)),
        caught_up: Mutex::default(),
    };
    let mut end = None;
    while writer.has_turn() {
        end = writer.write_chain(archive, end.as_ref()).err();
        if let Some(error) = &end {
            writer.note_end(error);
            sleep(if matches!(error, Error::Refused(_)) { REQUEST_RETRY_MAX } else { RETRY });
        }
    }
}

/// One turn.
struct Writer<'a> {
    source: &'a dyn Source,
    status: &'a Status,
    turn: Turn,
    /// The earliest time for the next snapshot, and the delay after that one.
    snapshot_retry: Mutex<(Instant, Duration)>,
    /// A snapshot from before this time fits the chain. `None` once the chain is lost, or another writer has it.
    caught_up: Mutex<Option<Instant>>,
}

impl Writer<'_> {
    fn has_turn(&self) -> bool {
        self.source.turn() == Some(self.turn)
    }

    /// Repeats `work` while the store or the source is unavailable.
    fn insist<T>(
        &self,
        failure: &Failure,
        mut work: impl FnMut() -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut delay = RETRY;
        while self.has_turn() {
            match work() {
                Err(error @ Error::Unavailable(_)) => failure.note(error),
                end => return end,
            }
            sleep(delay);
            delay = REQUEST_RETRY_MAX.min(2 * delay);
        }
        Err(Error::Unavailable("this node no longer writes the backup".into()))
    }

    /// Tells why a chain has ended.
    fn note_end(&self, error: &Error) {
        if error.is_loss() {
            // Until the next survey finds what is left.
            self.source.note_backed_up(None);
            self.status.loss.note(Error::Gap(format!("the store has lost data: {error}")));
        } else if self.has_turn() {
            self.status.records.note(error.clone());
        }
    }

    /// Continues or begins a chain. `end` is what has ended the last one of this turn.
    fn write_chain(&self, root: &Archive, end: Option<&Error>) -> Result<(), Error> {
        let (status, failure) = (self.status, &self.status.records);
        let before = match end {
            Some(Error::Exists(_)) => Before::Overtaken,
            _ => status.branch().map_or(Before::Nothing, Before::Wrote),
        };
        let place =
            self.insist(failure, || survey::find(root, self.source, self.turn.owner, before))?;
        let archive = &place.archive;
        status.branch.store(archive.branch, Relaxed);
        status.fork.set(self.insist(failure, || survey::fork_alarm(archive))?.map_or(Ok(()), Err));
        status.probe.set(survey::probe(root));
        let may_resume =
            place.is_own && !end.is_some_and(|end| end.is_loss() || matches!(end, Error::Gap(_)));
        let resumed =
            if may_resume { self.insist(failure, || self.whole_snapshot(&place))? } else { None };
        self.source.note_backed_up(self.insist(failure, || archive.restorable_until())?);
        *self.caught_up.lock() = Some(Instant::now());
        std::thread::scope(|scope| {
            let (id, segment) = place.last.clone().unwrap_or_default();
            let mut chain = Chain {
                writer: self,
                archive,
                scope,
                id,
                segment,
                latest: place.latest,
                snapshot: resumed,
                job: None,
                flushes: Vec::new(),
                checks: 0,
            };
            if resumed.is_none() {
                chain.begin(place.next_chain)?;
            }
            chain.write().inspect_err(|error| {
                self.note_end(error);
                // After a gap, a snapshot that is being uploaded can still be restored, and is waited for.
                *self.caught_up.lock() =
                    matches!(error, Error::Gap(_)).then(|| Instant::now() + SNAPSHOT_RETRY_MAX);
            })
        })
    }

    /// The newest snapshot, if its chain is open and nothing after it is lost.
    fn whole_snapshot(&self, place: &Place) -> Result<Option<SnapshotId>, Error> {
        let (Some(snapshot), Some((end, last))) = (place.archive.snapshots()?.pop(), &place.last)
        else {
            return Ok(None);
        };
        if snapshot.after.chain != end.chain || last.closes() {
            return Ok(None);
        }
        match place.archive.check(snapshot, place.latest.max(*end)) {
            Err(error) if error.is_loss() => {
                self.note_end(&error);
                Ok(None)
            }
            checked => checked.map(|()| Some(snapshot)),
        }
    }

    /// Counts a try, unless it is too early for one.
    fn may_take_snapshot(&self) -> bool {
        let (at, delay) = &mut *self.snapshot_retry.lock();
        if Instant::now() < *at {
            return false;
        }
        *delay = if at.elapsed() > SNAPSHOT_RETRY_MAX {
            RETRY
        } else {
            SNAPSHOT_RETRY_MAX.min(2 * *delay)
        };
        *at = Instant::now() + self.source.schedule().interval.min(*delay);
        true
    }

    fn upload(
        &self,
        archive: &Archive,
        after: SegmentId,
        snapshot: Snapshot,
    ) -> Result<SnapshotId, Error> {
        let Snapshot { time, position, about, files, .. } = snapshot;
        let (id, failure, mut len) = (SnapshotId { after, time }, &self.status.snapshot, 0);
        let taken = Instant::now();
        let write = |name: String, bytes: &[u8]| {
            self.caught_up.lock().ok_or_else(|| Error::Gap("its chain has ended".into()))?;
            self.insist(failure, || {
                archive.write(&name, self.turn.owner, &[bytes], PutMode::Overwrite)
            })
        };
        let mut manifest = Manifest {
            about,
            position,
            profile: self.source.profile(),
            parts: vec![0; files.len()],
        };
        // First, because a store that is full needs the room.
        self.prune(archive, id);
        let mut part = Buffer::Backup.vec(|| Vec::with_capacity(PART_LEN as usize));
        let mut told = Instant::now();
        for (nth, mut file) in files.into_iter().enumerate() {
            while part.edit(|part| file.by_ref().take(PART_LEN).read_to_end(part))? > 0 {
                write(id.part(nth, manifest.parts[nth]), &part)?;
                (manifest.parts[nth], len) = (manifest.parts[nth] + 1, len + part.len());
                part.edit(Vec::clear);
                if told.elapsed() > WARN_EVERY {
                    told = Instant::now();
                    tracing::info!("the backup has {len} bytes of its next snapshot");
                }
            }
        }
        // It is ahead of the segment `after`, so the next segments must not be those of a copy.
        while after.number > 0
            && self.has_turn()
            && self.caught_up.lock().is_some_and(|at| at < taken)
        {
            sleep(TICK);
        }
        write(id.name(), &encode(&manifest))?;
        failure.clear();
        tracing::info!("the backup has a snapshot of {time}: {len} bytes");
        Ok(id)
    }

    fn prune(&self, archive: &Archive, current: SnapshotId) {
        let oldest = match self.source.schedule().retention.as_millis() {
            0 => Time(i64::MIN),
            ms => Time(current.time.0 - ms as i64),
        };
        let pruned = prune(archive, oldest, current);
        self.status.pruning.set(
            pruned.map_err(|error| Error::Refused(format!("old objects are not deleted: {error}"))),
        );
    }
}

/// The chain that is being written.
struct Chain<'scope, 'env> {
    writer: &'env Writer<'env>,
    archive: &'env Archive,
    scope: &'scope Scope<'scope, 'env>,
    /// Its last segment, without the records.
    id: SegmentId,
    segment: Segment,
    /// The content of `latest`.
    latest: SegmentId,
    /// Its newest complete one.
    snapshot: Option<SnapshotId>,
    /// Uploads a snapshot, or prunes. It returns the newest snapshot.
    job: Option<ScopedJoinHandle<'scope, Result<SnapshotId, Error>>>,
    /// Those of the source's that the store has.
    flushes: Vec<Flush>,
    checks: u32,
}

impl<'scope> Chain<'scope, '_> {
    fn start_job(
        &mut self,
        job: impl FnOnce() -> Result<SnapshotId, Error> + Send + 'scope,
    ) -> Result<(), Error> {
        let started = std::thread::Builder::new().spawn_scoped(self.scope, job);
        let refused = |error| Error::Unavailable(format!("no thread can be started: {error}"));
        self.job = Some(started.map_err(refused)?);
        Ok(())
    }

    fn insist<T>(&self, work: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        self.writer.insist(&self.writer.status.records, work)
    }

    fn next_id(&self) -> SegmentId {
        SegmentId { number: self.id.number + 1, ..self.id }
    }

    /// For the next segment.
    fn lineage(&self, fingerprint: Vec<u8>) -> Lineage {
        let writer = self.writer.source.name();
        Lineage { previous: self.segment.link(), fingerprint, writer, closes: false }
    }

    fn append(&mut self, id: SegmentId, segment: Segment) -> Result<(), Error> {
        self.insist(|| self.archive.create_segment(id, self.writer.turn.owner, &segment))?;
        (self.id, self.segment) = (id, Segment { records: bytes::Bytes::new(), ..segment });
        Ok(())
    }

    /// Closes the branch's last chain, and begins this one with a snapshot.
    fn begin(&mut self, chain: u32) -> Result<(), Error> {
        let (writer, archive, id) = (self.writer, self.archive, SegmentId { chain, number: 0 });
        while !writer.may_take_snapshot() && writer.has_turn() {
            sleep(TICK);
        }
        let snapshot = self.insist(|| writer.source.snapshot())?;
        let first = Segment {
            time: snapshot.time,
            position: snapshot.position.clone(),
            token: self.segment.token,
            lineage: Some(self.lineage(snapshot.fingerprint.clone())),
            ..Segment::default()
        };
        if let Some(lineage) = first.lineage.clone().filter(|_| self.id.chain > 0) {
            let lineage = Some(Lineage { closes: true, ..lineage });
            self.append(
                self.next_id(),
                Segment { time: self.segment.time, lineage, ..first.clone() },
            )?;
        }
        self.append(id, first)?;
        self.start_job(move || writer.upload(archive, id, snapshot))
    }

    fn write(&mut self) -> Result<(), Error> {
        let (Writer { source, status, .. }, began) = (self.writer, Instant::now());
        let (mut profile, mut profiles, mut due, mut check_due) = (None, Vec::new(), began, began);
        while self.writer.has_turn() {
            let current = source.profile();
            if profile.as_ref() != Some(&current) {
                profiles.push((source.now(), profile.insert(current).clone()));
            }
            let (now, lag, has_ended_job) =
                (Instant::now(), source.schedule().lag, self.end_job()?);
            if now >= due || has_ended_job || source.is_pressing() {
                // The other half is for the upload.
                due = now + lag / 2;
                self.catch_up(std::mem::take(&mut profiles))?;
                *self.writer.caught_up.lock() = Some(now);
                self.write_flushes()?;
                if let Some(snapshot) = self.snapshot {
                    if now >= check_due || has_ended_job {
                        // More often at first, when a copy and its original find out about each other.
                        check_due = now + began.elapsed().min(check_period(lag));
                        self.check(snapshot)?;
                    } else if source.is_pressing() {
                        self.move_latest()?;
                    }
                    status.loss.clear();
                    status.records.clear();
                    source.note_backed_up(Some(self.segment.time));
                    self.begin_snapshot_if_due(snapshot);
                } else {
                    status.records.clear();
                }
            }
            sleep(TICK);
        }
        Ok(())
    }

    /// Uploads the changes so far.
    fn catch_up(&mut self, mut profiles: Vec<(Time, Vec<u8>)>) -> Result<(), Error> {
        let source = self.writer.source;
        // Without writes every second round has a segment, which shows that nothing was missed.
        let idle_ms =
            if source.is_pressing() { 0 } else { source.schedule().lag.as_millis() as i64 * 3 / 4 };
        loop {
            let changes = self.insist(|| source.changes(&self.segment))?;
            let time = self.segment.time.max(changes.time.unwrap_or_default());
            if changes.position != self.segment.position
                || !profiles.is_empty()
                || time.0 - self.segment.time.0 > idle_ms
            {
                // A cheap request, which finds the most likely losses at once: of the end, or of everything.
                self.insist(|| self.archive.find(&self.id.name()))?;
                let segment = Segment {
                    time,
                    token: changes.token.max(self.segment.token),
                    position: changes.position,
                    profiles: std::mem::take(&mut profiles),
                    lineage: Some(self.lineage(changes.fingerprint)),
                    records: changes.records,
                };
                self.append(self.next_id(), segment)?;
            }
            if changes.time.is_some() {
                return Ok(());
            }
        }
    }

    fn overwrite(&self, name: &str, content: &[u8]) -> Result<(), Error> {
        self.insist(|| {
            self.archive.write(name, self.writer.turn.owner, &[content], PutMode::Overwrite)
        })
    }

    fn write_flushes(&mut self) -> Result<(), Error> {
        let all = self.writer.source.flushes();
        let mut new = all.iter().filter(|flush| !self.flushes.contains(flush));
        new.try_for_each(|flush| self.overwrite(&flush.name(), &[]))?;
        self.flushes = all;
        Ok(())
    }

    fn move_latest(&mut self) -> Result<(), Error> {
        if self.latest != self.id {
            self.overwrite(LATEST, &encode(&self.id))?;
            self.latest = self.id;
        }
        Ok(())
    }

    /// Fails if a restore would not arrive at the last segment. A store that does not answer is only reported.
    fn check(&mut self, snapshot: SnapshotId) -> Result<(), Error> {
        let (writer, archive, status) = (self.writer, self.archive, self.writer.status);
        match archive.check(snapshot, self.id).and_then(|()| survey::fork_alarm(archive)) {
            Ok(alarm) => {
                status.check.clear();
                status.fork.set(alarm.map_or(Ok(()), Err));
            }
            Err(error @ (Error::Unavailable(_) | Error::Refused(_))) => status.check.note(error),
            Err(error) => return Err(error),
        }
        if status.probe.text().is_some() {
            status.probe.set(survey::probe(archive));
        }
        self.checks += 1;
        if self.checks.is_multiple_of(CHECKS_PER_PRUNING)
            && status.pruning.text().is_some()
            && self.job.is_none()
        {
            // Without a thread the failure of the last pruning stays, so this is tried again.
            let _ = self.start_job(move || {
                writer.prune(archive, snapshot);
                Ok(snapshot)
            });
        }
        self.move_latest()
    }

    /// Returns whether a job has ended.
    fn end_job(&mut self) -> Result<bool, Error> {
        let Some(job) = self.job.take_if(|job| job.is_finished()) else { return Ok(false) };
        match job.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
            Ok(snapshot) => self.snapshot = Some(snapshot),
            Err(error) if self.snapshot.is_some() => self.writer.status.snapshot.note(error),
            Err(error) => return Err(Error::Gap(error.to_string())),
        }
        Ok(true)
    }

    fn begin_snapshot_if_due(&mut self, last: SnapshotId) {
        let (writer, archive, after) = (self.writer, self.archive, self.id);
        let age_ms = writer.source.now().0 - last.time.0;
        if self.job.is_none()
            && age_ms >= writer.source.schedule().interval.as_millis() as i64
            && writer.may_take_snapshot()
            && let Err(error) =
                self.start_job(move || writer.upload(archive, after, writer.source.snapshot()?))
        {
            writer.status.snapshot.note(error);
        }
    }
}
