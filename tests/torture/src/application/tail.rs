//! Follows a file to which other processes append lines.

use std::fs::{File, OpenOptions};
use std::io::Read as _;
use std::path::Path;

pub(super) struct Tail {
    file: File,
    unread: Vec<u8>,
}

impl Tail {
    /// Creates the file if it does not exist.
    pub(super) fn new(path: &Path) -> Self {
        let file = OpenOptions::new().create(true).append(true).read(true).open(path);
        Self { file: file.expect("opening a file of reports"), unread: Vec::new() }
    }

    /// Returns the lines that were completed since the last call.
    pub(super) fn read(&mut self) -> String {
        self.file.read_to_end(&mut self.unread).expect("reading a file of reports");
        let len = self.unread.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        String::from_utf8_lossy(self.unread.drain(..len).as_slice()).into_owned()
    }
}
