//! Digests of facts about users, in the order in which they last held. They never decide who may log in.

use std::collections::HashMap;

use holdfast_raft::transport::handshake::Secret;

use super::User;

/// The word of a user that needs no password. It counts as one of the passwords.
const NOPASS: &[u8] = b"nopass";

/// The digest of a fact about a user.
pub(super) fn digest(name: &[u8], fact: &[u8]) -> String {
    format!("{:016x}", Secret::new(name).derive(fact))
}

/// The rules that give a user its passwords.
pub(super) fn password_rules(user: &User) -> Vec<Vec<u8>> {
    match user.takes_any_password() {
        true => vec![NOPASS.to_vec()],
        false => user.passwords().iter().map(|hash| [b"#", &hash[..]].concat()).collect(),
    }
}

/// The fact that a user has exactly these passwords.
pub(super) fn all_passwords(user: &User) -> String {
    let mut hashes = user.passwords().to_vec();
    hashes.sort_unstable();
    let fact = [&[b'>', user.takes_any_password().into()], hashes.as_flattened()].concat();
    digest(user.name(), &fact)
}

/// A set of facts that remembers their order.
#[derive(Debug, Clone, Default)]
pub(super) struct Facts {
    positions: HashMap<String, usize>,
    next: usize,
}

impl Facts {
    pub(super) fn parse(text: &str) -> Self {
        let mut facts = Self::default();
        facts.extend(text.lines().map(str::to_owned));
        facts
    }

    /// One line for each, the latest last.
    pub(super) fn text(&self) -> String {
        let mut facts = Vec::from_iter(self.positions.keys());
        facts.sort_unstable_by_key(|fact| self.positions[*fact]);
        facts.into_iter().flat_map(|fact| [fact, "\n"]).collect()
    }

    /// Adds facts as the latest ones.
    pub(super) fn extend(&mut self, facts: impl IntoIterator<Item = String>) {
        for fact in facts {
            self.positions.insert(fact, self.next);
            self.next += 1;
        }
    }

    pub(super) fn remove(&mut self, fact: &str) {
        self.positions.remove(fact);
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(&str) -> bool) {
        self.positions.retain(|fact, _| keeps(fact));
    }

    pub(super) fn position(&self, fact: &str) -> Option<usize> {
        self.positions.get(fact).copied()
    }

    pub(super) fn has(&self, fact: &str) -> bool {
        self.positions.contains_key(fact)
    }
}
