//! Decides what a start loads from a directory that may hold a journal, a dump and Redis's append-only file.
//!
//! The newest data wins. That a file looks new proves nothing, because a copy does too. So where nothing else
//! tells, the settings decide if they name the file, and otherwise the start is refused unless both have the same data.

/// Our journal in the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Journal {
    /// There is none.
    Missing,
    /// It has never recorded a change.
    Blank,
    /// It lists the dumps that it knows.
    Current,
    /// It has no such list.
    Unlisted,
    /// A dump or a Raft log has taken its data over.
    Superseded,
}

/// The dump in the directory, as the journal knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dump {
    /// There is none.
    Missing,
    /// The journal is at least as new.
    Older,
    /// It has changes that the journal lacks.
    Newer,
    /// No journal knows it.
    Unknown,
}

/// What the directory holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Found {
    /// Our journal.
    pub journal: Journal,
    /// The dump.
    pub dump: Dump,
    /// Whether there is an append-only file of Redis.
    pub has_redis_aof: bool,
    /// Whether the time inside the dump is after the last change of the journal, or without one, of Redis's file.
    pub is_dump_later: bool,
}

/// What the settings say of a journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Journaling {
    /// `appendonly yes` is given.
    Asked,
    /// It is on by default.
    Default,
    /// It is off.
    Off,
}

/// What a start loads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// Nothing.
    Empty,
    /// Our journal.
    Journal,
    /// The dump.
    Dump,
    /// Redis's append-only file.
    RedisAof,
}

/// The source that may be newer than the dump, or older.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Conflict(pub Source);

/// Chooses the newest data.
///
/// # Errors
/// If that cannot be told.
pub fn choose(found: Found, journaling: Journaling) -> Result<Source, Conflict> {
    let is_asked = journaling == Journaling::Asked;
    match (found.journal, found.dump) {
        // Redis's files count only until a journal has data, because that began with them or without them.
        (Journal::Missing | Journal::Blank, dump) if found.has_redis_aof => match dump {
            Dump::Missing => Ok(Source::RedisAof),
            _ if found.is_dump_later => Ok(Source::Dump),
            _ if is_asked => Ok(Source::RedisAof),
            _ => Err(Conflict(Source::RedisAof)),
        },
        (Journal::Missing, Dump::Missing) => Ok(Source::Empty),
        // Whoever deletes the dump that has taken over wants an empty server, unless they ask for the journal.
        (Journal::Superseded, Dump::Missing) if !is_asked => Ok(Source::Empty),
        (_, Dump::Missing) => Ok(Source::Journal),
        (Journal::Missing | Journal::Blank | Journal::Superseded, _) => Ok(Source::Dump),
        (Journal::Current, Dump::Older) => Ok(Source::Journal),
        (Journal::Current, Dump::Newer) => Ok(Source::Dump),
        // The dump of an orderly stop is later than the journal too, and has the same data.
        (Journal::Unlisted, _) if is_asked => Ok(Source::Journal),
        (Journal::Unlisted, _) if found.is_dump_later => Ok(Source::Dump),
        (Journal::Current | Journal::Unlisted, _) => Err(Conflict(Source::Journal)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY: Result<Source, Conflict> = Ok(Source::Empty);
    const JOURNAL: Result<Source, Conflict> = Ok(Source::Journal);
    const DUMP: Result<Source, Conflict> = Ok(Source::Dump);
    const AOF: Result<Source, Conflict> = Ok(Source::RedisAof);
    const JOURNAL_OR_DUMP: Result<Source, Conflict> = Err(Conflict(Source::Journal));
    const AOF_OR_DUMP: Result<Source, Conflict> = Err(Conflict(Source::RedisAof));

    #[test]
    fn the_newest_data_wins_or_the_start_is_refused() {
        use Journal::{Blank, Current, Missing, Superseded, Unlisted};
        let (no, yes, any) = (&[false][..], &[true][..], &[false, true][..]);
        // The journal, the dump, Redis's file, a later dump; then the choice if asked, by default, and off.
        for (journal, dump, aofs, laters, expected) in [
            (Missing, Dump::Missing, no, any, [EMPTY; 3]),
            (Missing, Dump::Unknown, no, any, [DUMP; 3]),
            (Missing, Dump::Missing, yes, any, [AOF; 3]),
            (Missing, Dump::Unknown, yes, yes, [DUMP; 3]),
            (Missing, Dump::Unknown, yes, no, [AOF, AOF_OR_DUMP, AOF_OR_DUMP]),
            (Blank, Dump::Missing, no, any, [JOURNAL; 3]),
            (Blank, Dump::Missing, yes, any, [AOF; 3]),
            (Blank, Dump::Unknown, no, any, [DUMP; 3]),
            (Current, Dump::Missing, any, any, [JOURNAL; 3]),
            (Current, Dump::Older, any, any, [JOURNAL; 3]),
            (Current, Dump::Newer, any, any, [DUMP; 3]),
            (Current, Dump::Unknown, any, any, [JOURNAL_OR_DUMP; 3]),
            (Superseded, Dump::Unknown, any, any, [DUMP; 3]),
            (Superseded, Dump::Missing, any, any, [JOURNAL, EMPTY, EMPTY]),
            (Unlisted, Dump::Missing, any, any, [JOURNAL; 3]),
            (Unlisted, Dump::Unknown, any, yes, [JOURNAL, DUMP, DUMP]),
            (Unlisted, Dump::Unknown, any, no, [JOURNAL, JOURNAL_OR_DUMP, JOURNAL_OR_DUMP]),
        ] {
            for &has_redis_aof in aofs {
                for &is_dump_later in laters {
                    let found = Found { journal, dump, has_redis_aof, is_dump_later };
                    let settings = [Journaling::Asked, Journaling::Default, Journaling::Off];
                    assert_eq!(settings.map(|all| choose(found, all)), expected, "{found:?}");
                }
            }
        }
    }
}
