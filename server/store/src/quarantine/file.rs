//! The file `holdfast-locks`, which keeps the bounds on locks and tokens across restarts.
//!
//! It is text: a version, how the last run ended, a time in ms, the greatest token that may have
//! been given out, long locks by name, and a checksum. It is replaced atomically, so that it always
//! holds one complete state. Persisted: any change of the format needs a new version.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::files;

/// Name of the file in the data directory.
const NAME: &str = "holdfast-locks";
const VERSION: &str = "holdfast-locks 2";
/// Is only read. It has the same layout, and names no lock.
const WITHOUT_NAMES: &str = "holdfast-locks 1";

/// Upper bounds on the remaining times of locks in ms, by the digests of their keys. Keys with the
/// same digest, such as those of one name in several databases, share the longest.
pub(super) type Names = BTreeMap<u64, i64>;

/// How the server's last run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    /// Cleanly: the remaining time of its locks is recorded.
    Clean,
    /// With a crash, or it is still running.
    Unclean,
    /// As `Unclean`, but each of its grants is in a journal that was synced before the reply.
    Journaled,
}

/// The content of the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct State {
    pub(super) stop: Stop,
    /// After a clean stop, the remaining time of the longest lock. Otherwise the upper bound on the
    /// lifetime of any lock. Neither includes the named ones.
    pub(super) lifetime_ms: i64,
    /// Upper bound on the tokens given out.
    pub(super) tokens: u64,
    /// Locks of the run that wrote the file.
    pub(super) held: Names,
    /// Locks of runs before it, which its journal does not have.
    pub(super) forgotten: Names,
}

impl State {
    fn text(&self) -> String {
        let end = match self.stop {
            Stop::Clean => "clean",
            Stop::Unclean => "unclean",
            Stop::Journaled => "journaled",
        };
        let mut body = format!(
            "{VERSION}\nend {end}\nlifetime-ms {}\ntokens {}\n",
            self.lifetime_ms, self.tokens
        );
        for (list, names) in [("held", &self.held), ("forgotten", &self.forgotten)] {
            body.extend(names.iter().map(|(name, ms)| format!("{list} {name:016x} {ms}\n")));
        }
        let sum = digest(body.as_bytes());
        format!("{body}checksum {sum:016x}\n")
    }

    fn parse(text: &str) -> Option<Self> {
        let (body, sum) = text.split_once("checksum ")?;
        if u64::from_str_radix(sum.trim_end(), 16).ok()? != digest(body.as_bytes()) {
            return None;
        }
        let mut lines = body.lines();
        lines.next().filter(|version| [VERSION, WITHOUT_NAMES].contains(version))?;
        let mut value = |name: &str| lines.next()?.strip_prefix(name)?.strip_prefix(' ');
        let stop = match value("end")? {
            "clean" => Stop::Clean,
            "unclean" => Stop::Unclean,
            "journaled" => Stop::Journaled,
            _ => return None,
        };
        let lifetime_ms = value("lifetime-ms")?.parse().ok()?;
        let tokens = value("tokens")?.parse().ok()?;
        let (mut held, mut forgotten) = (Names::new(), Names::new());
        for line in lines {
            let (names, lock) = match line.split_once(' ')? {
                ("held", lock) => (&mut held, lock),
                ("forgotten", lock) => (&mut forgotten, lock),
                _ => return None,
            };
            let (name, ms) = lock.split_once(' ')?;
            names.insert(u64::from_str_radix(name, 16).ok()?, ms.parse().ok()?);
        }
        Some(Self { stop, lifetime_ms, tokens, held, forgotten })
    }
}

/// FNV-1a: detects a flipped byte, and its definition will never change.
pub(super) fn digest(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// Path of the file in a data directory.
pub(super) fn path(dir: &Path) -> PathBuf {
    dir.join(NAME)
}

/// Reads the file; `None` if there is none.
///
/// # Errors
/// I/O errors, or `InvalidData` for a damaged file.
pub(super) fn read(dir: &Path) -> io::Result<Option<State>> {
    match fs::read(path(dir)) {
        Ok(bytes) => std::str::from_utf8(&bytes)
            .ok()
            .and_then(State::parse)
            .map(Some)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "it is damaged")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Replaces the file. It is synced when this returns.
///
/// # Errors
/// I/O errors; the old file is then still there.
pub(super) fn write(dir: &Path, state: &State) -> io::Result<()> {
    let beside = dir.join(format!("{NAME}.tmp"));
    let mut file = files::create(&beside)?;
    file.write_all(state.text().as_bytes())?;
    file.sync_all()?;
    fs::rename(&beside, path(dir))?;
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn without_names(stop: Stop, lifetime_ms: i64, tokens: u64) -> State {
        State { stop, lifetime_ms, tokens, held: Names::new(), forgotten: Names::new() }
    }

    #[test]
    fn the_text_with_names_is_frozen() {
        let state = State {
            held: [(digest(b"a"), 70_000)].into(),
            forgotten: [(digest(b"b"), 80_000)].into(),
            ..without_names(Stop::Journaled, 5, 9)
        };
        let text = "holdfast-locks 2\nend journaled\nlifetime-ms 5\ntokens 9\n\
                    held af63dc4c8601ec8c 70000\nforgotten af63df4c8601f1a5 80000\n\
                    checksum 467613d017323f0d\n";
        assert_eq!(state.text(), text);
        assert_eq!(State::parse(text), Some(state));
    }

    #[test]
    fn version_1_is_read() {
        let text = "holdfast-locks 1\nend unclean\nlifetime-ms 30720\ntokens 1048577\n\
                    checksum 8e40ea919757d8d1\n";
        assert_eq!(State::parse(text), Some(without_names(Stop::Unclean, 30_720, 1_048_577)));
    }

    #[test]
    fn a_flipped_byte_is_seen() {
        let state = without_names(Stop::Unclean, 30_720, 1_048_577);
        let text = state.text();
        assert!(text.starts_with("holdfast-locks 2\n"), "{text}");
        assert_eq!(State::parse(&text).as_ref(), Some(&state));
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            let read = std::str::from_utf8(&bytes).ok().and_then(State::parse);
            // Changing the case of a checksum digit, or the final line end, changes nothing.
            assert!(read.is_none_or(|read| read == state), "byte {at}");
        }
    }

    #[test]
    fn what_is_written_is_read() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read(dir.path()).unwrap(), None);
        let state = without_names(Stop::Clean, 5, 9);
        write(dir.path(), &state).unwrap();
        assert_eq!(read(dir.path()).unwrap(), Some(state));
        fs::write(path(dir.path()), "holdfast-locks 1\n").unwrap();
        assert_eq!(read(dir.path()).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
