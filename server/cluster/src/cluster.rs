//! The parts that a node has once, and how they are put together.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use holdfast_raft::runtime::tasks;
use tokio::time::Instant;

use crate::archive::backup::Backups;
use crate::archive::captures::Captures;
use crate::archive::collect::Collector;
use crate::autopilot::Preference;
use crate::autopilot::pilot::Pilot;
use crate::autopilot::weight::GroupSizes;
use crate::entry::batch::Items;
use crate::entry::outcome::{Outcome, Refusal};
use crate::error::{OperationError, StartError};
use crate::events::inbox::Subscribers;
use crate::events::outbox::Publisher;
use crate::groups::gossip::{Gossip, TELL_EVERY};
use crate::groups::local::LocalGroup;
use crate::groups::map::GroupView;
use crate::groups::orders::Orders;
use crate::groups::table::Groups;
use crate::membership::copies;
use crate::membership::joins::Joins;
use crate::multi::Multi;
use crate::multi::events::Streams;
use crate::multi::operator::Operator;
use crate::multi::placement::ReplicaFactory;
use crate::multi::settings::SettingsSync;
use crate::node::enrollment::Enrollment;
use crate::node::rollback::RollbackRepair;
use crate::node::{probe, pulse, stuck};
use crate::request::give_back::give_back;
use crate::request::retry::ROUTING_TIMEOUT;
use crate::request::router::Router;

/// A cluster as one of its nodes sees it. Each part is given only some of those before it, and none is given this.
pub struct Cluster {
    /// Founds or joins it.
    pub enrollment: Arc<Enrollment>,
    pub(crate) joins: Joins,
    /// Its groups, and this node's replicas.
    pub groups: Arc<Groups>,
    /// Which of them serve.
    pub gossip: Arc<Gossip>,
    /// Changes their members and leaders.
    pub orders: Arc<Orders>,
    /// Keeps the leader in the preferred zone.
    pub preference: Arc<Preference>,
    pub(crate) multi: Multi,
    /// Runs the commands of clients.
    pub router: Arc<Router>,
    /// Sends messages to other nodes.
    pub publisher: Arc<Publisher>,
    /// Delivers messages on this node.
    pub subscribers: Arc<Subscribers>,
    pub(crate) captures: Arc<Captures>,
    /// Makes the snapshots of backups.
    pub backups: Arc<Backups>,
    /// Reads the entries of backups.
    pub collector: Collector,
    pub(crate) group_sizes: Arc<GroupSizes>,
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster").finish_non_exhaustive()
    }
}

impl Cluster {
    /// Starts the node's replicas of all groups but 0, and its tasks.
    ///
    /// # Errors
    /// When the files of a replica are damaged or incomplete.
    pub fn start(
        enrollment: Arc<Enrollment>,
        factory: Box<dyn ReplicaFactory>,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        let home = enrollment.home();
        let groups = Arc::new(Groups::new(home));
        let gossip = Arc::new(Gossip::new(&groups));
        let orders = Arc::new(Orders::new(&groups, &gossip));
        let rollback = Arc::new(RollbackRepair::new(&groups));
        let multi = Multi::new(&gossip, &orders, &rollback, factory);
        let captures = Arc::new(Captures::new(&groups));
        let cluster = Arc::new(Self {
            joins: Joins::new(
                home,
                home.peers(),
                &home.leader,
                &home.monitor,
                &home.changes,
                &home.operations,
            ),
            router: Arc::new(Router::new(
                &home.replica,
                &home.client,
                &home.reader,
                Arc::clone(&multi.router) as _,
            )),
            publisher: Arc::new(Publisher::new(&groups, &gossip)),
            subscribers: Arc::new(Subscribers::new(
                &groups,
                &gossip,
                Arc::clone(&multi.streams) as _,
            )),
            backups: Arc::new(Backups::new(
                &groups,
                &gossip,
                Arc::clone(&multi.freezer) as _,
                &captures,
            )),
            preference: Arc::new(Preference::new(&groups)),
            collector: Collector::new(&groups),
            group_sizes: Arc::new(GroupSizes::new(&groups)),
            enrollment,
            groups,
            gossip,
            orders,
            multi,
            captures,
        });
        let router = Arc::downgrade(&cluster.router);
        cluster.home().client.given_up().give_back_by(move |undo| {
            if let Some(router) = router.upgrade() {
                give_back(&router, undo);
            }
        });
        Box::pin(async move {
            tasks::spawn(probe::run(Arc::clone(&cluster.groups)));
            if cluster.has_files_of_other_groups()? {
                cluster.multi.placement.open_replicas().await?;
            }
            tasks::spawn(Arc::clone(&cluster).follow_map());
            tasks::spawn_urgent(probe::watch_for_outages(Arc::clone(&cluster.groups)));
            tasks::spawn_urgent(pulse::run(Arc::clone(&cluster.groups)));
            tasks::spawn(stuck::run(Arc::clone(&cluster.groups)));
            tasks::spawn(rollback.repair());
            tasks::spawn_urgent(copies::guard_seat(Arc::clone(cluster.groups.peers())));
            Ok(cluster)
        })
    }

