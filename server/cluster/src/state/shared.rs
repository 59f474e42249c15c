//! What the members of a cluster share besides the data: settings and users that were changed
//! through the log.
//!
//! Each member starts with its own configuration and users. Changes in the log override them on
//! every member, and are part of snapshots.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_engine::CommandError;
use holdfast_raft::wire::{self, Malformed, Reader};
use parking_lot::Mutex;

use crate::entry::codec::{Wire, wire_struct};
use crate::host::{Environment, UserChange};
use crate::state::multi::ledger::Saved;

/// Logs that this node refuses a setting. If another member accepts it, the two run different
/// releases, or have different files.
pub(crate) fn warn_of_setting(name: &[u8], error: &CommandError) {
    let name = String::from_utf8_lossy(name);
    tracing::warn!("the cluster's '{name}' cannot be put in force here: {error}");
}

/// As [`warn_of_setting`], for a user.
pub(crate) fn warn_of_user(name: &[u8], error: &CommandError) {
    let name = String::from_utf8_lossy(name);
    tracing::warn!("the cluster's user '{name}' cannot be made here: {error}");
}

/// The users that the entries below an index have changed.
#[derive(Debug)]
pub(crate) struct Users {
    next: u64,
    /// Each has a name, and then its rules.
    lines: Vec<Vec<Bytes>>,
}

wire_struct!(Users: next, lines);

/// Puts users in force. A restarted member learns them ahead of its log, and older entries must not set them back.
#[derive(Debug, Default)]
pub(crate) struct UsersInForce {
    /// They have the changes of the entries below this index.
    next: Mutex<u64>,
}

impl UsersInForce {
    /// Applies these users to this node, unless it has later ones.
    pub(crate) fn replace(&self, users: &Users, node: &Environment) {
        let mut next = self.next.lock();
        if users.next <= *next {
            return;
        }
        *next = users.next;
        for line in &users.lines {
            let words: Vec<&[u8]> = line.iter().map(Bytes::as_ref).collect();
            if let Err(error) = node.change_user(&words, UserChange::Latest) {
                warn_of_user(words[0], &error);
            }
        }
    }

    /// Applies a change from the entry at `index`, unless this node has it already.
    pub(crate) fn change(
        &self,
        index: u64,
        name_and_rules: &[&[u8]],
        node: &Environment,
    ) -> Result<(), CommandError> {
        let mut next = self.next.lock();
        if index < *next {
            return node.change_user(name_and_rules, UserChange::Overtaken(index));
        }
        // The entry may have further changes.
        *next = index;
        node.change_user(name_and_rules, UserChange::Entry(index))
    }
}

/// Settings and users by name. A user without rules was removed.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Shared {
    settings: BTreeMap<Vec<u8>, Vec<u8>>,
    users: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
    /// Entries that the cluster has skipped, so that this state does not contain them.
    left_out: BTreeSet<u64>,
    /// The state of one of several groups. Set only on its way to or from a snapshot.
    pub(crate) group: Option<Saved>,
}

impl Shared {
    /// Records changed settings. `pairs` alternates names and values. `is_same` says whether two
    /// names are those of one setting, of which only the last value must stay.
    pub(crate) fn note_settings(
        &mut self,
        pairs: &[&[u8]],
        is_same: impl Fn(&[u8], &[u8]) -> bool,
    ) {
        for [name, value] in pairs.as_chunks::<2>().0 {
            self.settings.retain(|other, _| !is_same(name, other));
            self.settings.insert(name.to_vec(), value.to_vec());
        }
    }

    /// Records a changed user: its name, then its new rules.
    pub(crate) fn note_user(&mut self, name_and_rules: &[&[u8]]) {
        if let [name, rules @ ..] = name_and_rules {
            let rules = rules.iter().map(|rule| rule.to_vec()).collect();
            self.users.insert(name.to_vec(), rules);
        }
    }

    /// Records that this state does not contain an entry, because the cluster has skipped it.
    pub(crate) fn note_left_out(&mut self, index: u64) {
        self.left_out.insert(index);
    }

    /// Whether this state does not contain the entry, because the cluster has skipped it.
    pub(crate) fn was_left_out(&self, index: u64) -> bool {
        self.left_out.contains(&index)
    }

    /// Applies all settings to this node.
    pub(crate) fn apply_settings_to(&self, node: &Environment) {
        for (name, value) in &self.settings {
            if let Err(error) = node.change_settings(&[name, value]) {
                warn_of_setting(name, &error);
            }
        }
    }

    /// Its users, given that it has all entries below `next`.
    pub(crate) fn users_below(&self, next: u64) -> Users {
        let lines = self.users.iter().map(|(name, rules)| {
            std::iter::once(name).chain(rules).map(|word| Bytes::copy_from_slice(word)).collect()
        });
        Users { next, lines: lines.collect() }
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        // Old logs have the password itself, beside the user that has its hash.
        let settings = self.settings.iter().filter(|(name, _)| *name != b"requirepass");
        wire::put_u32(out, settings.clone().count() as u32);
        for (name, value) in settings {
            wire::put_bytes(out, name);
            wire::put_bytes(out, value);
        }
        wire::put_u32(out, self.users.len() as u32);
        for (name, rules) in &self.users {
            wire::put_bytes(out, name);
            wire::put_u32(out, rules.len() as u32);
            rules.iter().for_each(|rule| wire::put_bytes(out, rule));
        }
        wire::put_u32(out, self.left_out.len() as u32);
        self.left_out.iter().for_each(|index| wire::put_u64(out, *index));
        if let Some(group) = &self.group {
            group.put(out);
        }
    }

    pub(crate) fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut shared = Self::default();
        for _ in 0..from.count(8, "settings")? {
            let name = from.bytes("setting")?.to_vec();
            shared.settings.insert(name, from.bytes("value")?.to_vec());
        }
        for _ in 0..from.count(8, "users")? {
            let name = from.bytes("user")?.to_vec();
            let count = from.count(4, "rules")?;
            let rules = (0..count).map(|_| Ok(from.bytes("rule")?.to_vec()));
            let rules = rules.collect::<Result<_, _>>()?;
            shared.users.insert(name, rules);
        }
        // Old snapshots end here.
        if !from.is_empty() {
            for _ in 0..from.count(8, "entries")? {
                shared.left_out.insert(from.u64("entry")?);
            }
        }
        if !from.is_empty() {
            shared.group = Some(Saved::read(from)?);
        }
        Ok(shared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_shared_is_read_as_written() {
        let mut shared = Shared::default();
        shared.note_settings(&[b"a", b"1", b"b", b""], <[u8]>::eq);
        shared.note_settings(&[b"a", b"2"], <[u8]>::eq);
        shared.note_user(&[b"alice", b"on", b"~*"]);
        shared.note_user(&[b"bob"]);
        let mut bytes = Vec::new();
        shared.put(&mut bytes);
        let earlier_len = bytes.len() - 4;
        assert_eq!(Shared::read(&mut Reader::new(&bytes[..earlier_len])), Ok(shared.clone()));
        shared.note_left_out(7);
        bytes.clear();
        shared.put(&mut bytes);
        assert_eq!(Shared::read(&mut Reader::new(&bytes)), Ok(shared));
        for len in (0..bytes.len()).filter(|len| *len != earlier_len) {
            assert!(Shared::read(&mut Reader::new(&bytes[..len])).is_err(), "cut at {len}");
        }
    }
}
