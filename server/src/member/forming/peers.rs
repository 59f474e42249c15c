//! `raft-peers`: asks the nodes in it, and restarts this one when the cluster needs that.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use holdfast_cluster::autopilot::{Contents, Former, Peer, Restart, Site, wait_until_dispensable};
use holdfast_cluster::membership::addresses::is_loopback;
use holdfast_cluster::{LocalGroup, OperationError, marks};
use holdfast_config::Settings;
use holdfast_config::settings::TlsMode;
use parking_lot::Mutex;

use super::admission::{self, Contact};
use super::enter::{Entering, enrollment, enter};
use super::found::found;
use super::join::join_any;
use super::locate::{REFUSALS, ask_for_card};
use super::predecessor::Lookup;
use crate::node::{Node, steady_us};
use crate::process::restart::{self, Files, restart};
use crate::settings::profile;
use crate::task;

/// Keeps a fault that a restart does not cure from taking all of a processor.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Checks the directives around `raft-peers`.
///
/// # Errors
/// A text for the operator.
pub fn check(settings: &Settings) -> Result<(), String> {
    let (peers, expect) = (settings.raft_peers(), settings.raft_expect_configured());
    let is_open = !settings.raft_secret().is_empty() || settings.raft_tls() == TlsMode::Yes;
    let why = match &peers[..] {
        [] if expect > 0 => "'raft-expect' needs 'raft-peers'",
        [] => return Ok(()),
        _ if !settings.raft() => "'raft-peers' needs 'raft yes'",
        [name] if expect == 0 && name.parse::<SocketAddr>().is_err() => {
            "'raft-peers' is one name, so 'raft-expect' must say how many nodes it stands for"
        }
        _ if (1..peers.len()).contains(&expect) => {
            "'raft-expect' is less than the length of 'raft-peers', so empty nodes could found a cluster beside one \
             that has data: leave it out"
        }
        _ if !is_open && !peers.iter().all(|peer| is_loopback(peer)) => {
            "'raft-peers' on other machines need 'raft-secret': give all nodes the same one"
        }
        _ => return Ok(()),
    };
    Err(why.to_owned())
}

struct Peers<'a> {
    node: &'a Arc<Node>,
    predecessor: Lookup,
    /// The nodes that have answered the last survey.
    contacts: Mutex<Vec<Contact>>,
}

impl<'a> Peers<'a> {
    fn of(node: &'a Arc<Node>) -> Self {
        Self { node, predecessor: Lookup::default(), contacts: Mutex::default() }
    }

    fn raft(&self) -> &Arc<LocalGroup> {
        self.node
            .mode()
            .raft()
            .expect("Invariant: a node founds or joins only after its Raft has started")
    }

    /// Asks the nodes that an entry of the list stands for.
    async fn ask(&self, entry: &str) -> Vec<Peer> {
        let ask = |addr: String| async {
            let card = ask_for_card(self.node, &addr).await.map(|(card, contact)| {
                self.contacts.lock().push(contact);
                card
            });
            let has_refused = card.as_ref().is_err_and(|why| REFUSALS.contains(&why.as_str()));
            Peer { addr, card, has_refused }
        };
        if self.node.settings.raft_expect() == self.node.settings.raft_peers().len() {
            return vec![ask(entry.to_owned()).await];
        }
        let all: BTreeSet<_> = match tokio::net::lookup_host(entry).await {
            Ok(all) => all.collect(),
            Err(error) => {
                let card = Err(error.to_string());
                return vec![Peer { addr: entry.to_owned(), card, has_refused: false }];
            }
        };
        // A node may have an address of each kind, and listen on one.
        let has_v4 = all.iter().any(SocketAddr::is_ipv4);
        join_all(
            all.iter().filter(|addr| addr.is_ipv4() == has_v4).map(|addr| ask(addr.to_string())),
        )
        .await
    }
}

