//! Extra duties of commands, as bits. A command reads them after it has locked its shards.

/// Save old records: a snapshot is being taken.
pub(crate) const CAPTURE: u16 = 1;
/// Record changes for the journal.
pub(crate) const JOURNAL: u16 = 2;
/// Tell changes to replicas.
pub(crate) const TELL: u16 = 8;
/// Refuse changes.
pub(crate) const REFUSE: u16 = 4;
/// Record changes for the host's log, if it has one.
pub(crate) const LOG: u16 = 16;
/// Either of the two that number their records.
pub(crate) const NUMBERED: u16 = JOURNAL | LOG;
/// Save old records, because the changes may be taken back. Only a view has this one.
pub(crate) const UNDO: u16 = 32;
/// Make entries for change feeds, and keep commands from changing those.
pub(crate) const FEEDS: u16 = 64;
/// Save old names: KEYS is walking a database.
pub(crate) const LISTING: u16 = 128;
/// Show changes to the engine's witness.
pub(crate) const WITNESS: u16 = 256;
