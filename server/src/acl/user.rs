//! A user: its passwords and selectors, and the check whether it may run a command.

use std::sync::Arc;

use holdfast_engine::command::{Access, Args, Flags};
use holdfast_engine::handler::{Channels, Command, KeyUse};
use holdfast_engine::host::LeasedKeys;
use holdfast_engine::time::DbIndex;
use smallvec::SmallVec;

use super::password::{self, Hash};
use super::selector::Need;
use super::{Catalogue, Reading, RuleError, Selector, leased, merge_selectors};

/// What a user may not do. The number is the index of the argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// Run the command.
    Command,
    /// Use the database.
    Database,
    /// Use this key.
    Key(usize),
    /// Use this channel.
    Channel(usize),
}

/// A user. Each change creates a new value.
#[derive(Debug, Clone)]
pub struct User {
    name: Arc<[u8]>,
    enabled: bool,
    any_password: bool,
    /// Only shown by GETUSER and LIST: payloads of RESTORE are always checked.
    skips_sanitizing: bool,
    passwords: Vec<Hash>,
    root: Selector,
    selectors: Vec<Selector>,
    unrestricted: bool,
}

/// The name of the user that every connection starts as.
pub(super) const DEFAULT: &[u8] = b"default";
/// No other user can have this name, because it has a space.
pub(super) const TOKEN: &[u8] = b"admin token";

impl User {
    /// A new user: disabled and without permissions.
    #[must_use]
    pub fn new(name: &[u8], reading: &Reading<'_>) -> Self {
        Self {
            name: name.into(),
            enabled: false,
            any_password: false,
            skips_sanitizing: false,
            passwords: Vec::new(),
            root: Selector::new(reading),
            selectors: Vec::new(),
            unrestricted: false,
        }
    }

    /// The user `default` without any configuration: enabled, without a password, with all
    /// permissions.
    #[must_use]
    pub(crate) fn new_default(reading: &Reading<'_>) -> Self {
        let mut user = Self::new(DEFAULT, reading);
        for rule in ["+@all", "~*", "&*", "on", "nopass"] {
            // These rules cannot fail.
            let _ = user.apply(rule.as_bytes(), reading);
        }
        user
    }

    /// A user with all permissions, as whom nobody can log in.
    pub(super) fn of_token(reading: &Reading<'_>) -> Self {
        Self {
            name: TOKEN.into(),
            enabled: false,
            any_password: false,
            ..Self::new_default(reading)
        }
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &Arc<[u8]> {
        &self.name
    }

    /// Its name as text for messages.
    #[must_use]
    pub fn shown_name(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.name)
    }

    /// Whether it is the user that every connection starts as.
    #[must_use]
    pub fn is_default(&self) -> bool {
        &*self.name == DEFAULT
    }

    /// Whether it may log in.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Whether it accepts any password.
    #[must_use]
    pub fn takes_any_password(&self) -> bool {
        self.any_password
    }

    /// Whether it is `default`, and lets new connections in without a password.
    #[must_use]
    pub fn admits_everybody(&self) -> bool {
        self.is_default() && self.enabled && self.any_password
    }

    /// Whether it may do everything, so that checks can be skipped.
    #[inline]
    #[must_use]
    pub fn is_unrestricted(&self) -> bool {
        self.unrestricted
    }

