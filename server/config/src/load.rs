//! Reads configuration files and command-line directives into a draft, line by line.
//!
//! All lines are read before the result is checked, because `--daemonize no` may override a
//! `daemonize yes` in the file.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::OnceLock;

use holdfast_engine::value::glob::{Case, glob_matches};

use super::directive::{Class, Directive, Kind};
use super::error::{ConfigError, Origin};
use super::secrets::{self, HIDDEN};
use super::special::{self, reason_of};
use super::table::{find, is_sensitive, rows};
use super::value::{Lines, Value};
use super::words;

/// Maximum nesting of `include`. It also stops a file that includes itself.
const INCLUDE_DEPTH_MAX: usize = 16;

static STANDARD_INPUT: OnceLock<Vec<u8>> = OnceLock::new();

/// The directives that this process has read from standard input, which cannot be read again.
pub fn standard_input() -> Option<&'static [u8]> {
    STANDARD_INPUT.get().map(Vec::as_slice)
}

/// A line as read, kept for later error messages.
#[derive(Debug, Clone)]
pub(super) struct Line {
    pub(super) place: Origin,
    /// The text to show to the operator, with secrets hidden.
    pub(super) text: String,
}

impl Line {
    /// The line with only its first word, because a line that is not understood may hold a
    /// password.
    fn without_values(&self) -> Self {
        Self { place: self.place.clone(), text: secrets::without_values(&self.text) }
    }

    pub(super) fn error(&self, reason: impl Into<String>) -> ConfigError {
        ConfigError::Line {
            place: self.place.clone(),
            text: self.text.clone(),
            reason: reason.into(),
        }
    }
}

/// A command's old and new name. An empty new name removes the command.
pub type Renaming = (Vec<u8>, Vec<u8>);

/// A `user` line. It has no `Debug`, because its rules may contain passwords.
pub struct UserLine {
    /// Where it stands.
    pub place: Origin,
    /// The user's name.
    pub name: Vec<u8>,
    /// The words after the name.
    pub rules: Vec<Vec<u8>>,
}

/// A configuration that is still being read.
pub(super) struct Draft {
    pub(super) values: Vec<Value>,
    /// The line that last set each value.
    pub(super) lines: Vec<Option<Line>>,
    pub(super) renamed: Vec<Renaming>,
    pub(super) users: Vec<(Line, UserLine)>,
    /// About the arguments that are in effect, each with the index of its directive.
    warnings: Vec<(usize, String)>,
}

impl Draft {
    pub(super) fn new() -> Self {
        let values = rows().iter().map(|row| default_of(row)).collect::<Vec<_>>();
        let lines = vec![None; values.len()];
        Self { values, lines, renamed: Vec::new(), users: Vec::new(), warnings: Vec::new() }
    }

    /// Reads a file, or standard input for `-`.
    pub(super) fn read_file(&mut self, path: &Path) -> Result<(), ConfigError> {
        self.read_nested(path, 0)
    }

    fn read_nested(&mut self, path: &Path, depth: usize) -> Result<(), ConfigError> {
        let cannot = |error: std::io::Error| ConfigError::Open {
            path: path.to_owned(),
            reason: reason_of(&error).into_owned(),
        };
        let mut content = Vec::new();
        if path.as_os_str() == "-" {
            std::io::stdin().read_to_end(&mut content).map_err(cannot)?;
            STANDARD_INPUT.get_or_init(|| content.clone());
        } else {
            content = std::fs::read(path).map_err(cannot)?;
        }
        let content = words::text_of(&content)
            .map_err(|reason| ConfigError::Open { path: path.to_owned(), reason })?;
        for (index, line) in content.split(|b| *b == b'\n').enumerate() {
            let line = line.trim_ascii();
            if line.is_empty() || line[0] == b'#' {
                continue;
            }
            let place = Origin::File(path.to_owned(), index + 1);
            let text = String::from_utf8_lossy(line).into_owned();
            let read = match words::split(line) {
                Some(words) => self.read_line(&words, text, place.clone(), depth),
                None => {
                    let name = line.split(u8::is_ascii_whitespace).next().unwrap_or_default();
                    let mut line = Line { place: place.clone(), text };
                    if find(name).is_none() || is_sensitive(name) {
                        line = line.without_values();
                    }
                    Err(line.error("Unbalanced quotes in configuration line"))
                }
            };
            read.map_err(|error| match (error, words::hidden_cause(line)) {
                // Not an error in a file that this line includes.
                (ConfigError::Line { place: at, text, reason }, Some(cause)) if at == place => {
                    ConfigError::Line { place, text, reason: format!("{reason}\n{cause}") }
                }
                (error, _) => error,
            })?;
        }
        Ok(())
    }

