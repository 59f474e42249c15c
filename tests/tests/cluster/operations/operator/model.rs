//! What must hold: which users each node has, and which data.

use std::collections::BTreeMap;

use super::acts::{Change, DEFAULT, NAMES};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct User {
    /// The newest is last.
    pub(super) passwords: Vec<usize>,
    /// The number in its key pattern.
    pub(super) keys: usize,
}

pub(super) type Users = BTreeMap<&'static str, User>;

impl Change {
    pub(super) fn applied_to(self, user: Option<User>) -> Option<User> {
        let mut user = user.unwrap_or_default();
        match self {
            Self::Password(number) => user.passwords = vec![number],
            Self::FurtherPassword(number) => user.passwords.push(number),
            Self::Keys(number) => user.keys = number,
            Self::Remove => return None,
        }
        Some(user)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Model {
    /// What the operator wants the files of each node to have.
    pub(super) files: Vec<Users>,
    /// The users that commands have changed. A cluster keeps them, and one server until it ends.
    pub(super) changed: BTreeMap<&'static str, Option<User>>,
    /// The last write that was acknowledged.
    pub(super) writes: usize,
}

impl Model {
    pub(super) fn new(nodes: usize) -> Self {
        let user = |name: &&'static str| (*name, User { passwords: vec![0], keys: 0 });
        let files = NAMES[..3].iter().map(user).collect();
        Self { files: vec![files; nodes], changed: BTreeMap::new(), writes: 0 }
    }

    pub(super) fn user(&self, node: usize, name: &str) -> Option<User> {
        self.changed.get(name).cloned().unwrap_or_else(|| self.files[node].get(name).cloned())
    }

    pub(super) fn password(&self, node: usize) -> usize {
        self.user(node, DEFAULT).unwrap().passwords[0]
    }

    pub(super) fn command(&mut self, node: usize, name: &'static str, change: Change) {
        self.changed.insert(name, change.applied_to(self.user(node, name)));
    }

    pub(super) fn file(&mut self, node: usize, name: &'static str, user: Option<User>) {
        match user {
            Some(user) => self.files[node].insert(name, user),
            None => self.files[node].remove(name),
        };
    }

    /// An edit takes effect at the start, for all members if a command has changed that user.
    pub(super) fn edit(&mut self, node: usize, name: &'static str, change: Change) {
        self.file(node, name, change.applied_to(self.files[node].get(name).cloned()));
        if self.changed.contains_key(name) {
            self.command(node, name, change);
        }
    }

    /// Gives the files of a node the users in force.
    pub(super) fn save(&mut self, node: usize) {
        NAMES.into_iter().for_each(|name| self.file(node, name, self.user(node, name)));
    }
}
