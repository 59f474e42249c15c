//! All users of the server.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use holdfast_config::Settings;
use holdfast_engine::CommandError;
use parking_lot::{Mutex, RwLock};

use super::facts::Facts;
use super::user::{DEFAULT, TOKEN};
use super::{Catalogue, Log, Reading, User, has_spaces, merge_selectors, precedence};

/// Users by name.
type ByName = BTreeMap<Vec<u8>, Arc<User>>;

/// What the files had at the start.
#[derive(Debug, Default)]
pub struct InFiles {
    /// They always include `default`.
    pub users: Vec<Arc<User>>,
    /// Whether `default` has a line of its own.
    pub names_default: bool,
}

/// The users of a server, and the log of denials.
#[derive(Debug)]
pub struct Users {
    catalogue: Catalogue,
    settings: Arc<Settings>,
    /// Grows with every change. Connections compare it to notice changes.
    version: AtomicU64,
    /// Whether new connections must authenticate.
    asks_password: AtomicBool,
    by_name: RwLock<ByName>,
    in_files: OnceLock<InFiles>,
    /// Those that `default` has had, in order.
    past_passwords: Mutex<Facts>,
    /// ACL LOG.
    pub log: Log,
}

impl Users {
    /// Only the user `default`, with the password of `requirepass` if it is set.
    #[must_use]
    pub fn new(catalogue: Catalogue, settings: Arc<Settings>) -> Self {
        let users = Self {
            catalogue,
            settings,
            version: AtomicU64::new(1),
            asks_password: AtomicBool::new(false),
            by_name: RwLock::default(),
            in_files: OnceLock::new(),
            past_passwords: Mutex::default(),
            log: Log::default(),
        };
        users.change(|by_name| {
            by_name.insert(DEFAULT.to_vec(), Arc::new(users.configured_default()));
        });
        users
    }

    /// The user `default` if only `requirepass` configures it.
    #[must_use]
    pub fn configured_default(&self) -> User {
        let reading = self.reading();
        let mut user = User::new_default(&reading);
        set_password(&mut user, &self.settings.requirepass(), &reading);
        user
    }

