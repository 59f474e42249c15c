//! Uploads segments, and beside them a snapshot from time to time.
//!
//! Invariant: a segment is created only if its name is free. So a leader that was deposed cannot fork a chain.

use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{Scope, ScopedJoinHandle, sleep};
use std::time::{Duration, Instant};

use object_store::PutMode;
use parking_lot::Mutex;

use crate::archive::{Archive, encode};
use crate::error::Error;
use crate::format::{LATEST, Manifest, RECORDS, Segment, SegmentId, SnapshotId};
use crate::prune::prune;
use crate::source::{Snapshot, Source, Turn};
use crate::time::Time;

/// How often the writer looks at its source.
const TICK: Duration = Duration::from_millis(100);
/// Each part is an object. Unlike a multipart upload, that has no limit of 10,000 and leaves nothing hidden behind.
const PART_LEN: u64 = 4 << 20;
/// Without writes there is a segment this often, which shows that nothing was missed.
const IDLE_PERIOD_MS: i64 = 60_000;
/// The delay after a failure begins at this, and doubles up to the limit. A snapshot costs the source more than a
/// request does.
const RETRY: Duration = Duration::from_millis(250);
const REQUEST_RETRY_MAX: Duration = Duration::from_secs(4);
const SNAPSHOT_RETRY_MAX: Duration = Duration::from_secs(600);
const WARN_EVERY: Duration = Duration::from_secs(60);

/// What goes wrong at the node that writes.
#[derive(Debug, Default)]
pub struct Status {
    records: Failure,
    snapshot: Failure,
}

impl Status {
    /// The last error, until its work succeeds.
    pub fn error(&self) -> Option<String> {
        [&self.records, &self.snapshot]
            .into_iter()
            .find_map(|of| Some(of.0.lock().as_ref()?.0.to_string()))
    }
}

/// An error, and when one was last logged.
#[derive(Debug, Default)]
struct Failure(Mutex<Option<(Error, Instant)>>);

impl Failure {
    fn note(&self, error: Error) {
        let mut last = self.0.lock();
        let is_alike =
            |other: &Error| std::mem::discriminant(other) == std::mem::discriminant(&error);
        let logged = last.take().filter(|(other, at)| is_alike(other) && at.elapsed() < WARN_EVERY);
        if logged.is_none() {
            tracing::warn!("the backup waits: {error}");
        }
        *last = Some((error, logged.map_or_else(Instant::now, |(_, at)| at)));
    }

    fn clear(&self) {
        *self.0.lock() = None;
    }
}

/// Writes the backup for as long as this node's turn lasts. Returns after a moment if it has none.
pub fn back_up(archive: &Archive, source: &dyn Source, status: &Status) {
    let Some(turn) = source.turn() else { return sleep(TICK) };
    let snapshot_retry = Mutex::new((Instant::now(), RETRY));
    let writer = Writer {
        archive,
        source,
        status,
        turn,
        snapshot_retry,
        has_snapshot: AtomicBool::new(false),
    };
    let mut may_resume = true;
    while writer.has_turn() {
        // Waits for a snapshot that is being uploaded. It can be restored although its chain has ended.
        let error = std::thread::scope(|scope| writer.write_chain(scope, may_resume))
            .err()
            .filter(|_| writer.has_turn());
        let Some(error) = error else { break };
        may_resume = !matches!(error, Error::Gap(_));
        let delay = if matches!(error, Error::Refused(_)) { REQUEST_RETRY_MAX } else { RETRY };
        status.records.note(error);
        sleep(delay);
    }
    status.records.clear();
    status.snapshot.clear();
}

struct Writer<'a> {
    archive: &'a Archive,
    source: &'a dyn Source,
    status: &'a Status,
    turn: Turn,
    /// The earliest time for the next snapshot, and the delay after that one.
    snapshot_retry: Mutex<(Instant, Duration)>,
    /// Whether the current chain has a complete one.
    has_snapshot: AtomicBool,
}

