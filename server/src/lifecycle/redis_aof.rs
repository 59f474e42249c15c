//! Loads an append-only file of Redis at the start, once. The journal then begins with that data.
//!
//! Both forms are read: the directory of Redis 7 with its manifest, and the single file before
//! that. Nothing in them is changed. The directory is renamed to `….importing` first, because the
//! journal uses the same names, and to `….redis` once the journal is complete. A crash in between
//! leaves `….importing`, from which the next start begins again.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;
use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::UnixMillis;
use holdfast_resp::CommandReader;
use holdfast_store::journal::Manifest;
use holdfast_store::rdb::{self, Expired, ReadOptions};

use crate::node::Node;
use crate::route::replay::Replay;

/// Bytes to read at a time.
const READ_LEN: usize = 1 << 20;
/// Every key that the file has not deleted exists at this time, whatever its expiry.
const BEFORE_ALL_EXPIRIES: UnixMillis = UnixMillis(1000);

/// The files of an append-only file, in order.
#[derive(Debug)]
pub(super) struct Files {
    paths: Vec<PathBuf>,
    /// The directory that holds them, and its name once it is imported.
    dirs: Option<(PathBuf, PathBuf)>,
}

impl Files {
    /// Marks them as imported.
    pub(super) fn note_imported(&self) -> io::Result<()> {
        if let Some((from, to)) = &self.dirs {
            fs::rename(from, to).map_err(|error| named(&error, from))?;
            holdfast_store::files::sync_dir(&holdfast_store::files::dir_of(to))?;
            tracing::info!("The append-only file of Redis is kept in {}", to.display());
        }
        Ok(())
    }
}

fn named(error: &io::Error, path: &Path) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn invalid(path: &Path, what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{}: {what}", path.display()))
}

fn with_ending(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    name.into()
}

fn single_path(node: &Node) -> PathBuf {
    node.settings.dir().join(holdfast_config::settings::path(&node.settings.appendfilename()))
}

fn is_of_redis(manifest: &str) -> bool {
    manifest.starts_with("file ")
}

/// The append-only files of Redis in `dir`, in either form. Unlike [`find`], this renames nothing.
pub(super) fn present(node: &Node) -> Vec<PathBuf> {
    let location = node.persist.location();
    let manifest = location.names.manifest();
    // `cp -r` puts Redis's directory inside the journal's, if that exists.
    let nested = location.dir.join(location.dir.file_name().unwrap_or_default());
    let mut found = vec![location.dir, nested];
    found
        .retain(|dir| fs::read_to_string(dir.join(&manifest)).is_ok_and(|text| is_of_redis(&text)));
    found.extend(Some(single_path(node)).filter(|path| path.is_file()));
    found
}

/// Finds an append-only file of Redis that is not imported yet.
///
/// # Errors
/// If a file cannot be read, or the manifest is malformed.
pub(super) fn find(node: &Node) -> io::Result<Option<Files>> {
    let location = node.persist.location();
    let manifest = location.names.manifest();
    let (importing, imported) =
        (with_ending(&location.dir, ".importing"), with_ending(&location.dir, ".redis"));
    if !importing.join(&manifest).exists() {
        let path = location.dir.join(&manifest);
        match fs::read_to_string(&path) {
            Ok(text) if is_of_redis(&text) => {
                // Malformed manifests are found before anything is renamed.
                files_of(&text).map_err(|what| invalid(&path, &what))?;
                if imported.exists() {
                    let what = format!("{} exists already: move it away", imported.display());
                    return Err(invalid(&path, &what));
                }
                node.persist.claim_dir()?;
                fs::rename(&location.dir, &importing).map_err(|error| named(&error, &path))?;
            }
            Ok(_) | Err(_) => return find_single(node, &location.dir),
        }
    }
    let path = importing.join(&manifest);
    let text = fs::read_to_string(&path).map_err(|error| named(&error, &path))?;
    let names = files_of(&text).map_err(|what| invalid(&path, &what))?;
    let paths = names.iter().map(|name| importing.join(name)).collect();
    Ok(Some(Files { paths, dirs: Some((importing, imported)) }))
}

/// Finds the single file of Redis before version 7. A journal takes precedence, because it began
/// with that file.
fn find_single(node: &Node, journal_dir: &Path) -> io::Result<Option<Files>> {
    let has_journal = Manifest::read(journal_dir, &node.persist.location().names)?
        .is_some_and(|manifest| !manifest.is_empty());
    let path = single_path(node);
    let found = !has_journal && path.is_file();
    Ok(found.then(|| Files { paths: vec![path], dirs: None }))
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
    let mut total = 0;
    for path in &files.paths {
        total += fs::metadata(path).map_err(|error| named(&error, path))?.len();
    }
    node.persist.loading.set_total(total);
    let mut replay = Replay::new(node);
    replay.set_time(SourceTime::After(BEFORE_ALL_EXPIRIES));
    let mut done = 0;
    for (nth, path) in files.paths.iter().enumerate() {
        tracing::info!("Loading {}, an append-only file of Redis", path.display());
        let is_last = nth + 1 == files.paths.len();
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
    if !head.starts_with(b"REDIS") && head != b"VALKEY" {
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
