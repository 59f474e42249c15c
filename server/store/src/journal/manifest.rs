//! The manifest: which files make up the journal, in order.
//!
//! A text file. Its last line is the CRC-32 of the lines before it. It is replaced atomically by
//! renaming.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::files;

/// Where a journal's files are.
#[derive(Debug, Clone)]
pub struct Location {
    /// The directory.
    pub dir: PathBuf,
    /// The names in it.
    pub names: Names,
}

impl Location {
    /// Whether the manifest here is that of an append-only file of Redis.
    #[must_use]
    pub fn is_of_redis(&self) -> bool {
        fs::read_to_string(self.dir.join(self.names.manifest()))
            .is_ok_and(|text| is_of_redis(&text))
    }

    /// The names of all files here that begin with `appendfilename`: those of a journal, or of Redis.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn files(&self) -> io::Result<Vec<String>> {
        let mut found = names_in(&self.dir)?;
        found.retain(|name| *name == self.names.prefix || self.names.ending(name).is_some());
        found.retain(|name| self.dir.join(name).is_file());
        Ok(found)
    }

    /// A number for a new log and its base that is above those of all files here.
    pub(crate) fn next_number(&self) -> io::Result<u64> {
        let number = |name: &String| self.names.ending(name)?.split('.').next()?.parse().ok();
        Ok(self
            .files()?
            .iter()
            .filter_map(number)
            .max()
            .map_or(1, |last: u64| last.saturating_add(1)))
    }
}

fn names_in(dir: &Path) -> io::Result<Vec<String>> {
    let entries = fs::read_dir(dir).map_err(files::naming(dir))?;
    Ok(entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect())
}

fn is_of_redis(manifest: &str) -> bool {
    manifest.starts_with("file ")
}

/// The first line.
const HEAD: &str = "holdfast-journal 1";

/// The files of a journal.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Manifest {
    /// Number of the base snapshot; `None` if the journal began with no keys.
    pub base: Option<u64>,
    /// Numbers of the logs that follow the base, ascending.
    pub logs: Vec<u64>,
}

/// File names of the manifest, the snapshots and the logs.
#[derive(Debug, Clone)]
pub struct Names {
    prefix: String,
}

impl Names {
    /// Names that begin with `appendfilename`.
    #[must_use]
    pub fn new(prefix: &[u8]) -> Self {
        Self { prefix: String::from_utf8_lossy(prefix).into_owned() }
    }

    /// Name of the manifest.
    #[must_use]
    pub fn manifest(&self) -> String {
        format!("{}.manifest", self.prefix)
    }

    /// Name of the list of the dumps that the journal knows.
    #[must_use]
    pub fn dumps(&self) -> String {
        format!("{}.dumps", self.prefix)
    }

    /// Name of the file that tells a copy of the journal from the original.
    #[must_use]
    pub fn origin(&self) -> String {
        format!("{}.origin", self.prefix)
    }

    /// What follows the prefix and a dot in `name`.
    fn ending<'a>(&self, name: &'a str) -> Option<&'a str> {
        name.strip_prefix(&self.prefix)?.strip_prefix('.')
    }

    /// Name of the snapshot with this number.
    #[must_use]
    pub fn base(&self, number: u64) -> String {
        format!("{}.{number}.base.rdb", self.prefix)
    }

    /// Name of the log with this number.
    #[must_use]
    pub fn log(&self, number: u64) -> String {
        format!("{}.{number}.log", self.prefix)
    }

    /// The number of the log with this name.
    pub(crate) fn log_number(&self, name: &str) -> Option<u64> {
        self.ending(name)?.strip_suffix(".log")?.parse().ok()
    }

    /// Whether `name` is a snapshot or log of this journal, or a temporary file of it or its
    /// manifest.
    fn is_ours(&self, name: &str) -> bool {
        let new = name.strip_prefix("temp-").and_then(|rest| rest.split_once('-'));
        let Some(rest) = self.ending(new.map_or(name, |(_, rest)| rest)) else { return false };
        let number = rest.strip_suffix(".base.rdb").or_else(|| rest.strip_suffix(".log"));
        number.is_some_and(|number| number.parse::<u64>().is_ok())
            || new.is_some() && matches!(rest, "manifest" | "dumps" | "origin")
    }
}

