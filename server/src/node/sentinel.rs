//! What this node tells clients of Redis Sentinel: which member is the master, and on which ports
//! the members listen.

use std::collections::BTreeMap;

use holdfast_config::Settings;
use holdfast_raft::types::NodeId;
use parking_lot::Mutex;

/// The ports of a member that the log does not contain. 0 stands for none, or unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Ports {
    /// Its `tls-port`.
    pub tls: u16,
    /// Its `sentinel-port`.
    pub sentinel: u16,
}

impl Ports {
    /// Those of this node.
    #[must_use]
    pub fn of(settings: &Settings) -> Self {
        Self { tls: settings.tls_port(), sentinel: settings.sentinel_port() }
    }
}

/// The state behind SENTINEL.
#[derive(Debug, Default)]
pub struct Sentinel {
    master: Mutex<Option<NodeId>>,
    ports: Mutex<BTreeMap<NodeId, Ports>>,
}

impl Sentinel {
    /// The member that is named as the master. It is the leader, or the one before it while that
    /// one finishes the writes of its clients.
    #[must_use]
    pub fn master(&self) -> Option<NodeId> {
        *self.master.lock()
    }

    /// Names another master.
    pub fn set_master(&self, id: NodeId) {
        *self.master.lock() = Some(id);
    }

    /// The ports that another member has told last.
    #[must_use]
    pub fn ports(&self, id: NodeId) -> Ports {
        self.ports.lock().get(&id).copied().unwrap_or_default()
    }

    /// Notes the ports of another member.
    pub fn set_ports(&self, id: NodeId, ports: Ports) {
        self.ports.lock().insert(id, ports);
    }
}

/// Whether the node answers SENTINEL.
#[must_use]
pub fn is_on(settings: &Settings) -> bool {
    settings.sentinel() || settings.sentinel_port() != 0
}
