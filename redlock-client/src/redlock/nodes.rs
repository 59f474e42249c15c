//! The nodes of a client, and requests to all of them at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, timeout_at};

use crate::base::{BootInstant, Counters, Error, Ttl, quorum};
use crate::net::address::{NodeKind, Peers};
use crate::net::connection::retention::Known;
use crate::net::connection::round_trip::RoundTrip;
use crate::net::connection::settings::Reached;
use crate::net::node::Node;
use crate::net::protocol::{Dialect, Outcomes, Request, Subject, Verb};
use crate::redlock::round::{Round, Tally};
use crate::redlock::standing::Standing;
use crate::redlock::timeout::NodeTimeout;
use crate::redlock::window::Window;

/// How long the first acquisition of a client waits for the remaining nodes after a majority is
/// connected. Only connected nodes can be compared with one another.
const STRAGGLER_PATIENCE: Duration = Duration::from_millis(50);
/// Lower limit of the time within which the nodes should have noticed the same event. Timers are no
/// more precise than that.
const SPREAD_MIN: Duration = Duration::from_millis(2);
/// A program whose every lock is refused opens a connection at most this often.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The nodes, with what all locks of one client share.
pub(crate) struct Nodes {
    list: Vec<Arc<Node>>,
    peers: Arc<Peers>,
    pub(crate) node_timeout: NodeTimeout,
    pub(crate) counters: Arc<Counters>,
    /// Comes before each key on the servers.
    key_prefix: Vec<u8>,
    /// How long attempts take until they are decided.
    pub(crate) round_trip: RoundTrip,
    majority_window: Arc<Window>,
    /// For attempts that need more than a majority. One silent node stalls them, and that must
    /// not hold up other locks.
    supermajority_window: Arc<Window>,
    /// Held from WATCH to EXEC, because all tasks share the connection and so its watched keys.
    pub(crate) watching: Mutex<()>,
    /// Whether every node has had time to connect.
    met: AtomicBool,
    /// Held by the task that waits for connections. The others wait for it.
    meeting: Mutex<()>,
}

impl Nodes {
    /// Creates the handles of the nodes. Connects to none yet.
    pub(crate) fn new(
        list: Vec<Node>,
        peers: Arc<Peers>,
        node_timeout: NodeTimeout,
        key_prefix: Vec<u8>,
        counters: Arc<Counters>,
    ) -> Self {
        Self {
            list: list.into_iter().map(Arc::new).collect(),
            peers,
            node_timeout,
            counters,
            key_prefix,
            round_trip: RoundTrip::default(),
            majority_window: Arc::default(),
            supermajority_window: Arc::default(),
            watching: Mutex::new(()),
            met: AtomicBool::new(false),
            meeting: Mutex::new(()),
        }
    }

    /// The name of `key` on the servers.
    pub(crate) fn key(&self, key: impl Into<Vec<u8>>) -> Bytes {
        let mut name = key.into();
        name.splice(0..0, self.key_prefix.iter().copied());
        name.into()
    }

    pub(crate) fn count(&self) -> usize {
        self.list.len()
    }

    pub(crate) fn labels(&self) -> Vec<&str> {
        self.list.iter().map(|node| node.label()).collect()
    }

    pub(crate) fn node(&self, node: usize) -> &Arc<Node> {
        &self.list[node]
    }

    /// Time within which the slowest connected node should answer, as measured.
    pub(crate) fn allowance(&self) -> Duration {
        let configs = self.list.iter().map(|node| node.config());
        let connected = configs.filter(|config| config.reach.get() == Reached::Open);
        connected.map(|config| config.round_trip.allowance()).max().unwrap_or_default()
    }

    /// The node timeout where no TTL allows more.
    pub(crate) fn timeout(&self) -> Duration {
        self.node_timeout.get(Duration::ZERO, self.allowance())
    }

    /// The node timeout for a lock with this TTL.
    pub(crate) fn timeout_for(&self, ttl: Ttl) -> Duration {
        self.node_timeout.get(ttl.as_duration(), self.allowance())
    }

    /// Time limit for a release. The process may end after it, so by default it is long enough to
    /// replace a connection that has died unnoticed.
    pub(crate) fn release_timeout(&self, ttl: Ttl) -> Duration {
        let timeout = self.timeout_for(ttl);
        match self.node_timeout {
            NodeTimeout::Adaptive | NodeTimeout::Cluster(None) => {
                timeout + self.node_timeout.silence().min(ttl.as_duration())
            }
            NodeTimeout::Fixed(_) | NodeTimeout::Cluster(Some(_)) => timeout,
        }
    }

    /// Whether `quorum` nodes have queues.
    pub(crate) fn has_queues(&self, quorum: usize) -> bool {
        let is_native = |node: &&Arc<Node>| node.config().dialect.get() == Some(Dialect::Native);
        self.list.iter().filter(is_native).count() >= quorum
    }

