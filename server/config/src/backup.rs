//! The options that work on a backup. They stand among directives, which give the store's endpoint and key.

use std::path::PathBuf;
use std::str::FromStr;

use super::error::ConfigError;
use super::options::wrong;
use super::settings::path;

/// What to do with a continuous backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupTask {
    /// `--restore`
    Restore(Target),
    /// `--verify-backup`
    Verify(Target),
    /// `--list-backups`
    List,
    /// `--retire-branch`
    Retire(u32),
    /// `--list-changes`
    ListChanges(ChangeListing),
    /// `--restore-keys`
    RestoreKeys(KeyRestore),
}

/// Which state of a continuous backup is meant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// `--until`
    pub until: Option<String>,
    /// `--branch`
    pub branch: Option<u32>,
}

/// Which changes to list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeListing {
    /// The keys, as for SCAN.
    pub pattern: Vec<u8>,
    /// `--since`
    pub since: Option<String>,
    /// The branch, and where the list ends.
    pub end: Target,
}

/// Which keys to bring back, and where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRestore {
    /// The keys, as for SCAN.
    pub pattern: Vec<u8>,
    /// The address of the running server.
    pub server: String,
    /// The state that they get.
    pub moment: Moment,
    /// `--branch`
    pub branch: Option<u32>,
    /// `--db`. Without it, the keys of all databases match.
    pub db: Option<u16>,
    /// `--apply`. Without it nothing is changed.
    pub applies: bool,
    /// `--replace`
    pub replaces: bool,
}

/// A time as it was typed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Moment {
    /// `--until`: with the changes of that millisecond.
    Until(String),
    /// `--before`: without them.
    Before(String),
}

/// The backup that a command line names.
pub(super) enum Source {
    Url(String, BackupTask),
    /// `--restore` of a file or a folder.
    File(PathBuf),
}

const TASKS: [&str; 6] =
    ["restore", "verify-backup", "list-backups", "retire-branch", "list-changes", "restore-keys"];
const BRANCH: &str = "it takes a number from --list-backups, and goes with --restore, --verify-backup, \
    --retire-branch, --list-changes or --restore-keys of a URL";
const DB: &str = "it takes the number of a database, and goes with --restore-keys";
/// The options that modify a task, each with the error if it does not belong.
const MODIFIERS: [(&str, &str); 7] = [
    (
        "until",
        "it goes with --restore, --verify-backup, --list-changes or --restore-keys of a URL. An RDB file has only one moment",
    ),
    ("branch", BRANCH),
    ("since", "it goes with --list-changes"),
    ("before", "it goes with --restore-keys, in place of --until"),
    ("db", DB),
    ("apply", "it takes no value, and goes with --restore-keys"),
    ("replace", "it takes no value, and goes with --restore-keys, or after --migrate"),
];

/// Whether this option takes no value.
pub(super) fn is_switch(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"apply") || name.eq_ignore_ascii_case(b"replace")
}

/// An option's name without dashes, and its values.
type Words = Vec<Vec<u8>>;