impl Site for Peers<'_> {
    fn survey(&self) -> BoxFuture<'_, Vec<Peer>> {
        Box::pin(async {
            self.contacts.lock().clear();
            join_all(self.node.settings.raft_peers().iter().map(|entry| self.ask(entry)))
                .await
                .concat()
        })
    }

    fn may_enter(&self, contents: Contents) -> BoxFuture<'_, Result<(), String>> {
        let admitted = admission::check(self.node, &self.contacts.lock());
        Box::pin(async move {
            admitted.map_err(|faults| format!("a corrected configuration: {faults}"))?;
            match contents {
                Contents::Empty => self.predecessor.check_absent(&self.node.settings).await,
                Contents::Data => Ok(()),
            }
        })
    }

    fn found<'a>(&'a self, own_addr: &'a str) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async {
            if self.node.quarantine.left_ms(steady_us()) > 0 {
                return Err(OperationError::Rejected(
                    "locks from before the restart may still be held (lock-quarantine)".into(),
                ));
            }
            let run_ids =
                self.contacts.lock().iter().map(|contact| contact.run_id.clone()).collect();
            self.node.agreement.note_founders(run_ids);
            found(self.node, self.raft(), own_addr, self.node.settings.raft_groups())
                .await
                .map(drop)
        })
    }

    fn join<'a>(
        &'a self,
        cluster: u64,
        leader: &'a str,
        own_addr: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move {
            profile::check_joining(self.node)?;
            enter(
                self.node,
                Entering::Joins,
                enrollment(self.node)?.join(cluster, leader, own_addr),
            )
            .await
            .map(drop)
        })
    }
}

/// Lets a node whose data is loaded find its cluster, by `raft-peers` or `raft-join`.
pub fn start(node: &Arc<Node>) {
    let Some(cluster) = node.groups.get().filter(|_| !node.settings.raft_peers().is_empty()) else {
        task::spawn(join_any(Arc::clone(node)));
        return;
    };
    if cluster.home().has_joined() && node.tls.current().is_some() {
        task::spawn(compare_certificates(Arc::clone(node)));
    }
    let (node, cluster) = (Arc::clone(node), Arc::clone(cluster));
    task::spawn(async move {
        let (why, files) = match (Former {
            gossip: &cluster.gossip,
            site: &Peers::of(&node),
            presence: &node.presence,
        })
        .run()
        .await
        {
            Restart::AsItIs(why) => (why, Files::Kept),
            Restart::Replaced => ("the cluster has gone on without it".to_owned(), Files::SetAside),
        };
        tracing::warn!("this node starts again, because {why}");
        tokio::time::sleep(RESTART_DELAY).await;
        restart(files)
    });
}

/// A member that restarts with a new certificate has no previous one to compare it with, so it asks the others.
async fn compare_certificates(node: Arc<Node>) {
    let peers = Peers::of(&node);
    peers.survey().await;
    if let Some(text) = admission::missing_names(&node, &peers.contacts.into_inner()) {
        tracing::warn!("WARNING TLS: {text}. Clients that connect by such a name refuse this node");
    }
}

/// Ends once the other members serve without this one, whose Raft has stopped. Only `raft-peers` can tell that.
pub(crate) fn dispensable(node: &Arc<Node>) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        if node.settings.raft_peers().is_empty() {
            std::future::pending::<()>().await;
        }
        wait_until_dispensable(&Peers::of(node), &node.presence).await;
    })
}

/// If the previous start has given up its Raft directory: waits until the others can do without it, sets it aside and
/// restarts. Blocks its thread, which must have entered the runtime.
///
/// # Errors
/// If the files cannot be moved.
pub fn set_aside_if_due(node: &Arc<Node>) -> Result<(), String> {
    if restart::files() == Files::Kept || node.settings.raft_peers().is_empty() {
        return Ok(());
    }
    tokio::runtime::Handle::current()
        .block_on(wait_until_dispensable(&Peers::of(node), &node.presence));
    let dir = node.settings.raft_dir();
    let place = marks::set_aside(&dir)
        .map_err(|error| format!("the files in {} cannot be set aside: {error}", dir.display()))?;
    tracing::warn!(
        "this node joins anew. Its old files are in {}, and may be deleted",
        place.display()
    );
    restart(Files::Kept)
}
