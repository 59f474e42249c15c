//! The dumps that a journal knows, so that a start can tell which of the two is newer.
//!
//! A text file beside the manifest lists them. Invariant: the list never says that the journal has what it lacks.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::journal::{Location, Origin};
use super::{aside, files};

const HEAD: &str = "holdfast-dumps 1";
const SUPERSEDED: &str = "superseded";
/// Of this many bytes at each end of a dump. They include the time of its creation, and its checksum.
const SAMPLE_LEN: u64 = 4096;

/// Tells one dump from another, and from a copy of it, without reading all of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    len: u64,
    head_crc: u32,
    tail_crc: u32,
    inode: u64,
    changed_ns: i128,
}

impl Fingerprint {
    pub(crate) fn of(file: &File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        let len = metadata.len();
        let mut sample = vec![0; len.min(SAMPLE_LEN) as usize];
        let mut crc_at =
            |offset| file.read_exact_at(&mut sample, offset).map(|()| crc32fast::hash(&sample));
        Ok(Self {
            len,
            head_crc: crc_at(0)?,
            tail_crc: crc_at(len.saturating_sub(SAMPLE_LEN))?,
            inode: metadata.ino(),
            changed_ns: i128::from(metadata.mtime()) * 1_000_000_000
                + i128::from(metadata.mtime_nsec()),
        })
    }

    fn has_content_of(self, other: Self) -> bool {
        self == Self { inode: self.inode, changed_ns: self.changed_ns, ..other }
    }

    /// `None` if no file is there.
    pub(crate) fn at(path: &Path) -> io::Result<Option<Self>> {
        if files::is_missing(path) || path.is_dir() {
            return Ok(None);
        }
        File::open(path).and_then(|file| Self::of(&file)).map(Some).map_err(files::naming(path))
    }
}

/// How a dump relates to the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relation {
    /// The journal has all of its changes.
    Covered,
    /// The journal counts instead, but may lack its data.
    Ignored,
    /// It has all of the journal's changes, and further ones.
    Ahead,
}

impl Relation {
    const ALL: [Self; 3] = [Self::Covered, Self::Ignored, Self::Ahead];

    fn word(self) -> &'static str {
        match self {
            Self::Covered => "covered",
            Self::Ignored => "ignored",
            Self::Ahead => "ahead",
        }
    }
}

/// The content of the file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct DumpList {
    dumps: Vec<(Relation, Fingerprint)>,
    /// Whether the journal has stopped counting, whatever dump is there.
    pub(crate) is_superseded: bool,
}

impl DumpList {
    /// `None` if the journal has no list.
    pub(crate) fn read(location: &Location) -> io::Result<Option<Self>> {
        let path = location.dir.join(location.names.dumps());
        if files::is_missing(&path) {
            return Ok(None);
        }
        let text = fs::read_to_string(&path).map_err(files::naming(&path))?;
        Self::parse(&text).map(Some).ok_or_else(|| {
            let reason = format!("{} is damaged or of a later release: delete it", path.display());
            io::Error::new(io::ErrorKind::InvalidData, reason)
        })
    }

    fn parse(text: &str) -> Option<Self> {
        let mut list = Self::default();
        for line in text.strip_prefix(HEAD)?.strip_prefix('\n')?.lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                [SUPERSEDED] => list.is_superseded = true,
                [word, len, head_crc, tail_crc, inode, changed_ns] => {
                    let relation = Relation::ALL.into_iter().find(|known| known.word() == word)?;
                    let fingerprint = Fingerprint {
                        len: len.parse().ok()?,
                        head_crc: u32::from_str_radix(head_crc, 16).ok()?,
                        tail_crc: u32::from_str_radix(tail_crc, 16).ok()?,
                        inode: inode.parse().ok()?,
                        changed_ns: changed_ns.parse().ok()?,
                    };
                    list.dumps.push((relation, fingerprint));
                }
                _ => return None,
            }
        }
        Some(list)
    }

    fn text(&self) -> String {
        let mut text = format!("{HEAD}\n");
        for (relation, Fingerprint { len, head_crc, tail_crc, inode, changed_ns }) in &self.dumps {
            let _ = writeln!(
                text,
                "{} {len} {head_crc:08x} {tail_crc:08x} {inode} {changed_ns}",
                relation.word()
            );
        }
        if self.is_superseded {
            let _ = writeln!(text, "{SUPERSEDED}");
        }
        text
    }

    fn write(&self, location: &Location) -> io::Result<()> {
        if Self::read(location).is_ok_and(|old| old.as_ref() == Some(self)) {
            return Ok(());
        }
        let path = location.dir.join(location.names.dumps());
        files::replace(&path, |file| file.write_all(self.text().as_bytes()))
    }

    /// A dump that was copied in by itself is unknown, because somebody may want to restore it. In a copy of the
    /// whole directory only its content counts.
    pub(crate) fn relation_of(&self, dump: Fingerprint, journal: Origin) -> Option<Relation> {
        let is_same = |known: Fingerprint| match journal {
            Origin::Original => known == dump,
            Origin::Copy => known.has_content_of(dump),
        };
        self.dumps.iter().rfind(|(_, known)| is_same(*known)).map(|(relation, _)| *relation)
    }
}

/// Records that a dump or a Raft log has taken over the data of the journal.
pub(crate) fn supersede(location: &Location) -> io::Result<()> {
    DumpList { dumps: Vec::new(), is_superseded: true }.write(location)
}

/// A list that cannot be written must not stop a save, which may rescue the data from a full disk. The next start
/// then finds a dump that the journal does not know, and is careful.
pub(crate) fn warn_if_unlisted(written: io::Result<()>) {
    if let Err(error) = written {
        tracing::warn!(
            "the journal's list of snapshots cannot be written: {error}. The next start may ask which of the two counts"
        );
    }
}

