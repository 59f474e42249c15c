//! Finds the commit that the server is built from, for `--version`, INFO and the log.
//!
//! `HOLDFAST_COMMIT` names it where there is no checkout. A development build does not ask git,
//! because every commit would then compile the server and its tests again.

use std::env;
use std::path::Path;
use std::process::Command;

/// What the server is built from, relative to this package.
const SOURCES: [&str; 3] = [".", "../Cargo.toml", "../Cargo.lock"];

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("--no-optional-locks").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn checked_out_commit() -> Option<String> {
    // Sources that were unpacked inside another repository must not get its commit.
    if env::var("PROFILE").ok()? != "release" || !Path::new("../.git").exists() {
        return None;
    }
    let heads = git(&["rev-parse", "--git-path", "HEAD", "--git-path", "refs/heads"])?;
    for path in heads.lines().chain(SOURCES).filter(|path| Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={path}");
    }
    let commit = git(&["rev-parse", "--short=8", "HEAD"])?;
    let changes = git(&[["status", "--porcelain", "--untracked-files=no"], SOURCES].concat())?;
    Some(if changes.is_empty() { commit } else { format!("{commit}-dirty") })
}

fn main() {
    println!("cargo::rerun-if-env-changed=HOLDFAST_COMMIT");
    let given = env::var("HOLDFAST_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(checked_out_commit).unwrap_or_else(|| "unknown".to_owned());
    assert!(
        commit.bytes().all(|byte| byte.is_ascii_graphic()),
        "HOLDFAST_COMMIT must be one word, such as the hash of a commit, not {commit:?}"
    );
    println!("cargo::rustc-env=HOLDFAST_BUILT_FROM={commit}");
}
