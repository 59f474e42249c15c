//! Keeps a new node outside while its configuration would harm the cluster.
//!
//! A machine is often replaced from a copy of its files that is as old as the cluster. As a member it
//! would lower the limit on memory for all, accept revoked secrets, or stop the backup whenever it leads.

use std::collections::BTreeSet;
use std::net::IpAddr;

use holdfast_cluster::marks;
use holdfast_config::HostPort;
use holdfast_config::agreement::directive;
use holdfast_tls::uncovered_names;

use super::terms::{self, BACKUP_KEY, IF_UNANIMOUS, Lines, Terms, USER};
use crate::node::Node;
use crate::node::mode::Mode;

/// What a node has answered, beside its card.
#[derive(Debug, Clone)]
pub(super) struct Contact {
    pub(super) addr: String,
    pub(super) run_id: String,
    /// `None` if it is no member.
    pub(super) terms: Option<Terms>,
}

/// Whether this node may found or join a cluster with these nodes. The error names the lines to correct.
pub(super) fn check(node: &Node, contacts: &[Contact]) -> Result<(), String> {
    let Mode::Unformed(raft) = node.mode() else {
        return Ok(());
    };
    let members = other_members(node, contacts);
    // Founders and members that heal have current files, and without raft-peers an operator has asked for this.
    let may_be_outdated = !node.settings.raft_peers().is_empty()
        && !marks::is_returning(&node.settings.raft_dir())
        && !members.iter().any(|member| member.founders.contains(&node.run_id));
    let mut faults = Vec::from_iter(foreign_announce(node, contacts));
    if may_be_outdated {
        let secrets = raft.peers().secret().each();
        let own: Vec<_> = secrets.map(|secret| terms::lines(node, secret)).collect();
        faults.extend(differing_lines(&own, &members));
        faults.extend(short_peers(node, &members));
        faults.extend(missing_names(node, contacts));
    }
    let maxmemory = node.settings.maxmemory();
    if may_be_outdated || members.iter().any(|member| member.used_memory > maxmemory) {
        faults.extend(lower_limit(maxmemory, &members));
    }
    if node.is_full() && node.settings.raft_groups() == 1 && members.is_empty() {
        faults.push(format!(
            "its data does not fit into 'maxmemory {}', so raise that on all nodes",
            size(maxmemory)
        ));
    }
    if faults.is_empty() {
        return Ok(());
    }
    let place = node.config.path().map_or("its options".into(), |path| path.to_string_lossy());
    Err(format!("{}. Correct {place}, and restart this node", faults.join("; ")))
}

fn other_members<'a>(node: &Node, contacts: &'a [Contact]) -> Vec<&'a Terms> {
    let others = contacts.iter().filter(|contact| contact.run_id != node.run_id);
    others.filter_map(|contact| contact.terms.as_ref()).collect()
}

/// With another machine's address, this node would replace that member as soon as it is silent.
fn foreign_announce(node: &Node, contacts: &[Contact]) -> Option<String> {
    let host = String::from_utf8_lossy(&node.settings.raft_announce()).into_owned();
    let announced = format!("{host}:{}", node.settings.client_port());
    let peers = node.settings.raft_peers();
    let entry = peers.iter().find(|entry| entry.eq_ignore_ascii_case(&announced))?;
    let is_foreign = match contacts.iter().find(|contact| contact.addr == *entry) {
        Some(contact) => contact.run_id != node.run_id,
        None => contacts.iter().any(|own| own.run_id == node.run_id && peers.contains(&own.addr)),
    };
    is_foreign.then(|| format!("'raft-announce {host}' names another machine"))
}

/// The leader enforces the lowest limit of any member.
fn lower_limit(own: u64, members: &[&Terms]) -> Option<String> {
    let limits = members.iter().filter_map(|member| member.maxmemory);
    let lowest = limits.min_by_key(|limit| (*limit == 0, *limit))?;
    (own != 0 && (lowest == 0 || own < lowest)).then(|| {
        format!(
            "'maxmemory {}' would lower the limit of the whole cluster, which has 'maxmemory {}'",
            size(own),
            size(lowest)
        )
    })
}

fn size(bytes: u64) -> String {
    match bytes.trailing_zeros() {
        20..30 => format!("{}mb", bytes >> 20),
        30..64 => format!("{}gb", bytes >> 30),
        _ => bytes.to_string(),
    }
}

/// `own` has this node's lines under each of its secrets. A value passes if one member has it, so that a
/// node can join in the middle of a rolling change.
fn differing_lines(own: &[Lines], members: &[&Terms]) -> Vec<String> {
    let names = members.iter().take(1).flat_map(|member| member.lines.keys());
    let differing = names.filter_map(|name| {
        let theirs = members.iter().map(|member| member.lines.get(name));
        let theirs = theirs.collect::<Option<BTreeSet<_>>>()?;
        let ours: Vec<_> = own.iter().filter_map(|lines| lines.get(name)).collect();
        if ours.iter().any(|value| theirs.contains(value))
            || theirs.len() > 1 && IF_UNANIMOUS.contains(&name.as_str())
        {
            return None;
        }
        match name.strip_prefix(USER) {
            Some("default") => {
                Some("'requirepass' or the user 'default' differs from the members'".into())
            }
            Some(user) => Some(format!("the members' user '{user}' is missing or differs")),
            // A line that only a later release compares is not among ours.
            None => Some(describe(name, ours.first()?, theirs.first()?)),
        }
    });
    differing.collect()
}

fn describe(name: &str, ours: &str, theirs: &str) -> String {
    let line = |value: &str| format!("'{name} {}'", if value.is_empty() { "\"\"" } else { value });
    if name == BACKUP_KEY {
        format!("the key in '{name}' differs from the members'")
    } else if directive(name.as_bytes()).is_none_or(terms::is_hidden) {
        format!("'{name}' differs from the members'")
    } else {
        format!("it has {}, and the members have {}", line(ours), line(theirs))
    }
}

/// While this node led, its autopilot would let the cluster shrink to the length of its list.
fn short_peers(node: &Node, members: &[&Terms]) -> Option<String> {
    let nodes = members.iter().map(|member| member.nodes).min()?;
    let own = node.settings.raft_expect() as u64;
    (own < nodes)
        .then(|| format!("'raft-peers' stands for {own} nodes, and the cluster has {nodes}"))
}

/// Names what this node's certificate lacks and those of all other members have, such as a load balancer's name.
pub(super) fn missing_names(node: &Node, contacts: &[Contact]) -> Option<String> {
    let members = other_members(node, contacts);
    let first = &members.first()?.certificate_names;
    // In a single certificate, the names of the service cannot be told from those of machines.
    if members.iter().all(|member| member.certificate_names == *first) {
        return None;
    }
    let peers = node.settings.raft_peers();
    let is_machine = |name: &str| {
        let mut hosts =
            peers.iter().filter_map(|peer| HostPort::split(peer).map(HostPort::bare_host));
        name == "localhost"
            || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
            || hosts.any(|host| host.eq_ignore_ascii_case(name))
    };
    let mut missing = uncovered_names(first, &node.tls.current()?.names);
    missing.retain(|name| {
        !is_machine(name) && members.iter().all(|member| member.certificate_names.contains(name))
    });
    (!missing.is_empty()).then(|| {
        format!(
            "the certificate in 'tls-cert-file' lacks {}, which those of the other members have",
            missing.join(", ")
        )
    })
}
