//! The names of the objects, and their content in postcard's encoding. Frozen.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::time::Time;

pub(crate) const LATEST: &str = "latest";
pub(crate) const SNAPSHOTS: &str = "snapshots";
pub(crate) const PARTS: &str = "parts";
pub(crate) const RECORDS: &str = "records";
pub(crate) const FLUSHES: &str = "flushes";
pub(crate) const BRANCHES: &str = "branches";
pub(crate) const RETIRED: &str = "retired";
pub(crate) const PROBE: &str = "probe";

/// Which segment. Segment 0 of a chain has no records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SegmentId {
    pub(crate) chain: u32,
    pub(crate) number: u32,
}

impl SegmentId {
    pub(crate) fn folder(self) -> String {
        format!("{RECORDS}/{:010}", self.chain)
    }

    pub(crate) fn name(self) -> String {
        format!("{}/{:010}", self.folder(), self.number)
    }

    pub(crate) fn of(name: &str) -> Option<Self> {
        let mut numbers = name.split('/').skip(1).map(|text| text.parse().ok());
        Some(Self { chain: numbers.next()??, number: numbers.next()?? })
            .filter(|id| id.name() == name)
    }
}

/// Which snapshot: it has all records up to the segment `after`, and perhaps some of the next ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SnapshotId {
    pub(crate) after: SegmentId,
    pub(crate) time: Time,
}

impl SnapshotId {
    fn text(self) -> String {
        format!("{:010}-{:010}-{}", self.after.chain, self.after.number, self.time.0)
    }

    pub(crate) fn name(self) -> String {
        format!("{SNAPSHOTS}/{}", self.text())
    }

    pub(crate) fn folder(self) -> String {
        format!("{PARTS}/{}", self.text())
    }

    pub(crate) fn part(self, file: usize, part: u32) -> String {
        format!("{}/{file}-{part}", self.folder())
    }

    /// The snapshot to which a manifest or a part belongs.
    pub(crate) fn of(name: &str) -> Option<Self> {
        let text = name.split('/').nth(1)?;
        let mut numbers = text.split('-');
        let after = SegmentId {
            chain: numbers.next()?.parse().ok()?,
            number: numbers.next()?.parse().ok()?,
        };
        Some(Self { after, time: Time(numbers.next()?.parse().ok()?) })
            .filter(|id| id.text() == text)
    }
}

/// Describes a snapshot. It is written after all its parts.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Manifest {
    /// What the source needs to read the files.
    pub about: Vec<u8>,
    /// The source's position at the snapshot.
    pub position: Vec<u8>,
    /// The users and settings then.
    pub profile: Vec<u8>,
    /// The number of parts of each file.
    pub(crate) parts: Vec<u32>,
}

/// The records of a few seconds.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Segment {
    /// With it, the chain has every write that was acknowledged before this time.
    pub time: Time,
    /// The source's position after it.
    pub position: Vec<u8>,
    /// The greatest fencing token so far.
    pub(crate) token: u64,
    /// The users and settings after each change.
    pub profiles: Vec<(Time, Vec<u8>)>,
    /// It follows in an object of version 2.
    #[serde(skip)]
    pub(crate) lineage: Option<Lineage>,
    /// The rest of the object.
    #[serde(skip)]
    pub records: Bytes,
}

impl Segment {
    /// By which a source knows its own history; `None` in version 1.
    pub fn fingerprint(&self) -> Option<&[u8]> {
        self.lineage.as_ref().map(|lineage| &lineage.fingerprint[..])
    }

    /// By which the next segment names this one.
    pub(crate) fn link(&self) -> u32 {
        crc32fast::hash(&[&self.position, self.fingerprint().unwrap_or_default()].concat())
    }

    pub(crate) fn closes(&self) -> bool {
        self.lineage.as_ref().is_some_and(|lineage| lineage.closes)
    }
}

/// To which history a segment belongs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Lineage {
    /// The link of the segment before it.
    pub(crate) previous: u32,
    pub(crate) fingerprint: Vec<u8>,
    /// The node that has written it, for the operator.
    pub(crate) writer: String,
    /// It ends its chain and has no records. Its position is that of the next chain's snapshot.
    pub(crate) closes: bool,
}

/// A FLUSHALL or FLUSHDB. The name of its object says all, so a list needs no further request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Flush {
    /// When it ran.
    pub time: Time,
    /// `None` for all databases.
    pub db: Option<u16>,
}

impl Flush {
    pub(crate) fn name(self) -> String {
        format!(
            "{FLUSHES}/{}-{}",
            self.time.0,
            self.db.map_or("all".to_owned(), |db| db.to_string())
        )
    }

    pub(crate) fn of(name: &str) -> Option<Self> {
        let (time, db) = name.split_once('/')?.1.split_once('-')?;
        Some(Self { time: Time(time.parse().ok()?), db: db.parse().ok() })
            .filter(|flush| flush.name() == name)
    }

    /// The last moment before it.
    #[must_use]
    pub fn before(self) -> Time {
        Time(self.time.0 - 1)
    }
}

impl std::fmt::Display for Flush {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.db {
            Some(db) => write!(f, "FLUSHDB of database {db} at {}", self.time),
            None => write!(f, "FLUSHALL at {}", self.time),
        }
    }
}
