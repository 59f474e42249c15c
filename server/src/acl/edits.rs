//! Tells an edit of a member's files from a file that commands have left behind.
//!
//! Both look the same: a user differs from the cluster's. A member therefore records what its files had at its last
//! start, and each state that the log has given a user since. Anything else is an edit.
//! Invariant: a password that a command has removed stays in the record, and never comes back through a file.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use holdfast_store::files;

use super::facts::{Facts, all_passwords, digest, password_rules};
use super::{Selector, User};

const FILE: &str = "holdfast-users";
/// The index of the first entry that the record does not cover follows it.
const HEADER: &str = "holdfast-users 2 ";
const HEADER_1: &str = "holdfast-users 1";
/// The fact that the files have a user.
const LISTED: &[u8] = b"listed";
/// The fact that the log has removed a user.
const REMOVED: &[u8] = b"removed";
/// Begins a fact about what the files have.
const IN_FILES: char = 'l';
/// Begins the fact that a user has had a password.
const PASSWORD: char = 'p';
/// The line which says that a command has written or read the files since their last edit.
const SAVED: &str = "saved";

fn listed(name: &[u8], fact: &[u8]) -> String {
    format!("{IN_FILES}{}", digest(name, fact))
}

fn password(name: &[u8], rule: &[u8]) -> String {
    format!("{PASSWORD}{}", digest(name, rule))
}

fn switch_rule(user: &User) -> &'static [u8] {
    if user.is_enabled() { b"on" } else { b"off" }
}

fn switch(user: &User) -> String {
    digest(user.name(), switch_rule(user))
}

fn rights(user: &User) -> String {
    digest(user.name(), &user.rules())
}

/// People write the same rights in other words than a command has left them.
fn effect(user: &User) -> String {
    digest(user.name(), &Vec::from_iter(user.all_selectors().map(Selector::effect)).join(&b'\n'))
}

/// The parts of a user count separately, because a file can have the current password beside outdated rights.
fn state(name: &[u8], user: Option<&User>) -> Vec<String> {
    let Some(user) = user else { return vec![digest(name, REMOVED)] };
    let passwords = password_rules(user).into_iter().map(|rule| password(name, &rule));
    passwords.chain([switch(user), all_passwords(user), rights(user), effect(user)]).collect()
}

/// Adds a state that the log has given a user to the record in `dir`; `None` if it was removed.
pub fn note_change(dir: &Path, name: &[u8], user: Option<&User>) {
    append(dir, &(state(name, user).join("\n") + "\n"));
}

/// Keeps the record in `dir` until the next edit, because a tool may bring back the text that CONFIG REWRITE replaces.
pub fn note_rewritten(dir: &Path) {
    append(dir, &format!("{SAVED}\n"));
}

/// It is not synced, because the next start finds the lost changes in the log.
fn append(dir: &Path, lines: &str) {
    match OpenOptions::new().append(true).open(dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        opened => report(opened.and_then(|mut file| file.write_all(lines.as_bytes()))),
    }
}

fn report(written: io::Result<()>) {
    if let Err(error) = written {
        tracing::warn!(
            "{FILE} cannot be written, so the next start may miss an edit of a user: {error}"
        );
    }
}

/// What a member's files have had, and what the log has set since.
#[derive(Debug, Default)]
pub struct Record {
    /// Earlier entries of the log are older than the files.
    since: u64,
    facts: Facts,
}

impl Record {
    /// `None` if there is none.
    #[must_use]
    pub fn read(dir: &Path) -> Option<Self> {
        let text = fs::read_to_string(dir.join(FILE)).ok()?;
        let (header, lines) = text.split_once('\n')?;
        let since =
            if header == HEADER_1 { 0 } else { header.strip_prefix(HEADER)?.parse().ok()? };
        Some(Self { since, facts: Facts::parse(lines) })
    }

    /// Replaces the record in `dir`.
    pub fn write(&self, dir: &Path) {
        let text = format!("{HEADER}{}\n{}", self.since, self.facts.text());
        report(files::replace(&dir.join(FILE), |file| file.write_all(text.as_bytes())));
    }

    /// The record for files that are later than the entries below `since`. It keeps only the passwords, because an old
    /// file may come back.
    #[must_use]
    pub fn renewed(mut self, since: u64) -> Self {
        self.facts.retain(|fact| fact.starts_with(PASSWORD));
        Self { since, ..self }
    }

    /// As [`Record::renewed`], after ACL SAVE or LOAD.
    #[must_use]
    pub fn saved(self, since: u64) -> Self {
        let mut record = self.renewed(since);
        record.facts.extend([SAVED.to_owned()]);
        record
    }

    /// Forgets the passwords of a user that an edit has replaced, so that another edit can undo that.
    pub fn forget_passwords(&mut self, user: &User) {
        password_rules(user)
            .iter()
            .for_each(|rule| self.facts.remove(&password(user.name(), rule)));
    }

