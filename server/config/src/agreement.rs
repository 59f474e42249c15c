//! The directives on which the members of a cluster must agree, and the value that holds while they do not.

use std::collections::BTreeSet;

use super::directive::{Directive, Kind};
use super::load::default_of;
use super::table::{find, rows};

/// Each node sets these for itself, but the cluster would behave differently after a failover, or behind a load balancer.
const OF_EACH_NODE: [&str; 7] = [
    "maxmemory",
    "maxmemory-policy",
    "evictable-keys-policy",
    "backup-url",
    "sentinel-master-name",
    "raft-client-mode",
    "raft-outage",
];

/// The leader applies its own values of these to the clients of all nodes, or the most cautious ones of any member.
/// A value that only the client's node had would change nothing for that client.
const SPREAD: [&str; 10] = [
    "maxmemory",
    "maxmemory-policy",
    "evictable-keys-policy",
    "maxmemory-samples",
    "maxmemory-eviction-tenacity",
    "lfu-log-factor",
    "lfu-decay-time",
    "active-expire-effort",
    "busy-reply-threshold",
    "busy-reply-scope",
];

impl Directive {
    /// Whether CONFIG SET changes it on every running member, although each starts with its own value.
    #[must_use]
    pub fn is_spread(&self) -> bool {
        SPREAD.contains(&self.name)
    }

    /// Whether members compare it. `requirepass` is compared as a part of the users, and the floor of tokens
    /// counts only when it is raised.
    #[must_use]
    pub fn must_agree(&self) -> bool {
        self.shared && !self.hidden && !["requirepass", "lock-token-floor"].contains(&self.name)
            || OF_EACH_NODE.contains(&self.name)
    }

    /// Whether a cluster takes it from the configuration of its founder, and later only from CONFIG SET.
    #[must_use]
    pub fn is_set_at_founding(&self) -> bool {
        self.is_reset_on_members && !self.hidden
    }

    /// A printed value in the form that is compared: the order of a list does not count.
    #[must_use]
    pub fn comparable(&self, value: Option<&[u8]>) -> Vec<u8> {
        match (value, self.kind) {
            (None, _) => self.print(&default_of(self)),
            (Some(list), Kind::Patterns | Kind::Prefixes) => {
                Vec::from_iter(words(list)).join(&b' ')
            }
            (Some(value), _) => value.to_vec(),
        }
    }
}

/// The directive with this name.
#[must_use]
pub fn directive(name: &[u8]) -> Option<&'static Directive> {
    find(name).map(|index| rows()[index])
}

fn words(list: &[u8]) -> BTreeSet<&[u8]> {
    list.split(|byte| *byte == b' ').collect()
}

/// The value that destroys nothing which any of these values would keep. `None` if the directive destroys nothing,
/// or if there is no such value.
#[must_use]
pub fn safest(name: &str, values: &[&[u8]]) -> Option<Vec<u8>> {
    match name {
        "evictable-keys" => {
            let lists = values.iter().filter(|list| !list.is_empty()).map(|list| words(list));
            let limiting = lists.filter(|patterns| !patterns.contains(&b"*"[..]));
            match limiting.reduce(|common, patterns| &common & &patterns) {
                Some(common) if common.is_empty() => None,
                common => Some(Vec::from_iter(common.unwrap_or_default()).join(&b' ')),
            }
        }
        "backup-retention" | "raft-replace-after" | "raft-replicas" | "raft-split-size" => {
            // 0 stands for never, and of two numbers the longer one is the greater.
            let greatest = values.iter().max_by_key(|text| (**text == b"0", text.len(), **text));
            greatest.map(|text| text.to_vec())
        }
        // Members that prefer different zones would hand the leadership back and forth.
        "raft-preferred-zone" => Some(Vec::new()),
        "raft-lease-reads" | "rdb-skip-modules" => Some(b"no".to_vec()),
        _ => None,
    }
}
