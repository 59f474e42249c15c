//! What the writer needs of the server or cluster that it backs up.

use std::io::Read;
use std::time::Duration;

use bytes::Bytes;

use crate::error::Error;
use crate::format::{Flush, Segment};
use crate::time::Time;

/// The time for which this node writes the backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Turn {
    /// The id of the cluster or server.
    pub owner: u64,
    /// Differs from that of the node's previous turn.
    pub number: u64,
}

/// The operator's settings.
#[derive(Debug, Clone, Copy)]
pub struct Schedule {
    /// How far the backup may be behind.
    pub lag: Duration,
    /// The time between two snapshots.
    pub interval: Duration,
    /// How far back it must reach; zero for no limit.
    pub retention: Duration,
}

/// All data at one moment.
pub struct Snapshot {
    /// It has no later write.
    pub time: Time,
    /// Where its changes go on.
    pub position: Vec<u8>,
    /// What tells this history from another one with the same position.
    pub fingerprint: Vec<u8>,
    /// What a restore must know before it reads the files.
    pub about: Vec<u8>,
    /// A read may wait until the file is written.
    pub files: Vec<Box<dyn Read + Send>>,
}

/// What has happened since a position.
#[derive(Debug)]
pub struct Changes {
    /// For the source to decode.
    pub records: Bytes,
    /// The position after them. It is the same if nothing has happened.
    pub position: Vec<u8>,
    /// What tells this history from another one with the same position.
    pub fingerprint: Vec<u8>,
    /// They include each write that was acknowledged before this time. `None` if more must follow.
    pub time: Option<Time>,
    /// The greatest fencing token so far.
    pub token: u64,
}

/// What a segment is to a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    /// A part of its history.
    Own,
    /// A copy of it has written the segment, after their histories parted.
    Foreign,
    /// It no longer has what would tell.
    Unknown,
}

/// A server or a cluster. It never waits for the writer, and keeps a limited amount of records for it.
pub trait Source: Sync {
    /// `None` while this node must not write.
    fn turn(&self) -> Option<Turn>;

    /// By which an operator can tell this node from a copy.
    fn name(&self) -> String;

    /// The latest flushes.
    fn flushes(&self) -> Vec<Flush>;

    /// Compares the end of a branch with its own history.
    ///
    /// # Errors
    /// If it cannot tell now.
    fn relation(&self, segment: &Segment) -> Result<Relation, Error>;

    /// The current settings.
    fn schedule(&self) -> Schedule;

    /// The current time.
    fn now(&self) -> Time;

    /// The current users and settings.
    fn profile(&self) -> Vec<u8>;

    /// Whether changes should be fetched before they are due.
    fn is_pressing(&self) -> bool;

    /// Begins a snapshot.
    ///
    /// # Errors
    /// If none can be taken now.
    fn snapshot(&self) -> Result<Snapshot, Error>;

    /// The next changes. The segment may be that of another node or process.
    ///
    /// # Errors
    /// [`Error::Gap`] if they are gone, [`Error::Unavailable`] if they cannot be had now.
    fn changes(&self, after: &Segment) -> Result<Changes, Error>;

    /// Tells the latest moment that can be restored, if any. It goes back when the store loses data.
    fn note_backed_up(&self, time: Option<Time>);
}
