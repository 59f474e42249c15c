//! The checklist of `docs/operating/production.md`: what is unsafe or cannot work, for `--check` and the start.
//!
//! Nothing here stops a start, because a proxy or a private network can make any of it right.

mod addresses;
mod data;
mod machine;
mod security;

use std::sync::Arc;

use holdfast_config::Config;

use crate::acl::Users;
use crate::node::Node;
use addresses::Peers;
use machine::Machine;

/// Logs the warnings. Call it once, after the data is loaded.
pub fn log_all(node: &Node) {
    log(of_settings(&node.config, &node.acl));
    node.config.on_change(&["maxmemory"], |settings| {
        log(Machine::this().memory_warning(settings.maxmemory()));
        Ok(())
    });
    if node.settings.raft() {
        let settings = Arc::clone(&node.settings);
        // The start must not wait for a name server.
        std::thread::spawn(move || {
            let peers = Peers::resolve(&settings);
            log(peers.contradictions(&settings));
            if !peers.are_all_elsewhere() {
                log(addresses::foreign_announce(&settings));
            }
        });
    }
}

/// The warnings of `--check`: those of a start, and what a start finds out by trying.
#[must_use]
pub fn of_check(config: &Config, users: &Users) -> Vec<String> {
    let settings = config.settings();
    let mut found = addresses::of_listeners(settings);
    if settings.raft() {
        let peers = Peers::resolve(settings);
        found.extend(peers.contradictions(settings));
        found.extend(addresses::foreign_announce(settings));
        found.extend(peers.unresolved());
    }
    found.extend(of_settings(config, users));
    found.extend(crate::process::descriptors::shortage(settings));
    found
}

fn of_settings(config: &Config, users: &Users) -> Vec<String> {
    let mut found = security::warnings(config, users);
    found.extend(data::warnings(config));
    found.extend(Machine::this().warnings(config.settings()));
    found
}

fn log(warnings: impl IntoIterator<Item = String>) {
    for text in warnings {
        tracing::warn!("WARNING {text}");
    }
}
