//! Brings a node with `raft-peers` into its cluster, and notices when it has been replaced.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_raft::peers::identity::Identity;
use holdfast_raft::peers::versions::OURS;
use holdfast_raft::types::HOME_GROUP;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep};

use super::card::{Card, Peer, Presence, Standing};
use super::verdict::{self, Verdict};
use crate::error::OperationError;
use crate::groups::gossip::Gossip;
use crate::replica::running::Running;
use crate::state::marks;

/// The time between two surveys of a node that is no member, and of one that has lost its leader.
const ASK_EVERY: Duration = Duration::from_millis(200);
const WATCH_EVERY: Duration = Duration::from_secs(1);
const MAJORITY: &str = "a majority of the other members in every group. If that is lost for good, see docs/operating/recovery.md";

/// What the cluster holds that a node is about to found or join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contents {
    /// It is new, and all its nodes are empty.
    Empty,
    /// It exists, or a founder brings data.
    Data,
}

/// The server, as forming sees it.
pub trait Site: Send + Sync {
    /// Asks each of `raft-peers` for its card, this node too.
    fn survey(&self) -> BoxFuture<'_, Vec<Peer>>;

    /// Whether this node may form a cluster with the peers of the last survey. The error says what to wait for.
    fn may_enter(&self, _contents: Contents) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    /// As RAFT.CLUSTER INIT, for the node at this address.
    fn found<'a>(&'a self, own_addr: &'a str) -> BoxFuture<'a, Result<(), OperationError>>;

    /// As RAFT.CLUSTER JOIN, with the cluster's id and its leader's address for members.
    fn join<'a>(
        &'a self,
        cluster: u64,
        leader: &'a str,
        own_addr: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(), OperationError>>;
}

/// Why a node must start again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Restart {
    /// With its files, for this reason.
    AsItIs(String),
    /// Without its files, because the cluster has gone on without it.
    Replaced,
}

/// Waits until every group has a majority without this node, whose Raft must not run. Its files may go then.
pub async fn wait_until_dispensable(site: &dyn Site, presence: &Presence) {
    // Twice, because at first the others may still count this node as one that answers.
    let (own, mut seen) = (presence.card(None), 0);
    loop {
        let peers = site.survey().await;
        let obstacle = match verdict::existing(&own, &peers) {
            Ok(Some((_, of))) if of.protocol > OURS.newest => {
                Some("a later release, as the others have".to_owned())
            }
            Ok(Some((_, of))) if of.is_everywhere => None,
            Ok(_) => verdict::refusal(&peers).or_else(|| Some(MAJORITY.to_owned())),
            Err(text) => Some(text),
        };
        seen = if obstacle.is_none() { seen + 1 } else { 0 };
        presence.note(obstacle);
        if seen == 2 {
            return;
        }
        sleep(WATCH_EVERY).await;
    }
}

/// The rules of founding and joining. The error says what to wait for.
async fn judge<'a>(site: &dyn Site, own: &Card, peers: &'a [Peer]) -> Result<Verdict<'a>, String> {
    let verdict = verdict::of(own, peers)?;
    let has_data = matches!(verdict, Verdict::Join(..)) || verdict::any_has_data(peers);
    site.may_enter(if has_data { Contents::Data } else { Contents::Empty }).await?;
    Ok(verdict)
}

/// A node whose data is loaded.
pub struct Former<'a> {
    /// Its groups.
    pub gossip: &'a Gossip,
    /// Its server.
    pub site: &'a dyn Site,
    /// What it tells its peers.
    pub presence: &'a Presence,
}

