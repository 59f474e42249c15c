//! The place of a server in a `dir` that it may [share](super::sharing), and the names by which it finds that again.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use holdfast_config::Settings;
use holdfast_config::settings::path;
use parking_lot::Mutex;

use super::files;

pub(crate) const OWNER_FILE: &str = "holdfast-owner";
/// It exists from when a server serves until it stops in order.
pub(crate) const RUNNING_FILE: &str = "holdfast-running";
const OWNER_HEAD: &str = "holdfast-owner 1\n";
/// A test harness may take a directory over with another port each time.
const EARLIER_NAMES_MAX: usize = 64;

/// What tells a server's port from others. One without TCP is known by its socket.
pub(crate) fn port_of(settings: &Settings) -> String {
    match (settings.port(), settings.tls_port()) {
        (0, 0) => format!("{:08x}", crc32fast::hash(&settings.unixsocket())),
        (0, port) | (port, _) => port.to_string(),
    }
}

pub(crate) fn port_line(settings: &Settings) -> String {
    format!("port {}", port_of(settings))
}

pub(crate) fn dump_line(settings: &Settings) -> String {
    format!("dbfilename {}", settings.dbfilename().escape_ascii())
}

pub(crate) fn folder_of(dbfilename: &[u8]) -> PathBuf {
    path(&[dbfilename, b".d"].concat())
}

pub(crate) fn read(dir: &Path, name: &str) -> String {
    fs::read_to_string(dir.join(name)).unwrap_or_default()
}

/// The port and the `dbfilename` of the last server that has owned `dir`, for the log.
#[must_use]
pub fn owner_of(dir: &Path) -> Option<String> {
    let text = read(dir, OWNER_FILE);
    let last = |name| text.lines().rfind(|line| line.starts_with(name));
    Some(format!("{} and {}", last("port ")?, last("dbfilename ")?))
}

/// Keeps the data in `state_dir` from servers on other ports, even if this one is killed.
pub fn note_running(state_dir: &Path) {
    // Without the file they only find the data, so a full disk need not stop the start.
    let _ = files::create(&state_dir.join(RUNNING_FILE));
}

/// Leaves the data in `state_dir` to the next server, whatever its port.
pub fn note_stopped(state_dir: &Path) {
    // If this fails, the stop counts as a kill.
    let _ = fs::remove_file(state_dir.join(RUNNING_FILE)).and_then(|()| files::sync_dir(state_dir));
}

/// The place of a server in its `dir`.
#[derive(Debug, Default)]
pub struct Tenant {
    /// The folder of a guest.
    folder: Option<PathBuf>,
    /// The lines by which the next start recognises this server. Tools have none.
    names: Mutex<Vec<String>>,
}

impl Tenant {
    pub(crate) fn new(settings: &Settings, folder: Option<PathBuf>) -> Self {
        Self { folder, names: Mutex::new(vec![port_line(settings), dump_line(settings)]) }
    }

    /// Whether another server owns `dir`.
    #[must_use]
    pub fn is_guest(&self) -> bool {
        self.folder.is_some()
    }

    /// The directory for all files but the dump.
    #[must_use]
    pub fn state_dir(&self, dir: &Path) -> PathBuf {
        self.folder.as_ref().map_or_else(|| dir.to_owned(), |folder| dir.join(folder))
    }

    /// The reverse of [`Tenant::state_dir`].
    pub(crate) fn data_dir(&self, state_dir: PathBuf) -> PathBuf {
        if self.is_guest() { files::dir_of(&state_dir) } else { state_dir }
    }

    pub(crate) fn names(&self) -> String {
        self.names.lock().iter().map(|line| format!("{line}\n")).collect()
    }

    pub(crate) fn is_named_in(&self, text: &str) -> bool {
        self.names.lock().iter().all(|line| text.lines().any(|known| known == line))
    }

    /// Records that the files in `state_dir` are this server's.
    ///
    /// # Errors
    /// I/O errors of the operating system.
    pub fn note_owner(&self, state_dir: &Path) -> io::Result<()> {
        let old = read(state_dir, OWNER_FILE);
        if self.is_named_in(&old) {
            return Ok(());
        }
        // Earlier owners stay, or one that comes back would begin empty in a folder of its own.
        let mut earlier: Vec<&str> = old.split_inclusive('\n').skip(1).collect();
        let names = self.names();
        earlier.retain(|line| !names.split_inclusive('\n').any(|own| own == *line));
        let earlier = earlier[earlier.len().saturating_sub(EARLIER_NAMES_MAX)..].concat();
        let text = format!("{OWNER_HEAD}{earlier}{names}");
        let written =
            files::replace(&state_dir.join(OWNER_FILE), |file| file.write_all(text.as_bytes()));
        match written {
            // The start that has led to this directory will do so again, so a full disk need not stop it.
            Err(error) if error.kind() == io::ErrorKind::StorageFull && !self.is_guest() => Ok(()),
            written => written.map_err(files::naming(state_dir)),
        }
    }

    /// For CONFIG REWRITE: lets a start with the current port and `dbfilename` find the same files. The caller
    /// must then claim the directory again.
    ///
    /// # Errors
    /// If a guest's new name is taken.
    pub fn adopt_names(&self, settings: &Settings) -> io::Result<()> {
        let link = settings.dir().join(folder_of(&settings.dbfilename()));
        if let Some(folder) = &self.folder
            && fs::canonicalize(&link).ok() != fs::canonicalize(settings.dir().join(folder)).ok()
        {
            std::os::unix::fs::symlink(folder, &link).map_err(files::naming(&link))?;
            files::sync_dir(&settings.dir())?;
        }
        let mut names = self.names.lock();
        for line in [port_line(settings), dump_line(settings)] {
            if !names.contains(&line) {
                names.push(line);
            }
        }
        Ok(())
    }
}
