//! Saves the server clock in the data directory, so that the next process continues it.
//!
//! The journal records when locks expire in server-clock time. If the next process started at wall
//! time, and wall time had meanwhile been set an hour ahead, it would expire all locks while their
//! holders rely on them; set back, it would keep them an hour too long. `holdfast-clock` is text: a
//! version, the boot id, a reading of the boot clock and one of the server clock, the offset of dates,
//! and a checksum. After a reboot it is ignored, so it need not be synced: it only has to survive the process.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use holdfast_engine::time::DateOffset;

/// Name of the file in the data directory.
const NAME: &str = "holdfast-clock";
const VERSION: &str = "holdfast-clock 2";
/// This version is only read. It has no offset.
const WITHOUT_OFFSET: &str = "holdfast-clock 1";
/// The file is written again only if the server clock has moved by this much against the boot
/// clock.
const MOVED_NS_MIN: i64 = 1_000_000;

/// Simultaneous readings of the server clock and of the boot clock, in nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    /// Time since boot.
    pub boot_ns: i64,
    /// Server time.
    pub clock_ns: i64,
    /// The offset of dates at that time.
    pub date_offset: DateOffset,
}

impl Moment {
    fn ahead_ns(self) -> i64 {
        self.clock_ns.saturating_sub(self.boot_ns)
    }

    fn text(self, boot: &str) -> String {
        let Self { boot_ns, clock_ns, date_offset: DateOffset(offset_ms) } = self;
        let body = format!(
            "{VERSION}\nboot {boot}\nboot-ns {boot_ns}\nclock-ns {clock_ns}\ndate-offset-ms {offset_ms}\n"
        );
        let sum = crc32fast::hash(body.as_bytes());
        format!("{body}checksum {sum:08x}\n")
    }

    fn parse(text: &str, boot: &str) -> Option<Self> {
        let (body, sum) = text.split_once("checksum ")?;
        if u32::from_str_radix(sum.trim_end(), 16).ok()? != crc32fast::hash(body.as_bytes()) {
            return None;
        }
        let mut lines = body.lines();
        let version = lines.next().filter(|line| [VERSION, WITHOUT_OFFSET].contains(line))?;
        let mut value = |name: &str| lines.next()?.strip_prefix(name)?.strip_prefix(' ');
        if value("boot")? != boot {
            return None;
        }
        let boot_ns = value("boot-ns")?.parse().ok()?;
        let clock_ns = value("clock-ns")?.parse().ok()?;
        let offset_ms =
            if version == VERSION { value("date-offset-ms")?.parse().ok()? } else { 0 };
        Some(Self { boot_ns, clock_ns, date_offset: DateOffset(offset_ms) })
    }
}

fn path(dir: &Path) -> PathBuf {
    dir.join(NAME)
}

/// The clock of the last process, if it ran in this boot. A damaged file counts as absent.
#[must_use]
pub fn read(dir: &Path) -> Option<Moment> {
    Moment::parse(&fs::read_to_string(path(dir)).ok()?, &holdfast_os::boot_id()?)
}

/// Writes the clock's position, unless the file still describes it.
///
/// # Errors
/// I/O errors of the system.
pub fn keep(dir: &Path, moment: Moment) -> io::Result<()> {
    let moved = |kept: Moment| {
        kept.date_offset != moment.date_offset
            || (kept.ahead_ns() - moment.ahead_ns()).abs() >= MOVED_NS_MIN
    };
    match holdfast_os::boot_id() {
        Some(boot) if read(dir).is_none_or(moved) => {
            let beside = dir.join(format!("{NAME}.tmp"));
            let mut file = File::options()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&beside)?;
            file.write_all(moment.text(&boot).as_bytes())?;
            fs::rename(beside, path(dir))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOMENT: Moment = Moment {
        boot_ns: 5_000_000_000,
        clock_ns: 1_800_000_000_000_000_000,
        date_offset: DateOffset(-7),
    };

    #[test]
    fn the_text_is_frozen_and_a_flipped_byte_or_another_boot_says_nothing() {
        let text = MOMENT.text("b-1");
        assert_eq!(
            text,
            "holdfast-clock 2\nboot b-1\nboot-ns 5000000000\nclock-ns 1800000000000000000\n\
             date-offset-ms -7\nchecksum e5f52dfb\n"
        );
        let first = "holdfast-clock 1\nboot b-1\nboot-ns 5000000000\nclock-ns 1800000000000000000\n\
                     checksum a0bcc0a3\n";
        let without_offset = Moment { date_offset: DateOffset::NONE, ..MOMENT };
        assert_eq!(Moment::parse(first, "b-1"), Some(without_offset));
        assert_eq!(Moment::parse(&text, "b-1"), Some(MOMENT));
        assert_eq!(Moment::parse(&text, "b-2"), None);
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            let read = std::str::from_utf8(&bytes).ok().and_then(|text| Moment::parse(text, "b-1"));
            assert!(read.is_none() || read == Some(MOMENT), "byte {at}");
        }
    }

    #[test]
    fn what_is_kept_is_read_and_written_again_only_if_it_moved() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read(dir.path()), None);
        keep(dir.path(), MOMENT).unwrap();
        if holdfast_os::boot_id().is_some() {
            assert_eq!(read(dir.path()), Some(MOMENT));
            let later =
                Moment { boot_ns: MOMENT.boot_ns + 9, clock_ns: MOMENT.clock_ns + 9, ..MOMENT };
            keep(dir.path(), later).unwrap();
            assert_eq!(read(dir.path()), Some(MOMENT));
            let moved = Moment { clock_ns: later.clock_ns + MOVED_NS_MIN, ..later };
            keep(dir.path(), moved).unwrap();
            assert_eq!(read(dir.path()), Some(moved));
        }
    }
}