    /// Whether a wait could begin at once in the queues of `quorum` nodes.
    pub(crate) fn has_lanes(&self, quorum: usize) -> bool {
        self.listening_nodes().filter(|node| node.lanes().has_room()).count() >= quorum
    }

    /// Time limit for a round of requests that begins a lease of `ttl`.
    pub(crate) fn round_timeout(&self, ttl: Ttl) -> Duration {
        ttl.round_timeout(self.timeout_for(ttl))
    }

    /// Time within which the nodes should have noticed the same event: a few round trips, and at
    /// most the node timeout.
    pub(crate) fn spread(&self) -> Duration {
        (SPREAD_MIN + self.round_trip.allowance()).min(self.timeout().max(SPREAD_MIN))
    }

    /// The window for attempts that need `needed` nodes.
    pub(crate) fn window(&self, needed: usize) -> &Arc<Window> {
        if needed > quorum(self.count()) {
            &self.supermajority_window
        } else {
            &self.majority_window
        }
    }

    /// Waits until `quorum` nodes are connected, or cannot be reached.
    ///
    /// Connecting takes several round trips and has its own time limit. So it comes before the
    /// requests, which have only the node timeout.
    ///
    /// # Errors
    /// [`Error::Config`] outside a tokio runtime, if two nodes are the same server, and if the
    /// members of a cluster belong to different ones.
    ///
    /// # Cancel safety
    /// Safe to drop. The nodes go on connecting.
    pub(crate) async fn connect(
        &self,
        quorum: usize,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        if Handle::try_current().is_err() {
            return Err(Error::Config(
                "no tokio runtime is running here: call this inside one".to_owned(),
            ));
        }
        if !self.is_connected(quorum) {
            let meeting = async {
                let _alone = self.meeting.lock().await;
                if self.is_connected(quorum) {
                    return Ok(());
                }
                let met = self.meet(quorum).await;
                self.met.store(true, Ordering::SeqCst);
                met
            };
            match deadline {
                // The requests will find out which nodes are missing.
                Some(deadline) => timeout_at(deadline, meeting).await.unwrap_or(Ok(()))?,
                None => meeting.await?,
            }
        }
        if let Some(why) = self.peers.conflict() {
            // The nodes' tasks find out when this is mended, but may have ended with a runtime.
            self.ping();
            return Err(Error::Config(why));
        }
        self.list[0].config().membership.conflict().map_or(Ok(()), |why| Err(Error::Config(why)))
    }

    /// Whether there is nothing to wait for.
    fn is_connected(&self, quorum: usize) -> bool {
        let reached = || self.list.iter().map(|node| node.config().reach.get());
        let open = reached().filter(|reached| *reached == Reached::Open).count();
        let pending = reached().any(|reached| matches!(reached, Reached::Never | Reached::Closed));
        self.met.load(Ordering::SeqCst) && (open >= quorum || !pending)
    }

