//! The configuration of a running server.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::{Mutex, RwLock};

use super::directive::Directive;
use super::error::{ConfigError, Origin};
use super::implied;
use super::load::{Draft, Renaming, UserLine, default_of};
use super::settings::Settings;
use super::table::{find, rows};
use super::value::{Lines, Value};

type HookFn = dyn Fn(&Settings) -> Result<(), String> + Send + Sync;

/// A callback that applies a change of certain directives.
pub(super) struct Hook {
    pub(super) names: &'static [&'static str],
    pub(super) run: Box<HookFn>,
}

/// The configuration of one server.
pub struct Config {
    pub(super) values: RwLock<Vec<Value>>,
    pub(super) settings: Arc<Settings>,
    pub(super) hooks: RwLock<Vec<Arc<Hook>>>,
    /// Held during a whole CONFIG SET or REWRITE, so that two never interleave.
    pub(super) changing: Mutex<()>,
    path: Option<PathBuf>,
    /// For each directive, the last line or option that has set it.
    places: Vec<Option<Origin>>,
    /// Whether a CONFIG SET has named `save`.
    pub(super) has_set_save: AtomicBool,
    renamed: Vec<Renaming>,
    users: Vec<UserLine>,
    warnings: Vec<String>,
}

impl Default for Config {
    fn default() -> Self {
        // Defaults are always valid, so nothing needs checking.
        Self::assemble(Draft::new(), None, Vec::new())
    }
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Values are left out: some are secret.
        f.debug_struct("Config").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Config {
    pub(super) fn from_draft(mut draft: Draft, path: Option<PathBuf>) -> Result<Self, ConfigError> {
        implied::imply(&mut draft);
        let warnings = draft.judge()?;
        Ok(Self::assemble(draft, path, warnings))
    }

    fn assemble(draft: Draft, path: Option<PathBuf>, warnings: Vec<String>) -> Self {
        let settings = Arc::new(Settings::default());
        for (row, value) in rows().iter().zip(&draft.values) {
            settings.store(row.name, value);
        }
        Self {
            values: RwLock::new(draft.values),
            settings,
            hooks: RwLock::default(),
            changing: Mutex::new(()),
            path,
            places: draft.lines.into_iter().map(|line| Some(line?.place)).collect(),
            has_set_save: AtomicBool::new(false),
            renamed: draft.renamed,
            users: draft.users.into_iter().map(|(_, user)| user).collect(),
            warnings,
        }
    }

    /// The current settings. Callers may keep the `Arc`.
    #[must_use]
    pub fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    /// Absolute path of the file read at the start.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    /// Makes `dir` the process's working directory, so that relative paths in the configuration
    /// resolve as in Redis. `main` calls it before it opens the log.
    ///
    /// # Errors
    /// If the directory is gone.
    pub fn enter_dir(&self) -> std::io::Result<()> {
        std::env::set_current_dir(self.settings.dir())
    }

    /// Whether a file or the command line has set this directive, even if to its default.
    #[must_use]
    pub fn is_given(&self, name: &str) -> bool {
        self.place_of(name).is_some()
    }

    /// Whether a file, the command line or CONFIG SET has set `save`, even if to no rules.
    #[must_use]
    pub fn is_told_of_save(&self) -> bool {
        self.is_given("save") || self.has_set_save.load(Relaxed)
    }

    /// Where a file or the command line has set this directive.
    #[must_use]
    pub fn place_of(&self, name: &str) -> Option<&Origin> {
        self.places[find(name.as_bytes())?].as_ref()
    }

    /// The `rename-command` lines, in order.
    #[must_use]
    pub fn renamed_commands(&self) -> &[Renaming] {
        &self.renamed
    }

    /// The `user` lines, in order.
    #[must_use]
    pub fn users(&self) -> &[UserLine] {
        &self.users
    }

    /// Warnings for the operator at the start: directives without effect.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Registers `run` to be called after each CONFIG SET of any of `names`, with the new settings
    /// in force. If it returns an error, the whole CONFIG SET is undone and `run` is called again
    /// with the old settings. `run` may read the configuration, but must neither change it nor
    /// block for long.
    ///
    /// # Panics
    /// If a name is not a directive: a bug of the caller.
    pub fn on_change<F>(&self, names: &'static [&'static str], run: F)
    where
        F: Fn(&Settings) -> Result<(), String> + Send + Sync + 'static,
    {
        for name in names {
            assert!(rows().iter().any(|row| row.name == *name), "no directive '{name}'");
        }
        self.hooks.write().push(Arc::new(Hook { names, run: Box::new(run) }));
    }

