//! A selector: a set of commands, with the keys and channels they may use.

use std::collections::BTreeMap;

use holdfast_engine::value::glob::Glob;

use super::databases::Databases;
use super::{Reading, RuleError, has_spaces};

/// The access to a key that a command needs, or that a pattern grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Need {
    pub(super) read: bool,
    pub(super) write: bool,
}

impl Need {
    fn covers(self, need: Self) -> bool {
        (self.read || !need.read) && (self.write || !need.write)
    }
}

#[derive(Debug, Clone)]
struct KeyPattern {
    glob: Glob,
    may: Need,
}

/// Commands, keys and channels. A user may run a command if one of its selectors allows all three.
#[derive(Debug, Clone)]
pub struct Selector {
    /// Whether all commands are allowed, including future ones. Any rule that denies one clears it.
    all_commands: bool,
    /// Whether the rules on commands begin with `+@all`, else with `-@all`.
    began_with_all: bool,
    /// One permission bit per command of the catalogue.
    allowed: Box<[u64]>,
    /// First arguments with which an otherwise denied command may run.
    first_args: BTreeMap<u16, Vec<Vec<u8>>>,
    /// The rules on commands since `+@all` or `-@all`, each with its sign.
    rules: Vec<String>,
    all_keys: bool,
    keys: Vec<KeyPattern>,
    all_channels: bool,
    channels: Vec<Glob>,
    pub(super) databases: Databases,
}

impl Selector {
    /// Allows no commands and no keys, and channels only if the configuration says so.
    #[must_use]
    pub fn new(reading: &Reading<'_>) -> Self {
        Self {
            all_commands: false,
            began_with_all: false,
            allowed: vec![0; reading.catalogue.len().div_ceil(64)].into(),
            first_args: BTreeMap::new(),
            rules: Vec::new(),
            all_keys: false,
            keys: Vec::new(),
            all_channels: reading.all_channels,
            channels: Vec::new(),
            databases: Databases::default(),
        }
    }

    /// Parses `(rule rule …)`.
    ///
    /// # Errors
    /// The error of the first invalid rule.
    pub(super) fn parse(text: &[u8], reading: &Reading<'_>) -> Result<Self, RuleError> {
        let inside = text.strip_prefix(b"(").and_then(|text| text.strip_suffix(b")"));
        let inside = inside.ok_or(RuleError::Syntax)?;
        let mut selector = Self::new(reading);
        for rule in inside.split(u8::is_ascii_whitespace).filter(|rule| !rule.is_empty()) {
            selector.apply(rule, reading)?;
        }
        Ok(selector)
    }

