//! Style rules that a program can check: layers, file sizes, module headers, links, and a
//! transcript for every command. Reads the sources as text.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod command_names;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use holdfast_engine::handler::Command;

/// A longer file causes a warning.
const LINES_WARN: usize = 500;
/// A longer file fails the test.
const LINES_MAX: usize = 800;
/// Longest module header.
const HEADER_LINES_MAX: usize = 15;

/// Files that are longer today. They should be split by meaning.
const KNOWN_LONG: &[&str] = &[];

/// Commands without a transcript today.
const WITHOUT_TRANSCRIPT: &[&str] = &[];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// A source file: its path relative to the project's root, and its text.
struct Source {
    path: String,
    text: String,
}

impl Source {
    fn is_test(&self) -> bool {
        let dirs = ["tests/tests/", "server/tests/", "redlock-client/tests/"];
        let names = ["/tests.rs", "/testing.rs", "/oracle_tests.rs", "/cve_tests.rs", "/model.rs"];
        dirs.iter().any(|dir| self.path.starts_with(dir))
            || self.path.contains("/tests/")
            || names.iter().any(|name| self.path.ends_with(name))
    }

    /// Returns the numbered lines of code, without comments and without the unit tests at the end.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let lines = self.text.lines().enumerate().map(|(at, line)| (at + 1, line));
        let mut lines = lines.peekable();
        let mut ended = false;
        std::iter::from_fn(move || {
            if ended {
                return None;
            }
            let (number, line) = lines.next()?;
            let tests = line.trim() == "#[cfg(test)]"
                && lines.peek().is_some_and(|(_, next)| {
                    next.trim_start().starts_with("mod ") && next.trim_end().ends_with('{')
                });
            if tests {
                ended = true;
                return None;
            }
            Some((number, line))
        })
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
    }
}

fn walk(dir: &Path, found: &mut Vec<PathBuf>) {
    let mut entries: Vec<_> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    entries.sort();
    for path in entries {
        let name = path.file_name().unwrap().to_str().unwrap();
        if path.is_dir() {
            let skipped = ["target", "node_modules", "corpus", "artifacts"];
            if !name.starts_with('.') && !skipped.contains(&name) {
                walk(&path, found);
            }
        } else {
            found.push(path);
        }
    }
}

/// Returns all files whose names end in one of `ends`.
fn files(ends: &[&str]) -> Vec<Source> {
    let mut found = Vec::new();
    walk(&root(), &mut found);
    found
        .into_iter()
        .filter(|path| ends.iter().any(|end| path.to_str().unwrap().ends_with(end)))
        .filter_map(|path| {
            let text = fs::read_to_string(&path).ok()?;
            let path = path.strip_prefix(root()).unwrap().to_str().unwrap().to_owned();
            Some(Source { path, text })
        })
        .collect()
}

fn none(found: &[String], rule: &str) {
    assert!(found.is_empty(), "{rule}:\n{}", found.join("\n"));
}

#[test]
fn the_engine_has_no_dependency_for_io_time_or_randomness() {
    for package in ["server/engine", "server/commands"] {
        let manifest = fs::read_to_string(root().join(package).join("Cargo.toml")).unwrap();
        let dependencies = manifest.split("[dev-dependencies]").next().unwrap();
        for absent in ["tokio", "openraft", "socket2", "rand", "getrandom", "rustix", "holdfast ="]
        {
            assert!(!dependencies.contains(absent), "{package} does not depend on {absent}");
        }
    }
}

#[test]
fn files_are_short_and_open_with_a_header() {
    let mut found = Vec::new();
    for source in files(&[".rs"]) {
        let lines = source.code().last().map_or(0, |(number, _)| number);
        if source.is_test() {
            // The length of a test file depends on its cases, and its header describes them.
            continue;
        }
        let known = KNOWN_LONG.contains(&source.path.as_str());
        if known && lines <= LINES_MAX {
            found.push(format!("{}: short enough now, take it off KNOWN_LONG", source.path));
        } else if lines > LINES_MAX && !known {
            found.push(format!("{}: {lines} lines, at most {LINES_MAX}", source.path));
        } else if lines > LINES_WARN {
            println!("warning: {} has {lines} lines", source.path);
        }
        if source.path.starts_with("fuzz/fuzz_targets/") {
            continue;
        }
        let header = source.text.lines().take_while(|line| line.starts_with("//!")).count();
        if header == 0 {
            found.push(format!("{}: no `//!` header", source.path));
        } else if header > HEADER_LINES_MAX {
            found.push(format!("{}: a header of {header} lines", source.path));
        }
    }
    none(&found, "files");
}