    /// The node's replica of group 0.
    #[inline]
    #[must_use]
    pub fn home(&self) -> &Arc<LocalGroup> {
        self.groups.home()
    }

    fn has_files_of_other_groups(&self) -> Result<bool, StartError> {
        let Some(running) = self.home().running() else { return Ok(false) };
        Ok(!running.log.others().is_empty() || !self.home().directory.lock().all()?.is_empty())
    }

    /// Whether the cluster has or had several groups.
    #[inline]
    #[must_use]
    pub fn has_several_groups(&self) -> bool {
        self.groups.are_several()
    }

    /// Splits, moves and merges groups.
    #[must_use]
    pub fn operator(&self) -> &Arc<Operator> {
        &self.multi.operator
    }

    /// Brings events to the nodes without a replica.
    #[inline]
    #[must_use]
    pub fn streams(&self) -> &Streams {
        &self.multi.streams
    }

    /// Brings settings and tokens to all groups.
    #[must_use]
    pub fn settings_sync(&self) -> &SettingsSync {
        &self.multi.settings
    }

    /// The prefixes whose commands have crossed groups most often, with their counts.
    #[must_use]
    pub fn crossings(&self) -> Vec<(String, u64)> {
        if self.has_several_groups() {
            self.multi.coordinator.crossings().most()
        } else {
            Vec::new()
        }
    }

    /// As the leader of group 0, applies a batch of the server that the cluster replicates.
    ///
    /// # Errors
    /// When the batch was refused, or its outcome is unknown.
    pub async fn replicate(&self, items: Items) -> Result<Vec<Outcome>, Refusal> {
        match self.home().is_partial() {
            true => Arc::clone(&self.multi.programs).replicate(items).await,
            false => self.home().leader.submit(&items).await,
        }
    }

    /// Gives a node that has just joined a replica of each group that has too few.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn fill_replicas(&self) -> BoxFuture<'_, Result<(), OperationError>> {
        Box::pin(async {
            // The entry that made this node a member comes after every split before its arrival.
            let is_member =
                || GroupView::of(self.home()).is_some_and(|view| view.has(self.groups.id()));
            self.orders.wait_for_map(ROUTING_TIMEOUT, |_| is_member()).await;
            if self.has_several_groups() { self.operator().fill().await } else { Ok(()) }
        })
    }

    /// Why this process must end, if it has found another one in its member's seat.
    #[must_use]
    pub fn lost_seat(&self) -> Option<&str> {
        self.groups.peers().reach().seat.loss()
    }

    /// Why a replica has stopped or could not start, if one has.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.groups
            .replicas()
            .iter()
            .find_map(|replica| replica.failure())
            .or_else(|| self.has_several_groups().then(|| self.multi.placement.failure())?)
    }

    /// Keeps the map up to date, and starts the tasks of a member once this node is one.
    async fn follow_map(self: Arc<Self>) {
        let Self { groups, gossip, multi, group_sizes, .. } = &*self;
        let mut changes = self.home().directory.changes();
        while self.home().running().is_none() {
            groups.look();
            let _ = changes.changed().await;
        }
        tasks::spawn(Arc::clone(gossip).measure());
        tasks::spawn(Arc::clone(&self.preference).run());
        if groups.settings().autopilot().is_some() {
            tasks::spawn(
                Pilot::new(
                    groups,
                    gossip,
                    &self.orders,
                    Arc::clone(&multi.operator) as _,
                    group_sizes,
                )
                .steer(),
            );
            tasks::spawn(Arc::clone(group_sizes).weigh());
        }
        let (mut ticks, mut map, joined) =
            (groups.peers().ticks(TELL_EVERY), groups.look(), Instant::now());
        let mut has_several = false;
        loop {
            gossip.note_map(&map);
            if !has_several && groups.are_several() {
                has_several = true;
                multi.start(self.home());
            }
            if has_several {
                multi.streams.follow_events(&map, joined);
            }
            self.captures.drop_idle_captures();
            tokio::select! {
                biased;
                _ = changes.changed() => map = groups.look(),
                _ = ticks.tick() => {}
            }
        }
    }
}
