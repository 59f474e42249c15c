//! The files of the replicas that a node holds besides that of group 0.
//!
//! `groups/ID/place` says whether the node holds a replica of a group, and `groups/ID/N/` has the
//! snapshots of its Nth one. Their logs are in the segments of group 0.
//!
//! Invariant: `place` stays when its replica leaves. So a split that is applied again does not bring
//! the replica back. And a later replica, which has forgotten the votes and entries of the earlier
//! one, helps no member that still counts the earlier one as a voter: see [`Place::floor`].

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_raft::log::LogNumber;
use holdfast_raft::types::{GroupId, LeaderId, LogId};
use holdfast_store::files;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::entry::codec::{Wire, wire_enum, wire_struct};
use crate::state::snapshot::{Loaded, Store};

const NAME: &str = "groups";

/// The entry that the first snapshot of a new group stands for. No log contains it, so a member
/// that has missed the split gets a snapshot.
pub(crate) const FIRST_ENTRY: LogId =
    LogId { leader_id: LeaderId { term: 1, node_id: 0 }, index: 1 };

/// Whether the node whose Raft files are in `dir` has known several groups.
pub(crate) fn has_groups(dir: &Path) -> bool {
    dir.join(NAME).is_dir()
}

/// How far the life of a replica has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It may have no log yet.
    New,
    /// It has a log.
    Started,
    /// It has left this node.
    Gone,
}

/// What a node holds of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) group: GroupId,
    /// How many replicas of the group the node had before this one.
    pub(crate) generation: u32,
    pub(crate) stage: Stage,
    /// A committed entry, after which every replica that this node has discarded is no voter. The
    /// replica refuses candidates that lack this entry, and leaders that were elected before it.
    /// It is no candidate itself until it has the entry.
    pub(crate) floor: LogId,
}

wire_enum!(Stage: 0 => New {}, 1 => Started {}, 2 => Gone {},);
wire_struct!(Place: group, generation, stage, floor);

impl Place {
    /// The place of a node's first replica of a group.
    pub(crate) fn first(group: GroupId) -> Self {
        Self { group, generation: 0, stage: Stage::New, floor: FIRST_ENTRY }
    }

    pub(crate) fn log(&self) -> LogNumber {
        u64::from(self.generation) << 32 | u64::from(self.group)
    }

    /// Whether the log belongs to this replica or to an earlier one.
    pub(crate) fn has_had(&self, log: LogNumber) -> bool {
        log as GroupId == self.group && log <= self.log()
    }
}

/// What a split has cut off.
pub(crate) struct Half {
    pub(crate) content: Loaded,
    /// The last entry of the old group before the split.
    pub(crate) after: Option<LogId>,
    /// Those of the old group. They are pinned until this is on disk, or is not needed.
    pub(crate) old_snapshots: Arc<Store>,
}

/// The directory `groups`.
pub(crate) struct Directory {
    places: Mutex<Places>,
    changes: watch::Sender<()>,
    /// The data that splits have cut off, until the new replicas start.
    halves: Mutex<BTreeMap<GroupId, Half>>,
}

impl Directory {
    /// The one in a node's Raft directory. It is created on first use.
    pub(crate) fn new(dir: &Path) -> Self {
        Self {
            places: Mutex::new(Places(dir.join(NAME))),
            changes: watch::Sender::new(()),
            halves: Mutex::default(),
        }
    }

    /// May wait as long as a split takes.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Places> {
        self.places.lock()
    }

    /// What splits have cut off, by the new group.
    pub(crate) fn halves(&self) -> MutexGuard<'_, BTreeMap<GroupId, Half>> {
        self.halves.lock()
    }

    /// Says that a replica is new, or has other slots, other members or another leader.
    pub(crate) fn announce(&self) {
        self.changes.send_replace(());
    }

    /// Changes with each [`Directory::announce`].
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }
}

/// Access to the files.
#[derive(Debug)]
pub(crate) struct Places(PathBuf);

impl Places {
    fn path(&self, group: GroupId) -> PathBuf {
        self.0.join(group.to_string()).join("place")
    }

    /// The directory of a replica.
    pub(crate) fn dir(&self, place: &Place) -> PathBuf {
        self.0.join(place.group.to_string()).join(place.generation.to_string())
    }

    /// Creates `groups`, by which the node is known to have several.
    pub(crate) fn create(&self) -> io::Result<()> {
        files::create_dir(&self.0)
    }

    /// In the order of their groups, so that each comes after the one that it was split from.
    pub(crate) fn all(&self) -> io::Result<Vec<Place>> {
        let mut all = Vec::new();
        if self.0.is_dir() {
            for entry in fs::read_dir(&self.0).map_err(files::naming(&self.0))? {
                if let Some(group) = entry?.file_name().to_str().and_then(|id| id.parse().ok()) {
                    all.extend(self.read(group)?);
                }
            }
        }
        all.sort_by_key(|place| place.group);
        Ok(all)
    }

    pub(crate) fn read(&self, group: GroupId) -> io::Result<Option<Place>> {
        let path = self.path(group);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(files::naming(&path))?,
        };
        match <(Place, u32)>::decoded(&bytes) {
            Ok((place, sum)) if sum == crc32fast::hash(&place.encoded()) => Ok(Some(place)),
            _ => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("{} is damaged", path.display()),
            )),
        }
    }

    /// Replaces a place atomically.
    pub(crate) fn write(&self, place: &Place) -> io::Result<()> {
        let bytes = (*place, crc32fast::hash(&place.encoded())).encoded();
        files::replace(&self.path(place.group), |file| file.write_all(&bytes))
    }

    /// Creates the directories of a new replica, and writes its place.
    pub(crate) fn begin(&self, place: &Place) -> io::Result<()> {
        /// The replica's directory, the group's, `groups`, and the node's Raft directory.
        const PARENTS: usize = 4;
        let snapshots = self.dir(place).join("snapshot");
        files::create_dir(&snapshots)?;
        snapshots.ancestors().skip(1).take(PARENTS).try_for_each(files::sync_dir)?;
        self.write(place)
    }
}