impl Former<'_> {
    /// Runs for as long as the node need not start again.
    pub fn run(&self) -> BoxFuture<'_, Restart> {
        Box::pin(async move {
            let (home, presence) = (self.gossip.groups().home(), self.presence);
            let (dir, is_empty) = (&home.peers().options().dir, || {
                home.engine().keyspace().is_pristine(home.clock())
            });
            let is_new = !home.has_joined();
            let running = loop {
                presence.set(match home.running() {
                    Some(running) if home.has_joined() => {
                        break running;
                    }
                    Some(_) => Standing::Starting,
                    None if marks::is_returning(dir) => Standing::Returning,
                    None if is_empty() => Standing::Empty,
                    None => Standing::HasData,
                });
                match self.enter(&presence.card(Some(self.gossip))).await {
                    Ok(None) => continue,
                    Ok(Some(restart)) => return restart,
                    Err(text) => presence.note(Some(text)),
                }
                sleep(ASK_EVERY).await;
            };
            presence.set(Standing::Starting);
            self.wait_for_voters().await;
            marks::note_cluster(dir, running.cluster);
            self.watch(running, is_new.then(Instant::now)).await
        })
    }

    /// One attempt to become a member. The error says what to wait for.
    async fn enter(&self, own: &Card) -> Result<Option<Restart>, String> {
        let (home, peers) = (self.gossip.groups().home(), self.site.survey().await);
        // Its data is then a backup of that cluster, or the file with which it has founded it. A restore removes that mark.
        if own.standing == Standing::HasData
            && verdict::existing(own, &peers)?.is_some_and(|(cluster, _)| {
                marks::has_belonged(&home.peers().options().dir, cluster)
            })
        {
            return Ok(Some(Restart::Replaced));
        }
        let (verdict, own_addr) =
            (judge(self.site, own, &peers).await?, verdict::own_addr(own, &peers));
        if let Verdict::Await(founder) = verdict {
            return Err(format!("{founder} to found the cluster"));
        }
        let failed = |what: &str, text: &str| format!("{what}: {text}");
        if let Verdict::Join(cluster, majority) = verdict {
            self.presence.note(Some(format!("the data of the leader at {}", majority.leader)));
            return match self.site.join(cluster, &majority.leader, own_addr).await {
                Err(OperationError::NewSeed) => {
                    Ok(Some(Restart::AsItIs("it has taken over the cluster's hash seed".into())))
                }
                joined => {
                    joined.map(|()| None).map_err(|text| failed("the leader", &text.reason()))
                }
            };
        }
        // Invariant: it says so before it looks again. Of two that would found a cluster, one sees the other.
        self.presence.set(Standing::Founding);
        let again = self.site.survey().await;
        if verdict::of(own, &again) != Ok(verdict) {
            self.presence.set(own.standing.clone());
            return Err("its peers, of which one has just changed".into());
        }
        marks::begin_founding(&home.peers().options().dir)
            .map_err(|error| failed("its disk", &error.to_string()))?;
        home.operations.is_forming.store(true, Relaxed);
        match self.site.found(own_addr.unwrap_or_default()).await {
            Ok(()) => Ok(None),
            Err(text) if Identity::is_in(&home.peers().options().dir) => {
                Ok(Some(Restart::AsItIs(failed("founding has failed", &text.reason()))))
            }
            Err(text) => {
                home.operations.is_forming.store(false, Relaxed);
                marks::end_founding(&home.peers().options().dir)
                    .map_err(|error| failed("its disk", &error.to_string()))?;
                Err(failed("another try at founding", &text.reason()))
            }
        }
    }

    /// As a founder, lets writes in once each of them will be on two nodes.
    async fn wait_for_voters(&self) {
        let (gossip, home) = (self.gossip, self.gossip.groups().home());
        let copies = self.presence.card(None).expect.min(2) as usize;
        while home.operations.is_forming.load(Relaxed) {
            let map = gossip.groups().look();
            let least = |group| {
                if group == HOME_GROUP {
                    copies
                } else {
                    copies.min(gossip.groups().settings().replicas_per_group())
                }
            };
            if map.is_complete()
                && map.routes().iter().all(|of| of.view.voters.len() >= least(of.view.id))
                && marks::end_founding(&home.peers().options().dir).is_ok()
            {
                break;
            }
            self.presence.note(Some("its peers to join".into()));
            sleep(ASK_EVERY / 10).await;
        }
        home.operations.is_forming.store(false, Relaxed);
    }

    /// Asks the peers whenever this member hears no leader. `heard` is when it last did.
    async fn watch(&self, running: &Running, mut heard: Option<Instant>) -> Restart {
        let (home, presence) = (self.gossip.groups().home(), self.presence);
        presence.note(None);
        loop {
            if home.monitor.sees_quorum() {
                heard = Some(Instant::now());
                presence.note(None);
            } else if heard.unwrap_or(home.peers().started()).elapsed() >= WATCH_EVERY {
                let (own, peers) = (presence.card(Some(self.gossip)), self.site.survey().await);
                let own_at = *running.metrics.borrow_watched().membership_config.log_id();
                match verdict::existing(&own, &peers) {
                    Ok(Some((_, of)))
                        if Some(of.members_at) >= own_at && !of.members.contains(&running.id) =>
                    {
                        break;
                    }
                    Ok(Some(_)) => presence.note(None),
                    Ok(None) => presence.note(verdict::silent(&peers)),
                    Err(text) => presence.note(Some(text)),
                }
            }
            sleep(if home.monitor.sees_quorum() { ASK_EVERY } else { WATCH_EVERY }).await;
        }
        // The autopilot removes only a node that has been silent. One that an operator has removed must stay out.
        let limit = home
            .env()
            .settings
            .autopilot()
            .and_then(|pilot| pilot.replace_after)
            .unwrap_or(Duration::MAX);
        if heard.is_some_and(|at| at.elapsed() + home.peers().lost_after() < limit) {
            presence.note(Some("an operator: it was removed from its cluster. Stop it, or restart it to let it join anew".into()));
            return std::future::pending().await;
        }
        Restart::Replaced
    }
}
