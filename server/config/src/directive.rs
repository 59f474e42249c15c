//! The description of a directive: name, type, default, who may change it, and whether it has any
//! effect here.
//!
//! The rows are in `table`, values and their parsing in `value`. Nothing in this file reads or
//! holds a value.

use super::duration::Unit;
use super::value::Value;

/// An enumeration: each word and its number. If two words share a number, the first is printed.
pub type Words = &'static [(&'static str, i64)];

/// The type of a directive, which decides how its text is read and printed.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    /// `yes` or `no`.
    YesNo,
    /// A decimal integer between two bounds, both included.
    Int(i128, i128),
    /// An octal integer, for file modes.
    Octal(i128, i128),
    /// Bytes with an optional unit: `100`, `1k`, `1kb`, `2mb`, `1gb`.
    Size(i128, i128),
    /// Bytes with a unit, or a percentage of maxmemory.
    SizeOrPercent,
    /// One word of a list.
    OneOf(Words),
    /// Several words of a list, whose numbers are bits.
    FlagWords(Words),
    /// Any bytes.
    Text,
    /// An existing directory. Relative paths start at the working directory.
    Directory,
    /// `seconds changes` pairs.
    SavePoints,
    /// `class hard soft seconds` quadruples.
    BufferLimits,
    /// The letters of keyspace event classes.
    Events,
    /// Three integers between -2000 and 2000.
    OomScores,
    /// Up to [`BIND_MAX`] addresses.
    Addresses,
    /// Percentiles between 0 and 100.
    Percentiles,
    /// `host port`, or `no one`.
    HostPort,
    /// Glob patterns of keys.
    Patterns,
    /// Prefixes of keys.
    Prefixes,
    /// `host:port` of nodes.
    Peers,
}

/// How many addresses `bind` takes, as in Redis.
pub const BIND_MAX: usize = 16;

impl Kind {
    /// Whether the value is a list of arguments rather than one.
    #[must_use]
    pub fn takes_several(self) -> bool {
        matches!(
            self,
            Self::FlagWords(_)
                | Self::SavePoints
                | Self::BufferLimits
                | Self::OomScores
                | Self::Addresses
                | Self::Percentiles
                | Self::HostPort
                | Self::Patterns
                | Self::Prefixes
                | Self::Peers
        )
    }
}

/// Who may change a directive once the server runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Anyone, by CONFIG SET.
    Settable,
    /// CONFIG SET, if some module has registered a hook that applies the change.
    ByHook,
    /// CONFIG SET only under `enable-protected-configs`.
    Protected,
    /// Nobody.
    Immutable,
}

