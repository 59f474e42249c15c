//! Chooses the objects for a moment, and reads them in order. Any that is missing or damaged is an error.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::io::{self, Read};

use bytes::{Buf, Bytes};

use crate::archive::{Archive, decode_segment};
use crate::error::{Error, if_readable};
use crate::format::{LATEST, Manifest, SNAPSHOTS, Segment, SegmentId, SnapshotId};
use crate::seal::Head;
use crate::time::Time;

/// Objects are fetched ahead of their use: up to this many, and about this many bytes.
const AHEAD_MAX: usize = 16;
const AHEAD_LEN_AIM: usize = 16 << 20;

/// The moments that one chain can restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Range {
    /// The first one.
    pub from: Time,
    /// The last one.
    pub until: Time,
    /// The number of snapshots.
    pub snapshots: usize,
}

/// A snapshot and the segments after it.
pub struct Restore<'a> {
    archive: &'a Archive,
    owner: u64,
    snapshot: SnapshotId,
    last: SegmentId,
    /// Of the snapshot.
    pub manifest: Manifest,
    /// The greatest fencing token that any branch knows of.
    pub last_token: u64,
    /// The time of its oldest snapshot.
    pub begins: Time,
    /// The latest time that it covers.
    pub ends: Time,
    /// The names of the objects that were read. Each pass of a restore reads the segments again.
    read: RefCell<BTreeSet<String>>,
}

impl Archive {
    /// What can be restored, oldest first. A missing segment ends a range.
    ///
    /// # Errors
    /// If the store fails.
    pub fn ranges(&self) -> Result<Vec<Range>, Error> {
        let (mut ranges, mut end) = (Vec::<Range>::new(), None);
        for snapshot in self.snapshots()? {
            if let Some(range) = ranges.last_mut().filter(|_| Some(snapshot.after) <= end) {
                (range.snapshots, range.until) =
                    (range.snapshots + 1, range.until.max(snapshot.time));
                continue;
            }
            let Some(last) = if_readable(self.reach(snapshot))? else { continue };
            end = Some(last);
            ranges.push(Range {
                from: snapshot.time,
                until: self.time_at(snapshot, last)?,
                snapshots: 1,
            });
        }
        Ok(ranges)
    }

    fn outside(&self, time: Time) -> Error {
        let text = |all: Vec<Range>| {
            all.iter()
                .map(|of| format!("{} to {}", of.from, of.until))
                .collect::<Vec<_>>()
                .join(", ")
        };
        self.ranges().map_or_else(
            |error| error,
            |all| {
                let hint = match self.forks().is_ok_and(|forks| forks.len() > 1) {
                    true => ". Another branch may have it: see --list-backups",
                    false => "",
                };
                Error::Refused(format!(
                    "{time} is outside the backup, which covers {}{hint}",
                    text(all)
                ))
            },
        )
    }

    /// The newest snapshot whose records reach `time`, and its last segment. After a clock was set back, a later chain
    /// can begin before an earlier one.
    fn covering(
        &self,
        time: Time,
        snapshots: &[SnapshotId],
        latest: SegmentId,
    ) -> Result<(SnapshotId, SegmentId), Error> {
        for (nth, &snapshot) in snapshots.iter().rev().filter(|of| of.time <= time).enumerate() {
            let last = match self.end_after(snapshot, latest) {
                // The damage of an older chain is not why the moment is missing.
                Err(error) if nth > 0 && error.is_loss() => continue,
                last => last?,
            };
            if !self.segment(last).is_ok_and(|end| time > end.time.max(snapshot.time)) {
                return Ok((snapshot, last));
            }
        }
        Err(self.outside(time))
    }

