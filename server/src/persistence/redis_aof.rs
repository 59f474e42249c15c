//! Loads an append-only file of Redis at the start, once. The journal then begins with that data.
//!
//! Both forms are read: the directory of Redis 7 with its manifest, and the single file before
//! that. Nothing in them is changed. The journal uses the same names as the directory, and sets its
//! files aside once it is complete.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use bytes::BytesMut;
use holdfast_config::settings::path;
use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::{ClockMillis, Date};
use holdfast_resp::CommandReader;
use holdfast_store::aside;
use holdfast_store::journal::Location;
use holdfast_store::load::last_change;
use holdfast_store::rdb::{self, Expired, ReadOptions};

use crate::node::Node;
use crate::route::replay::Replay;

/// Bytes to read at a time.
const READ_LEN: usize = 1 << 20;
/// Every key that the file has not deleted exists at this time, whatever its expiry.
const BEFORE_ALL_EXPIRIES: ClockMillis = ClockMillis(1000);

/// An append-only file of Redis.
#[derive(Debug)]
pub(super) struct Files {
    /// Its directory, or the single file.
    pub(super) place: PathBuf,
    manifest: Option<PathBuf>,
}

impl Files {
    /// Its files, in order.
    fn paths(&self) -> io::Result<Vec<PathBuf>> {
        let Some(manifest) = &self.manifest else { return Ok(vec![self.place.clone()]) };
        let text = fs::read_to_string(manifest).map_err(|error| named(&error, manifest))?;
        let names = files_of(&text).map_err(|what| invalid(manifest, &what))?;
        Ok(names.iter().map(|name| self.place.join(name)).collect())
    }

    /// Fails while Redis is still writing to it.
    pub(super) fn check_unused(&self) -> io::Result<()> {
        aside::check_unused(self.paths().unwrap_or_default())
    }

    /// When it was last changed. One that is incomplete must not stop a start that does not need it.
    pub(super) fn last_change(&self) -> io::Result<SystemTime> {
        self.paths().and_then(last_change).or_else(|_| last_change([&self.place]))
    }
}

fn named(error: &io::Error, path: &Path) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn invalid(path: &Path, what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{}: {what}", path.display()))
}

/// The append-only files of Redis in the data directory, in either form.
fn present(node: &Node) -> impl Iterator<Item = Files> {
    let Location { dir, names } = node.persist.location();
    // Earlier releases left the directory under this name if its import did not finish.
    let mut importing = dir.clone().into_os_string();
    importing.push(".importing");
    let dirs = [dir, importing.into()].map(|dir| Location { dir, names: names.clone() });
    let dirs = dirs.into_iter().filter(Location::is_of_redis).map(|Location { dir, names }| {
        Files { manifest: Some(dir.join(names.manifest())), place: dir }
    });
    let single = node.persist.dir().join(path(&node.settings.appendfilename()));
    dirs.chain(single.is_file().then_some(Files { place: single, manifest: None }))
}

/// The one that Redis would load.
pub(super) fn find(node: &Node) -> Option<Files> {
    present(node).next()
}

/// The directories and single files that are there.
pub(super) fn places(node: &Node) -> Vec<PathBuf> {
    let Location { dir, names } = node.persist.location();
    // `cp -r` puts Redis's directory inside the journal's, if that exists.
    let nested = Location { dir: dir.join(dir.file_name().unwrap_or_default()), names };
    let nested = nested.is_of_redis().then_some(nested.dir);
    present(node).map(|files| files.place).chain(nested).collect()
}

/// The names of the files that a manifest lists, in the order in which they are loaded. Its lines
/// are `file NAME seq NUMBER type b|i|h`: base, increment or history.
///
/// # Errors
/// If a line is invalid, or names a file that may be elsewhere.
pub fn files_of(manifest: &str) -> Result<Vec<String>, String> {
    let mut found = Vec::new();
    for line in manifest.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        let ["file", name, "seq", number, "type", kind, ..] = words[..] else {
            return Err(format!("the line '{line}' is invalid"));
        };
        let number: u64 = number.parse().map_err(|_| format!("the line '{line}' is invalid"))?;
        if name.contains(['/', '"', '\'']) {
            return Err(format!("the file name {name} is not supported"));
        }
        match kind {
            "b" => found.push((0, number, name.to_owned())),
            "i" => found.push((1, number, name.to_owned())),
            // Its content is in the base.
            "h" => {}
            _ => return Err(format!("the line '{line}' is invalid")),
        }
    }
    found.sort();
    Ok(found.into_iter().map(|(_, _, name)| name).collect())
}

/// Loads the files into the empty data set.
///
/// # Errors
/// If a file is damaged or cannot be read, or has a command that is not supported here.
pub(super) fn load(node: &Arc<Node>, files: &Files) -> io::Result<()> {
    let paths = files.paths()?;
    let mut total = 0;
    for path in &paths {
        total += fs::metadata(path).map_err(|error| named(&error, path))?.len();
    }
    node.persist.loading.set_total(total);
    let mut replay = Replay::new(node);
    replay.set_time(SourceTime::After(Date(BEFORE_ALL_EXPIRIES.0)));
    let mut done = 0;
    for (nth, path) in paths.iter().enumerate() {
        tracing::info!("Loading {}, an append-only file of Redis", path.display());
        let is_last = nth + 1 == paths.len();
        let mut file = File::open(path).map_err(|error| named(&error, path))?;
        let start = load_snapshot(node, path, &mut file)?;
        let rest = Commands { node, path, done: done + start, offset: start };
        rest.run(file, &mut replay, is_last)?;
        done += fs::metadata(path)?.len();
    }
    Ok(())
}

