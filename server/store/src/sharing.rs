//! Lets several servers use one `dir`, as test harnesses and Debian's instances do.
//!
//! The first server that keeps data there owns the directory, and notes its port and its `dbfilename`. Any other
//! is a guest, whose journal and small files are in a folder `DBFILENAME.d`. A guest with the owner's
//! `dbfilename` first adds its port to that name. Once the owner has stopped in order, a server that differs only
//! in its port takes over, as in Redis.
//!
//! Invariant: a server that has served from a folder finds it again, in any mode and whoever else is running.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use holdfast_config::settings::path;
use holdfast_config::{Config, Settings};

use super::claim::{Claims, DATA_LOCK, is_inner_locked};
use super::journal::{Location, Names};
use super::place::{self, Busy, Found, Keeps, Owner, Place};
use super::quarantine::Quarantine;
use super::tenant::{
    OWNER_FILE, RUNNING_FILE, Tenant, dump_line, folder_of, port_line, port_of, read,
};

/// A server writes its names into the lock file just after it has locked that.
const NAMING_TIME: Duration = Duration::from_millis(100);
/// A server that stops closes its connections a moment before it ends, and a script goes on at once.
const ENDING_TIME: Duration = Duration::from_secs(5);

/// Whether a single server with these settings keeps data on disk by itself.
#[must_use]
pub fn keeps_data(settings: &Settings) -> bool {
    !settings.raft() && (settings.appendonly() || !settings.save_points().is_empty())
}

/// `dump-7001.rdb` for `dump.rdb`.
fn dbfilename_with_port(settings: &Settings) -> Vec<u8> {
    let name = settings.dbfilename();
    let (stem, ending) =
        name.split_at(name.iter().rposition(|byte| *byte == b'.').unwrap_or(name.len()));
    [stem, b"-", port_of(settings).as_bytes(), ending].concat()
}

/// Whether the text of a lock or owner file names a server, and not by this line.
fn names_another(text: &str, line: &str) -> bool {
    text.contains("\nport ") && !text.lines().any(|known| known == line)
}

/// Whether the operator has chosen the data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DirChoice {
    /// Its data is meant, whatever the port.
    Chosen,
    /// It is just where the server was started.
    WorkingDirectory,
}

/// Finds the place of a server in its `dir`, and claims it if the server keeps state there. Call it before reading
/// anything there.
///
/// # Errors
/// When another process holds that place, or a lock file cannot be written.
pub fn settle(config: &Config, choice: DirChoice) -> io::Result<Claims> {
    let settings = config.settings();
    let dir = settings.dir();
    let keeps = what_is_kept(config);
    let add_port = || config.note_dbfilename(&dbfilename_with_port(settings));
    if has_folder(settings, &dbfilename_with_port(settings)) {
        add_port();
    }
    let mut place = place::first(keeps, look(config, choice));
    // A server that is still starting is named only in its lock file. Each round takes another name, or ends.
    loop {
        if place == Place::FolderWithPort {
            add_port();
        }
        let folder = (place != Place::Dir).then(|| folder_of(&settings.dbfilename()));
        let claims = Claims::of(Tenant::new(settings, folder));
        let state_dir = claims.tenant().state_dir(&dir);
        if keeps == Keeps::Nothing && !Quarantine::was_used(&state_dir) {
            return Ok(claims);
        }
        let error = match take_after_stop(&claims, &state_dir) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => error,
            taken => return taken.map(|_| claims),
        };
        std::thread::sleep(NAMING_TIME);
        let holder = read(&state_dir, DATA_LOCK);
        let busy = Busy {
            place,
            is_own: claims.tenant().is_named_in(&read(&state_dir, OWNER_FILE)),
            has_other_dbfilename: names_another(&holder, &dump_line(settings)),
            has_other_port: names_another(&holder, &port_line(settings)),
        };
        place = place::next(keeps, busy, || has_own_journal(settings)).ok_or(error)?;
    }
}

fn what_is_kept(config: &Config) -> Keeps {
    let settings = config.settings();
    if settings.raft() {
        Keeps::RaftLog
    } else if !keeps_data(settings) {
        Keeps::Nothing
    } else if settings.appendonly() && config.is_given("appendonly") {
        Keeps::Journal
    } else if config.is_given("save") && !settings.save_points().is_empty() {
        Keeps::Dump
    } else {
        Keeps::Default
    }
}

fn look(config: &Config, choice: DirChoice) -> Found {
    let settings = config.settings();
    let dir = settings.dir();
    let owner_of = |place: &Path| Owner {
        has_other_port: names_another(&read(place, OWNER_FILE), &port_line(settings)),
        is_running: place.join(RUNNING_FILE).exists(),
        is_other_user: has_other_users_journal(settings, place),
    };
    Found {
        is_dir_chosen: choice == DirChoice::Chosen,
        is_replica: config.source().is_some(),
        is_dir_taken: names_another(&read(&dir, OWNER_FILE), &dump_line(settings)),
        has_folder: has_folder(settings, &settings.dbfilename()),
        in_dir: owner_of(&dir),
        in_folder: owner_of(&dir.join(folder_of(&settings.dbfilename()))),
    }
}

fn has_folder(settings: &Settings, dbfilename: &[u8]) -> bool {
    settings.dir().join(folder_of(dbfilename)).join(OWNER_FILE).exists()
}

/// Claims `state_dir`, and waits for an owner that holds it without serving.
fn take_after_stop(claims: &Claims, state_dir: &Path) -> io::Result<bool> {
    let until = Instant::now() + ENDING_TIME;
    loop {
        let has_stopped =
            state_dir.join(OWNER_FILE).exists() && !state_dir.join(RUNNING_FILE).exists();
        let taken = claims.take(state_dir);
        let is_busy =
            taken.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy);
        if !is_busy || !has_stopped || Instant::now() > until {
            return taken;
        }
        std::thread::sleep(NAMING_TIME);
    }
}

fn journal_in(settings: &Settings, dir: &Path) -> Location {
    let names = Names::new(&settings.appendfilename());
    Location { dir: dir.join(path(&settings.appenddirname())), names }
}

/// Whether `dir` has a journal that this user may not read.
fn has_other_users_journal(settings: &Settings, dir: &Path) -> bool {
    let Location { dir, names } = journal_in(settings, dir);
    File::open(dir.join(names.manifest()))
        .is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

/// Whether `dir` has a journal or an append-only file of Redis by this server's names, which no other server is
/// using. A guest would not find it.
fn has_own_journal(settings: &Settings) -> bool {
    let location = journal_in(settings, &settings.dir());
    let has_manifest = location.dir.join(location.names.manifest()).exists();
    has_manifest && !is_inner_locked(&location.dir)
        || settings.dir().join(path(&settings.appendfilename())).is_file()
}
