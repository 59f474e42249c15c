//! Compiles libraries that are preloaded into a process under test and change its system calls.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use parking_lot::Mutex;

/// Environment variables as names and values.
pub type Environment = Vec<(String, String)>;

const PRELOAD: &str = "LD_PRELOAD";

/// Compiles `source` in `dir` and returns an environment that preloads it. `variable` tells the
/// library the path of its control file in `dir`.
pub(crate) fn environment(
    dir: &Path,
    name: &str,
    source: &str,
    (variable, file): (&str, &str),
) -> Result<Environment, String> {
    let text = |path: PathBuf| path.display().to_string();
    Ok(vec![
        (PRELOAD.to_owned(), text(library(dir, name, source)?)),
        (variable.to_owned(), text(dir.join(file))),
    ])
}

/// Returns the path of a library in `dir`. Each is compiled once and then copied, because every node
/// of every cluster has its own.
fn library(dir: &Path, name: &str, source: &str) -> Result<PathBuf, String> {
    static COMPILED: Mutex<BTreeMap<String, Vec<u8>>> = Mutex::new(BTreeMap::new());
    let mut compiled = COMPILED.lock();
    let library = dir.join(format!("{name}.so"));
    match compiled.get(name) {
        Some(bytes) => {
            // A new file, because a process may have the old one mapped.
            let _ = fs::remove_file(&library);
            fs::write(&library, bytes).map_err(|error| error.to_string())?;
        }
        None => {
            compile(source, &["-shared", "-fPIC"], &library)?;
            let bytes = fs::read(&library).map_err(|error| error.to_string())?;
            compiled.insert(name.to_owned(), bytes);
        }
    }
    Ok(library)
}

/// Compiles a program in `dir` and returns its path.
#[cfg(unix)]
pub(crate) fn program(dir: &Path, name: &str, source: &str) -> Result<PathBuf, String> {
    let program = dir.join(name);
    compile(source, &[], &program).map(|()| program)
}

fn compile(source: &str, options: &[&str], output: &Path) -> Result<(), String> {
    let file = output.with_extension("c");
    fs::write(&file, source).map_err(|error| error.to_string())?;
    let done = Command::new("cc")
        .args(options)
        .args(["-O1", "-Wall", "-o"])
        .args([output, &file])
        .args(["-ldl", "-lpthread"])
        .output();
    let done = done.map_err(|error| format!("cc: {error}"))?;
    match done.status.success() {
        true => Ok(()),
        false => Err(format!("cc: {}", String::from_utf8_lossy(&done.stderr).trim())),
    }
}

/// Replaces a library's control file atomically, because the library may read it at any time.
pub(crate) fn replace_file(path: &Path, text: &str) {
    let part = path.with_extension("part");
    fs::write(&part, text).expect("writing a control file");
    fs::rename(part, path).expect("replacing a control file");
}

/// Merges environments, so that all their libraries are preloaded.
#[must_use]
pub fn together(environments: impl IntoIterator<Item = Environment>) -> Environment {
    let (preloads, mut others): (Vec<_>, Vec<_>) =
        environments.into_iter().flatten().partition(|(name, _)| name == PRELOAD);
    if !preloads.is_empty() {
        let libraries: Vec<_> = preloads.into_iter().map(|(_, library)| library).collect();
        others.push((PRELOAD.to_owned(), libraries.join(":")));
    }
    others
}
