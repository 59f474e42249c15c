//! The command line: `holdfast-server [conf | -] [--directive value …]`.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::backup::{self, BackupTask, Source};
use super::config::Config;
use super::error::{ConfigError, Origin};
use super::load::Draft;
use super::migration::{self, Migration};
use super::options::wrong;
use super::plan::{self, Plan};
use super::{secrets, words};

/// What the command line asks for.
#[derive(Debug)]
pub enum Request {
    /// Serve with this configuration.
    Serve(Box<Config>),
    /// Check this configuration, print the text and exit.
    Check(Box<Config>, String),
    /// Print the text to standard output and exit with 0.
    Print(String),
    /// Print the version, and exit.
    Version,
    /// Write this backup to the data directory, and exit.
    Restore(Box<Config>, PathBuf),
    /// Do this with the continuous backup at a URL, and exit.
    Backup(Box<Config>, String, BackupTask),
    /// Make the member in the data directory the only one of a new cluster, and exit.
    ForceNewCluster(Box<Config>),
    /// Truncate the journal in this directory at its first fault, and exit.
    RepairJournal(PathBuf),
    /// Look at the Redis server at this address, say what would not work here, and exit.
    CheckMigration(String),
    /// Move the data of one running server to another, and exit.
    Migrate(Migration),
    /// Write the folders of machines, and exit.
    WriteFolders(Box<Plan>),
}

impl Config {
    /// Reads the command line and the files it names; the program's name comes first.
    ///
    /// # Errors
    /// See [`ConfigError`].
    pub fn from_args<I, S>(argv: I) -> Result<Request, ConfigError>
    where
        I: IntoIterator<Item = S>,
        S: Into<std::ffi::OsString>,
    {
        use std::os::unix::ffi::OsStringExt;
        let argv: Vec<_> = argv.into_iter().map(|arg| arg.into().into_vec()).collect();
        read(&argv)
    }
}

/// Parses `argv`, which begins with the program's name.
fn read(argv: &[Vec<u8>]) -> Result<Request, ConfigError> {
    let options = argv.get(1..).unwrap_or_default();
    match options.first().map(Vec::as_slice) {
        Some(b"-v" | b"--version") => return Ok(Request::Version),
        Some(b"-h" | b"--help") => return Ok(Request::Print(super::help::usage())),
        _ => {}
    }
    if let Some(migration) = migration::read(options) {
        if options.iter().any(|option| option == b"--help") {
            return Ok(Request::Print(super::help::usage()));
        }
        return migration.map(Request::Migrate).map_err(ConfigError::Usage);
    }
    let named = directives(options).unwrap_or_default();
    if named.iter().filter_map(|words| words.first()).any(|name| plan::is_asked_by(name)) {
        if options.iter().any(|option| option == b"--help") {
            return Ok(Request::Print(super::help::usage()));
        }
        return Ok(Request::WriteFolders(plan::read(options).map_err(ConfigError::Usage)?.into()));
    }
    if let [first, dir] = options
        && first == b"--repair-journal"
    {
        return Ok(Request::RepairJournal(super::settings::path(dir)));
    }
    if let [first, address] = options
        && first == b"--check-migration"
    {
        return Ok(Request::CheckMigration(String::from_utf8_lossy(address).into_owned()));
    }
    let (mut check, options) = match options {
        [first, rest @ ..] if first == b"--check" => (true, rest),
        _ => (false, options),
    };
    let mut draft = Draft::new();
    let (path, options) = match options {
        [first, rest @ ..] if !first.starts_with(b"-") => {
            let path = super::settings::path(first);
            // Absolute, because CONFIG REWRITE must find it after a change of the working
            // directory.
            (Some(std::path::absolute(&path).unwrap_or(path)), rest)
        }
        _ => (None, options),
    };
    if let Some(path) = &path {
        draft.read_file(path)?;
    }
    let options = match options {
        [first, rest @ ..] if first == b"-" => {
            draft.read_file(Path::new("-"))?;
            rest
        }
        [rest @ .., last] if last == b"-" => {
            draft.read_file(Path::new("-"))?;
            rest
        }
        _ => options,
    };
    let (mut backup, mut forces) = (backup::Options::default(), false);
    let directives = directives(options)?;
    let restores = directives.iter().any(|words| is(words, "restore"));
    for words in directives {
        if is(&words, "check") && words.len() == 1 {
            check = true;
            continue;
        }
        if backup.take(&words) {
            continue;
        }
        if is(&words, "force-new-cluster") {
            forces = confirmed(&words)?;
            continue;
        }
        if restores
            && is(&words, "dir")
            && let Some(dir) = words.get(1)
        {
            // If this fails, reading the directive says why.
            let dir = super::settings::path(dir);
            let _ = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        }
        let text = words.iter().map(|w| String::from_utf8_lossy(w)).collect::<Vec<_>>().join(" ");
        draft.read_line(&words, format!("--{text}"), Origin::CommandLine, 0)?;
    }
    let config = Config::from_draft(draft, path.clone())?;
    if check {
        let text = checked(&config, path);
        return Ok(Request::Check(config.into(), text));
    }
    match backup.read()? {
        Some(Source::Url(url, task)) => return Ok(Request::Backup(config.into(), url, task)),
        Some(Source::File(path)) => return Ok(Request::Restore(config.into(), path)),
        None => {}
    }
    if forces {
        return Ok(Request::ForceNewCluster(config.into()));
    }
    Ok(Request::Serve(config.into()))
}

