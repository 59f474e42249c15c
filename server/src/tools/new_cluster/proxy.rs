//! HAProxy's file for a cluster. A machine's lines are copies of another machine's, so the operator's edits stay.

use std::path::Path;

use super::kept::{read, rewrite, shell_word};
use super::template::host_of;

pub(super) const PROXY: &str = "haproxy.cfg";
const PACKAGED: &str = include_str!("../../../packaging/haproxy/haproxy.cfg");
/// The name of a machine's second entry ends with this.
const AT_START: &str = "-at-start";

/// The packaged file, with these entries of `raft-peers` in place of its examples.
pub(super) fn for_peers(peers: &[String]) -> String {
    let model = model(PACKAGED).expect("Invariant: the packaged file has servers");
    let replace = |line: &str| match machine_of(line) {
        Some(_) => copies(line, model, peers),
        None => format!("{line}\n"),
    };
    PACKAGED.lines().map(replace).collect()
}

/// Puts these entries of `raft-peers` into the file in `out`.
pub(super) fn add(out: &Path, added: &[String]) -> Result<(), String> {
    let path = out.join(PROXY);
    let text = extended(&read(&path)?, added)
        .ok_or_else(|| format!("{} has no server lines to copy", path.display()))?;
    rewrite(&path, &text)
}

/// Takes these machines out of the file in `out`.
pub(super) fn remove(out: &Path, hosts: &[String]) -> Result<(), String> {
    let path = out.join(PROXY);
    rewrite(&path, &reduced(&read(&path)?, hosts))
}

/// The step that brings the changed file to the proxies.
pub(super) fn reload_step(out: &Path) -> String {
    format!(
        "Copy {}/{PROXY}, which is now up to date, to your proxies, and reload HAProxy.\n   \
         Stop that machine's queue workers first: its clients reconnect once, and a job on its way can be lost",
        shell_word(out)
    )
}

/// Only sections that have a machine's second entry are changed. Others belong to other services.
fn reduced(text: &str, hosts: &[String]) -> String {
    let lines: Vec<&str> = text.lines().collect();
    let begins_section = |line: &str| line.starts_with(|first: char| first.is_ascii_alphabetic());
    let sections = lines.chunk_by(|_, next| !begins_section(next) || entry_of(next).is_some());
    let kept = sections.flat_map(|section| {
        let is_ours = section.iter().any(|line| model(line).is_some());
        let is_removed =
            |machine: &str| hosts.iter().any(|host| host.eq_ignore_ascii_case(machine));
        section.iter().filter(move |line| !(is_ours && machine_of(line).is_some_and(is_removed)))
    });
    kept.flat_map(|line| [*line, "\n"]).collect()
}

fn extended(text: &str, added: &[String]) -> Option<String> {
    let model = model(text)?;
    let mut added = added.to_vec();
    added.retain(|peer| !text.lines().any(|line| machine_of(line) == Some(host_of(peer))));
    Some(text.lines().map(|line| format!("{line}\n{}", copies(line, model, &added))).collect())
}

/// The last machine that has both entries. Other servers belong to other services.
fn model(text: &str) -> Option<&str> {
    text.lines().rev().find_map(|line| entry_of(line)?.strip_suffix(AT_START))
}

fn entry_of(line: &str) -> Option<&str> {
    let mut words = line.split_whitespace();
    if matches!(words.next()?, "server" | "use-server") { words.next() } else { None }
}

fn machine_of(line: &str) -> Option<&str> {
    entry_of(line).map(|entry| entry.strip_suffix(AT_START).unwrap_or(entry))
}

/// One line for each peer, if `line` is one of the model's.
fn copies(line: &str, model: &str, peers: &[String]) -> String {
    if machine_of(line) != Some(model) {
        return String::new();
    }
    let copy = |peer: &String| {
        let host = host_of(peer);
        let has_address = line.trim_start().starts_with("server");
        let words = line.split_whitespace().enumerate().map(|(nth, word)| match nth {
            1 => word.replacen(model, host, 1),
            2 if has_address => peer.clone(),
            _ if word.ends_with(')') => word.replace(&format!("/{model}"), &format!("/{host}")),
            _ => word.to_owned(),
        });
        format!("    {}\n", words.collect::<Vec<_>>().join(" "))
    };
    peers.iter().map(copy).collect()
}
