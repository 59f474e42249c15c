//! The parts that a node has for each of its replicas, and how they are put together.

use std::sync::Arc;

use holdfast_engine::slots::SlotRange;
use holdfast_raft::log::LogStore;
use holdfast_raft::peers::identity::Identity;
use holdfast_raft::runtime::tasks;

use crate::clock::Timekeeper;
use crate::election::Election;
use crate::election::hand_over::Succession;
use crate::entry::batch::encode::Items;
use crate::entry::outcome::{Outcome, Refusal};
use crate::error::StartError;
use crate::leader::LeaderHandle;
use crate::membership::changes::MemberChanges;
use crate::membership::monitor::Monitor;
use crate::protocol::requests::Executed;
use crate::replica::Replica;
use crate::replica::start::Storage;
use crate::request::client::LeaderClient;
use crate::request::read::Reader;
use crate::request::retry::Attempts;
use crate::request::session::Demand;
use crate::state::multi::directory::Directory;
use crate::state::operations::Operations;
use crate::state::snapshot::{Loaded, Store};
use crate::upkeep::dates;
use crate::upkeep::periodic::Upkeep;
use crate::upkeep::repair::Repair;
use crate::upkeep::snapshots::Snapshotter;

/// A replica and the parts that work on it. Each part is given only some of those before it, and none is given this.
/// It dereferences to the replica.
pub struct LocalGroup {
    pub(crate) replica: Arc<Replica>,
    /// Shared by all replicas of the node.
    pub operations: Arc<Operations>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) election: Arc<Election>,
    /// Hands leadership over.
    pub succession: Arc<Succession>,
    /// Keeps the cluster's clock.
    pub timekeeper: Arc<Timekeeper>,
    /// Runs batches while this node leads.
    pub leader: Arc<LeaderHandle>,
    /// Takes batches to the leader.
    pub client: Arc<LeaderClient>,
    /// Answers reads.
    pub reader: Arc<Reader>,
    /// Changes the members.
    pub changes: Arc<MemberChanges>,
    /// Knows how the members are.
    pub monitor: Arc<Monitor>,
    /// Makes snapshots.
    pub snapshots: Arc<Snapshotter>,
}

impl std::ops::Deref for LocalGroup {
    type Target = Arc<Replica>;

    #[inline]
    fn deref(&self) -> &Arc<Replica> {
        &self.replica
    }
}

impl std::fmt::Debug for LocalGroup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalGroup").field("role", &self.role()).finish_non_exhaustive()
    }
}

impl LocalGroup {
    /// `home` is that of group 0, unless this becomes it.
    pub(crate) fn new(replica: Replica, home: Option<&Self>) -> Arc<Self> {
        let (peers, replica) = (Arc::clone(replica.peers()), Arc::new(replica));
        let (operations, directory) = match home {
            Some(home) => (Arc::clone(&home.operations), Arc::clone(&home.directory)),
            None => (Arc::default(), Arc::new(Directory::new(replica.dir()))),
        };
        let election = Arc::new(Election::new(&replica, &peers));
        let timekeeper =
            Arc::new(Timekeeper::new(&replica, home.map_or(&replica, |home| &home.replica)));
        let given_up = home.map(|home| home.client.given_up()).unwrap_or_default();
        let leader = Arc::new(LeaderHandle::new(&replica, &operations, &given_up));
        let client = Arc::new(LeaderClient::beside(&leader, given_up));
        Arc::new(Self {
            succession: Arc::new(Succession::new(&replica, &peers)),
            reader: Arc::new(Reader::new(&leader, &client, &election)),
            changes: Arc::new(MemberChanges::new(&replica)),
            monitor: Arc::new(Monitor::new(&replica, &peers, &client, &timekeeper)),
            snapshots: Arc::new(Snapshotter::new(&replica, leader.executor())),
            replica,
            operations,
            directory,
            election,
            timekeeper,
            leader,
            client,
        })
    }

    /// Runs Raft on this log and these snapshots, and starts the tasks of the parts. A new group begins with `half`.
    pub(crate) async fn start(
        &self,
        identity: &Identity,
        log: LogStore,
        snapshots: Arc<Store>,
        half: Option<Loaded>,
    ) -> Result<(), StartError> {
        let Self { replica, leader, client, changes, succession, .. } = self;
        replica
            .start_raft(
                identity,
                Storage { log, snapshots, half, directory: Arc::clone(&self.directory) },
            )
            .await?;
        let (voter, election) = (Arc::clone(replica), Arc::clone(&self.election));
        tasks::spawn_urgent(async move { _ = voter.until_retired(election.run()).await });
        replica.spawn(Arc::clone(&self.timekeeper).run());
        replica.spawn(dates::correct(
            Arc::clone(replica),
            Arc::clone(&self.timekeeper),
            Arc::clone(client),
        ));
        replica.spawn(Arc::clone(&self.monitor).run());
        replica.spawn(
            Arc::new(Upkeep::new(replica, leader, &self.snapshots, changes, succession)).run(),
        );
        replica.spawn(Repair::new(replica, client, succession).run());
        leader.start();
        Ok(())
    }
}

/// The way to a group.
#[derive(Clone)]
pub enum Group {
    /// This node has a replica that votes.
    Local(Arc<LocalGroup>),
    /// It has none, and sends everything to the leader.
    Remote(Arc<LeaderClient>),
}

impl PartialEq for Group {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(self.client(), other.client())
    }
}

impl Group {
    /// This node's replica.
    #[must_use]
    pub fn local(&self) -> Option<&Arc<LocalGroup>> {
        if let Self::Local(local) = self { Some(local) } else { None }
    }

    /// The way to its leader.
    #[must_use]
    pub fn client(&self) -> &Arc<LeaderClient> {
        match self {
            Self::Local(local) => &local.client,
            Self::Remote(client) => client,
        }
    }

    /// Whether this node believes that it leads.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.local().is_some_and(|local| local.leads())
    }

    /// Runs reads, if the group owns `slots`.
    pub(crate) async fn read(
        &self,
        slots: SlotRange,
        demand: Demand,
        reads: &Items,
    ) -> Result<Vec<Outcome>, Refusal> {
        self.client().read(self.reader(), slots, demand, reads).await
    }

    /// Runs a batch of any kind. `next` is 0 for reads.
    pub(crate) async fn run(
        &self,
        slots: SlotRange,
        demand: Demand,
        items: &Items,
        attempts: Attempts,
    ) -> Result<Executed, Refusal> {
        self.client().run(self.reader(), slots, demand, items, attempts).await
    }

    fn reader(&self) -> Option<&Reader> {
        self.local().map(|local| &*local.reader)
    }
}