    /// Reads one directive with its arguments.
    pub(super) fn read_line(
        &mut self,
        words: &[Vec<u8>],
        text: String,
        place: Origin,
        depth: usize,
    ) -> Result<(), ConfigError> {
        let [name, rest @ ..] = words else { return Ok(()) };
        let mut line = Line { place, text };
        // The lines of a Sentinel's file can have the passwords of other servers.
        let is_of_sentinel = name.eq_ignore_ascii_case(b"sentinel") && rest.len() > 1;
        if is_of_sentinel || secrets::hide(rest) != rest {
            line = line.without_values();
        }
        let rest: Vec<&[u8]> = rest.iter().map(Vec::as_slice).collect();
        let Some(index) = find(name) else {
            return self.read_statement(name, &rest, &line, depth);
        };
        let row = rows()[index];
        if row.sensitive {
            line.text = format!("{} {HIDDEN}", row.name);
        }
        let pieces;
        // A single argument that holds several, as in `--save "900 1"`.
        let split = match rest.as_slice() {
            [only] if row.kind.takes_several() && !only.is_empty() => {
                pieces = words::split(only).unwrap_or_default();
                pieces.iter().map(Vec::as_slice).collect()
            }
            _ => rest,
        };
        if row.name == "bind" && split.iter().any(|word| word.starts_with(b"#")) {
            return Err(line.error("Invalid bind address"));
        }
        let lines = match self.lines[index] {
            Some(_) => Lines::AddUp,
            None => Lines::Replace,
        };
        let value = row.read(&split, &self.values[index], lines).map_err(|reason| match split[..] {
            // It is not created: after a typing error, or without its volume, the server would start empty.
            [dir] if matches!(row.kind, Kind::Directory) && super::settings::path(dir).try_exists().is_ok_and(|exists| !exists) => {
                line.error(format!(
                    "{reason}\nThe data directory must exist: mount its volume or, for a new server, create it \
                     with 'mkdir -p {}'",
                    String::from_utf8_lossy(dir)
                ))
            }
            _ => line.error(reason),
        })?;
        self.warnings.retain(|(other, _)| *other != index || row.kind.takes_several());
        self.warnings.extend(row.warning(&split.join(&b' ')).map(|text| (index, text)));
        self.values[index] = value;
        self.lines[index] = Some(line);
        Ok(())
    }

    /// Reads lines that are not directives with a value.
    fn read_statement(
        &mut self,
        name: &[u8],
        rest: &[&[u8]],
        line: &Line,
        depth: usize,
    ) -> Result<(), ConfigError> {
        match (name.to_ascii_lowercase().as_slice(), rest) {
            (b"include", [pattern]) => {
                if depth == INCLUDE_DEPTH_MAX {
                    return Err(line.error("Includes are nested too deep"));
                }
                for path in self.included(&super::settings::path(pattern)) {
                    self.read_nested(&path, depth + 1).map_err(|error| match error {
                        ConfigError::Open { path, reason } => {
                            line.error(format!("Can't open '{}': {reason}", path.display()))
                        }
                        other => other,
                    })?;
                }
                Ok(())
            }
            (b"rename-command", [from, to]) => {
                self.renamed.push((from.to_vec(), to.to_vec()));
                Ok(())
            }
            (b"user", [name, rules @ ..]) => {
                // The rules may contain passwords, and a name in quotes may contain the rules.
                let shown = name.split(u8::is_ascii_whitespace).next().unwrap_or_default();
                let text = format!("user {} {HIDDEN}", String::from_utf8_lossy(shown));
                let line = Line { place: line.place.clone(), text };
                if self.users.iter().any(|(_, known)| known.name == *name) {
                    return Err(line.error(
                        "Duplicate user found. A user can only be defined once in config files",
                    ));
                }
                let rules = rules.iter().map(|word| word.to_vec()).collect();
                let user = UserLine { place: line.place.clone(), name: name.to_vec(), rules };
                self.users.push((line, user));
                Ok(())
            }
            (b"loadmodule", [path, ..]) => {
                // A module's arguments may contain passwords.
                let text = format!("loadmodule {}", String::from_utf8_lossy(path));
                let line = Line { place: line.place.clone(), text };
                Err(line.error("modules cannot be loaded here: remove the line"))
            }
            (b"role", [_, ..]) => Err(line.without_values().error(
                "the roles of Valkey 9.2 are not supported: give each user the rules of its roles",
            )),
            // Obsolete directives that Redis accepts and ignores.
            (
                b"list-max-ziplist-entries" | b"list-max-ziplist-value" | b"lua-replicate-commands",
                [_],
            ) => Ok(()),
            _ => {
                let hint = nearest(name).map(|row| format!(" (did you mean '{}'?)", row.name));
                let hint = hint.unwrap_or_default();
                Err(line
                    .without_values()
                    .error(format!("Bad directive or wrong number of arguments{hint}")))
            }
        }
    }

