//! The groups of a node: its replicas, its map, and what it has heard from other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_engine::command::Args;
use holdfast_engine::effects::Wait;
use holdfast_engine::handler::Command;
use holdfast_engine::keyspace::Lookups;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::UnixMillis;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{GroupId, Member, NodeId};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use super::map::{GroupView, Map, Route};
use super::message::{Message, Size};
use super::queues::Queues;
use crate::entry::batch::Decoder;
use crate::entry::codec::Wire;
use crate::entry::outcome::{Outcome, Refusal};
use crate::entry::tickets::Ticket;
use crate::groups::crossings::Crossings;
use crate::groups::message::Outgrown;
use crate::remote::Response;
use crate::replica::node::{Leadership, Options, RaftNode, StartError};
use crate::state::applied::Applied;
use crate::state::surroundings::Surroundings;

/// Which commands of a pipeline take effect in the order in which they were sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PipelineOrder {
    /// All of them.
    Total,
    /// Those of one group. The groups work side by side.
    PerGroup,
}

/// The server, as the groups see it.
pub trait Machine: Send + Sync {
    /// Creates the surroundings of a further group, with an empty engine.
    fn surroundings(&self, applied: Arc<Applied>) -> Arc<dyn Surroundings>;

    /// Gives such surroundings their Raft.
    fn attach(&self, raft: &Arc<RaftNode>);

    /// Called once the Raft of a further replica runs.
    fn started(&self, raft: &Arc<RaftNode>);

