//! The file of a snapshot, as members send it: any bytes, then their `crc32 u32`.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

const TRAILER_LEN: u64 = 4;

/// A snapshot on disk.
#[derive(Debug, Clone)]
pub struct SnapshotFile {
    /// Where it is.
    pub path: PathBuf,
    /// Its length in bytes; 0 if it is not written yet.
    pub len: u64,
}

impl SnapshotFile {
    /// The file at `path`.
    ///
    /// # Errors
    /// When it does not exist.
    pub fn at(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), len: fs::metadata(path)?.len() })
    }

    /// Its length in bytes.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether it has no bytes. A complete snapshot always has some.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Reads the whole file and compares its checksum.
    ///
    /// # Errors
    /// When it is damaged or cannot be read.
    pub fn verify(&self) -> io::Result<()> {
        verify(&mut self.open()?, &self.path)
    }

    /// Opens it for reading.
    ///
    /// # Errors
    /// When it no longer exists.
    pub fn open(&self) -> io::Result<File> {
        File::open(&self.path)
    }
}

/// The sender of a snapshot looks for these words in the receiver's error, and then writes a new one. Frozen.
pub(crate) const CORRUPT: &str = "is corrupt";

/// The error for a snapshot that cannot be used.
pub fn bad(path: &Path, what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the snapshot {} {CORRUPT}: {what}", path.display()),
    )
}

/// Reads a whole snapshot and compares its checksum.
pub fn verify(file: &mut File, path: &Path) -> io::Result<()> {
    let len = file.metadata()?.len();
    let Some(mut left) = len.checked_sub(TRAILER_LEN) else {
        return Err(bad(path, "it is cut"));
    };
    let mut hasher = crc32fast::Hasher::new();
    let mut buffer = vec![0; 64 << 10];
    file.seek(SeekFrom::Start(0))?;
    while left > 0 {
        let step = buffer.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        file.read_exact(&mut buffer[..step])?;
        hasher.update(&buffer[..step]);
        left -= step as u64;
    }
    let mut sum = [0; TRAILER_LEN as usize];
    file.read_exact(&mut sum)?;
    if u32::from_le_bytes(sum) != hasher.finalize() {
        return Err(bad(path, "its checksum does not match"));
    }
    file.seek(SeekFrom::Start(0))?;
    Ok(())
}