    /// The files that an `include` names. As in Redis, a relative path begins at the `dir` of an
    /// earlier line. If nothing is there, it begins at the working directory.
    fn included(&self, pattern: &Path) -> Vec<PathBuf> {
        let dir = find(b"dir").filter(|index| self.lines[*index].is_some());
        let dir = dir.map(|index| super::settings::path(self.values[index].as_text()));
        let in_dir = dir.map(|dir| matching_files(&dir.join(pattern))).unwrap_or_default();
        if in_dir.iter().any(|path| path.exists()) { in_dir } else { matching_files(pattern) }
    }

    /// Checks the configuration as a whole. Returns warnings.
    ///
    /// # Errors
    /// When a directive is set that it would be misleading to ignore.
    pub(super) fn judge(&self) -> Result<Vec<String>, ConfigError> {
        let has_file = |row: &&Directive| row.name == "aclfile";
        let aclfile = rows().iter().zip(&self.values).find(|(row, _)| has_file(row));
        if let Some((line, _)) = self.users.first()
            && aclfile.is_some_and(|(_, value)| !value.as_text().is_empty())
        {
            return Err(line.error(
                "Configuring Redis with users defined in redis.conf and at the same setting an \
                 ACL file path is invalid. This setup is very likely to lead to configuration \
                 errors and security holes, please define either an ACL file or declare users \
                 directly in your redis.conf, but not both.",
            ));
        }
        let mut warnings: Vec<_> = self.warnings.iter().map(|(_, text)| text.clone()).collect();
        for ((row, value), line) in rows().iter().zip(&self.values).zip(&self.lines) {
            let Some(line) = line else { continue };
            if *value == default_of(row) {
                continue;
            }
            match row.class {
                Class::Active => {}
                Class::Inert(why) => {
                    warnings.push(format!("'{}' has no effect here: {why}", row.name));
                }
                Class::Refused(instead) => return Err(line.error(instead)),
            }
        }
        Ok(warnings)
    }
}

/// The value of a directive that no line sets.
pub(super) fn default_of(row: &Directive) -> Value {
    if matches!(row.kind, Kind::Directory) {
        // The directory in which the process started, even after it has changed to another.
        static START: LazyLock<Value> =
            LazyLock::new(|| special::directory(b"").unwrap_or_else(|_| Value::Text([].into())));
        return START.clone();
    }
    let nothing = Value::Flag(false);
    let pieces: Vec<&[u8]> = match row.kind.takes_several() {
        true => row.default.split(' ').map(str::as_bytes).collect(),
        false => vec![row.default.as_bytes()],
    };
    // Invariant: every default in the table is valid; a test reads them all.
    row.read(&pieces, &nothing, Lines::Replace).unwrap_or_else(|_| Value::Text([].into()))
}

/// The directive whose name is within two typing errors of `name`.
fn nearest(name: &[u8]) -> Option<&'static Directive> {
    const SLIPS_MAX: usize = 2;
    let name = name.to_ascii_lowercase();
    if name.len() > 64 {
        return None;
    }
    let near = rows()
        .iter()
        .filter(|row| !row.hidden)
        .map(|row| (distance(row.name.as_bytes(), &name), *row));
    let (slips, row) = near.min_by_key(|(slips, _)| *slips)?;
    (slips <= SLIPS_MAX).then_some(row)
}

/// The edit distance (Levenshtein): insertions, deletions and substitutions.
fn distance(a: &[u8], b: &[u8]) -> usize {
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.iter().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.iter().enumerate() {
            let above = row[j + 1];
            row[j + 1] = (diagonal + usize::from(x != y)).min(above + 1).min(row[j] + 1);
            diagonal = above;
        }
    }
    row[b.len()]
}

/// The files that a path with wildcards matches, sorted. A path without wildcards is returned as it
/// is, so that a missing file is an error but a pattern without matches is not.
fn matching_files(pattern: &Path) -> Vec<PathBuf> {
    use std::os::unix::ffi::OsStrExt;
    let wild = |part: &[u8]| part.iter().any(|b| b"*?[".contains(b));
    if !wild(pattern.as_os_str().as_bytes()) {
        return vec![pattern.to_owned()];
    }
    let mut found = vec![PathBuf::new()];
    for part in pattern.components() {
        let part = part.as_os_str();
        if !wild(part.as_bytes()) {
            found.iter_mut().for_each(|path| path.push(part));
            found.retain(|path| path.exists());
            continue;
        }
        found = found
            .iter()
            .flat_map(|base| {
                let here = if base.as_os_str().is_empty() { Path::new(".") } else { base };
                let entries = std::fs::read_dir(here).into_iter().flatten().flatten();
                entries
                    .map(|entry| entry.file_name())
                    .filter_map(|name| {
                        // As in a shell, a wildcard does not match a leading dot.
                        let hidden = name.as_bytes()[0] == b'.' && part.as_bytes()[0] != b'.';
                        let fits = glob_matches(part.as_bytes(), name.as_bytes(), Case::Sensitive);
                        (fits && !hidden).then(|| base.join(name))
                    })
                    .collect::<Vec<_>>()
            })
            .collect();
    }
    found.sort();
    found
}
