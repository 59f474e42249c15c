//! Chooses the ports that a client of Sentinel is told. It uses them the way it has connected here:
//! with TLS or without.

use holdfast_config::Settings;
use holdfast_raft::types::{Member, NodeId};

use crate::member::slots::host_and_port;
use crate::node::Node;
use crate::node::sentinel::Ports;
use crate::session::Client;

/// Where a client has connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entrance {
    /// `port`, or the Unix socket.
    Plain,
    TlsPort,
    SentinelPort,
}

impl Entrance {
    pub(super) fn of(node: &Node, client: &Client) -> Self {
        match client.local_port() {
            Some(port) if port == node.settings.sentinel_port() => Self::SentinelPort,
            Some(port) if port == node.settings.tls_port() => Self::TlsPort,
            _ => Self::Plain,
        }
    }

    /// The TLS port among `ports`, if the client uses TLS and there is one.
    pub(super) fn tls_port(self, settings: &Settings, ports: Ports) -> Option<u16> {
        let uses_tls = self != Self::Plain && settings.tls_port() != 0;
        Some(ports.tls).filter(|port| uses_tls && *port != 0)
    }

    /// Where the client reaches the data on a member.
    pub(super) fn server<'a>(self, node: &Node, id: NodeId, member: &'a Member) -> (&'a str, u16) {
        let (host, port) = host_and_port(&member.client_addr);
        (host, self.tls_port(&node.settings, ports_of(node, id)).unwrap_or(port))
    }

    /// Where the client reaches a member as a Sentinel.
    pub(super) fn sentinel<'a>(
        self,
        node: &Node,
        id: NodeId,
        member: &'a Member,
    ) -> (&'a str, u16) {
        let (host, port) = self.server(node, id, member);
        match ports_of(node, id).sentinel {
            own @ 1.. if self == Self::SentinelPort => (host, own),
            _ => (host, port),
        }
    }
}

fn ports_of(node: &Node, id: NodeId) -> Ports {
    if node.mode().member_id() == Some(id) {
        Ports::of(&node.settings)
    } else {
        node.sentinel.ports(id)
    }
}
