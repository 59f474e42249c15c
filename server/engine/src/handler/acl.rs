//! ACL categories, derived from a row's flags and group as Redis derives them.

use super::row::{Command, Handler};
use crate::command::Flags;
use crate::command::Group;

/// The categories in the order of `ACL CAT`. The last is Holdfast's own.
pub const CATEGORIES: &[&str] = &[
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
    "lock",
];

/// The categories of `command`, each with its `@`, in the order of `ACL CAT`.
#[must_use]
pub fn categories(command: &Command) -> Vec<&'static str> {
    let flags = command.flags;
    let mut names = Vec::new();
    let mut when = |yes: bool, name| {
        if yes {
            names.push(name);
        }
    };
    // Only the subcommands of a container have the category of its group.
    let group = (!matches!(command.handler, Handler::Container)).then_some(command.group);
    let scripting = group == Some(Group::Scripting);
    let is_for_admins = flags.has(Flags::ADMIN) || flags.has(Flags::FOR_ADMINS);
    let collections = flags.has(Flags::COLLECTIONS);
    // Change feeds are made and dropped by administrators, not by everybody who may write streams.
    let manages_feeds = command.group == Group::Stream && flags.has(Flags::ADMIN);
    let generic = command.group == Group::Generic && !command.keys.is_empty() && !collections;
    when(generic || flags.has(Flags::KEYSPACE), "@keyspace");
    when(flags.has(Flags::READONLY) && !scripting, "@read");
    when(flags.has(Flags::WRITE) && !manages_feeds, "@write");
    for name in ["@set", "@sortedset", "@list"] {
        when(collections, name);
    }
    match command.group {
        Group::Set => when(true, "@set"),
        Group::SortedSet => when(true, "@sortedset"),
        Group::List => when(true, "@list"),
        Group::Hash => when(true, "@hash"),
        Group::String => when(true, "@string"),
        Group::Bitmap => when(true, "@bitmap"),
        Group::Stream => when(group.is_some() && !manages_feeds, "@stream"),
        Group::HyperLogLog => when(true, "@hyperloglog"),
        Group::Geo => when(true, "@geo"),
        Group::Lock => when(true, "@lock"),
        _ => {}
    }
    when(flags.has(Flags::PUBSUB), "@pubsub");
    when(is_for_admins, "@admin");
    when(flags.has(Flags::FAST), "@fast");
    when(!flags.has(Flags::FAST), "@slow");
    when(flags.has(Flags::BLOCKING), "@blocking");
    when(is_for_admins || flags.has(Flags::DANGEROUS), "@dangerous");
    when(group == Some(Group::Connection) || flags.has(Flags::CONNECTION), "@connection");
    when(command.group == Group::Transactions, "@transaction");
    when(scripting, "@scripting");
    names
}