    /// Prepares the restore of a moment, or of the latest state.
    ///
    /// # Errors
    /// If the backup does not cover that moment, or cannot be read.
    pub fn restore(&self, until: Option<Time>) -> Result<Restore<'_>, Error> {
        // Before the snapshots are listed, because the writer may go on meanwhile.
        let (latest, snapshots) = (self.latest().map(|(_, id)| id), self.snapshots()?);
        let Some(&newest) = snapshots.last() else {
            return Err(match latest {
                Ok(id) if id.chain > 0 => Error::Missing(format!("{SNAPSHOTS}/{:010}-…", id.chain)),
                Ok(_) | Err(Error::Missing(_)) => Error::Refused(
                    "there is no backup, or its first snapshot is not complete".into(),
                ),
                Err(error) => error,
            });
        };
        let latest = match latest {
            // An earlier moment can be restored whatever has happened to the end.
            latest if until.is_some() => latest.unwrap_or_default(),
            Ok(id) if id.chain > newest.after.chain => {
                return Err(Error::Missing(format!("{SNAPSHOTS}/{:010}-…", id.chain)));
            }
            Err(Error::Missing(_)) => {
                return Err(Error::Missing(format!(
                    "{LATEST}, which tells where the backup ends,"
                )));
            }
            latest => latest?,
        };
        let (snapshot, last) = match until {
            Some(time) => self.covering(time, &snapshots, latest)?,
            None => (newest, self.end_after(newest, latest)?),
        };
        let (owner, manifest) = self.read(&snapshot.name())?;
        let end = self
            .segment(self.end_after(newest, latest)?)
            .or_else(|_| self.segment(newest.after))?;
        let (mut last_token, mut begins) = (end.token, snapshots[0].time);
        for branch in self.forks()? {
            last_token = last_token.max(branch.last.map_or(0, |last| last.token));
            begins =
                branch.archive.snapshots()?.first().map_or(begins, |first| first.time.min(begins));
        }
        Ok(Restore {
            archive: self,
            owner,
            snapshot,
            last,
            manifest,
            last_token,
            begins,
            ends: end.time.max(newest.time),
            read: RefCell::default(),
        })
    }
}

impl Restore<'_> {
    /// The time of the snapshot.
    pub fn snapshot_time(&self) -> Time {
        self.snapshot.time
    }

    /// The number of objects that were read, and of all.
    pub fn progress(&self) -> (u64, u64) {
        let parts: u64 = self.manifest.parts.iter().copied().map(u64::from).sum();
        (
            self.read.borrow().len() as u64,
            parts + u64::from(self.last.number - self.snapshot.after.number),
        )
    }

    fn objects(
        &self,
        mut names: impl Iterator<Item = String>,
    ) -> impl Iterator<Item = Result<(String, Head, Bytes), Error>> {
        let (mut ahead, mut count) = (VecDeque::new(), 1usize);
        std::iter::from_fn(move || {
            let more = names.by_ref().take(count.saturating_sub(ahead.len()));
            ahead.extend(more.map(|name| (name.clone(), self.archive.fetch(name))));
            let (name, fetched) = ahead.pop_front()?;
            self.read.borrow_mut().insert(name.clone());
            Some(fetched().and_then(|(head, content)| {
                count = (AHEAD_LEN_AIM / content.len().max(1)).clamp(2, AHEAD_MAX);
                match head.owner == self.owner {
                    true => Ok((name, head, content)),
                    false => {
                        Err(Error::Refused(format!("the object {name} belongs to another backup")))
                    }
                }
            }))
        })
    }

    /// The files of the snapshot. `before_part` is called before each part is read.
    pub fn files(&self, before_part: &dyn Fn()) -> impl Iterator<Item = impl Read> {
        self.manifest.parts.iter().enumerate().map(move |(file, parts)| {
            let parts = self.objects((0..*parts).map(move |part| self.snapshot.part(file, part)));
            File { parts: parts.inspect(move |_| before_part()), part: Bytes::new() }
        })
    }

    /// The segments after the snapshot.
    pub fn segments(&self) -> impl Iterator<Item = Result<Segment, Error>> {
        let names = (self.snapshot.after.number..self.last.number)
            .map(|before| SegmentId { number: before + 1, ..self.last }.name());
        let mut link = None;
        let segments = self.objects(names).map(move |object| {
            let (name, head, content) = object?;
            let segment = decode_segment(&name, head, &content)?;
            match (link.replace(segment.link()), &segment.lineage) {
                (Some(link), Some(lineage)) if link != lineage.previous => Err(Error::Refused(
                    format!("the object {name} does not continue the one before it"),
                )),
                _ => Ok(segment),
            }
        });
        segments.filter(|segment| !segment.as_ref().is_ok_and(Segment::closes))
    }
}

struct File<I> {
    parts: I,
    part: Bytes,
}

impl<I: Iterator<Item = Result<(String, Head, Bytes), Error>>> Read for File<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.part.is_empty()
            && let Some(next) = self.parts.next()
        {
            self.part = next.map_err(io::Error::other)?.2;
        }
        (&mut self.part).reader().read(buffer)
    }
}