/// Whether a directive has this name.
fn is(words: &[Vec<u8>], name: &str) -> bool {
    words.first().is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()))
}

/// The answer of `--force-new-cluster yes|no`.
fn confirmed(words: &[Vec<u8>]) -> Result<bool, ConfigError> {
    match words {
        [_, answer] if answer.eq_ignore_ascii_case(b"yes") => Ok(true),
        [_, answer] if answer.eq_ignore_ascii_case(b"no") => Ok(false),
        _ => Err(wrong(
            words,
            "confirm it with 'yes': the data that only lost members had is given up, and they can \
             never come back",
        )),
    }
}

/// Groups options into directives: `--name` starts one, and the arguments up to the next option
/// belong to it. The first argument may begin with `--`, because a password may.
fn directives(options: &[Vec<u8>]) -> Result<Vec<Vec<Vec<u8>>>, ConfigError> {
    let mut found: Vec<Vec<Vec<u8>>> = Vec::new();
    let mut wants_argument = false;
    for (index, option) in options.iter().enumerate() {
        match option.strip_prefix(b"--") {
            Some(name) if !wants_argument => {
                let mut pieces = words::split(name).unwrap_or_else(|| vec![name.to_vec()]);
                let next_is_option = options.get(index + 1).is_none_or(|o| o.starts_with(b"--"));
                wants_argument = pieces.len() == 1 && !backup::is_switch(name);
                // `--save` without an argument means `--save ""`; scripts use it.
                let bare_save = wants_argument && name.eq_ignore_ascii_case(b"save");
                if bare_save && next_is_option {
                    pieces.push(Vec::new());
                    wants_argument = false;
                }
                found.push(pieces);
            }
            _ => match found.last_mut() {
                Some(words) => {
                    words.push(option.clone());
                    wants_argument = false;
                }
                None => {
                    return Err(ConfigError::Line {
                        place: Origin::CommandLine,
                        text: secrets::without_values(&String::from_utf8_lossy(option)),
                        reason: "an option begins with --, and a configuration file comes first; \
                                 see --help"
                            .into(),
                    });
                }
            },
        }
    }
    Ok(found)
}

fn checked(config: &Config, path: Option<PathBuf>) -> String {
    let mut text = String::new();
    for warning in config.warnings() {
        text += &format!("warning: {warning}\n");
    }
    let path = path.map_or("the command line".into(), |path| path.display().to_string());
    text + &format!("The configuration of {path} is valid.\n")
}
