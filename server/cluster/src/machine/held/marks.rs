//! Two files of a node: `applying` names the entry that is being applied, `skipped` lists the
//! entries that the cluster has agreed to skip.
//!
//! `applying` is written in place and never synced: it must survive the process, not the machine. It is empty
//! after an orderly stop. Only the replay after a crash writes it, so a frozen file system holds up no later entry.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use holdfast_raft::runtime::threads::run_long;
use holdfast_store::files;

const RECORD_LEN: usize = 4 * 8 + 4;
/// The first line of `skipped`.
const HEADER: &str = "holdfast-skipped 1";

/// An entry that was being applied when the process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Suspect {
    /// Its log index.
    pub index: u64,
    /// The number of the proposal that was being applied, from 1; 0 if unknown.
    pub item: u64,
    /// How often the process has ended there.
    pub deaths: u64,
}

/// The file `applying`: `entry being applied u64 | suspect: entry u64 | proposal u64 | deaths u64 |
/// crc32 u32`. 0 means no entry, because entry 0 only names the cluster's first members.
#[derive(Debug)]
pub(super) struct Marks {
    file: File,
    suspect: Suspect,
    applying: u64,
    /// Whether the last process has ended without an orderly stop, or has left a suspect.
    pub(super) follows_crash: bool,
}

fn encode(applying: u64, suspect: Suspect) -> [u8; RECORD_LEN] {
    let mut bytes = [0; RECORD_LEN];
    let words = [applying, suspect.index, suspect.item, suspect.deaths];
    for (place, word) in bytes.as_chunks_mut::<8>().0.iter_mut().zip(words) {
        *place = word.to_le_bytes();
    }
    let sum = crc32fast::hash(&bytes[..RECORD_LEN - 4]);
    bytes[RECORD_LEN - 4..].copy_from_slice(&sum.to_le_bytes());
    bytes
}

/// Decodes the file. `None` if it is damaged, as after a power failure during a write.
fn decode(bytes: &[u8]) -> Option<(u64, Suspect)> {
    let (words, sum) = bytes.get(..RECORD_LEN)?.split_at(RECORD_LEN - 4);
    if crc32fast::hash(words).to_le_bytes() != sum {
        return None;
    }
    let word = |at: usize| words.as_chunks::<8>().0.get(at).map(|word| u64::from_le_bytes(*word));
    let suspect = Suspect { index: word(1)?, item: word(2)?, deaths: word(3)? };
    Some((word(0)?, suspect))
}

impl Marks {
    /// Opens the file. Returns the entry that ended an earlier process, if there is one.
    pub(super) fn open(path: &Path) -> io::Result<(Self, Option<Suspect>)> {
        let file = files::private()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(files::naming(path))?;
        let mut bytes = [0; RECORD_LEN];
        let read = file.read_at(&mut bytes, 0)?;
        let (applying, mut suspect) = decode(&bytes[..read]).unwrap_or_default();
        if applying != 0 {
            if suspect.index != applying {
                suspect = Suspect { index: applying, ..Suspect::default() };
            }
            suspect.deaths += 1;
            tracing::warn!(
                "the last process ended while it applied entry {applying} of the Raft log; deaths there: \
                 {}",
                suspect.deaths
            );
        }
        let mut marks = Self { file, suspect, applying: 0, follows_crash: read > 0 };
        marks.write(0);
        Ok((marks, Some(suspect).filter(|suspect| suspect.deaths > 0)))
    }

    fn write(&mut self, applying: u64) {
        self.applying = applying;
        // If this fails, a crash is not counted. That must not stop the node.
        let _ = self.file.write_all_at(&encode(applying, self.suspect), 0);
    }

    /// Clears the suspect if it is the entry that was being applied, which has succeeded.
    fn clear_suspect(&mut self) {
        if self.applying == self.suspect.index {
            self.suspect = Suspect::default();
        }
    }

    /// Notes that an entry is about to be applied.
    pub(super) fn begin(&mut self, index: u64) {
        if index != self.applying {
            self.clear_suspect();
        }
        self.write(index);
    }

    /// Records which proposal is about to be applied, if its entry is the suspect.
    pub(super) fn begin_item(&mut self, index: u64, item: u64) {
        if self.suspect.index == index && self.suspect.deaths > 0 {
            self.suspect.item = item;
            self.write(index);
        }
    }

    /// Notes that nothing is being applied.
    pub(super) fn rest(&mut self) {
        if self.applying != 0 {
            self.clear_suspect();
            self.write(0);
        }
    }