/// Whether a directive has any effect here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// It takes effect.
    Active,
    /// Accepted so that a Redis configuration works unchanged. The text says why it has no effect.
    Inert(&'static str),
    /// With any value but the default the server does not start, because ignoring it would mislead.
    /// The text says what to do instead.
    Refused(&'static str),
}

/// A condition on a value beyond its type. `Err` is the reason for rejecting it.
pub type Rule = fn(&Value) -> Result<(), &'static str>;

/// One directive: a row of the table.
#[derive(Debug, Clone, Copy)]
pub struct Directive {
    /// The name, as CONFIG REWRITE writes it.
    pub name: &'static str,
    /// An older name for the same value.
    pub alias: Option<&'static str>,
    /// Its type.
    pub kind: Kind,
    /// Words of later servers, each with the word that is read in its place.
    pub synonyms: &'static [(&'static str, &'static str)],
    /// The default, as written in a configuration file.
    pub default: &'static str,
    /// Who may change it.
    pub change: Change,
    /// Whether it has any effect.
    pub class: Class,
    /// Omitted from CONFIG GET unless named in full.
    pub hidden: bool,
    /// A secret: hidden in logs and error texts.
    pub sensitive: bool,
    /// Shared by all members of a cluster: CONFIG SET changes it on all of them, through the Raft
    /// log.
    pub shared: bool,
    /// Must be equal on all members at every entry of the log, because results depend on it. For
    /// example, the encoding of a set determines what SPOP removes.
    pub decides_results: bool,
    /// A member starts with the default, whatever its own configuration says.
    pub is_reset_on_members: bool,
    /// Values outside these bounds are replaced by the nearer bound instead of being rejected.
    pub clamp: Option<(i128, i128)>,
    /// Set for a duration that takes units: what a bare number counts.
    pub unit: Option<Unit>,
    /// A bare number outside these bounds, other than 0, was probably meant in another unit.
    pub plausible: Option<(i128, i128)>,
    /// A condition beyond the type.
    pub check: Option<Rule>,
    /// What an active directive does, for operators. The first sentence stands alone in `--help`
    /// and in shell completions.
    pub about: &'static str,
    /// A typical value for `holdfast.conf`, where the default would be a poor example.
    pub example: Option<&'static str>,
    /// Listed by `--help`.
    pub is_common: bool,
}

impl Directive {
    const fn new(name: &'static str, kind: Kind, default: &'static str) -> Self {
        Self {
            name,
            alias: None,
            kind,
            synonyms: &[],
            default,
            change: Change::Settable,
            class: Class::Active,
            hidden: false,
            sensitive: false,
            shared: false,
            decides_results: false,
            is_reset_on_members: false,
            clamp: None,
            unit: None,
            plausible: None,
            check: None,
            about: "",
            example: None,
            is_common: false,
        }
    }

    /// A `yes` or `no`.
    #[must_use]
    pub const fn yes_no(name: &'static str, default: &'static str) -> Self {
        Self::new(name, Kind::YesNo, default)
    }

    /// An integer.
    #[must_use]
    pub const fn int(name: &'static str, default: &'static str, min: i128, max: i128) -> Self {
        Self::new(name, Kind::Int(min, max), default)
    }

    /// A duration in seconds. Redis's own durations are integers, because it refuses units.
    #[must_use]
    pub const fn seconds(name: &'static str, default: &'static str, min: i128, max: i128) -> Self {
        Self::int(name, default, min, max).unit(Unit::Seconds)
    }

    /// A duration in milliseconds.
    #[must_use]
    pub const fn millis(name: &'static str, default: &'static str, min: i128, max: i128) -> Self {
        Self::int(name, default, min, max).unit(Unit::Milliseconds)
    }

    /// A number of bytes.
    #[must_use]
    pub const fn size(name: &'static str, default: &'static str, min: i128, max: i128) -> Self {
        Self::new(name, Kind::Size(min, max), default)
    }

    /// One word of `words`.
    #[must_use]
    pub const fn one_of(name: &'static str, words: Words, default: &'static str) -> Self {
        Self::new(name, Kind::OneOf(words), default)
    }

    /// Any bytes.
    #[must_use]
    pub const fn text(name: &'static str, default: &'static str) -> Self {
        Self::new(name, Kind::Text, default)
    }

    /// Any other type.
    #[must_use]
    pub const fn special(name: &'static str, kind: Kind, default: &'static str) -> Self {
        Self::new(name, kind, default)
    }

    /// Adds an older name.
    #[must_use]
    pub const fn alias(mut self, alias: &'static str) -> Self {
        self.alias = Some(alias);
        self
    }

    /// Reads the first word of each pair as the second.
    #[must_use]
    pub const fn synonyms(mut self, synonyms: &'static [(&'static str, &'static str)]) -> Self {
        self.synonyms = synonyms;
        self
    }

    /// Cannot be changed while the server runs.
    #[must_use]
    pub const fn immutable(mut self) -> Self {
        self.change = Change::Immutable;
        self
    }

    /// Can only be changed under `enable-protected-configs`.
    #[must_use]
    pub const fn protected(mut self) -> Self {
        self.change = Change::Protected;
        self
    }

    /// Can only be changed if a hook applies the change.
    #[must_use]
    pub const fn by_hook(mut self) -> Self {
        self.change = Change::ByHook;
        self
    }

    /// Has no effect here.
    #[must_use]
    pub const fn inert(mut self, why: &'static str) -> Self {
        self.class = Class::Inert(why);
        self
    }

    /// Accepts only the default.
    #[must_use]
    pub const fn refused(mut self, instead: &'static str) -> Self {
        self.class = Class::Refused(instead);
        self
    }

    /// Omitted from CONFIG GET with a pattern.
    #[must_use]
    pub const fn hidden(mut self) -> Self {
        self.hidden = true;
        self
    }

    /// Shared by all members of a cluster.
    #[must_use]
    pub const fn shared(mut self) -> Self {
        self.shared = true;
        self
    }

    /// Shared, and the results of commands depend on it.
    #[must_use]
    pub const fn decides_results(mut self) -> Self {
        self.decides_results = true;
        self.shared()
    }

    /// Decides results, and in a cluster only the log sets it.
    #[must_use]
    pub const fn set_by_log(mut self) -> Self {
        self.is_reset_on_members = true;
        self.decides_results()
    }

    /// A secret, hidden in logs and error texts.
    #[must_use]
    pub const fn sensitive(mut self) -> Self {
        self.sensitive = true;
        self
    }

    /// Replaces values outside these bounds by the nearer bound.
    #[must_use]
    pub const fn clamp(mut self, min: i128, max: i128) -> Self {
        self.clamp = Some((min, max));
        self
    }

    /// Takes durations, and counts a bare number in this unit.
    #[must_use]
    pub const fn unit(mut self, unit: Unit) -> Self {
        self.unit = Some(unit);
        self
    }

    /// Warns of a bare number outside these bounds.
    #[must_use]
    pub const fn plausible(mut self, min: i128, max: i128) -> Self {
        self.plausible = Some((min, max));
        self
    }

    /// Adds a rule.
    #[must_use]
    pub const fn check(mut self, rule: Rule) -> Self {
        self.check = Some(rule);
        self
    }

    /// Adds the description.
    #[must_use]
    pub const fn about(mut self, about: &'static str) -> Self {
        self.about = about;
        self
    }

    /// Adds a typical value, as written in a configuration file.
    #[must_use]
    pub const fn example(mut self, value: &'static str) -> Self {
        self.example = Some(value);
        self
    }

    /// Listed by `--help`.
    #[must_use]
    pub const fn common(mut self) -> Self {
        self.is_common = true;
        self
    }

    /// Whether backups have it. They have passwords only as hashes, and tokens in their own place.
    #[must_use]
    pub fn is_backed_up(&self) -> bool {
        self.shared && !self.hidden && !self.sensitive && self.name != "lock-token-floor"
    }

    /// The first sentence of the description, without its full stop.
    #[must_use]
    pub fn summary(&self) -> &'static str {
        first_sentence(self.about)
    }

    /// Whether `name` is this directive's name or alias, in any case.
    #[must_use]
    pub fn is_named(&self, name: &[u8]) -> bool {
        self.name.as_bytes().eq_ignore_ascii_case(name)
            || self.alias.is_some_and(|alias| alias.as_bytes().eq_ignore_ascii_case(name))
    }
}

/// The text up to its first full stop.
pub(crate) fn first_sentence(text: &str) -> &str {
    text.split_once(". ").map_or(text.trim_end_matches('.'), |(first, _)| first)
}
