//! How long the data directory has been in use, for the clients of independent servers.
//!
//! A server with a new directory cannot know whether it has replaced one whose locks are still held.
//! So clients distrust it until it is older than their TTL. An age must never be too great.

use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::claim::DATA_LOCK;

/// For how long no lock has been forgotten without a quarantine.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Age {
    /// That of the locks which the quarantine covers.
    pub covered: Duration,
    /// That of all keys, which only a synced journal keeps.
    pub journaled: Duration,
}

impl Age {
    /// The age after an operator has said that no forgotten lock is held.
    pub(super) const UNLIMITED: Self = Self { covered: Duration::MAX, journaled: Duration::MAX };

    /// The age of a directory that earlier runs have used.
    ///
    /// The directory's lock file is created once and never replaced, and a copy of it is new. On a file
    /// system that does not record creation times, each run begins anew.
    pub(super) fn of_directory(dir: &Path) -> Duration {
        let created = created(&dir.join(DATA_LOCK)).ok();
        created.and_then(|time| time.elapsed().ok()).unwrap_or_default()
    }

    pub(super) fn after(self, time: Duration) -> Self {
        Self {
            covered: self.covered.saturating_add(time),
            journaled: self.journaled.saturating_add(time),
        }
    }
}

/// The standard library does not ask for the creation time when it is linked to musl.
#[cfg(target_os = "linux")]
fn created(path: &Path) -> io::Result<SystemTime> {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

    let status = statx(CWD, path, AtFlags::empty(), StatxFlags::BTIME)?;
    let is_recorded = StatxFlags::from_bits_retain(status.stx_mask).contains(StatxFlags::BTIME);
    match u64::try_from(status.stx_btime.tv_sec) {
        Ok(seconds @ 1..) if is_recorded => {
            Ok(SystemTime::UNIX_EPOCH + Duration::new(seconds, status.stx_btime.tv_nsec))
        }
        _ => Err(io::ErrorKind::Unsupported.into()),
    }
}

#[cfg(not(target_os = "linux"))]
fn created(path: &Path) -> io::Result<SystemTime> {
    path.metadata()?.created()
}