/// These options, as far as a command line has them.
#[derive(Default)]
pub(super) struct Options {
    task: Option<(&'static str, Words)>,
    /// In the order of [`MODIFIERS`].
    modifiers: [Option<Words>; MODIFIERS.len()],
}

impl Options {
    /// Keeps an option, and returns `true`, if it is one of these.
    pub(super) fn take(&mut self, words: &[Vec<u8>]) -> bool {
        let is = |name: &str| {
            words.first().is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()))
        };
        if let Some(name) = TASKS.into_iter().find(|name| is(name)) {
            self.task = Some((name, words.to_vec()));
        } else if let Some(nth) = MODIFIERS.iter().position(|(name, _)| is(name)) {
            self.modifiers[nth] = Some(words.to_vec());
        } else {
            return false;
        }
        true
    }

    /// `None` if no task is given.
    pub(super) fn read(mut self) -> Result<Option<Source>, ConfigError> {
        let source = self.task.take().map(|(name, words)| self.source(name, &words)).transpose()?;
        let mut unused = self.modifiers.iter().zip(MODIFIERS);
        match unused.find_map(|(words, (_, reason))| Some(wrong(words.as_ref()?, reason))) {
            Some(error) => Err(error),
            None => Ok(source),
        }
    }

    /// Reads a task, and uses up the modifiers that it takes.
    fn source(&mut self, name: &str, words: &[Vec<u8>]) -> Result<Source, ConfigError> {
        let task = match (name, &words[1..]) {
            ("list-changes", [_, pattern]) => BackupTask::ListChanges(ChangeListing {
                pattern: pattern.clone(),
                since: self.value("since"),
                end: self.target()?,
            }),
            ("list-changes", _) => {
                return Err(wrong(
                    words,
                    "it takes a URL and one pattern. Put the pattern in quotes",
                ));
            }
            ("restore-keys", [_, pattern, server]) => BackupTask::RestoreKeys(KeyRestore {
                pattern: pattern.clone(),
                server: text(server),
                moment: self.moment().ok_or_else(|| {
                    wrong(
                        words,
                        "name the moment with --before or --until: --list-changes shows the times",
                    )
                })?,
                branch: self.branch()?,
                db: self.number("db", DB)?,
                applies: self.switch("apply"),
                replaces: self.switch("replace"),
            }),
            ("restore-keys", _) => {
                return Err(wrong(
                    words,
                    "it takes a URL, one pattern, and the HOST[:PORT] of a running server. Put the pattern in quotes",
                ));
            }
            ("restore", [place]) if !text(place).contains("://") => {
                let path = path(place);
                return Ok(Source::File(std::path::absolute(&path).unwrap_or(path)));
            }
            ("restore", [_]) => BackupTask::Restore(self.target()?),
            ("verify-backup", [_]) => BackupTask::Verify(self.target()?),
            ("list-backups", [_]) => BackupTask::List,
            ("retire-branch", [_]) => BackupTask::Retire(
                self.branch()?.ok_or_else(|| wrong(words, "name the branch with --branch"))?,
            ),
            _ => {
                return Err(wrong(
                    words,
                    "it takes the path of one backup, an RDB file, or the URL of a continuous one",
                ));
            }
        };
        Ok(Source::Url(text(&words[1]), task))
    }

    fn modifier(&mut self, name: &str) -> &mut Option<Words> {
        let nth = MODIFIERS.iter().position(|(known, _)| *known == name);
        &mut self.modifiers[nth.expect("Invariant: only known modifiers are read")]
    }

    fn value(&mut self, name: &str) -> Option<String> {
        self.modifier(name).take().map(|words| value_of(&words))
    }

    /// One with a value is left unused, because `--apply no` must not count as given.
    fn switch(&mut self, name: &str) -> bool {
        self.modifier(name).take_if(|words| words.len() == 1).is_some()
    }

    fn branch(&mut self) -> Result<Option<u32>, ConfigError> {
        self.number("branch", BRANCH)
    }

    fn number<T: FromStr>(
        &mut self,
        name: &str,
        reason: &'static str,
    ) -> Result<Option<T>, ConfigError> {
        let parse = |words: Words| value_of(&words).parse().map_err(|_| wrong(&words, reason));
        self.modifier(name).take().map(parse).transpose()
    }

    fn target(&mut self) -> Result<Target, ConfigError> {
        Ok(Target { until: self.value("until"), branch: self.branch()? })
    }

    fn moment(&mut self) -> Option<Moment> {
        self.value("until").map(Moment::Until).or_else(|| self.value("before").map(Moment::Before))
    }
}

fn text(word: &[u8]) -> String {
    String::from_utf8_lossy(word).into_owned()
}

fn value_of(words: &[Vec<u8>]) -> String {
    text(&words[1..].join(&b' '))
}
