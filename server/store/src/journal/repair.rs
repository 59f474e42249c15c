//! `--repair-journal`: truncates a damaged journal at its first fault.
//!
//! Only an operator starts it; the server never does so by itself. Data after the fault is moved to
//! a file beside the log and is not replayed any more.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use super::frame::{Fault, FrameReader};
use super::manifest::{Location, Manifest};
use crate::{claim, files, rdb};

/// Truncates the journal at its first fault. Returns a report, one line per file.
///
/// # Errors
/// When there is no journal, its manifest or its base is damaged, or the disk fails.
pub fn repair(location: &Location) -> io::Result<Vec<String>> {
    let none = || {
        let path = location.dir.join(location.names.manifest());
        io::Error::new(
            io::ErrorKind::NotFound,
            format!("there is no journal: {} does not exist", path.display()),
        )
    };
    if !location.dir.join(location.names.manifest()).exists() {
        return Err(none());
    }
    // Lock first: a running server may rewrite the manifest.
    let _lock = claim::lock_inner(&location.dir)?;
    let mut manifest = Manifest::read(&location.dir, &location.names)?.ok_or_else(none)?;
    let mut told = Vec::new();
    if let Some(number) = manifest.base {
        let path = location.dir.join(location.names.base(number));
        let named =
            |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        if let Some(reason) = rdb::verify(&path).map_err(named)? {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "{}, the journal's base snapshot, is damaged: {reason}. The logs cannot be \
                     replayed without it: restore it from a backup. Nothing was changed",
                    path.display()
                ),
            ));
        }
        told.push(format!("{} is good", path.display()));
    }
    let logs = manifest.logs.clone();
    for (nth, number) in logs.iter().enumerate() {
        let path = location.dir.join(location.names.log(*number));
        let len = match fs::metadata(&path) {
            Ok(meta) => meta.len(),
            // An earlier repair was interrupted after it renamed this log.
            Err(error) if error.kind() == io::ErrorKind::NotFound && nth > 0 => {
                told.push(format!("{} is gone and no longer replayed", path.display()));
                manifest.logs.truncate(nth);
                manifest.write(&location.dir, &location.names)?;
                break;
            }
            Err(error) => return Err(error),
        };
        let Some((good, reason)) = first_fault(&path, len, *number)? else {
            told.push(format!("{} is good", path.display()));
            continue;
        };
        // A dump may have what is cut off.
        crate::dumps::uncover(location)?;
        let kept = cut_off(&path, good)?;
        told.push(format!(
            "{}: {reason} at byte {good}; {} bytes moved to {}",
            path.display(),
            len - good,
            kept.display()
        ));
        for later in &logs[nth + 1..] {
            let path = location.dir.join(location.names.log(*later));
            let kept = path.with_extension("log.cut");
            fs::rename(&path, &kept)?;
            told.push(format!(
                "{} follows the damage and is no longer replayed; it is now {}",
                path.display(),
                kept.display()
            ));
        }
        manifest.logs.truncate(nth + 1);
        manifest.write(&location.dir, &location.names)?;
        files::sync_dir(&location.dir)?;
        break;
    }
    Ok(told)
}

/// Moves all but the first `good` bytes of a log to a file beside it, and returns that.
pub(super) fn cut_off(path: &Path, good: u64) -> io::Result<PathBuf> {
    let kept = path.with_extension(format!("log.cut-at-{good}"));
    let mut file = File::options().read(true).write(true).open(path)?;
    file.seek(SeekFrom::Start(good))?;
    io::copy(&mut file, &mut files::create(&kept)?)?;
    File::open(&kept)?.sync_all()?;
    file.set_len(good)?;
    file.sync_all()?;
    Ok(kept)
}

/// Offset and description of a log's first fault; `None` if the log is good.
fn first_fault(path: &Path, len: u64, number: u64) -> io::Result<Option<(u64, String)>> {
    fn fault(fault: Fault) -> io::Result<Option<(u64, String)>> {
        match fault {
            Fault::Torn { good } => Ok(Some((good, "it is incomplete".to_owned()))),
            Fault::Damaged { offset, reason } => Ok(Some((offset, reason))),
            Fault::Io(error) => Err(error),
        }
    }
    let input: BufReader<Box<dyn Read>> = BufReader::new(Box::new(File::open(path)?));
    let mut reader = match FrameReader::new(input, len, number) {
        Ok(reader) => reader,
        Err(found) => return fault(found),
    };
    let mut payload = Vec::new();
    loop {
        match reader.next_frame(&mut payload) {
            Ok(true) => {}
            Ok(false) => return Ok(None),
            Err(found) => return fault(found),
        }
    }
}
