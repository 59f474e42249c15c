//! This build opens the stored data of the released commits in `tests/releases/commits.txt`.
//!
//! Each commit has a folder there, which [`record`] wrote with that commit's server. So these tests
//! need no old program.
#![allow(clippy::unwrap_used)]

mod choices;
mod data;
mod dates;
mod jobs;
mod memory;
mod sixth;

use std::fs;
use std::path::{Path, PathBuf};

/// How many digits of a commit's hash name its folder.
const SHORT_HASH_LEN: usize = 8;

/// The folders of the released commits, oldest first.
fn folders() -> Vec<PathBuf> {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("releases");
    let commits = fs::read_to_string(releases.join("commits.txt")).unwrap();
    let commits = commits.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let folders: Vec<_> = commits.map(|hash| releases.join(&hash[..SHORT_HASH_LEN])).collect();
    assert!(!folders.is_empty(), "commits.txt lists no release");
    folders
}

/// Writes the folder of the first release that has none, with the server in `HOLDFAST_RECORD`.
#[test]
#[ignore = "writes the fixtures of a new release"]
fn record() {
    let program = PathBuf::from(std::env::var_os("HOLDFAST_RECORD").expect("HOLDFAST_RECORD"));
    let folder = folders().into_iter().find(|folder| !folder.exists());
    let folder = folder.expect("a commit in commits.txt that has no folder yet");
    fs::create_dir_all(folder.join("data")).unwrap();
    data::record(&program, &folder.join("data"));
    jobs::record(&program, &folder);
}