    /// Notes that the process ends on request.
    pub(super) fn close(mut self) {
        self.rest();
        if self.suspect.deaths == 0 {
            // If this fails, the next process only records entries that it need not.
            let _ = run_long(|| self.file.set_len(0));
        }
    }

    /// Clears the suspect.
    pub(super) fn forget(&mut self) {
        self.suspect = Suspect::default();
        self.write(0);
    }
}

/// Reads the entries that the cluster skips.
pub(super) fn read_left_out(path: &Path) -> io::Result<BTreeSet<u64>> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        Err(error) => return Err(files::naming(path)(error)),
    };
    parse(&text).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "{} is damaged: restore it from another member, where it is the same, or remove this \
                 node from its cluster and let it join anew with an empty directory",
                path.display()
            ),
        )
    })
}

fn parse(text: &str) -> Option<BTreeSet<u64>> {
    let (body, sum) = text.rsplit_once("checksum ")?;
    let sum = u32::from_str_radix(sum.strip_suffix('\n')?, 16).ok()?;
    let numbers = body.strip_prefix(HEADER)?;
    if sum != crc32fast::hash(body.as_bytes()) {
        return None;
    }
    numbers.split_whitespace().map(|number| number.parse().ok()).collect()
}

pub(crate) fn text_of(left_out: &BTreeSet<u64>) -> String {
    let lines: Vec<String> = left_out.iter().map(u64::to_string).collect();
    let body = format!("{HEADER}\n{}\n", lines.join("\n"));
    format!("{body}checksum {:08x}\n", crc32fast::hash(body.as_bytes()))
}

/// Writes the entries that the cluster skips. A crash leaves either the old list or the new one.
pub(super) fn write_left_out(path: &Path, left_out: &BTreeSet<u64>) -> io::Result<()> {
    run_long(|| files::replace(path, |file| file.write_all(text_of(left_out).as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_are_frozen_and_damage_is_seen() {
        let suspect = Suspect { index: 2, item: 3, deaths: 4 };
        let bytes = encode(1, suspect);
        assert_eq!(decode(&bytes), Some((1, suspect)));
        assert_eq!(bytes[..9], [1, 0, 0, 0, 0, 0, 0, 0, 2]);
        for len in 0..bytes.len() {
            assert_eq!(decode(&bytes[..len]), None);
        }
        let left_out = BTreeSet::from([12, 57]);
        let text = text_of(&left_out);
        assert!(text.starts_with("holdfast-skipped 1\n12\n57\nchecksum "), "{text}");
        assert_eq!(parse(&text), Some(left_out));
        assert_eq!(parse(&text.replace("57", "58")), None);
        for len in 0..text.len() {
            assert_eq!(parse(&text[..len]), None, "cut at {len}");
        }
    }

    #[test]
    fn deaths_are_counted_per_entry() {
        let dir = holdfast_raft::sim::TempDir::new();
        let path = dir.path().join("applying");
        let open = || Marks::open(&path).expect("the file");
        assert!(!open().0.follows_crash);
        assert!(open().0.follows_crash);
        open().0.close();
        assert!(!open().0.follows_crash);
        assert_eq!(open().1, None);
        // The process ends while it applies entry 7, and then once more.
        open().0.begin(7);
        assert_eq!(open().1, Some(Suspect { index: 7, item: 0, deaths: 1 }));
        let (mut marks, _) = open();
        marks.begin(6);
        marks.begin_item(6, 1);
        marks.begin(7);
        marks.begin_item(7, 1);
        marks.begin_item(7, 2);
        // A panic records the entry once more before the process ends.
        marks.begin(7);
        assert_eq!(open().1, Some(Suspect { index: 7, item: 2, deaths: 2 }));
        // A process that ends while it is idle does not count.
        let (mut marks, _) = open();
        marks.begin(6);
        marks.rest();
        assert_eq!(open().1, Some(Suspect { index: 7, item: 2, deaths: 2 }));
        open().0.close();
        assert_eq!(open().1, Some(Suspect { index: 7, item: 2, deaths: 2 }));
        // Once entry 7 has succeeded, another entry can become the suspect.
        let (mut marks, _) = open();
        marks.begin(7);
        marks.begin(8);
        assert_eq!(open().1, Some(Suspect { index: 8, item: 0, deaths: 1 }));
        open().0.forget();
        assert_eq!(open().1, None);
    }
}
