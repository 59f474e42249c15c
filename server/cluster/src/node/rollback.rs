//! Repairs a node that may have been started with an older copy of its directory, see `election::rollback`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use holdfast_raft::peers::doubt::Doubt;
use holdfast_raft::runtime::{notices, tasks};
use holdfast_raft::types::GroupId;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep};

use crate::election::rollback::KnownVoters;
use crate::groups::map::Route;
use crate::groups::table::Groups;
use crate::state::multi::directory::Place;

/// The time between two rounds of questions.
const ASK_EVERY: Duration = Duration::from_millis(50);
/// If nobody has vouched within this time, the operator is told what to do.
const ADVICE_AFTER: Duration = Duration::from_secs(5);

async fn save(
    doubt: &Arc<Doubt>,
    write: impl FnOnce(&Doubt) -> std::io::Result<()> + Send + 'static,
) {
    let saved = Arc::clone(doubt);
    if let Err(error) = tasks::blocking(move || write(&saved)).await {
        tracing::warn!("{} cannot be written: {error}", doubt.path().display());
    }
}

/// Has the other members vouch for all replicas of this node.
pub(crate) struct RollbackRepair {
    groups: Arc<Groups>,
    /// Groups with a greater id are younger than this process. A repair sets it.
    last_earlier_group: OnceLock<GroupId>,
}

impl RollbackRepair {
    pub(crate) fn new(groups: &Arc<Groups>) -> Self {
        Self { groups: Arc::clone(groups), last_earlier_group: OnceLock::default() }
    }

    /// Whether this node cannot have forgotten anything of a replica, because its group is younger than this run.
    pub(crate) fn is_new_to_this_run(&self, place: &Place) -> bool {
        place.generation == 0
            && self.last_earlier_group.get().is_some_and(|last| place.group > *last)
    }

    /// Repairs this node whenever it is in doubt.
    pub(crate) async fn repair(self: Arc<Self>) {
        loop {
            self.repair_once().await;
        }
    }

    async fn repair_once(&self) {
        let (home, doubt) = (self.groups.home(), self.groups.peers().doubt());
        let why = doubt.raised().await;
        tracing::warn!(
            "this node may have been started with an older copy of its directory: {why}. It votes \
             again once the other members have told it what it may have forgotten"
        );
        save(doubt, Doubt::save_doubt).await;
        let began = Instant::now();
        // No replica begins between the last look and the end of the doubt.
        let _placing = loop {
            let placing = self.groups.placing().try_lock();
            let (map, replicas) = (self.groups.look(), self.groups.replicas());
            let is_whole = replicas.iter().all(|raft| raft.election.is_repaired())
                && self.groups.holds_all_replicas();
            if home.election.is_repaired() {
                // Group 0 commits the id of each group before its split.
                let _ = self.last_earlier_group.set(home.applied().ledger().last_group);
            }
            if let Some(placing) = placing.ok().filter(|_| is_whole) {
                break placing;
            }
            let unassured = replicas.iter().filter(|raft| raft.election.assurance().is_none());
            let asked = unassured.filter_map(|raft| {
                let view = map.group(raft.group()).map(|Route { view, .. }| KnownVoters {
                    voters: &view.voters,
                    members_at: view.members_at,
                });
                Some(raft.election.look_for_assurance(raft.running()?, view))
            });
            let is_waiting = !futures_util::future::join_all(asked).await.is_empty();
            if is_waiting && began.elapsed() > ADVICE_AFTER {
                notices::warn(format!(
                    "this node may have an older copy of its directory, and waits for a leader or for \
                     all other voters. If they cannot be started, and this directory is known to be \
                     the latest: stop this node, delete {} and start it again",
                    doubt.path().display()
                ));
            }
            sleep(ASK_EVERY).await;
        };
        // What was applied may not be on this node's disk yet. It fails only if Raft has stopped.
        if let Some(running) = home.running()
            && running.log.sync_commit().await.is_ok()
        {
            // A node that has introduced itself may be no member any more.
            home.peers()
                .addresses()
                .learn(running.metrics.borrow_watched().membership_config.membership());
            let wall_us = u64::try_from(home.env().wall_ms().saturating_mul(1000)).unwrap_or(0);
            save(doubt, move |doubt| doubt.settle(wall_us)).await;
            tracing::warn!(
                "this node has all that it may have forgotten, and is a full member again"
            );
        }
    }
}
