//! HAProxy's file for a cluster. A machine's lines are copies of another machine's, so the operator's edits stay.

use std::io::Write;
use std::path::Path;

use holdfast_config::HostPort;
use holdfast_config::special::reason_of;
use holdfast_os::files;

use super::kept::read;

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
pub(super) fn update(out: &Path, added: &[String]) -> Result<(), String> {
    let path = out.join(PROXY);
    let text = extended(&read(&path)?, added)
        .ok_or_else(|| format!("{} has no server lines to copy", path.display()))?;
    let write = || {
        let mode = path.metadata()?.permissions();
        files::replace(&path, |file| file.write_all(text.as_bytes()))?;
        std::fs::set_permissions(&path, mode)
    };
    write().map_err(|error| format!("{} cannot be written: {}", path.display(), reason_of(&error)))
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

fn host_of(peer: &str) -> &str {
    HostPort::split_or_host(peer).bare_host()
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