/// Records that the journal is about to lose changes, which its dumps may have.
pub(crate) fn uncover(location: &Location) -> io::Result<()> {
    let Some(mut list) = DumpList::read(location)? else { return Ok(()) };
    for (relation, _) in list.dumps.iter_mut().filter(|(old, _)| *old == Relation::Covered) {
        *relation = Relation::Ignored;
    }
    list.write(location)
}

#[derive(Debug, Clone)]
struct KnownDump {
    name: PathBuf,
    relation: Relation,
    fingerprint: Fingerprint,
}

/// Which of the files in its directory a single server has loaded or written.
#[derive(Debug, Default)]
pub(crate) struct KnownFiles {
    /// The dump that the start has looked at. `None` on a member, whose dumps are only backups.
    start_dump: Option<PathBuf>,
    dumps: Vec<KnownDump>,
    /// The directory of the journal from which the data descends, under the name that it had then.
    journal_dir: Option<PathBuf>,
    /// When that journal had last changed, if it was loaded without a claim on the directory.
    pub(crate) unclaimed_at: Option<SystemTime>,
    /// Whether only a command or a `save` rule may replace the dump.
    pub(crate) is_dump_spared: bool,
}

impl KnownFiles {
    /// The state after a start. `dump` is the file at `name`.
    pub(crate) fn new(name: PathBuf, dump: Option<(Relation, Fingerprint)>) -> Self {
        let known =
            |(relation, fingerprint)| KnownDump { name: name.clone(), relation, fingerprint };
        Self {
            dumps: dump.map(known).into_iter().collect(),
            start_dump: Some(name),
            ..Self::default()
        }
    }

    pub(crate) fn has_journal(&self, dir: &Path) -> bool {
        self.journal_dir.as_deref() == Some(dir)
    }

    pub(crate) fn note_journal(&mut self, dir: PathBuf) {
        self.journal_dir = Some(dir);
    }

    pub(crate) fn forget_journal(&mut self) {
        self.journal_dir = None;
    }

    pub(crate) fn is_own(&self, dump: Fingerprint) -> bool {
        !self.is_dump_spared && self.find(dump).is_some()
    }

    pub(crate) fn has_dump(&self, name: &Path) -> bool {
        self.dumps.iter().any(|dump| dump.name == name && dump.relation != Relation::Ignored)
    }

    pub(crate) fn is_start_dump(&self, name: &Path) -> bool {
        self.start_dump.as_deref() == Some(name)
    }

    /// Writes the list of the journal at `location`.
    pub(crate) fn write_list(&self, location: &Location) -> io::Result<()> {
        let dumps = self.dumps.iter().map(|dump| (dump.relation, dump.fingerprint)).collect();
        DumpList { dumps, is_superseded: false }.write(location)
    }

    fn find(&self, fingerprint: Fingerprint) -> Option<&KnownDump> {
        self.dumps.iter().rfind(|dump| dump.fingerprint == fingerprint)
    }

    /// Notes that a new journal has all the current data, and so counts instead of the dump at `path`.
    pub(crate) fn cover(&mut self, name: PathBuf, path: &Path) -> io::Result<()> {
        for dump in self.dumps.iter_mut().filter(|dump| dump.relation == Relation::Ahead) {
            dump.relation = Relation::Covered;
        }
        if let Some(fingerprint) = Fingerprint::at(path)?
            && self.find(fingerprint).is_none()
        {
            self.dumps.push(KnownDump { name, relation: Relation::Ignored, fingerprint });
        }
        Ok(())
    }

    /// Notes a dump that is about to replace the one at `path`, and sets that aside if it was never loaded.
    pub(crate) fn add(
        &mut self,
        name: &Path,
        path: &Path,
        (relation, fingerprint): (Relation, Fingerprint),
    ) -> io::Result<()> {
        let old = Fingerprint::at(path)?;
        let is_foreign = |old| self.find(old).is_none_or(|old| old.relation == Relation::Ignored);
        // Whoever sets another name while the server runs means to replace that file.
        if self.is_start_dump(name) && old.is_some_and(is_foreign) {
            aside::rename(path)?;
        }
        // The next start looks at one of these two names, and a crash may leave the old file there.
        let start_dump = self.start_dump.clone();
        self.dumps.retain(|dump| match dump.name == name {
            true => Some(dump.fingerprint) == old,
            false => Some(&dump.name) == start_dump.as_ref(),
        });
        self.dumps.push(KnownDump { name: name.to_owned(), relation, fingerprint });
        Ok(())
    }

    /// Forgets the dump that the last one added has replaced. If it comes back, somebody wants to restore it.
    pub(crate) fn forget_replaced(&mut self, name: &Path) {
        let newest = self.dumps.pop();
        self.dumps.retain(|dump| dump.name != name);
        self.dumps.extend(newest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_list_is_frozen() {
        let text = "holdfast-dumps 1\ncovered 5 0000000a 000000ff 8 9\nignored 6 00000001 00000002 1 2\n\
                    ahead 7 00000003 00000004 3 4\nsuperseded\n";
        let list = DumpList::parse(text).unwrap();
        assert_eq!(list.text(), text);
        let first = Fingerprint { len: 5, head_crc: 10, tail_crc: 255, inode: 8, changed_ns: 9 };
        assert_eq!(list.relation_of(first, Origin::Original), Some(Relation::Covered));
        assert!(list.is_superseded);
        for wrong in
            ["", "holdfast-dumps 2\n", "holdfast-dumps 10\n", "holdfast-dumps 1\ncovered 5\n"]
        {
            assert_eq!(DumpList::parse(wrong), None, "{wrong}");
        }
    }
}