/// The sources of these packages, without their tests.
fn sources_of(packages: &[&str]) -> Vec<Source> {
    let is_wanted = |source: &Source| {
        !source.is_test()
            && packages.iter().any(|package| source.path.starts_with(&format!("{package}/src/")))
    };
    files(&[".rs"]).into_iter().filter(is_wanted).collect()
}

/// The last name of a path such as `a::Name<'_> {`.
fn type_name(text: &str) -> &str {
    text.split(['<', ' ']).next().unwrap().trim_end_matches(':').rsplit("::").next().unwrap()
}

/// A method call needs no import, so such a type ties its files together without showing in the layers.
#[test]
fn no_type_of_the_cluster_has_methods_in_many_files() {
    const FILES_MAX: usize = 4;
    let mut places = BTreeMap::<_, BTreeSet<_>>::new();
    for source in sources_of(&["server/cluster", "server/raft"]) {
        for (_, line) in source.code().filter(|(_, line)| !line.contains(" for ")) {
            let generic = || Some(line.strip_prefix("impl<")?.split_once("> ")?.1);
            if let Some(rest) = line.strip_prefix("impl ").or_else(generic) {
                places.entry(type_name(rest).to_owned()).or_default().insert(source.path.clone());
            }
        }
    }
    assert!(places["Replica"].len() > 1, "the blocks are not recognised");
    places.retain(|_, files| files.len() > FILES_MAX);
    assert!(places.is_empty(), "give a part of these types an owner of its own: {places:#?}");
}

#[test]
fn the_server_answers_few_callbacks() {
    const CALLBACKS_MAX: usize = 30;
    /// These only encode a value.
    const CODECS: [&str; 4] = ["EncodedReply", "Rpc", "RpcReply", "Wire"];
    let mut callbacks = Vec::new();
    for source in sources_of(&["server/cluster", "server/blocking"]) {
        let mut current = None;
        for (_, line) in source.code() {
            if let Some(rest) = line.strip_prefix("pub trait ") {
                current = Some(type_name(rest)).filter(|name| !CODECS.contains(name));
            } else if line == "}" {
                current = None;
            } else if let (Some(name), Some(method)) = (current, line.strip_prefix("    fn ")) {
                callbacks.push(format!("{name}::{method}"));
            }
        }
    }
    assert!(
        (1..=CALLBACKS_MAX).contains(&callbacks.len()),
        "pass a value instead of adding a callback: {callbacks:#?}"
    );
}

#[test]
fn the_raft_package_is_not_re_exported() {
    let mut found = Vec::new();
    for source in sources_of(&["server/cluster", "server"]) {
        let exports = source.code().filter(|(_, line)| {
            line.trim().starts_with("pub") && line.contains(" use holdfast_raft")
        });
        found.extend(exports.map(|(number, _)| format!("{}:{number}", source.path)));
    }
    none(&found, "import from holdfast_raft by its own name");
}

/// They are outside the workspace, whose lints deny these words.
#[test]
fn the_bindings_have_no_unwrap_and_no_unsafe_code() {
    let mut found = Vec::new();
    for source in sources_of(&["redlock-client/node", "redlock-client/python"]) {
        let denied = source
            .code()
            .filter(|(_, line)| [".unwrap()", "unsafe "].iter().any(|word| line.contains(word)));
        found.extend(denied.map(|(number, _)| format!("{}:{number}", source.path)));
    }
    none(&found, "return an error, or use a safe call");
}

#[test]
fn no_runtime_file_is_tracked() {
    let listed = std::process::Command::new("git").arg("ls-files").current_dir(root()).output();
    let Some(listed) = listed.ok().filter(|listed| listed.status.success()) else {
        holdfast_tests::skip::unsupported("tracked runtime files: this is no git checkout");
        return;
    };
    let tracked = String::from_utf8(listed.stdout).unwrap();
    let is_runtime = |path: &&str| {
        let name = path.rsplit('/').next().unwrap_or(path);
        ["holdfast-locks", "holdfast-clock", "holdfast-owner"]
            .iter()
            .any(|start| name.starts_with(start))
            || [".rdb", ".aof", ".manifest"].iter().any(|end| name.ends_with(end))
            || path.split('/').any(|dir| dir == "appendonlydir")
            || path.starts_with("raft/")
    };
    let found: Vec<String> = tracked.lines().filter(is_runtime).map(str::to_owned).collect();
    none(
        &found,
        "files that a running server writes are tracked; a fresh clone would start with them",
    );
}

