//! Members whose address has changed, and nodes that are no longer members.
//!
//! A member that is started with another address tells the leader, which proposes a change of the
//! members. The log and the identity stay, so it goes on as the same node.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use holdfast_raft::peers::identity::Identity;
use holdfast_raft::runtime::notices::warn;
use holdfast_raft::transport::frame::{Connection, open_socket};
use holdfast_raft::transport::handshake::{Hello, Purpose};
use holdfast_raft::transport::message::{self as msg, expect};
use holdfast_raft::types::{Member, NodeId};
use holdfast_raft::wire;
use openraft::async_runtime::watch::WatchReceiver;

use crate::replica::node::RaftNode;

/// Delay before a member announces its new address again.
const ANNOUNCE_RETRY: Duration = Duration::from_millis(500);
/// Limit on the leader's answer, which comes once a majority has agreed.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The address's host, if it is an IP address and not a name.
fn ip_of(addr: &str) -> Option<IpAddr> {
    addr.rsplit_once(':')?.0.trim_matches(['[', ']']).parse().ok()
}

/// Whether only this machine can be reached at `host:port`.
#[must_use]
pub fn is_loopback(addr: &str) -> bool {
    ip_of(addr).is_some_and(|ip| ip.is_loopback()) || addr.starts_with("localhost:")
}

impl RaftNode {
    /// Whether a node is not a member of this cluster. Only a leader with a majority returns
    /// `true`, because a member that lags may not know a new member yet.
    pub(crate) fn has_removed(&self, id: NodeId) -> bool {
        let Some(running) = self.running().filter(|_| self.leads() && self.has_quorum()) else {
            return false;
        };
        let metrics = running.raft.metrics();
        let seen = metrics.borrow_watched();
        seen.membership_config.membership().get_node(&id).is_none()
    }

    /// Warns if a member does not answer at its known address, but connects from another one.
    pub(crate) fn look_at_address(&self, id: NodeId, ip: IpAddr) {
        let status = self.status();
        let Some(other) = status.members.iter().find(|other| other.id == id && other.is_lost)
        else {
            return;
        };
        let known = &other.member.raft_addr;
        // A relay connects in the name of another node.
        let is_relay = status.members.iter().any(|of| ip_of(&of.member.raft_addr) == Some(ip));
        if ip_of(known).is_some() && !is_relay {
            warn(format!(
                "node {id} connects from {ip}, but the members look for it at {known} and do not \
                 reach it: {}",
                advice(id)
            ));
        }
    }

    /// The addresses at which this node is now.
    pub(crate) fn member_now(&self, identity: &Identity) -> Member {
        // Without raft-announce this is the address by which the others have reached it so far.
        self.member_at(&identity.raft_addr)
    }

    /// Tells the leader this node's new addresses, again and again until it has recorded them. From
    /// then on all members and clients find the node there.
    pub(crate) async fn announce(self: Arc<Self>, mut identity: Identity) {
        let member = self.member_now(&identity);
        tracing::warn!(
            "the other members look for this node at {}, and its address is {} now: it tells them",
            identity.raft_addr,
            member.raft_addr
        );
        loop {
            let Err(why) = self.announce_once(&identity, &member).await else { break };
            warn(format!(
                "the members do not know this node's new address {} yet: {why}. If none of them can be \
                 reached, run RAFT.NODE UPDATE {} {} {} on the leader",
                member.raft_addr, identity.id, member.client_addr, member.raft_addr
            ));
            tokio::time::sleep(ANNOUNCE_RETRY).await;
        }
        identity.raft_addr = member.raft_addr;
        identity.client_addr = member.client_addr;
        match identity.save(&self.options().dir) {
            Ok(()) => tracing::info!("all members know this node's new address"),
            // The next start announces the same address once more, which changes nothing.
            Err(error) => tracing::warn!("this node's new address could not be saved: {error}"),
        }
    }

    async fn announce_once(&self, identity: &Identity, member: &Member) -> Result<(), String> {
        if self.leads() {
            return self.update(identity.id, member.clone()).await;
        }
        let mut why = "this node knows no other member".to_owned();
        for other in self.status().members.iter().filter(|other| other.id != identity.id) {
            match self.announce_to(&other.member.raft_addr, identity, member).await {
                Ok(()) => return Ok(()),
                Err(error) => why = format!("{}: {error}", other.member.raft_addr),
            }
        }
        Err(why)
    }

    async fn announce_to(&self, addr: &str, from: &Identity, member: &Member) -> io::Result<()> {
        let (cluster, id) = (from.cluster, from.id);
        let versions = self.versions();
        let hello = Hello { purpose: Purpose::Join, cluster, group: 0, from: id, to: 0, versions };
        let encryption = &self.options().encryption;
        let (socket, version) = open_socket(addr, &hello, self.secret(), encryption).await?;
        let mut connection = Connection::new(socket, version);
        let asked = connection.ask(msg::MOVED, |out| {
            wire::put_u64(out, id);
            wire::put_bytes(out, member.raft_addr.as_bytes());
            wire::put_bytes(out, member.client_addr.as_bytes());
            wire::put_u64(out, self.surroundings.wall_ms() as u64);
        });
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, asked).await;
        let answer = answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        expect(answer, msg::PROMOTED).map(drop)
    }
}

fn advice(id: NodeId) -> String {
    format!(
        "if it has moved, restart it with its new address (raft-announce, raft-port), or run \
         RAFT.NODE UPDATE {id}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_in_numbers_are_compared() {
        assert_eq!(ip_of("10.0.0.1:16379"), Some(IpAddr::from([10, 0, 0, 1])));
        assert_eq!(ip_of("[::1]:16379"), "::1".parse().ok());
        assert_eq!(ip_of("db-1.example:16379"), None);
    }
}
