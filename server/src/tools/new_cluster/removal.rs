//! `--remove-machine`: takes machines out of the kept folders and of HAProxy's file. It deletes no file.
//!
//! Invariant: a machine's own folder is set aside last, so that the command can be repeated after a failure.

use std::fs;
use std::path::{Path, PathBuf};

use holdfast_config::plan::{MACHINES_MIN, Removal};
use holdfast_config::special::reason_of;

use super::kept::{CONFIGURATION, configurations, rewrite};
use super::proxy;
use super::template::host_of;

/// Returns the next steps.
pub(super) fn remove(Removal { out, hosts }: &Removal) -> Result<String, String> {
    let mut folders = configurations(out)?;
    let leaving: Vec<_> =
        folders.extract_if(.., |host, _| hosts.contains(host)).map(|(host, _)| host).collect();
    // The folders of older machines may not know the newer ones.
    let mut peers: Vec<String> = Vec::new();
    for peer in folders.values().flat_map(|template| template.values("raft-peers")) {
        if !peers.iter().any(|known| known.eq_ignore_ascii_case(&peer)) {
            peers.push(peer);
        }
    }
    let names = |peer: &str, host: &str| host_of(peer).eq_ignore_ascii_case(host);
    let is_known = |host: &str| {
        leaving.iter().any(|other| other == host) || peers.iter().any(|peer| names(peer, host))
    };
    if let Some(unknown) = hosts.iter().find(|host| !is_known(host)) {
        let known: Vec<_> = peers.iter().map(|peer| host_of(peer)).collect();
        return Err(format!(
            "{} has no machine {unknown}, but {}",
            out.display(),
            known.join(", ")
        ));
    }
    peers.retain(|peer| !hosts.iter().any(|host| names(peer, host)));
    if peers.len() < MACHINES_MIN {
        return Err(format!(
            "fewer than {MACHINES_MIN} machines would survive no failure: first add the replacement with --add-machine"
        ));
    }
    let peers = peers.join(" ");
    let again = |why| format!("{why}. Correct that, and run the command again");
    for (host, template) in &folders {
        let text = template.with(&[("raft-peers", peers.clone())]);
        rewrite(&out.join(host).join(CONFIGURATION), &text).map_err(again)?;
    }
    let proxy_step = match proxy::remove(out, hosts) {
        Ok(()) => proxy::reload_step(out),
        Err(why) => format!("Take it out of your proxies yourself, because {why}"),
    };
    let mut told = format!("Took {} out of raft-peers in every folder.\n", hosts.join(", "));
    for host in hosts.iter().filter(|host| out.join(host).exists()) {
        let aside = set_aside(out, host).map_err(again)?;
        told += &format!("The folder of {host} is now {}.\n", aside.display());
    }
    Ok(format!(
        "{told}\n\
         1. Stop its server for good, with systemctl disable --now holdfast: if it starts, it joins again.\n   \
         If RAFT.STATUS still lists it, send RAFT.NODE REMOVE with its id.\n\
         2. {proxy_step}.\n\
         3. Append these lines to /etc/holdfast/{CONFIGURATION} on the other machines. They count from the next restart:\n\n    \
         raft-peers \"\"\n    \
         raft-peers {peers}"
    ))
}

/// Gives a folder a hidden name, so that neither a renewal nor a loop over all folders finds it.
fn set_aside(out: &Path, host: &str) -> Result<PathBuf, String> {
    let mut aside = out.join(format!(".removed-{host}"));
    while aside.exists() {
        aside.as_mut_os_string().push("~");
    }
    let folder = out.join(host);
    fs::rename(&folder, &aside).map_err(|error| {
        format!("{} cannot be renamed: {}", folder.display(), reason_of(&error))
    })?;
    Ok(aside)
}