    /// The context for parsing rules, with the current settings.
    #[must_use]
    pub fn reading(&self) -> Reading<'_> {
        Reading { catalogue: &self.catalogue, all_channels: self.settings.acl_pubsub_default() }
    }

    /// The commands that rules can name.
    #[must_use]
    pub fn catalogue(&self) -> &Catalogue {
        &self.catalogue
    }

    /// The version of the users. It grows with every change.
    #[inline]
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version.load(Acquire)
    }

    /// Whether new connections must authenticate, because `default` has a password or is off.
    #[must_use]
    pub fn asks_password(&self) -> bool {
        self.asks_password.load(Acquire)
    }

    /// Whether `default` needs no password. Protected mode depends on it.
    #[must_use]
    pub fn default_takes_any_password(&self) -> bool {
        self.default_user().takes_any_password()
    }

    /// The user with this name.
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<Arc<User>> {
        if name == TOKEN {
            return Some(self.of_token());
        }
        self.by_name.read().get(name).cloned()
    }

    /// The user `default`.
    #[must_use]
    pub fn default_user(&self) -> Arc<User> {
        let known = self.get(DEFAULT);
        // Invariant: `default` always exists. The fallback is a new user without any permission.
        known.unwrap_or_else(|| Arc::new(User::new(DEFAULT, &self.reading())))
    }

    /// The user that `admin-token` stands for where no other can sign in. No list has it, and it admits no login.
    #[must_use]
    pub fn of_token(&self) -> Arc<User> {
        Arc::new(User::of_token(&self.reading()))
    }

    /// All users, by name.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<User>> {
        self.by_name.read().values().cloned().collect()
    }

    fn change<T>(&self, change: impl FnOnce(&mut ByName) -> T) -> T {
        let mut by_name = self.by_name.write();
        let result = change(&mut by_name);
        if let Some(default) = by_name.get(DEFAULT) {
            self.asks_password.store(!default.admits_everybody(), Release);
            self.past_passwords.lock().extend(precedence::facts_of(default));
        }
        // Update the version last, so that a thread that sees it also finds the new users.
        self.version.fetch_add(1, Release);
        result
    }

    /// The user that ACL SETUSER would create or change to. Nothing is stored.
    ///
    /// # Errors
    /// As [`Users::set`].
    pub fn draft(&self, name: &[u8], rules: &[&[u8]]) -> Result<User, CommandError> {
        let before = self.get(name);
        self.make(name, rules, before.as_deref())
    }

    /// ACL SETUSER: applies all of the rules or none.
    ///
    /// # Errors
    /// An invalid name, or the first invalid rule.
    pub fn set(&self, name: &[u8], rules: &[&[u8]]) -> Result<Arc<User>, CommandError> {
        self.change(|by_name| {
            let user = self.make(name, rules, by_name.get(name).map(|user| &**user))?;
            let user = Arc::new(user);
            by_name.insert(name.to_vec(), Arc::clone(&user));
            Ok(user)
        })
    }

    fn make(
        &self,
        name: &[u8],
        rules: &[&[u8]],
        before: Option<&User>,
    ) -> Result<User, CommandError> {
        if has_spaces(name) {
            return Err(CommandError::known(
                "ERR Usernames can't contain spaces or null characters",
            ));
        }
        let rules = merge_selectors(rules).map_err(|word| {
            CommandError::new(format!(
                "ERR Unmatched parenthesis in acl selector starting at '{}'.",
                String::from_utf8_lossy(word)
            ))
        })?;
        let reading = self.reading();
        let mut user = before.cloned().unwrap_or_else(|| User::new(name, &reading));
        for rule in &rules {
            user.apply(rule, &reading).map_err(|error| {
                CommandError::new(format!(
                    "ERR Error in ACL SETUSER modifier '{}': {}",
                    String::from_utf8_lossy(rule),
                    error.text()
                ))
            })?;
        }
        Ok(user)
    }

    /// Adds a user, or replaces the one of its name.
    pub fn insert(&self, user: Arc<User>) {
        self.change(|by_name| by_name.insert(user.name().to_vec(), user));
    }

    /// Removes a user. Returns whether it existed. `default` is never removed.
    pub fn remove(&self, name: &[u8]) -> bool {
        name != DEFAULT && self.change(|by_name| by_name.remove(name).is_some())
    }

    /// Sets `requirepass`: the only password of `default`, or none if it is empty.
    pub fn set_default_password(&self, password: &[u8]) {
        let reading = self.reading();
        self.change(|by_name| {
            if let Some(user) = by_name.get_mut(DEFAULT) {
                set_password(Arc::make_mut(user), password, &reading);
            }
        });
    }

    /// The user that [`Users::set_default_password`] would make of `default`. Nothing is stored.
    #[must_use]
    pub fn default_with_password(&self, password: &[u8]) -> User {
        let mut user = User::clone(&self.default_user());
        set_password(&mut user, password, &self.reading());
        user
    }

    /// Replaces all users.
    pub fn replace(&self, users: &[Arc<User>]) {
        let users = users.iter().map(|user| (user.name().to_vec(), Arc::clone(user))).collect();
        self.change(|by_name| *by_name = users);
    }

    /// Remembers what the files have, and continues the record of [`precedence`].
    pub(super) fn note_files(&self, in_files: InFiles, mut record: Facts) {
        self.in_files.get_or_init(|| in_files);
        let in_force = precedence::facts_of(&self.default_user());
        let mut past = self.past_passwords.lock();
        // A password that has lost at this start must keep its place.
        past.retain(|fact| !record.has(fact));
        record.extend(past.text().lines().map(str::to_owned).chain(in_force));
        *past = record;
    }

    /// What the files had at the start.
    #[must_use]
    pub fn in_files(&self) -> &InFiles {
        self.in_files.get_or_init(InFiles::default)
    }

    /// The record of [`precedence`].
    pub(super) fn past_passwords(&self) -> Facts {
        self.past_passwords.lock().clone()
    }
}

/// Makes this the only password of a user; an empty one means that none is needed.
fn set_password(user: &mut User, password: &[u8], reading: &Reading<'_>) {
    let rule = if password.is_empty() { b"nopass".to_vec() } else { [b">", password].concat() };
    // Neither rule can fail.
    let _ = user.apply(b"resetpass", reading);
    let _ = user.apply(&rule, reading);
}
