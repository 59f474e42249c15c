//! The events that clients of Sentinel subscribe to, and which of them follow from a change of the members.
//!
//! Most libraries listen for `+switch-master`. node-redis listens only for the others, and then asks for the master.

use std::collections::BTreeMap;

use holdfast_cluster::membership::status::Status;
use holdfast_raft::types::{Member, NodeId};

use super::entrance::Entrance;
use crate::node::Node;

pub(super) const SWITCH_MASTER: &str = "+switch-master";
/// Tells of a new replica, as which the former master counts.
pub(super) const NEW_REPLICA: &str = "+slave";

/// A member with its addresses.
pub(super) type Named = (NodeId, Member);

/// As what an event names a member. Each is both a server and a Sentinel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Master,
    Replica,
    Sentinel,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) channel: &'static str,
    pub(super) role: Role,
    pub(super) id: NodeId,
}

/// What the flags in the replies of SENTINEL say.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Health {
    /// Whether each member is lost.
    lost: BTreeMap<NodeId, bool>,
    master: NodeId,
    /// Whether the master is lost, and has no successor.
    is_master_down: bool,
}

impl Health {
    pub(super) fn of(status: &Status, master: NodeId) -> Self {
        let lost: BTreeMap<_, _> =
            status.members.iter().map(|member| (member.id, member.is_lost)).collect();
        let is_master_down = !status.quorum && lost.get(&master) == Some(&true);
        Self { lost, master, is_master_down }
    }

    /// The events that lead from `before` to this.
    pub(super) fn events_since(&self, before: &Self) -> Vec<Event> {
        let mut events = Vec::new();
        for (&id, &is_lost) in &self.lost {
            let server = if id == self.master { Role::Master } else { Role::Replica };
            let channels = match (before.lost.get(&id), is_lost) {
                (None, _) => [NEW_REPLICA, "+sentinel"],
                (Some(false), true) => ["+sdown"; 2],
                (Some(true), false) => ["-sdown"; 2],
                _ => continue,
            };
            let each = channels.into_iter().zip([server, Role::Sentinel]);
            events.extend(each.map(|(channel, role)| Event { channel, role, id }));
        }
        // After a failover, Sentinel says no more about the former master as a master.
        if self.is_master_down != before.is_master_down && self.master == before.master {
            let channel = if self.is_master_down { "+odown" } else { "-odown" };
            events.push(Event { channel, role: Role::Master, id: self.master });
        }
        events
    }
}

/// Publishes an event about a member, in Sentinel's form.
pub(super) fn publish(
    node: &Node,
    channel: &str,
    role: Role,
    (id, member): &Named,
    master: &Named,
) {
    publish_each(node, channel, |entrance, name| {
        let (master_host, master_port) = entrance.server(node, master.0, &master.1);
        let service = format!("{name} {master_host} {master_port}");
        match role {
            Role::Master => format!("master {service}"),
            Role::Replica => {
                let (host, port) = entrance.server(node, *id, member);
                format!("slave {host}:{port} {host} {port} @ {service}")
            }
            Role::Sentinel => {
                let (host, port) = entrance.sentinel(node, *id, member);
                format!("sentinel {id:040x} {host} {port} @ {service}")
            }
        }
    });
}

/// Publishes that `new` has replaced `old`, and that this one follows it now.
pub(super) fn publish_switch(node: &Node, old: &Named, new: &Named) {
    publish_each(node, SWITCH_MASTER, |entrance, name| {
        let (old_host, old_port) = entrance.server(node, old.0, &old.1);
        let (host, port) = entrance.server(node, new.0, &new.1);
        format!("{name} {old_host} {old_port} {host} {port}")
    });
    publish(node, NEW_REPLICA, Role::Replica, old, new);
}

/// Each subscriber gets the ports that suit it. `text` also gets the name of the service.
fn publish_each(node: &Node, channel: &str, text: impl Fn(Entrance, &str) -> String) {
    let name = String::from_utf8_lossy(&node.settings.sentinel_master_name()).into_owned();
    node.pubsub.publish_each(channel.as_bytes(), |client_id| {
        let client = node.clients.get(client_id);
        let entrance = client.map_or(Entrance::Plain, |client| Entrance::of(node, &client));
        text(entrance, &name).into_bytes()
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members 1, 2 and so on.
    fn health(lost: &[bool], master: NodeId, is_master_down: bool) -> Health {
        Health { lost: (1..).zip(lost.iter().copied()).collect(), master, is_master_down }
    }

    #[test]
    fn each_change_of_the_flags_has_its_events() {
        let well = health(&[false, false], 1, false);
        let down = health(&[true, false], 1, true);
        for (before, after, expected) in [
            (&well, &well, ""),
            (&well, &down, "+sdown Master 1, +sdown Sentinel 1, +odown Master 1"),
            (&down, &well, "-sdown Master 1, -sdown Sentinel 1, -odown Master 1"),
            (&down, &health(&[true, false], 2, false), ""),
            (&well, &health(&[true, false], 2, false), "+sdown Replica 1, +sdown Sentinel 1"),
            (&well, &health(&[false; 3], 1, false), "+slave Replica 3, +sentinel Sentinel 3"),
        ] {
            let show = |Event { channel, role, id }| format!("{channel} {role:?} {id}");
            let events: Vec<_> = after.events_since(before).into_iter().map(show).collect();
            assert_eq!(events.join(", "), expected);
        }
    }
}
