//! Decides between `requirepass` and a line for the user `default` that lacks its password: the later one wins.
//!
//! ACL SAVE, CONFIG REWRITE and an editor each change only one of the two. So a node records the order in which
//! `default` has had its passwords. One that the record lacks is an edit, and later than all others.

use std::cmp::Ordering;
use std::fs;
use std::io::{self, Write};
use std::path::Path;

use holdfast_store::files;

use super::User;
use super::facts::{Facts, all_passwords, digest, password_rules};

const FILE: &str = "holdfast-passwords";
const HEADER: &str = "holdfast-passwords 1\n";

/// Where the user `default` gets its passwords from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Winner {
    Requirepass,
    Line,
}

fn each_password(user: &User) -> Vec<String> {
    password_rules(user).iter().map(|rule| digest(user.name(), rule)).collect()
}

/// What the record gets when `default` has changed.
pub(super) fn facts_of(default: &User) -> impl Iterator<Item = String> + use<> {
    each_password(default).into_iter().chain([all_passwords(default)])
}

/// The record in `dir`; empty if there is none.
pub(super) fn read(dir: &Path) -> Facts {
    let text = fs::read_to_string(dir.join(FILE)).unwrap_or_default();
    Facts::parse(text.strip_prefix(HEADER).unwrap_or_default())
}

/// `configured` is `default` as `requirepass` alone makes it. `None` if the record does not tell.
pub(super) fn winner(record: &Facts, configured: &User, line: &User) -> Option<Winner> {
    let position = |fact: &str| record.position(fact).unwrap_or(usize::MAX);
    let of_line = position(&all_passwords(line));
    match position(each_password(configured).first()?).cmp(&of_line) {
        Ordering::Greater => Some(Winner::Requirepass),
        // Redis's saves write `nopass`, so a file that was copied in must not open the server.
        Ordering::Less if line.takes_any_password() && of_line == usize::MAX => None,
        Ordering::Less => Some(Winner::Line),
        Ordering::Equal => None,
    }
}

/// Replaces the record in `dir`.
pub(super) fn write(dir: &Path, record: &Facts) -> io::Result<()> {
    let text = HEADER.to_owned() + &record.text();
    files::replace(&dir.join(FILE), |file| file.write_all(text.as_bytes()))
}