/// The end of the chain that is being written.
struct Tip<'scope> {
    id: SegmentId,
    segment: Segment,
    snapshot_time: Time,
    upload: Option<ScopedJoinHandle<'scope, Result<Time, Error>>>,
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

    /// Makes sure that the backup is this source's. Returns the content of `latest`.
    fn claim(&self) -> Result<SegmentId, Error> {
        let (own, mut latest) = (self.turn.owner, SegmentId::default());
        let owner = match (self.archive.latest(), self.archive.snapshots()?.pop()) {
            (Ok(found), _) => {
                latest = found.1;
                found.0
            }
            (Err(Error::Missing(_) | Error::Damaged(_)), Some(snapshot)) => {
                self.archive.read::<Manifest>(&snapshot.name())?.0
            }
            (Err(Error::Missing(_)), None) => self
                .archive
                .write(LATEST, own, &[&encode(&latest)], PutMode::Create)
                .map(|()| own)?,
            (Err(error @ Error::Damaged(_)), None) => {
                return Err(Error::Refused(format!("{error}: give backup-url an empty place")));
            }
            (Err(error), _) => return Err(error),
        };
        if owner != own {
            return Err(Error::Refused(format!(
                "backup-url has the backup of another cluster or server ({owner:016x}; this is {own:016x}): give each \
                 its own URL, also after a restore"
            )));
        }
        Ok(latest)
    }

    /// The end of the newest chain, if that is whole.
    fn resume<'scope>(&self, latest: SegmentId) -> Result<Option<Tip<'scope>>, Error> {
        let Some(snapshot) =
            self.archive.snapshots()?.pop().filter(|of| of.after.chain >= latest.chain)
        else {
            return Ok(None);
        };
        let id = self.archive.end_after(snapshot, latest)?;
        match self.archive.segment(id) {
            Err(Error::Missing(_) | Error::Damaged(_)) => Ok(None),
            read => {
                Ok(Some(Tip { id, segment: read?, snapshot_time: snapshot.time, upload: None }))
            }
        }
    }

    fn begin<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        latest: SegmentId,
    ) -> Result<Tip<'scope>, Error> {
        while !self.may_take_snapshot() && self.has_turn() {
            sleep(TICK);
        }
        let chains = self.insist(&self.status.records, || self.archive.store.folders(RECORDS))?;
        let chain = chains
            .iter()
            .filter_map(|name| name.parse().ok())
            .fold(latest.chain, u32::max)
            .saturating_add(1);
        let (id, snapshot) = (
            SegmentId { chain, number: 0 },
            self.insist(&self.status.records, || self.source.snapshot())?,
        );
        let segment = Segment {
            time: snapshot.time,
            position: snapshot.position.clone(),
            ..Segment::default()
        };
        self.append(id, &segment)?;
        Ok(Tip {
            id,
            segment,
            snapshot_time: snapshot.time,
            upload: Some(scope.spawn(move || self.upload(id, snapshot))),
        })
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

    fn append(&self, id: SegmentId, segment: &Segment) -> Result<(), Error> {
        let content = [&encode(segment)[..], &segment.records];
        self.insist(&self.status.records, || {
            self.archive.write(&id.name(), self.turn.owner, &content, PutMode::Create)
        })
    }

    fn write_chain<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        may_resume: bool,
    ) -> Result<(), Error> {
        let failure = &self.status.records;
        let mut latest = self.insist(failure, || self.claim())?;
        let resumed = if may_resume { self.insist(failure, || self.resume(latest))? } else { None };
        self.has_snapshot.store(resumed.is_some(), Relaxed);
        resumed.iter().for_each(|tip| self.source.note_backed_up(tip.segment.time));
        let mut tip = resumed.map_or_else(|| self.begin(scope, latest), Ok)?;
        let (mut profile, mut profiles, mut due) = (None, Vec::new(), Instant::now());
        while self.has_turn() {
            let current = self.source.profile();
            if profile.as_ref() != Some(&current) {
                profiles.push((self.source.now(), profile.insert(current).clone()));
            }
            if Instant::now() >= due
                || self.source.is_pressing()
                || tip.upload.as_ref().is_some_and(|of| of.is_finished())
            {
                // The other half is for the upload.
                due = Instant::now() + self.source.schedule().lag / 2;
                let time = self.catch_up(&mut tip, std::mem::take(&mut profiles))?;
                if self.has_snapshot.load(Relaxed) {
                    if latest != tip.id {
                        self.insist(failure, || self.move_latest(tip.id))?;
                        latest = tip.id;
                    }
                    self.source.note_backed_up(time);
                }
                failure.clear();
                self.tend_snapshot(scope, &mut tip)?;
            }
            sleep(TICK);
        }
        Ok(())
    }

    fn move_latest(&self, to: SegmentId) -> Result<(), Error> {
        self.archive.write(LATEST, self.turn.owner, &[&encode(&to)], PutMode::Overwrite)
    }

    /// Uploads the changes so far. Returns the time up to which the chain is complete.
    fn catch_up(
        &self,
        tip: &mut Tip<'_>,
        mut profiles: Vec<(Time, Vec<u8>)>,
    ) -> Result<Time, Error> {
        loop {
            let changes =
                self.insist(&self.status.records, || self.source.changes(&tip.segment.position))?;
            let (time, token) = (
                tip.segment.time.max(changes.time.unwrap_or_default()),
                changes.token.max(tip.segment.token),
            );
            if changes.position != tip.segment.position
                || !profiles.is_empty()
                || time.0 - tip.segment.time.0 >= IDLE_PERIOD_MS
            {
                let profiles = std::mem::take(&mut profiles);
                tip.segment = Segment {
                    time,
                    token,
                    position: changes.position,
                    profiles,
                    records: changes.records.into(),
                };
                tip.id.number += 1;
                self.append(tip.id, &tip.segment)?;
                tip.segment.records = bytes::Bytes::new();
            }
            if changes.time.is_some() {
                return Ok(time);
            }
        }
    }

    /// Notes the end of an upload, and begins the next one when it is due.
    fn tend_snapshot<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        tip: &mut Tip<'scope>,
    ) -> Result<(), Error> {
        if let Some(upload) = tip.upload.take_if(|upload| upload.is_finished()) {
            match upload.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
                Ok(time) => tip.snapshot_time = time,
                Err(error) if self.has_snapshot.load(Relaxed) => self.status.snapshot.note(error),
                Err(error) => return Err(Error::Gap(error.to_string())),
            }
        }
        let age_ms = self.source.now().0 - tip.snapshot_time.0;
        if tip.upload.is_none()
            && age_ms >= self.source.schedule().interval.as_millis() as i64
            && self.may_take_snapshot()
        {
            let after = tip.id;
            tip.upload = Some(scope.spawn(move || self.upload(after, self.source.snapshot()?)));
        }
        Ok(())
    }

    fn upload(
        &self,
        after: SegmentId,
        Snapshot { time, position, about, files }: Snapshot,
    ) -> Result<Time, Error> {
        let (id, failure, mut len) = (SnapshotId { after, time }, &self.status.snapshot, 0);
        let write = |name: String, bytes: &[u8]| {
            self.insist(failure, || {
                self.archive.write(&name, self.turn.owner, &[bytes], PutMode::Overwrite)
            })
        };
        let mut manifest = Manifest {
            about,
            position,
            profile: self.source.profile(),
            parts: vec![0; files.len()],
        };
        // First, because a store that is full needs the room.
        self.prune(id);
        let (mut part, mut told) = (Vec::new(), Instant::now());
        for (nth, mut file) in files.into_iter().enumerate() {
            while file.by_ref().take(PART_LEN).read_to_end(&mut part)? > 0 {
                write(id.part(nth, manifest.parts[nth]), &part)?;
                (manifest.parts[nth], len) = (manifest.parts[nth] + 1, len + part.len());
                part.clear();
                if told.elapsed() > WARN_EVERY {
                    told = Instant::now();
                    tracing::info!("the backup has {len} bytes of its next snapshot");
                }
            }
        }
        write(id.name(), &encode(&manifest))?;
        self.has_snapshot.store(true, Relaxed);
        self.source.note_backed_up(time);
        failure.clear();
        tracing::info!("the backup has a snapshot of {time}: {len} bytes");
        Ok(time)
    }

    fn prune(&self, current: SnapshotId) {
        let oldest = match self.source.schedule().retention.as_millis() {
            0 => Time(i64::MIN),
            ms => Time(current.time.0 - ms as i64),
        };
        if let Err(error) = prune(self.archive, oldest, current) {
            tracing::warn!("old objects of the backup were not deleted: {error}");
        }
    }
}