    /// Resets directives to their defaults, before anything has read them. Returns those that had
    /// another value.
    pub fn use_defaults(&self, is_chosen: fn(&Directive) -> bool) -> Vec<&'static str> {
        let mut values = self.values.write();
        let mut changed = Vec::new();
        for (index, row) in rows().iter().enumerate().filter(|(_, row)| is_chosen(row)) {
            let default = default_of(row);
            if values[index] != default {
                changed.push(row.name);
                self.settings.store(row.name, &default);
                values[index] = default;
            }
        }
        changed
    }

    /// The chosen directives that do not have their defaults, with their values as CONFIG GET prints them.
    pub fn changed(&self, is_chosen: fn(&Directive) -> bool) -> Vec<(&'static str, Vec<u8>)> {
        let values = self.values.read();
        let changed = rows()
            .iter()
            .zip(values.iter())
            .filter(|(row, value)| is_chosen(row) && **value != default_of(row));
        changed.map(|(row, value)| (row.name, row.print(value))).collect()
    }

    /// Puts a printed value in force instead of the configured one, which CONFIG GET and REWRITE keep showing.
    /// `None` ends that. Runs no hook.
    pub fn overrule(&self, name: &str, printed: Option<&[u8]>) {
        let Some(index) = find(name.as_bytes()) else { return };
        let values = self.values.read();
        let other = printed.and_then(|printed| {
            let words: Vec<&[u8]> = printed.split(|byte| *byte == b' ').collect();
            rows()[index].read(&words, &values[index], Lines::Replace).ok()
        });
        self.settings.store(name, other.as_ref().unwrap_or(&values[index]));
    }

    /// The host and port in `replicaof`.
    #[must_use]
    pub fn source(&self) -> Option<(String, u16)> {
        match &self.values.read()[find(b"replicaof")?] {
            Value::HostPort(source) => source.clone(),
            _ => None,
        }
    }

    /// Records the last REPLICAOF, for CONFIG GET and CONFIG REWRITE.
    pub fn set_source(&self, source: Option<(String, u16)>) {
        if let Some(index) = find(b"replicaof") {
            self.values.write()[index] = Value::HostPort(source);
        }
    }

    /// Records the password of the user `default`, for CONFIG GET and CONFIG REWRITE. Runs no hook.
    pub fn note_requirepass(&self, password: &[u8]) {
        self.note_text("requirepass", password);
    }

    /// Sets `masterauth` to the value that the members of a cluster share. Runs no hook.
    pub fn note_masterauth(&self, password: &[u8]) {
        self.note_text("masterauth", password);
    }

    /// Gives the snapshot another name, because a second server shares the directory. Runs no hook.
    pub fn note_dbfilename(&self, name: &[u8]) {
        self.note_text("dbfilename", name);
    }

    fn note_text(&self, name: &str, text: &[u8]) {
        if let Some(index) = find(name.as_bytes()) {
            let mut values = self.values.write();
            values[index] = Value::Text(text.into());
            self.settings.store(name, &values[index]);
        }
    }

    /// The value of a directive as CONFIG GET prints it; `None` for an unknown name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Vec<u8>> {
        let index = find(name.as_bytes())?;
        Some(rows()[index].print(&self.values.read()[index]))
    }
}