impl Manifest {
    /// Reads the manifest; `None` if there is none.
    ///
    /// # Errors
    /// When it cannot be read or is malformed.
    pub fn read(dir: &Path, names: &Names) -> io::Result<Option<Self>> {
        let path = dir.join(names.manifest());
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(files::naming(&path)(error)),
        };
        Self::parse(&text).map(Some).map_err(|reason| {
            io::Error::new(io::ErrorKind::InvalidData, format!("{}: {reason}", path.display()))
        })
    }

    /// Whether it names no file: a journal was about to be created.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.base.is_none() && self.logs.is_empty()
    }

    /// Names of files that look like the journal's but are not in this manifest: leftovers of a
    /// crash, or a journal whose manifest is lost.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn unlisted_files(&self, dir: &Path, names: &Names) -> io::Result<Vec<String>> {
        let named: Vec<String> = (self.base.iter().map(|number| names.base(*number)))
            .chain(self.logs.iter().map(|number| names.log(*number)))
            .collect();
        let mut found = names_in(dir)?;
        found.retain(|name| names.is_ours(name) && !named.contains(name));
        Ok(found)
    }

    fn parse(text: &str) -> Result<Self, String> {
        if is_of_redis(text) {
            return Err("this is the manifest of an append-only file of Redis".to_owned());
        }
        let (lines, crc) = text
            .trim_end()
            .rsplit_once("\ncrc ")
            .ok_or("it is cut short: restore it from a backup")?;
        let told = u32::from_str_radix(crc.trim(), 16).map_err(|_| "its checksum is malformed")?;
        if crc32fast::hash(lines.as_bytes()) != told {
            return Err("its checksum is wrong: restore it from a backup".to_owned());
        }
        let mut words = lines.lines();
        if words.next() != Some(HEAD) {
            return Err(format!("it does not begin with '{HEAD}'"));
        }
        let mut manifest = Self::default();
        for line in words {
            let (kind, number) = line.split_once(' ').unwrap_or((line, ""));
            let number = number.parse().map_err(|_| format!("the line '{line}' is invalid"))?;
            match kind {
                "base" => manifest.base = Some(number),
                "log" => manifest.logs.push(number),
                _ => return Err(format!("the line '{line}' is invalid")),
            }
        }
        Ok(manifest)
    }

    fn text(&self) -> String {
        let mut text = HEAD.to_owned();
        if let Some(base) = self.base {
            text.push_str(&format!("\nbase {base}"));
        }
        for log in &self.logs {
            text.push_str(&format!("\nlog {log}"));
        }
        let crc = crc32fast::hash(text.as_bytes());
        format!("{text}\ncrc {crc:08x}\n")
    }

    /// Writes this manifest durably over the existing one.
    ///
    /// # Errors
    /// When it cannot be written; the old one is then still there.
    pub fn write(&self, dir: &Path, names: &Names) -> io::Result<()> {
        files::replace(&dir.join(names.manifest()), |file: &mut File| {
            io::Write::write_all(file, self.text().as_bytes())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifests_come_back_and_damage_is_seen() {
        for manifest in [
            Manifest::default(),
            Manifest { base: Some(3), logs: vec![3, 4] },
            Manifest { base: None, logs: vec![1] },
        ] {
            let text = manifest.text();
            assert_eq!(Manifest::parse(&text), Ok(manifest));
            for cut in 1..text.len() - 1 {
                assert!(Manifest::parse(&text[..cut]).is_err(), "{:?}", &text[..cut]);
            }
        }
        let names = Names::new(b"a.aof");
        for ours in ["a.aof.1.log", "a.aof.12.base.rdb", "temp-77-a.aof.manifest"] {
            assert!(names.is_ours(ours), "{ours}");
        }
        for other in ["a.aof.manifest", "a.aof.1.log.cut-at-32", "b.aof.1.log", "a.aof.x.log"] {
            assert!(!names.is_ours(other), "{other}");
        }
        let other = Manifest::parse("file appendonly.aof.1.base.rdb seq 1 type b\n");
        assert!(other.is_err_and(|reason| reason.contains("Redis")));
    }
}
