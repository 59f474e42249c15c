//! What a member tells a newcomer about its configuration. [`admission`](super::admission) judges it.
//!
//! It travels as JSON, to which a later release only adds. Whatever a member leaves out is not compared.
//! Invariant: secrets travel only as digests under `raft-secret`, because the request can be replayed.

use std::collections::BTreeMap;

use holdfast_config::directive::Directive;
use holdfast_config::settings::path;
use holdfast_config::table::rows;
use holdfast_raft::transport::handshake::Secret;
use serde_json::{Value, json};

use crate::node::Node;

/// Members may each have their own value of these, so only a value that all of them share is demanded.
pub(super) const IF_UNANIMOUS: [&str; 6] = [
    "admin-token",
    "metrics-token",
    "admin-tls-only",
    "tls-auth-clients",
    "backup-endpoint",
    "backup-region",
];
/// Stands for the content of that file.
pub(super) const BACKUP_KEY: &str = "backup-key-file";
/// Precedes the name of a user.
pub(super) const USER: &str = "user ";
/// Keeps the answer within what a newcomer reads. The users are the only lines that can be many.
const LINES_MAX: usize = 500;

/// Values or their digests, by the name of their directive.
pub(super) type Lines = BTreeMap<String, String>;

/// The configuration of one member.
#[derive(Debug, Clone)]
pub(crate) struct Terms {
    /// The lines that the log does not override.
    pub(super) lines: Lines,
    /// `None` with several groups, whose nodes may have different sizes.
    pub(super) maxmemory: Option<u64>,
    pub(super) used_memory: u64,
    /// How many members the autopilot must keep.
    pub(super) nodes: u64,
    pub(super) certificate_names: Vec<String>,
    /// The `run_id` of each node with which this one has founded the cluster.
    pub(super) founders: Vec<String>,
}

impl Terms {
    /// `None` unless this node is a member.
    pub(crate) fn of(node: &Node) -> Option<Self> {
        let raft = node.mode().member()?;
        let secret = raft.peers().secret();
        // Without a secret, anybody can ask.
        let lines = if secret.is_empty() { Lines::new() } else { lines(node, secret) };
        let is_compared = node.replica.engine.keyspace().group_rules().members_share_maxmemory;
        Some(Self {
            lines: lines.into_iter().take(LINES_MAX).collect(),
            maxmemory: is_compared.then(|| node.settings.maxmemory()),
            used_memory: holdfast_alloc::counted_memory(),
            nodes: node.settings.raft_expect().min(raft.monitor.status().members.len()) as u64,
            certificate_names: node.tls.current().map(|tls| tls.names.clone()).unwrap_or_default(),
            founders: node.agreement.founders(),
        })
    }

    /// Returns one line of text.
    pub(crate) fn encode(&self) -> String {
        let fields = json!({
            "certificate_names": self.certificate_names,
            "founders": self.founders,
            "lines": self.lines,
            "maxmemory": self.maxmemory,
            "nodes": self.nodes,
            "used_memory": self.used_memory,
        });
        fields.to_string()
    }

    pub(super) fn decode(text: &str) -> Option<Self> {
        let fields: Value = serde_json::from_str(text).ok()?;
        let list = |name: &str| serde_json::from_value(fields[name].clone()).unwrap_or_default();
        Some(Self {
            lines: serde_json::from_value(fields["lines"].clone()).unwrap_or_default(),
            maxmemory: fields["maxmemory"].as_u64(),
            used_memory: fields["used_memory"].as_u64().unwrap_or(0),
            nodes: fields["nodes"].as_u64().unwrap_or(0),
            certificate_names: list("certificate_names"),
            founders: list("founders"),
        })
    }
}

/// Whether only a digest of the value travels. A URL can hold credentials.
pub(super) fn is_hidden(row: &Directive) -> bool {
    row.sensitive || ["backup-url", "backup-endpoint"].contains(&row.name)
}

/// This node's lines that count for the whole cluster, or for any client behind a load balancer.
pub(super) fn lines(node: &Node, secret: &Secret) -> Lines {
    let digest = |value: &[u8]| format!("{:016x}", secret.derive(&[b"terms ", value].concat()));
    let mut lines = Lines::new();
    for row in rows().iter().filter(|row| row.must_agree() || IF_UNANIMOUS.contains(&row.name)) {
        if row.is_named(b"maxmemory")
            || row.is_reset_on_members
            || node.agreement.is_logged(row.name)
        {
            continue;
        }
        let value = row.comparable(node.config.get(row.name).as_deref());
        let text = if is_hidden(row) { digest(&value) } else { value.escape_ascii().to_string() };
        lines.insert(row.name.to_owned(), text);
    }
    let key_file = node.settings.backup_key_file();
    if !node.settings.backup_url().is_empty() {
        let key = if key_file.is_empty() { Ok(Vec::new()) } else { std::fs::read(path(&key_file)) };
        if let Ok(key) = key {
            let key = key.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&key).trim_ascii();
            lines.insert(BACKUP_KEY.to_owned(), digest(key));
        }
    }
    for user in node.acl.all().iter().filter(|user| !node.agreement.is_user_logged(user.name())) {
        lines.insert(format!("{USER}{}", user.name().escape_ascii()), digest(&user.line()));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_frozen_and_may_grow() {
        const TEXT: &str = r#"{"certificate_names":["lb"],"founders":["f"],"lines":{"a":"b"},"maxmemory":9,"nodes":3,"used_memory":7}"#;
        let later = TEXT.replacen('{', r#"{"later":[],"#, 1);
        assert_eq!(Terms::decode(&later).map(|terms| terms.encode()).as_deref(), Some(TEXT));
    }
}