    /// Whether anybody may log in as this user, and then do anything.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.is_enabled() && self.takes_any_password() && self.is_unrestricted()
    }

    /// Applies one rule.
    ///
    /// # Errors
    /// What is wrong with the rule.
    pub fn apply(&mut self, rule: &[u8], reading: &Reading<'_>) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"" => {}
            b"on" => self.enabled = true,
            b"off" => self.enabled = false,
            b"skip-sanitize-payload" => self.skips_sanitizing = true,
            b"sanitize-payload" => self.skips_sanitizing = false,
            b"nopass" => {
                self.any_password = true;
                self.passwords.clear();
            }
            b"resetpass" => {
                self.any_password = false;
                self.passwords.clear();
            }
            b"clearselectors" => self.selectors.clear(),
            b"reset" => *self = Self { name: Arc::clone(&self.name), ..Self::new(b"", reading) },
            _ => match rule {
                [b'>', text @ ..] => self.add_password(password::hash(text)),
                [b'#', text @ ..] => {
                    self.add_password(password::read(text).ok_or(RuleError::BadHash)?);
                }
                [b'<', text @ ..] => self.remove_password(&password::hash(text))?,
                [b'!', text @ ..] => {
                    self.remove_password(&password::read(text).ok_or(RuleError::BadHash)?)?;
                }
                [b'(', .., b')'] => self.selectors.push(Selector::parse(rule, reading)?),
                _ => self.root.apply(rule, reading)?,
            },
        }
        let unrestricted = self.all_selectors().any(Selector::allows_all);
        self.unrestricted = unrestricted;
        Ok(())
    }

    fn add_password(&mut self, hash: Hash) {
        self.any_password = false;
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
    }

    fn remove_password(&mut self, hash: &Hash) -> Result<(), RuleError> {
        let at = self.passwords.iter().position(|known| known == hash);
        self.passwords.remove(at.ok_or(RuleError::NoSuchPassword)?);
        Ok(())
    }

    /// Whether it may log in with this password.
    #[must_use]
    pub fn admits(&self, password: &[u8]) -> bool {
        self.admits_hash(&password::hash(password))
    }

    pub(super) fn admits_hash(&self, hash: &password::Hash) -> bool {
        // Compare all of them, so that the duration does not reveal which one matched.
        let known = self.passwords.iter().filter(|known| password::is_same(known, hash)).count();
        self.enabled && (self.any_password || known > 0)
    }

    /// Whether this is one of its passwords, even if it is off.
    #[must_use]
    pub fn has_password(&self, password: &[u8]) -> bool {
        self.passwords.contains(&password::hash(password))
    }

    pub(super) fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.selectors)
    }

    /// The selectors besides the root selector.
    #[must_use]
    pub fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    /// The root selector.
    #[must_use]
    pub fn root(&self) -> &Selector {
        &self.root
    }

    /// Checks that it may run a command with these arguments, whose number must be valid, while
    /// `db` is selected. `None` if that is not known: the database was checked before then.
    ///
    /// # Errors
    /// What it may not do. With several selectors, the denial of the one that allowed the most.
    pub fn check(
        &self,
        db: Option<DbIndex>,
        id: u16,
        row: &Command,
        args: Args<'_>,
    ) -> Result<(), Denied> {
        if self.unrestricted {
            return Ok(());
        }
        let keys = keys_of(row, args);
        let mut furthest = Denied::Command;
        for selector in self.all_selectors() {
            match check(selector, (db, id), row, args, &keys) {
                Ok(()) => return Ok(()),
                Err(denied) => furthest = furthest.max(denied),
            }
        }
        Err(furthest)
    }

    /// Whether a selector that allows the command also allows reading every key, which SORT's
    /// patterns need.
    #[must_use]
    pub fn reads_all_keys(&self, id: u16, row: &Command, args: Args<'_>) -> bool {
        let keys = keys_of(row, args);
        self.unrestricted
            || self.all_selectors().any(|selector| {
                selector.reads_all_keys() && check(selector, (None, id), row, args, &keys).is_ok()
            })
    }

    /// Whether one of its selectors allows reading a key, whichever commands that one allows.
    #[must_use]
    pub fn may_read_key(&self, db: DbIndex, key: &[u8]) -> bool {
        let need = Need { read: true, write: false };
        self.all_selectors().any(|one| one.databases.contain(db) && one.allows_key(key, need))
    }

    /// Whether for each key one of its selectors allows both writing it and one of the commands with these ids.
    #[must_use]
    pub fn may_write_keys(&self, ids: &[u16], keys: &LeasedKeys) -> bool {
        let need = Need { read: false, write: true };
        let selectors = |db| {
            self.all_selectors().filter(move |one| {
                one.databases.contain(db) && ids.iter().any(|id| one.allows_command(*id, None))
            })
        };
        leased::are_all_allowed(
            keys,
            |db, key| selectors(db).any(|one| one.allows_key(key, need)),
            |db, prefix| selectors(db).any(|one| one.allows_prefix(prefix, need)),
        )
    }

    /// Whether it accepts every password that an earlier state of it did.
    #[must_use]
    pub fn keeps_logins_of(&self, before: &Self) -> bool {
        !before.enabled
            || self.enabled
                && self.any_password >= before.any_password
                && before.passwords.iter().all(|hash| self.admits_hash(hash))
    }

    /// Whether it may stay subscribed to a channel, or to a pattern of channels.
    #[must_use]
    pub fn may_listen(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.all_selectors().any(|selector| match is_pattern {
            true => selector.allows_channel_pattern(channel),
            false => selector.allows_channel(channel),
        })
    }

    /// Its flags, as GETUSER lists them.
    #[must_use]
    pub fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.enabled { "on" } else { "off" }];
        if self.any_password {
            flags.push("nopass");
        }
        flags.push(match self.skips_sanitizing {
            true => "skip-sanitize-payload",
            false => "sanitize-payload",
        });
        flags
    }

    /// The hashes of its passwords.
    #[must_use]
    pub fn passwords(&self) -> &[[u8; 64]] {
        &self.passwords
    }

    /// The line that recreates it: `user name rule …`.
    #[must_use]
    pub fn line(&self) -> Vec<u8> {
        let mut words = vec![b"user".to_vec(), self.name.to_vec()];
        words.extend(self.flags().iter().map(|flag| flag.as_bytes().to_vec()));
        words.extend(self.passwords.iter().map(|hash| [b"#", &hash[..]].concat()));
        words.push(self.root.describe());
        words.extend(self.selectors.iter().map(|s| [b"(", &s.describe()[..], b")"].concat()));
        words.join(&b' ')
    }
}