    async fn meet(&self, quorum: usize) -> Result<(), Error> {
        let mut round = self.ping();
        let mut stragglers_by = None;
        while round.tally.open() > 0 {
            if round.tally.done() >= quorum && stragglers_by.is_none() {
                let patience = if self.met.load(Ordering::SeqCst) {
                    Duration::ZERO
                } else {
                    STRAGGLER_PATIENCE
                };
                stragglers_by = Some(Instant::now() + patience);
            }
            let Some(by) = stragglers_by else {
                round.next().await;
                continue;
            };
            if timeout_at(by, round.next()).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Asks every node for an answer, and leaves it time to connect.
    pub(crate) fn ping(&self) -> Round {
        self.ask(Verb::Ping, &Subject::Node, self.connect_time())
    }

    /// The longest time for a look-up, a connect and the first answer.
    pub(crate) fn connect_time(&self) -> Duration {
        let configs = self.list.iter().map(|node| node.config());
        let connecting = configs.map(|it| it.names.allowance(&it.addresses) + it.connect_timeout);
        connecting.max().unwrap_or_default() + self.timeout()
    }

    /// How many main connections have been opened so far.
    pub(crate) fn connects(&self) -> u64 {
        self.counters.read().connected
    }

    /// Whether a round has timed out while it waited for connections, rather than for answers.
    /// `connects` is from before the round.
    pub(crate) fn has_waited_to_connect(&self, round: &Round, connects: u64) -> bool {
        Instant::now() >= round.deadline
            && (!self.is_connected(round.tally.quorum()) || self.connects() != connects)
    }

    /// Sends one request to every node. All requests are queued when this returns.
    pub(crate) fn ask(
        &self,
        verb: Verb,
        subject: &(impl Clone + Into<Subject>),
        timeout: Duration,
    ) -> Round {
        self.ask_each(|_| verb, subject, timeout)
    }

    /// As [`ask`](Self::ask), with a request for each node.
    pub(crate) fn ask_each(
        &self,
        verb: impl Fn(usize) -> Verb,
        subject: &(impl Clone + Into<Subject>),
        timeout: Duration,
    ) -> Round {
        let (outcomes, answers) = mpsc::unbounded_channel();
        let deadline = Instant::now() + timeout;
        for node in 0..self.list.len() {
            self.tell(node, verb(node), subject, deadline, Some(outcomes.clone()));
        }
        let mode = subject.clone().into().claim().map(|claim| claim.mode).unwrap_or_default();
        Round {
            tally: Tally::new(self.list.len(), mode.quorum(self.list.len())),
            answers,
            deadline,
        }
    }

    /// Sends one request to one node. The outcome is sent to `outcomes`, if given.
    pub(crate) fn tell(
        &self,
        node: usize,
        verb: Verb,
        subject: &(impl Clone + Into<Subject>),
        deadline: Instant,
        outcomes: Option<Outcomes>,
    ) {
        self.list[node].send(Request {
            verb,
            subject: subject.clone().into(),
            node,
            deadline,
            outcomes,
            permit: None,
        });
    }

    /// A connected server that has no queues, if there is one. It is the last, because the others
    /// usually have a release by the time that this one publishes it.
    pub(crate) fn plain_node(&self) -> Option<&Arc<Node>> {
        let is_plain = |node: &&Arc<Node>| node.config().dialect.get() == Some(Dialect::Plain);
        self.listening_nodes().rfind(is_plain)
    }

    /// A connected server that can pass on messages, if there is one. The same that tasks listen to
    /// while they wait for locks.
    pub(crate) fn messenger(&self) -> Option<&Arc<Node>> {
        self.plain_node().or_else(|| self.listening_nodes().next())
    }

    fn listening_nodes(&self) -> impl DoubleEndedIterator<Item = &Arc<Node>> {
        self.list.iter().filter(|node| {
            let config = node.config();
            let is_server = !config.kind.may_forget() || config.is_raft();
            is_server && config.memory.is_none() && config.reach.get() == Reached::Open
        })
    }

    /// Whether the only node is a Raft cluster.
    pub(crate) fn is_cluster(&self) -> bool {
        self.count() == 1 && self.list[0].config().is_raft()
    }

    /// Whether it is one, or Sentinels may yet name one.
    pub(crate) fn may_be_cluster(&self) -> bool {
        self.count() == 1
            && matches!(self.list[0].config().kind, NodeKind::Cluster | NodeKind::Sentinel)
    }

    /// Whether the client takes classic keys on every node.
    pub(crate) fn is_classic(&self) -> bool {
        self.list[0].config().is_classic
    }

    /// What a grant is worth now, for a lock with this [span](crate::net::protocol::Claim::span). A node that has never
    /// answered may turn out reliable.
    pub(crate) fn standing(&self, node: usize, span: Duration) -> Standing {
        let Some(known) = self.list[node].config().retention.get() else {
            return Standing::Reliable;
        };
        let now = BootInstant::now();
        let left = |age: Duration| span.checked_sub(age).filter(|left| !left.is_zero());
        if let Some(risk) = known.risk {
            Standing::Forgetful(risk)
        } else if let Some(left) = known.failed_over_at.and_then(|at| left(now.since(at))) {
            Standing::FailedOver(left)
        } else {
            left(known.age(now)).map_or(Standing::Reliable, Standing::Young)
        }
    }

    pub(crate) fn standings(&self, span: Duration) -> Vec<Standing> {
        (0..self.count()).map(|node| self.standing(node, span)).collect()
    }

    /// How many nodes must grant a lock: its `quorum`, or all while too few are reliable.
    pub(crate) fn needed(&self, quorum: usize, span: Duration) -> usize {
        let is_reliable = |node: &usize| self.standing(*node, span) == Standing::Reliable;
        if (0..self.count()).filter(is_reliable).count() < quorum { self.count() } else { quorum }
    }

    /// Reads the settings of the forgetful nodes again, which an operator may have changed.
    pub(crate) fn recheck_forgetful(&self) {
        let is_due = |known: Known| {
            known.risk.is_some() && BootInstant::now().since(known.seen_at) > RECHECK_INTERVAL
        };
        for (place, node) in self.list.iter().enumerate() {
            if node.config().retention.get().is_some_and(is_due) {
                self.peers.challenge(place);
            }
        }
    }

    /// The dialect that each node spoke on its latest connection.
    pub(crate) fn dialects(&self) -> Vec<Option<Dialect>> {
        self.list.iter().map(|node| node.config().dialect.get()).collect()
    }
}
