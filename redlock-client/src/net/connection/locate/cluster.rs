//! Chooses the member of a Raft cluster to talk to. Any will do, because followers forward
//! requests, but the leader saves a round trip.

use tokio::time::{Instant, sleep};

use crate::net::address::{
    Failure, HEAD_START, RaftState, Route, ServerId, all_but_stragglers, before, explain, on_any,
};
use crate::net::connection::handshake::greet;
use crate::net::connection::link::Link;
use crate::net::connection::settings::NodeConfig;
use crate::net::denial::{LinkError, refused};
use crate::net::protocol::{Reply, field};

/// A connection to a member, and what the member says about itself.
pub(crate) struct Member {
    link: Link,
    /// `host:port`, if another member leads.
    leader: Option<String>,
    lacks_quorum: bool,
    cluster: ServerId,
}

impl Member {
    async fn greet(config: &NodeConfig, route: &Route) -> Result<Self, LinkError> {
        let mut link = greet(route, config.tls.as_ref()).await?;
        let status = match link.ask(&[b"RAFT.STATUS"]).await? {
            Reply::List(fields) => fields,
            // A single server can be a cluster of its own. Redis does not say that it has no Raft,
            // and would otherwise pass for a cluster whose replicas lose no write.
            Reply::Error(text) if text.starts_with("ERR") && config.addresses.len() == 1 => {
                link.identity.state.get_or_insert(RaftState::Off);
                Vec::new()
            }
            Reply::Error(text) if text.starts_with("ERR") => {
                let why = format!("not a member of a Raft cluster: {text}");
                let remedy = "name independent servers without the setting `cluster`";
                return Err(LinkError::denial(&why, remedy));
            }
            Reply::Error(text) if !text.starts_with("NOPERM") => {
                return Err(refused("RAFT.STATUS", &text));
            }
            _ => Vec::new(),
        };
        let text = |name| match field(&status, name) {
            Some(Reply::Text(text)) => String::from_utf8_lossy(text).into_owned(),
            _ => String::new(),
        };
        link.identity.read_cluster(&text("cluster_id"));
        if link.identity.state == Some(RaftState::Off) {
            // A single server shares its locks with no other.
            link.identity.cluster = link.identity.server;
        }
        let is_unjoined =
            text("role") == "none" || link.identity.state == Some(RaftState::Unjoined);
        let cluster = match link.identity.cluster {
            Some(cluster) if !is_unjoined => cluster,
            None if status.is_empty() && link.identity.state.is_none() => {
                let why = "it does not say to which cluster it belongs, and two clusters would \
                           both grant a lock";
                return Err(LinkError::denial(why, "give the user +raft.status"));
            }
            None if link.identity.state == Some(RaftState::Off) => {
                let why = "it is a single server, and does not say which one";
                return Err(LinkError::denial(why, "give the user +info"));
            }
            // It has neither the cluster's permissions nor an id to compare.
            _ => return Err("it belongs to no cluster yet".into()),
        };
        Ok(Self {
            leader: Some(text("leader")).filter(|at| !at.is_empty() && text("role") != "leader"),
            lacks_quorum: text("quorum") == "no" || link.identity.state == Some(RaftState::Waiting),
            cluster,
            link,
        })
    }

    /// Connects to a member of the cluster that the client has adopted.
    pub(crate) async fn connect(config: &NodeConfig, route: &Route) -> Result<Self, LinkError> {
        let member = Self::greet(config, route).await?;
        config.membership.admit(route, member.cluster)?;
        Ok(member)
    }

    pub(crate) fn into_link(self) -> Link {
        self.link
    }

    /// Lets the other routes go first if this member cannot serve now.
    pub(crate) async fn defer_without_quorum(self) -> Self {
        if self.lacks_quorum {
            sleep(2 * HEAD_START).await;
        }
        self
    }

    /// The leader that this member names. If that cannot be reached from here, the member itself.
    pub(crate) async fn or_leader(self, config: &NodeConfig, deadline: Instant) -> Link {
        let Some(leader) = self.leader.and_then(|place| self.link.route.address.at(&place)) else {
            return self.link;
        };
        // The leader may be as far away as this member. TCP, TLS and the questions take turns.
        let timeout = 2 * HEAD_START + 4 * self.link.round_trip;
        let connect = |route: Route| async move {
            if config.routes.was_left(&route) {
                return Err("it did not serve".into());
            }
            Self::connect(config, &route).await
        };
        let connecting = on_any(&config.names, &leader, connect);
        match before(deadline.min(Instant::now() + timeout), connecting).await {
            Ok(leader) if !leader.lacks_quorum => leader.link,
            _ => self.link,
        }
    }
}

/// Connects on all routes, checks that they lead to one cluster, and returns the best member.
pub(crate) async fn compare_members(
    config: &NodeConfig,
    routes: &[Route],
    mut failures: Vec<Failure>,
    deadline: Instant,
) -> Result<Member, LinkError> {
    let mut attempts = Vec::new();
    for route in routes {
        let greeting = before(deadline, Member::greet(config, route));
        attempts.push(async { greeting.await.map_err(|why| Failure::of_route(route, why)) });
    }
    let cutoff = || deadline - config.connect_timeout / 4;
    let (mut members, failed) = all_but_stragglers(attempts, cutoff).await;
    if members.is_empty() {
        config.membership.forget_conflict();
        failures.extend(failed);
        return Err(explain(config.kind, &config.addresses, &failures));
    }
    members.sort_by_key(|member| (member.lacks_quorum, member.leader.is_some()));
    let answered = members.iter().map(|member| member.link.route.clone()).collect();
    let best = members.remove(0);
    if let Some(other) = members.iter().find(|other| other.cluster != best.cluster) {
        return Err(config.membership.reject(&best.link.route, &other.link.route));
    }
    config.membership.adopt(best.cluster, answered, routes)?;
    Ok(best)
}