    /// Runs the command that `decoder` has just read, on a replica's data at the time `now`. Also
    /// returns what its look-ups have met.
    fn read(&self, raft: &RaftNode, decoder: &Decoder<'_>, now: UnixMillis) -> (Outcome, Lookups);

    /// Whether a command waits if it finds nothing.
    fn blocks(&self, row: &Command, args: Args<'_>) -> bool;

    /// How long a reader of streams waits if it finds nothing.
    fn wait_of_reader(&self, args: Args<'_>, now: UnixMillis) -> Option<Wait>;

    /// Whether more memory is in use than `maxmemory` allows.
    fn is_full(&self) -> bool;

    /// How many nodes should hold each group.
    fn replicas(&self) -> usize;

    /// Whether the settings name a server that the cluster replicates.
    fn has_source(&self) -> bool {
        false
    }

    /// `lock-token-floor`
    fn token_floor(&self) -> u64 {
        0
    }

    /// `raft-spread-keys`
    fn spread_keys(&self) -> Vec<Bytes> {
        Vec::new()
    }

    /// Whether a command may access several slots.
    fn crosses_slots(&self) -> bool {
        true
    }

    /// In which order the commands of a client's pipeline take effect.
    fn order(&self) -> PipelineOrder {
        PipelineOrder::Total
    }
}

/// The pieces of a snapshot, and when its backup last showed a sign of life.
pub(crate) type Capture = (mpsc::Receiver<Bytes>, Instant);

/// The last news of a node.
pub(crate) struct Heard {
    pub(crate) at: Instant,
    pub(crate) serves: BTreeMap<GroupId, Vec<Size>>,
}

/// A cluster as one of its nodes sees it: one or more Raft groups.
pub struct Cluster {
    pub(crate) home: Arc<RaftNode>,
    pub(crate) machine: Box<dyn Machine>,
    pub(crate) map: watch::Sender<Arc<Map>>,
    /// The replicas whose Raft runs.
    pub(crate) replicas: Mutex<BTreeMap<GroupId, Arc<RaftNode>>>,
    /// Locked while a replica is created or discarded.
    pub(crate) placing: tokio::sync::Mutex<()>,
    /// The groups that this node leads and that are larger than `raft-split-size`.
    pub(crate) outgrown: Mutex<Vec<Outgrown>>,
    pub(crate) heard: Mutex<BTreeMap<NodeId, Heard>>,
    /// The sizes of the groups that this node leads, measured periodically.
    pub(crate) sizes: Mutex<BTreeMap<GroupId, Vec<Size>>>,
    /// The other nodes that get news. Removing one ends its task.
    pub(crate) met: Mutex<BTreeMap<NodeId, oneshot::Sender<()>>>,
    /// Messages on their way to subscribers.
    pub(crate) queues: Queues,
    /// The last known epoch of each coordinator.
    pub(crate) epochs: Mutex<BTreeMap<GroupId, u64>>,
    /// The programs that this node drives.
    pub(crate) driven: Mutex<BTreeSet<u64>>,
    /// Limits how many programs of this node wait in the queue. Each runs even if the node is lost.
    pub(crate) queue_places: Semaphore,
    /// One permit for each script that is rehearsed, which takes a thread and copies of its keys.
    pub(crate) stages: Semaphore,
    /// The same for jobs with large values.
    pub(crate) large_stage: Semaphore,
    /// The snapshots that backups are fetching from this node.
    pub(crate) captures: Mutex<BTreeMap<(u64, GroupId), Capture>>,
    pub(crate) failed: OnceLock<String>,
    /// Groups with a greater id are younger than this process. A repair sets it.
    pub(crate) last_earlier_group: OnceLock<GroupId>,
    /// Which prefixes have needed several groups.
    pub crossings: Crossings,
    /// As their groups have told them. The map cuts ranges that overlap.
    pub(super) views: Mutex<BTreeMap<GroupId, GroupView>>,
    forwarders: Mutex<BTreeMap<GroupId, Arc<RaftNode>>>,
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster").finish_non_exhaustive()
    }
}

pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Cluster {
    /// Starts the node's replicas of all groups but 0, whose Raft is `home`.
    ///
    /// # Errors
    /// When the files of a replica are damaged or incomplete.
    pub fn start(
        home: Arc<RaftNode>,
        machine: Box<dyn Machine>,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        Box::pin(async move {
            let groups = Arc::new(Self {
                replicas: Mutex::new(BTreeMap::from([(0, Arc::clone(&home))])),
                home,
                machine,
                map: watch::Sender::default(),
                placing: tokio::sync::Mutex::default(),
                outgrown: Mutex::default(),
                heard: Mutex::default(),
                sizes: Mutex::default(),
                met: Mutex::default(),
                queues: Queues::default(),
                epochs: Mutex::default(),
                driven: Mutex::default(),
                queue_places: Semaphore::new(2),
                stages: Semaphore::new(16),
                large_stage: Semaphore::new(1),
                captures: Mutex::default(),
                failed: OnceLock::new(),
                last_earlier_group: OnceLock::new(),
                crossings: Crossings::default(),
                views: Mutex::default(),
                forwarders: Mutex::default(),
            });
            groups.open_replicas().await?;
            tasks::spawn(Arc::clone(&groups).follow());
            tasks::spawn(Arc::clone(&groups).track());
            tasks::spawn_urgent(Arc::clone(&groups).pulse());
            tasks::spawn(Arc::clone(&groups).repair());
            Ok(groups)
        })
    }

    /// The node's Raft in group 0.
    #[must_use]
    pub fn home(&self) -> &Arc<RaftNode> {
        &self.home
    }

    /// The slot that decides which group has a key, as far as this node knows.
    #[must_use]
    pub fn slot_of(&self, key: &[u8]) -> u16 {
        self.home.surroundings.engine().keyspace().colocation().slot_of(key)
    }

    /// Whether a group was merged into another, and is gone.
    pub(crate) fn is_retired(&self, group: GroupId) -> bool {
        group != 0 && self.home.applied().ledger().layout.retired.contains(&group)
    }

    /// The current map.
    #[must_use]
    pub fn map(&self) -> Arc<Map> {
        Arc::clone(&self.map.borrow())
    }

    /// The Raft through which this node reaches the group that owns all these slots, if one is known to.
    #[must_use]
    pub fn owner_of(&self, slots: &[u16]) -> Option<Arc<RaftNode>> {
        let map = self.map();
        // A node that has no data yet knows only group 0.
        let Some(route) = map.owner(*slots.first()?) else {
            return map.routes().is_empty().then(|| Arc::clone(&self.home));
        };
        slots.iter().all(|slot| route.view.slots.contains(*slot)).then(|| Arc::clone(&route.raft))
    }

    /// This node's replica of a group.
    #[must_use]
    pub fn replica(&self, group: GroupId) -> Option<Arc<RaftNode>> {
        locked(&self.replicas).get(&group).map(Arc::clone)
    }

    /// Whether this node has a replica of a group. Waits a moment for it, because another member may
    /// have applied a split a little earlier.
    pub(crate) async fn has_replica_soon(&self, group: GroupId) -> bool {
        const PATIENCE: Duration = Duration::from_millis(250);
        let mut changes = self.home.directory.changes();
        let started =
            async { while self.replica(group).is_none() && changes.changed().await.is_ok() {} };
        timeout(PATIENCE, started).await.is_ok()
    }

    /// All replicas of this node.
    #[must_use]
    pub fn replicas(&self) -> Vec<Arc<RaftNode>> {
        locked(&self.replicas).values().map(Arc::clone).collect()
    }

    /// The replicas through which this node's clients are served now.
    #[must_use]
    pub fn voting(&self) -> Vec<Arc<RaftNode>> {
        let map = self.map();
        let rafts = map.routes().iter().filter(|route| self.is_served(route)).map(|of| &of.raft);
        rafts.filter(|raft| raft.running().is_some()).map(Arc::clone).collect()
    }

    /// As [`Self::is_up`]. A node that has just joined has pulses before it has heard how the others are.
    pub(crate) fn is_served(&self, route: &Route) -> bool {
        route.raft.last_pulse().is_some_and(|at| at.elapsed() < route.raft.lost_after())
            || self.is_up(route)
    }

    /// Whether this node has caught up in every group in which it votes, see
    /// [`RaftNode::has_caught_up`].
    #[must_use]
    pub fn has_caught_up(&self) -> bool {
        let map = self.map();
        let mut voting = map.routes().iter().filter(|route| route.view.voters.contains(&self.id()));
        self.home.has_caught_up()
            && map.is_complete()
            && voting.all(|route| route.raft.has_caught_up())
    }

    /// Whether this node has a replica of every group in which it votes, as far as it can know.
    pub(crate) fn holds_all_replicas(&self) -> bool {
        let map = self.map();
        let mut voting = map.routes().iter().filter(|route| route.view.voters.contains(&self.id()));
        map.is_complete() && voting.all(|route| self.replica(route.view.id).is_some())
    }

    /// Why a replica has stopped or could not start, if one has.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        let stopped = self.replicas().iter().find_map(|replica| replica.failure());
        stopped.or_else(|| self.failed.get().cloned())
    }

    /// The id of this node; 0 outside a cluster.
    pub(crate) fn id(&self) -> NodeId {
        self.home.running().map_or(0, |running| running.id)
    }

    /// All nodes of the cluster.
    #[must_use]
    pub fn nodes(&self) -> BTreeMap<NodeId, Member> {
        self.home.running().map(|running| running.voters().1).unwrap_or_default()
    }

    /// Creates a Raft of a group that does not run and owns nothing.
    pub(crate) fn new_raft(&self, group: GroupId, options: Options) -> Arc<RaftNode> {
        let applied = Arc::<Applied>::default();
        let surroundings = self.machine.surroundings(Arc::clone(&applied));
        surroundings.engine().keyspace().set_slots(SlotRange::NONE);
        let raft = RaftNode::new(options, applied, surroundings, Some((group, &self.home)));
        self.machine.attach(&raft);
        raft
    }

    /// The Raft that forwards to the members of a group. That of group 0 reaches every node, over
    /// connections which no client's request uses.
    pub(crate) fn forwarder(&self, group: GroupId) -> Arc<RaftNode> {
        let create = || self.new_raft(group, self.home.options.clone());
        Arc::clone(locked(&self.forwarders).entry(group).or_insert_with(create))
    }

    /// Updates the map from this node's replicas, and returns it.
    pub fn look(&self) -> Arc<Map> {
        self.learn(Vec::new());
        self.map()
    }

    /// Updates the map from this node's replicas and from what another node knows.
    pub(crate) fn learn(&self, told: Vec<GroupView>) {
        let mut views = locked(&self.views);
        let mut voting = BTreeMap::new();
        let own = self.replicas().into_iter().filter_map(|replica| {
            let view = GroupView::of(&replica)?;
            if view.voters.contains(&self.id()) {
                voting.insert(view.id, replica);
            }
            Some(view)
        });
        for view in own.chain(told) {
            match views.get_mut(&view.id) {
                Some(known) => known.merge(view),
                None => _ = views.insert(view.id, view),
            }
        }
        views.retain(|id, _| !self.is_retired(*id));
        let routes = views.values().map(|view| self.route(view, voting.remove(&view.id)));
        let map = Map::new(routes.collect());
        if map == *self.map() {
            return;
        }
        self.map.send_replace(Arc::new(map));
        if views.values().any(|view| view.slots != SlotRange::ALL) {
            self.home.trunks.begin_use();
        }
        drop(views);
        self.home.directory.announce();
    }

    fn route(&self, view: &GroupView, replica: Option<Arc<RaftNode>>) -> Route {
        if view.id == 0 {
            return Route { view: view.clone(), raft: Arc::clone(&self.home) };
        }
        // Kept up to date even beside a replica, because clients may still wait through it.
        let forwarder = self.forwarder(view.id);
        // Connections take the address from group 0.
        let leader = (view.leader != 0).then(|| (view.leader, Member::default()));
        forwarder.lead(Leadership { leader, here: false, term: view.term });
        let replica = replica.filter(|_| view.voters.contains(&self.id()));
        Route { view: view.clone(), raft: replica.unwrap_or(forwarder) }
    }

    /// Answers the content of a [`Request::Groups`](crate::remote::Request) that came for `raft`.
    pub fn serve<'a>(
        self: &'a Arc<Self>,
        raft: &'a Arc<RaftNode>,
        bytes: &'a [u8],
    ) -> BoxFuture<'a, Response> {
        Box::pin(async move {
            let reply = match Message::decoded(bytes) {
                Ok(Message::Query { slots, items }) => {
                    return self.serve_reads(raft, slots, &items).await;
                }
                Ok(Message::Evict { keys }) => {
                    let evicted = raft.evict(keys).await;
                    return evicted.map_or_else(Response::Refused, |count| {
                        Response::Acked(raft.applied().next_index(), count.into())
                    });
                }
                Ok(Message::Order { .. }) if !raft.leads() => {
                    return Response::Refused(Refusal::NotLeader);
                }
                Ok(Message::Order { order }) => self.obey(raft, order).await,
                Ok(Message::Hold { group, since }) => {
                    self.hold(group, since).await.map(|()| Reply::Ok)
                }
                Ok(Message::Capture { id, group, next }) => self.capture((id, group), next).await,
                Ok(Message::Fetch { id, group }) => self.fetch((id, group)).await,
                Ok(Message::Record {}) => Ok(Reply::bulk(&self.record_changes().encoded())),
                Ok(Message::Cancel { id }) => {
                    locked(&self.captures).retain(|(of, _), _| *of != id);
                    Ok(Reply::Ok)
                }
                Ok(Message::News { news }) => {
                    self.home.contacts().note_news(news.from);
                    let heard = Heard { at: Instant::now(), serves: news.serves };
                    locked(&self.heard).insert(news.from, heard);
                    Ok(if news.map_sum == self.map().sum { Reply::Ok } else { Reply::Nil })
                }
                Ok(Message::Map { views }) => {
                    self.learn(views);
                    Ok(Reply::Ok)
                }
                Ok(Message::Publish { delivery }) => {
                    return Response::Counts(self.receive(delivery).await);
                }
                Ok(Message::Missed { node, ms }) => {
                    self.tell_missed(node, ms);
                    Ok(Reply::Ok)
                }
                Ok(Message::Applies { next }) => {
                    self.home.applied().reaches(next).await;
                    Ok(Reply::Ok)
                }
                Ok(Message::Drives { number }) => {
                    Ok(Reply::Bool(locked(&self.driven).contains(&number)))
                }
                Ok(Message::LogEnd { group }) => Ok(Reply::bulk(&self.log_end(group).encoded())),
                Ok(Message::Revive { group, voters }) => {
                    self.revive(group, voters).await.map(|()| Reply::Ok)
                }
                Ok(Message::Events { group, wish }) => self.serve_events(group, wish).await,
                Ok(Message::Fate { number, term, from }) => {
                    match raft.recorded_answers(Ticket { number, term }, from).await {
                        Ok(found) => Ok(Reply::bulk(&found.encoded())),
                        Err(refusal) => return Response::Refused(refusal),
                    }
                }
                Ok(Message::Report {}) => Ok(Reply::bulk(&self.home.operations.report().encoded())),
                Ok(Message::Outgrown {}) => Ok(Reply::bulk(&locked(&self.outgrown).encoded())),
                Ok(Message::Saves { group }) => Ok(Reply::Bool(self.is_saving(group))),
                Ok(Message::Copy { id, group, next }) => self.copy((id, group), next).await,
                Ok(Message::Head { group }) => self.serve_head(group).await,
                Ok(Message::Entries { group, from, to }) => {
                    self.serve_entries(group, from..to).await
                }
                Ok(Message::Uptime {}) => {
                    Ok(Reply::Integer(self.home.started.elapsed().as_millis() as i64))
                }
                Err(error) => Err(format!("ERR {error}")),
            };
            Response::Reply(reply.map_err(CommandError::new).into())
        })
    }
}
