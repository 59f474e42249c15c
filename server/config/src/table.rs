//! Every directive of Redis 7.2 and of Holdfast, one row each, grouped by theme.
//!
//! A default is written as in Redis's configuration file. Rows are active unless marked `inert`
//! (with the reason, which the operator sees) or `refused` (with what to do instead). To add a
//! directive, add a row with its description to one of the modules and, if the server reads it
//! while running, a getter in `settings`. Then run `scripts/generate`.

mod common;
mod data;
mod newer;
mod replication;
mod serving;

use std::sync::LazyLock;

use super::directive::Directive;

/// The directives of one subject: a section of `holdfast.conf` and of the manual.
#[derive(Debug, Clone, Copy)]
pub struct Theme {
    /// The heading of the section.
    pub title: &'static str,
    /// Its directives.
    pub rows: &'static [Directive],
}

/// The themes, in the order of CONFIG GET's answer.
pub const THEMES: &[Theme] = &[
    Theme { title: "Network", rows: serving::NETWORK },
    Theme { title: "General", rows: serving::GENERAL },
    Theme { title: "Clients", rows: serving::CLIENTS },
    Theme { title: "Memory", rows: data::MEMORY },
    Theme { title: "Scripts", rows: data::SCRIPTS },
    Theme { title: "Locks", rows: data::LOCKS },
    Theme { title: "Encodings", rows: data::ENCODINGS },
    Theme { title: "Monitoring", rows: serving::OBSERVING },
    Theme { title: "Snapshots", rows: data::SAVING },
    Theme { title: "Journal", rows: data::JOURNAL },
    Theme { title: "Backup", rows: data::BACKUP },
    Theme { title: "Replication from and to Redis", rows: replication::REPLICATION },
    Theme { title: "Cluster", rows: replication::RAFT },
    Theme { title: "Redis Cluster", rows: replication::CLUSTER },
    Theme { title: "TLS", rows: serving::TLS },
    Theme { title: "Defragmentation", rows: data::DEFRAG },
    Theme { title: "Redis's test suite", rows: data::HIDDEN },
    Theme { title: "Redis 8 and Valkey", rows: newer::NEWER },
];

/// All rows of the table, in order. Directives are identified by their index in it.
#[must_use]
pub fn rows() -> &'static [&'static Directive] {
    static ROWS: LazyLock<Vec<&'static Directive>> =
        LazyLock::new(|| THEMES.iter().flat_map(|theme| theme.rows).collect());
    &ROWS
}

/// The index of the directive with this name or alias, ignoring case.
#[must_use]
pub fn find(name: &[u8]) -> Option<usize> {
    rows().iter().position(|row| row.is_named(name))
}

/// Whether the value of `name` is a secret that SLOWLOG and MONITOR must hide.
#[must_use]
pub fn is_sensitive(name: &[u8]) -> bool {
    find(name).is_some_and(|index| rows()[index].sensitive)
}