    /// Whether these users of the files may be those that a command has saved, so that the record must go on.
    #[must_use]
    pub fn is_saved(&self, users: &[Arc<User>]) -> bool {
        let parts = users.iter().flat_map(|user| [switch(user), all_passwords(user), rights(user)]);
        self.facts.has(SAVED) && parts.into_iter().all(|fact| self.facts.has(&fact))
    }

    /// Notes that the files have these users, and no others.
    pub fn list(&mut self, users: &[Arc<User>]) {
        self.facts.retain(|fact| !fact.starts_with(IN_FILES));
        for user in users {
            let facts = password_rules(user).into_iter().chain([LISTED.to_vec()]);
            self.facts.extend(facts.map(|fact| listed(user.name(), &fact)));
            self.note(user.name(), Some(user));
        }
    }

    /// Notes a state of a user that is no edit; `None` if it was removed.
    pub fn note(&mut self, name: &[u8], user: Option<&User>) {
        self.facts.extend(state(name, user));
    }

    /// Notes that the files have no line for `default`, which is then `implied` with the password of `in_files`.
    pub fn note_missing_default(&mut self, implied: &User, in_files: &User) {
        // That must neither open the cluster nor widen the user's rights.
        self.note(implied.name(), Some(implied));
        if self.facts.has(SAVED) {
            // A tool has dropped the line of a save. `requirepass` cannot name both passwords of a rotation.
            for rule in password_rules(in_files) {
                self.facts.remove(&listed(in_files.name(), &rule));
            }
        }
    }

    /// Whether the entry at this index is later than the files.
    #[must_use]
    pub fn covers(&self, index: u64) -> bool {
        index >= self.since
    }

    /// Whether an edit has removed a user that the files lack.
    #[must_use]
    pub fn is_deleted(&self, name: &[u8]) -> bool {
        let position = |fact: String| self.facts.position(&fact);
        // Version 1 does not mark the facts about the files.
        let listed = position(listed(name, LISTED)).or(position(digest(name, LISTED)));
        listed > position(digest(name, REMOVED))
    }

    /// The rules of the user in force with the edits of its files, or `None` if there are none.
    #[must_use]
    pub fn edit(&self, in_files: &User, in_force: Option<&User>) -> Option<Vec<Vec<u8>>> {
        let Some(in_force) = in_force else { return self.return_of(in_files) };
        // If a snapshot has brought the part in force, this member may have missed the state that its files have.
        let is_edited = |part: fn(&User) -> String| {
            !self.facts.has(&part(in_files)) && self.facts.has(&part(in_force))
        };
        let has_other_rights = is_edited(rights) && !self.facts.has(&effect(in_files));
        let source = |is_edited| if is_edited { in_files } else { in_force };
        let old_passwords = password_rules(in_force);
        let passwords = match is_edited(all_passwords) {
            true => self.edit_passwords(in_files, &old_passwords),
            false => old_passwords.clone(),
        };
        (is_edited(switch) || has_other_rights || passwords != old_passwords)
            .then(|| rules(source(is_edited(switch)), passwords, source(has_other_rights)))
    }

    /// Only a new password brings a removed user back.
    fn return_of(&self, in_files: &User) -> Option<Vec<Vec<u8>>> {
        let passwords = self.edit_passwords(in_files, &[]);
        let is_edited = self.facts.has(&digest(in_files.name(), REMOVED))
            && !self.facts.has(&all_passwords(in_files));
        (is_edited && !passwords.is_empty()).then(|| rules(in_files, passwords, in_files))
    }

    fn edit_passwords(&self, in_files: &User, in_force: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let (name, mut written) = (in_files.name(), password_rules(in_files));
        let is_known = |rule: &Vec<u8>| self.facts.has(&password(name, rule));
        let was_listed = |rule: &Vec<u8>| self.facts.has(&listed(name, rule));
        let mut kept = in_force.to_vec();
        if written.is_empty() || written.iter().any(|rule| !is_known(rule) && !kept.contains(rule))
        {
            written.retain(|rule| !is_known(rule) || kept.contains(rule));
            return written;
        }
        // A file that has taken up a password of a command follows a rotation, which only a command ends.
        if written.iter().all(was_listed) {
            kept.retain(|rule| !was_listed(rule) || written.contains(rule));
        }
        kept
    }
}

/// The rules of a user that is made of these parts.
fn rules(switch: &User, passwords: Vec<Vec<u8>>, rights: &User) -> Vec<Vec<u8>> {
    let mut rules = vec![switch_rule(switch).to_vec()];
    rules.extend(passwords);
    rules.extend(rights.rules().split(|byte| *byte == b' ').skip(1).map(<[u8]>::to_vec));
    rules
}
