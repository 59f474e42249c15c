//! The names of the objects, and their content in postcard's encoding. Frozen.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::time::Time;

pub(crate) const LATEST: &str = "latest";
pub(crate) const SNAPSHOTS: &str = "snapshots";
pub(crate) const PARTS: &str = "parts";
pub(crate) const RECORDS: &str = "records";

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

    pub(crate) fn part(self, file: usize, part: u32) -> String {
        format!("{PARTS}/{}/{file}-{part}", self.text())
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
    pub(crate) position: Vec<u8>,
    /// The greatest fencing token so far.
    pub(crate) token: u64,
    /// The users and settings after each change.
    pub profiles: Vec<(Time, Vec<u8>)>,
    /// The rest of the object.
    #[serde(skip)]
    pub records: Bytes,
}