    /// Applies one rule. After an error the selector is unchanged.
    ///
    /// # Errors
    /// What is wrong with the rule.
    pub fn apply(&mut self, rule: &[u8], reading: &Reading<'_>) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"allkeys" | b"~*" => {
                self.all_keys = true;
                self.keys.clear();
            }
            b"resetkeys" => {
                self.all_keys = false;
                self.keys.clear();
            }
            b"allchannels" | b"&*" => {
                self.all_channels = true;
                self.channels.clear();
            }
            b"resetchannels" => {
                self.all_channels = false;
                self.channels.clear();
            }
            b"allcommands" | b"+@all" => self.begin_with(true),
            b"nocommands" | b"-@all" => self.begin_with(false),
            _ if self.databases.apply(rule)? => {}
            _ => match rule {
                [b'~', pattern @ ..] => self.add_keys(pattern, Need { read: true, write: true })?,
                [b'%', rest @ ..] => self.add_keys_with_flags(rest)?,
                [b'&', pattern @ ..] => self.add_channels(pattern)?,
                // There is nothing to allow or to ban, so the rule is dropped.
                [b'+' | b'-', name @ ..] if reading.catalogue.is_only_elsewhere(name) => {}
                [b'+', b'@', name @ ..] => self.set_category(name, true, reading)?,
                [b'-', b'@', name @ ..] => self.set_category(name, false, reading)?,
                [b'+', name @ ..] => self.allow(name, reading)?,
                [b'-', name @ ..] => {
                    let id = reading.catalogue.find(name).ok_or(RuleError::Unknown)?;
                    self.set_command(id, false, reading);
                    self.note_rule(name, false);
                }
                _ => return Err(RuleError::Syntax),
            },
        }
        Ok(())
    }

    fn begin_with(&mut self, all: bool) {
        self.all_commands = all;
        self.began_with_all = all;
        self.allowed.fill(if all { u64::MAX } else { 0 });
        self.first_args.clear();
        self.rules.clear();
    }

    fn add_keys_with_flags(&mut self, rest: &[u8]) -> Result<(), RuleError> {
        if self.all_keys {
            return Err(RuleError::KeysAreAll);
        }
        let mut may = Need::default();
        let mut pattern: &[u8] = b"";
        for (at, flag) in rest.iter().enumerate() {
            match flag.to_ascii_uppercase() {
                b'R' if !may.read => may.read = true,
                b'W' if !may.write => may.write = true,
                b'~' => {
                    pattern = &rest[at + 1..];
                    break;
                }
                _ => return Err(RuleError::Syntax),
            }
        }
        if may == Need::default() {
            return Err(RuleError::Syntax);
        }
        self.add_keys(pattern, may)
    }

    fn add_keys(&mut self, pattern: &[u8], may: Need) -> Result<(), RuleError> {
        if self.all_keys {
            return Err(RuleError::KeysAreAll);
        }
        if has_spaces(pattern) {
            return Err(RuleError::Syntax);
        }
        match self.keys.iter_mut().find(|known| known.glob.pattern() == pattern) {
            Some(known) => {
                known.may.read |= may.read;
                known.may.write |= may.write;
            }
            None => self.keys.push(KeyPattern { glob: Glob::new(pattern), may }),
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        if self.all_channels {
            return Err(RuleError::ChannelsAreAll);
        }
        if has_spaces(pattern) {
            return Err(RuleError::Syntax);
        }
        if !self.channels.iter().any(|known| known.pattern() == pattern) {
            self.channels.push(Glob::new(pattern));
        }
        Ok(())
    }

    fn set_category(
        &mut self,
        name: &[u8],
        allowed: bool,
        reading: &Reading<'_>,
    ) -> Result<(), RuleError> {
        let ids = reading.catalogue.of_category(name).ok_or(RuleError::Unknown)?;
        for id in ids {
            self.set_bit(id, allowed);
            self.first_args.remove(&id);
        }
        self.note_rule(&[b"@", name].concat(), allowed);
        Ok(())
    }

    /// Applies `+command`, `+container|subcommand` or `+command|first-argument`.
    fn allow(&mut self, name: &[u8], reading: &Reading<'_>) -> Result<(), RuleError> {
        let catalogue = reading.catalogue;
        let Some(bar) = name.iter().rposition(|byte| *byte == b'|') else {
            let id = catalogue.find(name).ok_or(RuleError::Unknown)?;
            self.set_command(id, true, reading);
            self.note_rule(name, true);
            return Ok(());
        };
        let (command, sub) = (&name[..bar], &name[bar + 1..]);
        let id = catalogue.find(command).ok_or(RuleError::Unknown)?;
        if catalogue.row(id).parent.is_some() {
            return Err(RuleError::FirstArgOfSubcommand);
        }
        if sub.is_empty() {
            return Err(RuleError::Syntax);
        }
        if catalogue.subcommands(id).is_empty() {
            tracing::warn!(
                "Deprecation warning: Allowing a first arg of an otherwise blocked command is a \
                 misuse of ACL and may get disabled in the future (offender: +{})",
                String::from_utf8_lossy(name)
            );
            let known = self.first_args.entry(id).or_default();
            if !known.iter().any(|other| other.eq_ignore_ascii_case(sub)) {
                known.push(sub.to_vec());
            }
        } else {
            let id = catalogue.find(name).ok_or(RuleError::Unknown)?;
            self.set_command(id, true, reading);
        }
        self.note_rule(name, true);
        Ok(())
    }

    /// Allows or denies a command and its subcommands.
    fn set_command(&mut self, id: u16, allowed: bool, reading: &Reading<'_>) {
        let subcommands = reading.catalogue.subcommands(id);
        for id in std::iter::once(&id).chain(subcommands) {
            self.set_bit(*id, allowed);
            self.first_args.remove(id);
        }
    }

    fn set_bit(&mut self, id: u16, allowed: bool) {
        let (word, bit) = (usize::from(id) / 64, 1 << (id % 64));
        if allowed {
            self.allowed[word] |= bit;
        } else {
            self.allowed[word] &= !bit;
            self.all_commands = false;
        }
    }

    /// Appends a rule's text and removes earlier rules that it overrides.
    fn note_rule(&mut self, name: &[u8], allowed: bool) {
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        self.rules.retain(|rule| {
            let rest = rule[1..].strip_prefix(name.as_str());
            !rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        });
        self.rules.push(format!("{}{name}", if allowed { '+' } else { '-' }));
    }

    /// Whether it allows everything.
    #[must_use]
    pub fn allows_all(&self) -> bool {
        self.all_commands && self.all_keys && self.all_channels && self.databases.are_all()
    }

    /// Whether a command may run. `first_arg` is the argument after its name, if any.
    pub(super) fn allows_command(&self, id: u16, first_arg: Option<&[u8]>) -> bool {
        let bit = 1 << (id % 64);
        if self.all_commands
            || self.allowed.get(usize::from(id) / 64).is_some_and(|word| word & bit != 0)
        {
            return true;
        }
        match (self.first_args.get(&id), first_arg) {
            (Some(known), Some(arg)) => known.iter().any(|other| other.eq_ignore_ascii_case(arg)),
            _ => false,
        }
    }

    /// Whether a key may be accessed in this way.
    pub(super) fn allows_key(&self, key: &[u8], need: Need) -> bool {
        self.all_keys
            || self.keys.iter().any(|known| known.may.covers(need) && known.glob.matches(key))
    }

    /// Whether every key may be read, including keys that the command does not name.
    pub(super) fn reads_all_keys(&self) -> bool {
        self.all_keys
            || self.keys.iter().any(|known| known.may.read && known.glob.pattern() == b"*")
    }

    /// Whether every key that begins with `prefix` may be accessed in this way: one pattern matches the prefix and
    /// ends with `*`.
    pub(super) fn allows_prefix(&self, prefix: &[u8], need: Need) -> bool {
        // After an escape or in a class, the last `*` may stand for itself.
        let is_open = |pattern: &[u8]| {
            pattern.ends_with(b"*") && !pattern.iter().any(|byte| matches!(byte, b'\\' | b'['))
        };
        self.all_keys
            || self.keys.iter().any(|known| {
                let pattern = known.glob.pattern();
                known.may.covers(need)
                    && (pattern == b"*" || is_open(pattern) && known.glob.matches(prefix))
            })
    }

    /// Whether a client may publish and subscribe to a channel.
    pub(super) fn allows_channel(&self, channel: &[u8]) -> bool {
        self.all_channels || self.channels.iter().any(|known| known.matches(channel))
    }

    /// Whether a client may subscribe to a pattern, which must equal one in the rules.
    pub(super) fn allows_channel_pattern(&self, pattern: &[u8]) -> bool {
        self.all_channels || self.channels.iter().any(|known| known.pattern() == pattern)
    }

    /// The rules on commands, in the form of ACL GETUSER.
    #[must_use]
    pub fn commands(&self) -> String {
        let mut text = if self.began_with_all { "+@all" } else { "-@all" }.to_owned();
        for rule in &self.rules {
            text.push(' ');
            text.push_str(rule);
        }
        text
    }

    /// The rules on keys.
    #[must_use]
    pub fn keys(&self) -> Vec<u8> {
        if self.all_keys {
            return b"~*".to_vec();
        }
        let rules = self.keys.iter().map(|known| {
            let sign: &[u8] = match known.may {
                Need { read: true, write: true } => b"~",
                Need { write: true, .. } => b"%W~",
                Need { .. } => b"%R~",
            };
            [sign, known.glob.pattern()].concat()
        });
        rules.collect::<Vec<_>>().join(&b' ')
    }

    /// The rules on channels.
    #[must_use]
    pub fn channels(&self) -> Vec<u8> {
        if self.all_channels {
            return b"&*".to_vec();
        }
        let rules = self.channels.iter().map(|known| [b"&", known.pattern()].concat());
        rules.collect::<Vec<_>>().join(&b' ')
    }

    /// The rules on databases; empty if all are allowed.
    #[must_use]
    pub fn databases(&self) -> String {
        self.databases.describe()
    }

    /// What it allows, in a form that is the same however its rules are written. Only this release understands it.
    pub(super) fn effect(&self) -> Vec<u8> {
        let patterns = [self.keys(), self.channels()].join(&b' ');
        let mut patterns = Vec::from_iter(patterns.split(|byte| *byte == b' '));
        patterns.sort_unstable();
        let commands = format!("{:?} {:?} {} ", self.allowed, self.first_args, self.databases());
        [commands.into_bytes(), patterns.join(&b' ')].concat()
    }

    /// All its rules, in an order that recreates the selector.
    #[must_use]
    pub fn describe(&self) -> Vec<u8> {
        let mut words = Vec::new();
        let keys = self.keys();
        if !keys.is_empty() {
            words.push(keys);
        }
        if !self.all_channels {
            words.push(b"resetchannels".to_vec());
        }
        let channels = self.channels();
        if !channels.is_empty() {
            words.push(channels);
        }
        if !self.databases.are_all() {
            words.push(self.databases().into_bytes());
        }
        words.push(self.commands().into_bytes());
        words.join(&b' ')
    }
}
