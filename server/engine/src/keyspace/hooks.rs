//! Extra duties of commands, as bits. A command reads them after it has locked its shards.

/// Save old records: a snapshot is being taken.
pub(crate) const CAPTURE: u8 = 1;
/// Record changes for the journal.
pub(crate) const JOURNAL: u8 = 2;
/// Tell changes to replicas.
pub(crate) const TELL: u8 = 8;
/// Refuse changes.
pub(crate) const REFUSE: u8 = 4;
/// Record changes for the host's log, if it has one.
pub(crate) const LOG: u8 = 16;
/// Either of the two that number their records.
pub(crate) const NUMBERED: u8 = JOURNAL | LOG;
/// Save old records, because the changes may be taken back. Only a view has this one.
pub(crate) const UNDO: u8 = 32;
/// Make entries for change feeds, and keep commands from changing those.
pub(crate) const FEEDS: u8 = 64;
/// Save old names: KEYS is walking a database.
pub(crate) const LISTING: u8 = 128;
