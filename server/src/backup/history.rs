//! The file `holdfast-backup-history`: how much the last runs in this directory have given to the backup.
//!
//! Invariant: it is synced before the upload. So if the backup ends later, a copy of the directory has written that.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use holdfast_backup::Relation;
use holdfast_store::files;

use super::format::Position;

const FILE: &str = "holdfast-backup-history";
const VERSION: &str = "holdfast-backup-history 1\n";
/// The file always has this many lines. It fits one sector and is overwritten in place, also on a full disk.
const RUNS: usize = 12;

pub(super) struct History {
    path: PathBuf,
    /// Each run with its offset, the last one that was used first.
    runs: Vec<(u64, u64)>,
}

impl History {
    /// A file that is missing or damaged knows no run.
    pub(super) fn read(dir: &Path) -> Self {
        let path = dir.join(FILE);
        let (text, hex) = (std::fs::read_to_string(&path).unwrap_or_default(), |text| {
            u64::from_str_radix(text, 16).ok()
        });
        let lines = text.strip_prefix(VERSION).unwrap_or_default().lines();
        let runs = lines
            .map(|line| line.split_once(' ').and_then(|(run, offset)| hex(run).zip(hex(offset))));
        Self { path, runs: runs.collect::<Option<_>>().unwrap_or_default() }
    }

    pub(super) fn relation(&mut self, end: Position) -> Relation {
        match self.runs.iter().position(|(run, offset)| *run == end.run && *offset >= end.offset) {
            Some(nth) => {
                // Many starts that upload nothing must not push it out.
                self.runs[..=nth].rotate_right(1);
                Relation::Own
            }
            None if self.runs.is_empty() => Relation::Unknown,
            None => Relation::Foreign,
        }
    }

    pub(super) fn note(&mut self, Position { run, offset, .. }: Position) -> io::Result<()> {
        if self.runs.iter().any(|known| known.0 == run && known.1 >= offset) {
            return Ok(());
        }
        let others = self.runs.iter().copied().filter(|(other, _)| *other != run);
        let runs: Vec<_> =
            [(run, offset)].into_iter().chain(others).chain([(0, 0); RUNS]).take(RUNS).collect();
        let lines: Vec<_> =
            runs.iter().map(|(run, offset)| format!("{run:016x} {offset:016x}\n")).collect();
        let file = files::private().write(true).create(true).truncate(false).open(&self.path);
        file.and_then(|file| {
            file.write_all_at((VERSION.to_owned() + &lines.concat()).as_bytes(), 0)?;
            file.sync_data()
        })
        .map_err(|error| io::Error::other(format!("{}: {error}", self.path.display())))?;
        self.runs = runs;
        Ok(())
    }
}
