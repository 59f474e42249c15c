//! Tells an edit of a member's files from a file that was only left behind.
//!
//! The cluster's log overrides the files, so both look the same: a user differs. A member therefore records what its
//! files had at its last start, and each state that the log has given a user since. Anything else is an edit.
//! The record holds only digests, and never decides who may log in.

use std::collections::HashMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use holdfast_raft::transport::handshake::Secret;
use holdfast_store::files;

use super::User;

const FILE: &str = "holdfast-users";
const HEADER: &str = "holdfast-users 1\n";
/// The fact that the files have a user.
const LISTED: &[u8] = b"listed";
/// The fact that the log has removed a user.
const REMOVED: &[u8] = b"removed";

/// The line of the record for a fact about a user.
fn line(name: &[u8], fact: &[u8]) -> String {
    format!("{:016x}\n", Secret::new(name).derive(fact))
}

/// The parts of a user count separately, because a file can have the current password beside outdated rights.
fn parts(user: &User) -> [String; 3] {
    let mut hashes = user.passwords().to_vec();
    hashes.sort_unstable();
    let passwords = [&[b'>', user.takes_any_password().into()], hashes.as_flattened()].concat();
    let switch: &[u8] = if user.is_enabled() { b"on" } else { b"off" };
    [switch, &passwords, &user.rules()].map(|fact| line(user.name(), fact))
}

fn listed(users: &[Arc<User>]) -> String {
    users.iter().map(|user| line(user.name(), LISTED) + &parts(user).concat()).collect()
}

/// Begins the record anew, with the users that the files have.
pub fn begin(dir: &Path, users: &[Arc<User>]) {
    let text = HEADER.to_owned() + &listed(users);
    report(files::replace(&dir.join(FILE), |file| file.write_all(text.as_bytes())));
}

/// Adds the users that ACL LOAD has found in the file.
pub fn note_loaded(dir: &Path, users: &[Arc<User>]) {
    append(dir, &listed(users));
}

/// Adds a state that the log has given a user; `None` if it was removed.
pub fn note_change(dir: &Path, name: &[u8], user: Option<&User>) {
    append(dir, &user.map_or_else(|| line(name, REMOVED), |user| parts(user).concat()));
}

/// It is not synced: a lost line can only cause a refusal, which names its remedy.
fn append(dir: &Path, lines: &str) {
    match OpenOptions::new().append(true).open(dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        opened => report(opened.and_then(|mut file| file.write_all(lines.as_bytes()))),
    }
}

fn report(written: io::Result<()>) {
    if let Err(error) = written {
        tracing::warn!(
            "{FILE} cannot be written, so the next start may take old users for an edit: {error}"
        );
    }
}

/// What a member has recorded since its last start: each line with its last position.
#[derive(Debug)]
pub struct Record(HashMap<String, usize>);

impl Record {
    /// `None` if there is none.
    #[must_use]
    pub fn read(dir: &Path) -> Option<Self> {
        let text = fs::read_to_string(dir.join(FILE)).ok()?;
        Some(Self(
            text.strip_prefix(HEADER)?.split_inclusive('\n').map(str::to_owned).zip(0..).collect(),
        ))
    }

    /// Whether an edit has given a user something that is not in force.
    #[must_use]
    pub fn is_edited(&self, in_files: &User, in_force: Option<&User>) -> bool {
        let in_force = in_force.map(parts).unwrap_or_default();
        parts(in_files).iter().any(|part| !self.0.contains_key(part) && !in_force.contains(part))
    }

    /// Whether an edit has removed a user that the files lack.
    #[must_use]
    pub fn is_deleted(&self, name: &[u8]) -> bool {
        self.0.get(&line(name, LISTED)) > self.0.get(&line(name, REMOVED))
    }
}
