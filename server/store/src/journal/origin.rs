//! Tells a copy of a journal from the original.
//!
//! A program that copies a log under writes may read zeros which are overwritten before it reads on. In the
//! original such a hole is damage, and in a copy the end. A file holds its own inode number, which a copy changes.

use std::fs::File;
use std::io::{self, Read, Write};

use super::manifest::Location;
use crate::files;

/// Where the files of a journal were written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// Here, or nobody knows.
    Original,
    /// Elsewhere, and no server has used them since.
    Copy,
}

fn text_of(file: &File) -> io::Result<String> {
    Ok(format!("holdfast-origin 1\n{}", files::origin_lines(file)?))
}

/// `None` if the journal does not say.
fn read(location: &Location) -> Option<Origin> {
    let mut file = File::open(location.dir.join(location.names.origin())).ok()?;
    let mut text = String::new();
    file.read_to_string(&mut text).ok()?;
    Some(if text == text_of(&file).ok()? { Origin::Original } else { Origin::Copy })
}

impl Origin {
    pub(crate) fn of(location: &Location) -> Self {
        read(location).unwrap_or(Self::Original)
    }

    /// Makes these files the original, because this server goes on writing them.
    pub(crate) fn adopt(location: &Location) {
        if read(location) == Some(Self::Original) {
            return;
        }
        let path = location.dir.join(location.names.origin());
        let written = files::replace(&path, |file| {
            let text = text_of(file)?;
            file.write_all(text.as_bytes())
        });
        // A journal must also open on a full disk.
        if let Err(error) = written {
            tracing::warn!("{} cannot be written: {error}", path.display());
        }
    }
}