/// The permissions of a user without its passwords, for entries of the Raft log.
impl User {
    /// Its name and the rules of its selectors, with spaces between.
    #[must_use]
    pub fn rules(&self) -> Vec<u8> {
        let mut words = vec![self.name.to_vec(), self.root.describe()];
        words.extend(self.selectors.iter().map(|s| [b"(", &s.describe()[..], b")"].concat()));
        words.join(&b' ')
    }

    /// Recreates the user from [`User::rules`], independent of this node's settings. `None` if this
    /// version does not know the rules.
    #[must_use]
    pub fn from_rules(rules: &[u8], catalogue: &Catalogue) -> Option<Self> {
        let reading = Reading { catalogue, all_channels: false };
        let mut words = rules.split(|byte| *byte == b' ');
        let mut user = Self::new(words.next()?, &reading);
        let words: Vec<&[u8]> = words.collect();
        for rule in merge_selectors(&words).ok()? {
            user.apply(&rule, &reading).ok()?;
        }
        Some(user)
    }
}

type Keys = SmallVec<(usize, Need), 4>;

/// The keys of a command and the access it needs. Empty if the key count is malformed, because the
/// command then touches no keys.
fn keys_of(row: &Command, args: Args<'_>) -> Keys {
    let mut keys = Keys::new();
    let whole = row.each_key(args, |index, access| {
        let need = |read, write| Need { read, write };
        keys.extend(match access {
            Access::NotKey => None,
            Access::Look => Some((index, need(false, false))),
            Access::Read | Access::ReadInPlace => Some((index, need(true, false))),
            Access::Update | Access::Take | Access::Merge => Some((index, need(true, true))),
            Access::UpdateVaries => {
                let KeyUse { reads, writes } = (row.use_of_key)(args);
                Some((index, need(reads, writes)))
            }
            Access::Modify
            | Access::Insert
            | Access::Create
            | Access::Overwrite
            | Access::Delete
            | Access::Remove => Some((index, need(false, true))),
        });
    });
    if whole.is_err() {
        keys.clear();
    }
    keys
}

fn check(
    selector: &Selector,
    (db, id): (Option<DbIndex>, u16),
    row: &Command,
    args: Args<'_>,
    keys: &Keys,
) -> Result<(), Denied> {
    let first_arg = args.get(if row.parent.is_some() { 2 } else { 1 }).copied();
    if !row.flags.has(Flags::NO_AUTH) && !selector.allows_command(id, first_arg) {
        return Err(Denied::Command);
    }
    if !selector.databases.allow(db, row, args) {
        return Err(Denied::Database);
    }
    for (index, need) in keys {
        if !selector.allows_key(args[*index], *need) {
            return Err(Denied::Key(*index));
        }
    }
    if let Some(index) = (row.reads_prefix)(args)
        && !selector.allows_prefix(args[index], Need { read: true, write: false })
    {
        return Err(Denied::Key(index));
    }
    let channels = row.channels.places(args.len());
    let are_patterns = row.channels == Channels::Patterns;
    for index in channels {
        let allowed = match are_patterns {
            true => selector.allows_channel_pattern(args[index]),
            false => selector.allows_channel(args[index]),
        };
        if !allowed {
            return Err(Denied::Channel(index));
        }
    }
    Ok(())
}
