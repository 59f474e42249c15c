//! Which arguments of a command are keys, and which shards it needs.

use super::group::Args;

/// Where the search for keys begins.
#[derive(Debug, Clone, Copy)]
pub enum Begin {
    /// At this argument.
    Index(usize),
    /// After this keyword, searched from this argument on; a negative number counts from the end.
    /// COMMAND INFO shows these two. The function finds the keyword, because a plain search could
    /// find an equal argument instead.
    Keyword(&'static str, i64, fn(Args<'_>) -> Option<usize>),
    /// At this argument, if the function returns true.
    IndexIf(usize, fn(Args<'_>) -> bool),
    /// At the argument that this function finds. COMMAND INFO calls it `unknown`.
    Unknown(fn(Args<'_>) -> Option<usize>),
}

/// Which arguments from the beginning on are keys.
#[derive(Debug, Clone, Copy)]
pub enum Find {
    /// Every `step`-th argument up to `last`.
    Range {
        /// The last key, relative to the first; a negative number counts from the end of the
        /// arguments.
        last: i64,
        /// Distance between keys.
        step: usize,
        /// Only the first 1/`limit` of the remaining arguments are keys; 0 and 1 both mean all.
        limit: usize,
    },
    /// A count, then that many keys (EVAL, ZUNION).
    Count {
        /// Position of the count, relative to the beginning.
        at: usize,
        /// Position of the first key, relative to the beginning.
        first: usize,
        /// Distance between keys.
        step: usize,
    },
    /// Those with which this function calls back. It gets all arguments. COMMAND INFO calls it `unknown`.
    Unknown(fn(Args<'_>, &mut dyn FnMut(usize))),
}

/// What the command does with these keys: the flags of COMMAND INFO's key specifications.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// `RO ACCESS`
    Read,
    /// `RO`: reads only whether the key exists or how large its value is.
    Look,
    /// `RW ACCESS UPDATE`
    Update,
    /// `RW UPDATE`: changes the value without returning any of it.
    Modify,
    /// `RW ACCESS UPDATE VARIABLE_FLAGS`: returns the old value only with an option (SET … GET).
    UpdateVaries,
    /// `RW INSERT`
    Insert,
    /// `OW INSERT`: writes only if the key does not exist.
    Create,
    /// `OW UPDATE`: replaces the old value.
    Overwrite,
    /// `RM DELETE`
    Delete,
    /// `RW DELETE`: removes part of the value.
    Remove,
    /// `RW ACCESS DELETE`
    Take,
    /// `RW ACCESS`: reads the value and caches a result in it.
    ReadInPlace,
    /// `RW ACCESS INSERT`
    Merge,
    /// `not_key`: the argument is not a key but, for example, a shard channel.
    NotKey,
}

impl Access {
    /// The flag names as COMMAND INFO lists them.
    #[must_use]
    pub const fn names(self) -> &'static [&'static str] {
        match self {
            Self::Read => &["RO", "access"],
            Self::Look => &["RO"],
            Self::Update => &["RW", "access", "update"],
            Self::Modify => &["RW", "update"],
            Self::UpdateVaries => &["RW", "access", "update", "variable_flags"],
            Self::Insert => &["RW", "insert"],
            Self::Create => &["OW", "insert"],
            Self::Overwrite => &["OW", "update"],
            Self::Delete => &["RM", "delete"],
            Self::Remove => &["RW", "delete"],
            Self::Take => &["RW", "access", "delete"],
            Self::ReadInPlace => &["RW", "access"],
            Self::Merge => &["RW", "access", "insert"],
            Self::NotKey => &["not_key"],
        }
    }
}

/// One group of keys of a command.
#[derive(Debug, Clone, Copy)]
pub struct KeySpec {
    /// Where the keys begin.
    pub begin: Begin,
    /// Which arguments from there on are keys.
    pub find: Find,
    /// What the command does with the keys.
    pub access: Access,
}

impl KeySpec {
    /// A single key at argument `index`.
    #[must_use]
    pub const fn one(index: usize, access: Access) -> Self {
        Self::range(index, 0, 1, access)
    }

    /// Every `step`-th argument from `first`; `last` as in [`Find::Range`].
    #[must_use]
    pub const fn range(first: usize, last: i64, step: usize, access: Access) -> Self {
        Self { begin: Begin::Index(first), find: Find::Range { last, step, limit: 0 }, access }
    }

    /// At most one key, at the argument that `find` returns.
    #[must_use]
    pub const fn unknown(find: fn(Args<'_>) -> Option<usize>, access: Access) -> Self {
        let one = Find::Range { last: 0, step: 1, limit: 0 };
        Self { begin: Begin::Unknown(find), find: one, access }
    }

    /// Any number of keys, at the arguments with which `find` calls back.
    #[must_use]
    pub const fn scattered(find: fn(Args<'_>, &mut dyn FnMut(usize)), access: Access) -> Self {
        Self { begin: Begin::Unknown(|_| Some(1)), find: Find::Unknown(find), access }
    }

    /// A count at argument `at`, directly followed by the keys.
    #[must_use]
    pub const fn counted(at: usize, access: Access) -> Self {
        Self { begin: Begin::Index(at), find: Find::Count { at: 0, first: 1, step: 1 }, access }
    }
}

/// The shards that must be locked before the handler of a command runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The shards of its keys.
    Keys,
    /// None. The command locks shards one at a time, or accesses no key.
    Free,
    /// Every shard of every database.
    All,
    /// Every shard of the selected database.
    Db,
    /// The shards of its keys, in the selected database and in the one that it names (COPY, MOVE).
    KeysInTwoDbs,
    /// The shards of its keys, or every shard of the selected database if an argument after the
    /// first key is `BY`, `GET` or `STORE` (SORT). `BY` and `GET` derive names of keys from data.
    KeysUnlessPatterns,
    /// The shards of its keys, or every shard of the selected database if a group of a stream has
    /// dead letters (XCLAIM). Their stream is not among the command's keys.
    KeysUnlessDeadLetters,
    /// [`Scope::KeysUnlessDeadLetters`] with the option `CLAIM`, else the shards of its keys.
    KeysUnlessClaims,
}

/// Why the keys of a command could not be determined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeysError {
    /// The command has no keys.
    NoKeys,
    /// The count is missing, not a number, or greater than the number of arguments after it.
    Invalid,
}

/// First key, last key and step of the specifications with fixed positions.
pub(crate) fn legacy_triple(specs: &[KeySpec]) -> (i64, i64, i64) {
    let mut triple: Option<(i64, i64, i64)> = None;
    for spec in specs {
        let (
            Begin::Index(begin) | Begin::IndexIf(begin, _),
            Find::Range { last, step, limit: 0 | 1 },
        ) = (spec.begin, spec.find)
        else {
            continue;
        };
        let begin = begin as i64;
        let last = if last >= 0 { begin + last } else { last };
        triple = Some(match triple {
            None => (begin, last, step as i64),
            // Two adjacent single keys (RENAME) form one range.
            Some((first, before, 1)) if before >= 0 && begin == before + 1 => (first, last, 1),
            Some(same) => same,
        });
    }
    triple.unwrap_or((0, 0, 0))
}