#[test]
fn nothing_names_this_machine() {
    let words: Vec<String> = [
        ["/wo", "rk/"],
        ["/ho", "me/"],
        ["/ro", "ot/"],
        ["/tmp/", "wt"],
        ["/tmp/", "target"],
        ["127.0.0.1:", "80"],
        ["crates-", "mirror"],
        ["artifact", "ory"],
    ]
    .iter()
    .map(|pieces| pieces.concat())
    .collect();
    let ends = [".rs", ".toml", ".md", ".sh", ".py", ".js", ".json", ".txt", ".conf", ".lock"];
    let mut all = files(&ends);
    all.extend(files(&["/run", "/check", "/test", "/demo", "/bench", "/compat", "/clients"]));
    let mut found = Vec::new();
    for source in &all {
        for (number, line) in source.text.lines().enumerate() {
            if let Some(word) = words.iter().find(|word| line.contains(word.as_str())) {
                found.push(format!("{}:{}: {word}", source.path, number + 1));
            }
            let registry = source.path.ends_with("Cargo.lock")
                && line.starts_with("source = \"registry")
                && !line.contains("github.com/rust-lang/crates.io-index");
            if registry {
                found.push(format!("{}:{}: a registry of ours", source.path, number + 1));
            }
        }
    }
    none(&found, "committed files name a machine");
}

fn leaves(row: &Command, found: &mut BTreeSet<String>) {
    if row.subcommands.is_empty() {
        found.insert(row.full_name());
    }
    for row in row.subcommands {
        leaves(row, found);
    }
}

fn entries(entries: &[holdfast::route::CommandEntry], found: &mut BTreeSet<String>) {
    for entry in entries {
        if entry.children.is_empty() {
            found.insert(entry.full_name.clone());
        }
        self::entries(&entry.children, found);
    }
}

/// The names of all commands. That of a subcommand is like `client|id`.
fn all_commands() -> BTreeSet<String> {
    let mut rows = BTreeSet::new();
    for row in holdfast_commands::table().rows() {
        leaves(row, &mut rows);
    }
    holdfast::commands::table::install();
    entries(holdfast::route::table().entries(), &mut rows);
    rows
}

#[test]
fn every_command_has_a_transcript() {
    let rows = all_commands();
    let mut told = BTreeSet::new();
    for source in files(&[".txt"]).iter().filter(|file| file.path.starts_with("tests/transcripts/"))
    {
        for line in source.text.lines().filter_map(|line| line.strip_prefix("> ")) {
            let mut words = line.split_ascii_whitespace().map(str::to_ascii_lowercase);
            let Some(name) = words.next() else { continue };
            if let Some(sub) = words.next() {
                told.insert(format!("{name}|{sub}"));
            }
            told.insert(name);
        }
    }
    let allowed: BTreeSet<String> = WITHOUT_TRANSCRIPT.iter().map(|n| (*n).to_owned()).collect();
    let missing: BTreeSet<String> = rows.difference(&told).cloned().collect();
    let new: Vec<_> = missing.difference(&allowed).cloned().collect();
    none(&new, "commands without a transcript");
    let done: Vec<_> = allowed.difference(&missing).cloned().collect();
    none(&done, "they have a transcript now (or no row), take them off WITHOUT_TRANSCRIPT");
}

/// The targets of a document's links to files and headings of this project.
pub(crate) fn links(text: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let mut in_code = false;
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            in_code = !in_code;
        }
        if in_code {
            continue;
        }
        for (at, _) in line.match_indices("](") {
            let rest = &line[at + 2..];
            let target = &rest[..rest.find(')').unwrap_or(rest.len())];
            if !target.contains("://") {
                found.push(target);
            }
        }
    }
    found
}

/// Returns the anchor of a heading, as the usual viewers make it.
fn anchor(heading: &str) -> String {
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

#[test]
fn links_in_documents_lead_somewhere() {
    let mut broken = Vec::new();
    for document in files(&[".md"]) {
        if document.path.starts_with("server/lua/") {
            continue;
        }
        for link in links(&document.text) {
            let (path, heading) = link.split_once('#').unwrap_or((link, ""));
            let path = match path {
                "" => root().join(&document.path),
                path => root().join(&document.path).parent().unwrap().join(path),
            };
            let text = fs::read_to_string(&path).unwrap_or_default();
            let has_heading = || {
                let headings = text.lines().filter_map(|line| line.strip_prefix('#'));
                headings
                    .map(|line| line.trim_start_matches('#').trim())
                    .any(|l| anchor(l) == heading)
            };
            if !path.exists() || !(heading.is_empty() || has_heading()) {
                broken.push(format!("{}: {link}", document.path));
            }
        }
    }
    none(&broken, "These links lead nowhere");
}