/// Loads the snapshot at the beginning of a file, if there is one. Returns where the commands
/// begin.
fn load_snapshot(node: &Node, path: &Path, file: &mut File) -> io::Result<u64> {
    let mut head = Vec::new();
    Read::by_ref(file).take(6).read_to_end(&mut head)?;
    file.seek(SeekFrom::Start(0))?;
    // Commands begin with an asterisk.
    if !rdb::begins_file(&head) {
        return Ok(0);
    }
    let options = ReadOptions {
        skips_modules: node.settings.rdb_skip_modules(),
        ..ReadOptions::new(BEFORE_ALL_EXPIRIES, Expired::Kept)
    };
    let mut end = 0;
    let loaded = rdb::read(node.replica.engine.keyspace(), &*file, options, |offset, _| {
        end = offset;
        node.persist.loading.set_done(offset, 0);
    });
    let loaded = loaded.map_err(|error| invalid(path, &format!("it cannot be loaded {error}")))?;
    for what in &loaded.lost {
        tracing::warn!("{} is loaded without {what}", path.display());
    }
    node.persist.note_load(loaded.keys, loaded.expired);
    file.seek(SeekFrom::Start(end))?;
    Ok(end)
}

/// The commands of one file.
struct Commands<'a> {
    node: &'a Arc<Node>,
    path: &'a Path,
    /// Bytes of all files that are loaded.
    done: u64,
    /// Bytes of this file that are loaded.
    offset: u64,
}

impl Commands<'_> {
    fn run(mut self, file: File, replay: &mut Replay, is_last: bool) -> io::Result<()> {
        let (node, done) = (self.node, self.done);
        let told = |len| node.persist.loading.set_done(done + len, 0);
        let end = run_commands(node, replay, file, told).map_err(|error| {
            self.offset += error.offset;
            match error.reason {
                Reason::Io(error) => named(&error, self.path),
                Reason::Invalid(what) => self.damaged(&what),
            }
        })?;
        self.offset += end.offset;
        if end.is_whole {
            return Ok(());
        }
        // A transaction may not begin in one file and end in the next.
        if !is_last || !self.node.settings.aof_load_truncated() {
            return Err(self.damaged("it ends in the middle of a command or transaction"));
        }
        tracing::warn!(
            "{} ends in the middle of a command or transaction, which is dropped",
            self.path.display()
        );
        Ok(())
    }

    fn damaged(&self, what: &str) -> io::Error {
        invalid(self.path, &format!("at byte {}: {what}", self.offset))
    }
}

/// Where reading commands has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct End {
    /// Number of bytes of complete commands.
    pub offset: u64,
    /// Whether nothing follows them, and no transaction is open.
    pub is_whole: bool,
}

/// Why commands cannot be read any further.
#[derive(Debug)]
pub struct Damage {
    /// Number of bytes before the command.
    pub offset: u64,
    /// What is wrong with it.
    pub reason: Reason,
}

/// What is wrong with a command.
#[derive(Debug)]
pub enum Reason {
    /// It cannot be read.
    Io(io::Error),
    /// It is malformed, unknown here, or failed.
    Invalid(String),
}

/// Runs the commands that `input` holds, up to the last complete one. An incomplete transaction is
/// dropped. `told` is called from time to time with the number of bytes that are done.
///
/// # Errors
/// If a command is malformed, is not supported here, or fails.
pub fn run_commands(
    node: &Arc<Node>,
    replay: &mut Replay,
    mut input: impl Read,
    told: impl Fn(u64),
) -> Result<End, Damage> {
    let mut reader = CommandReader::new(usize::MAX);
    let (mut rest, mut chunk, mut offset) = (BytesMut::new(), vec![0; READ_LEN], 0);
    // Also counts the empty lines after the last command, as far as they have been read.
    let mut taken = 0;
    loop {
        let read = input.read(&mut chunk);
        let len = read.map_err(|error| Damage { offset, reason: Reason::Io(error) })?;
        if len == 0 {
            break;
        }
        rest.extend_from_slice(&chunk[..len]);
        replay.begin(node);
        loop {
            let run = |args: &[&[u8]]| match args[0] {
                // An annotation, such as the time.
                [b'#', ..] => Ok(()),
                _ => replay.run(node, args).map_err(|error| error.to_string()),
            };
            let damage = |what: String| Damage { offset, reason: Reason::Invalid(what) };
            let (ran, len) = reader
                .next(&mut rest, run)
                .map_err(|error| damage(String::from_utf8_lossy(&error.text()).into_owned()))?;
            taken += len as u64;
            match ran.transpose().map_err(damage)? {
                Some(()) => offset = taken,
                None if len == 0 => break,
                None => {}
            }
        }
        replay.end(node);
        told(offset);
    }
    let is_whole = rest.is_empty() && !replay.is_in_transaction();
    replay.discard();
    Ok(End { offset, is_whole })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifests() {
        let text = "file a.2.base.rdb seq 2 type b\nfile a.1.incr.aof seq 1 type h\n\
                    file a.10.incr.aof seq 10 type i\nfile a.9.incr.aof seq 9 type i\n";
        let names = files_of(text).unwrap();
        assert_eq!(names, ["a.2.base.rdb", "a.9.incr.aof", "a.10.incr.aof"]);
        for wrong in ["file a seq 1", "file a seq x type b", "file ../a seq 1 type b", "x"] {
            assert!(files_of(wrong).is_err(), "{wrong}");
        }
    }
}
