//! The other nodes, as this process sees them: addresses, versions, connections and liveness. Knows no log.

pub(crate) mod failures;
pub(crate) mod forwarded;
pub(crate) mod link;
pub(crate) mod links;
pub mod outages;
pub(crate) mod stuck;
pub(crate) mod timers;
pub(crate) mod workers;

use std::io;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use holdfast_config::HostPort;
use holdfast_raft::peers::addresses::Addresses;
use holdfast_raft::peers::doubt::Doubt;
use holdfast_raft::peers::identity::Identity;
use holdfast_raft::peers::reach::Reach;
use holdfast_raft::peers::removal::Removal;
use holdfast_raft::peers::versions::{OURS, Spoken, Versions};
use holdfast_raft::transport::handshake::{Hello, Purpose, Secret};
use holdfast_raft::transport::trunks::{Traffic, Trunks};
use holdfast_raft::types::{Member, NodeId};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use self::failures::Failures;
use self::forwarded::Forwarded;
use self::link::Link;
use self::links::{Links, Target};
use self::outages::Outages;
use self::workers::Workers;
use crate::error::OperationError;
use crate::protocol::message::{Request, Response};
use crate::protocol::rpc::{Rpc, RpcError, RpcReply};
use crate::settings::{Options, Settings};

/// Maximum time for the answer of a node to a request that changes nothing.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// One for each process.
pub struct Peers {
    options: Options,
    settings: Settings,
    /// The ids of this node and of its cluster, once it has one.
    identity: OnceLock<(NodeId, u64)>,
    started: Instant,
    /// The version of new entries in group 0, which has all nodes.
    protocol: Arc<AtomicU8>,
    addresses: Addresses,
    spoken: Spoken,
    reach: Arc<Reach>,
    doubt: Arc<Doubt>,
    trunks: Arc<Trunks>,
    links: Links,
    forwarded: Forwarded,
    outages: Outages,
    failures: Failures,
    workers: Workers,
    /// See [`Self::postponed`].
    postponed_until: Mutex<Option<Instant>>,
}

impl Peers {
    pub(crate) fn new(options: Options, settings: Settings, protocol: Arc<AtomicU8>) -> Self {
        let (identity, addresses, spoken, links, forwarded, reach) = Default::default();
        let trunks = Arc::new(Trunks::new(
            options.secret.clone(),
            options.encryption.clone(),
            Arc::clone(&reach),
        ));
        let (doubt, started) = (Arc::new(Doubt::new(&options.dir)), Instant::now());
        Self {
            options,
            settings,
            identity,
            started,
            protocol,
            addresses,
            spoken,
            reach,
            doubt,
            trunks,
            links,
            forwarded,
            outages: Outages::new(),
            failures: Failures::default(),
            workers: Workers::default(),
            postponed_until: Mutex::default(),
        }
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    pub(crate) fn started(&self) -> Instant {
        self.started
    }

    pub(crate) fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    pub(crate) fn spoken(&self) -> &Spoken {
        &self.spoken
    }

    pub(crate) fn reach(&self) -> &Arc<Reach> {
        &self.reach
    }

    pub(crate) fn doubt(&self) -> &Arc<Doubt> {
        &self.doubt
    }

    pub(crate) fn trunks(&self) -> &Arc<Trunks> {
        &self.trunks
    }

    /// The commands that this node has passed on to a leader.
    #[must_use]
    pub fn forwarded(&self) -> &Forwarded {
        &self.forwarded
    }

    /// When this node last could not serve.
    #[inline]
    #[must_use]
    pub fn outages(&self) -> &Outages {
        &self.outages
    }

    /// Whether this node was removed from its cluster.
    #[must_use]
    pub fn removal(&self) -> &Removal {
        &self.reach.removal
    }

    pub(crate) fn failures(&self) -> &Failures {
        &self.failures
    }

    /// The clients of this node that pop jobs.
    #[must_use]
    pub fn workers(&self) -> &Workers {
        &self.workers
    }

    /// Whether all nodes that answer have learnt that this one stops, and so will not take that for a failure.
    #[must_use]
    pub fn is_stop_known(&self) -> bool {
        let mut others = self.addresses.ids().into_iter().filter(|id| *id != self.id());
        !others.any(|id| self.failures.expects_this_node(id) && self.answers_probes(id))
    }

    /// The cluster's secret.
    #[must_use]
    pub fn secret(&self) -> &Secret {
        &self.options.secret
    }

    pub(crate) fn identify(&self, identity: &Identity) {
        let ids = (identity.id, identity.cluster);
        assert_eq!(
            *self.identity.get_or_init(|| ids),
            ids,
            "Invariant: a process is one member of one cluster"
        );
    }

    /// The id of this node; 0 outside a cluster.
    pub(crate) fn id(&self) -> NodeId {
        self.identity.get().map_or(0, |(id, _)| *id)
    }

    /// The version of the protocol that all nodes speak.
    pub(crate) fn protocol(&self) -> u8 {
        self.protocol.load(Relaxed)
    }

    /// The versions that this node speaks, now that the log has entries of some version.
    pub(crate) fn versions(&self) -> Versions {
        OURS.since(self.protocol())
    }

    /// The beginning of a connection to a node.
    pub(crate) fn hello(&self, purpose: Purpose, to: NodeId) -> Hello {
        let (from, cluster) = self.identity.get().copied().unwrap_or_default();
        Hello { purpose, cluster, group: 0, from, to, versions: self.versions() }
    }

    pub(crate) fn address_of(&self, id: NodeId) -> io::Result<String> {
        self.addresses.of(id).ok_or(io::ErrorKind::NotFound.into())
    }

    /// Whether a member may have forgotten what it has acknowledged, see `election::rollback`.
    pub(crate) fn is_in_doubt(&self, id: NodeId) -> bool {
        self.reach.vitals(id, |vitals| vitals.is_in_doubt) == Some(true)
    }

    fn host(&self, local: &str) -> String {
        if !self.options.announce.is_empty() {
            return self.options.announce.clone();
        }
        // The address of a Unix socket is a path.
        let host =
            HostPort::split(local).map(|local| local.host).filter(|host| !host.contains('/'));
        host.filter(|host| !host.is_empty()).unwrap_or("127.0.0.1").to_owned()
    }

    pub(crate) fn member_at(&self, local: &str) -> Member {
        let host = self.host(local);
        Member {
            raft_addr: format!("{host}:{}", self.options.raft_port),
            client_addr: format!("{host}:{}", self.options.client_port),
        }
    }

    /// The `availability-zone` of a node; empty if it has none, or has not told it.
    pub fn zone_of(&self, id: NodeId) -> String {
        match id == self.id() {
            true => self.settings.zone(),
            false => self.reach.vitals(id, |vitals| vitals.zone.clone()).unwrap_or_default(),
        }
    }

    /// How many clients wait in the lock queues of the other nodes that answer, as of their last probes.
    #[must_use]
    pub fn queued_for_locks_elsewhere(&self) -> usize {
        let answering = self.addresses.ids().into_iter().filter(|id| self.answers_probes(*id));
        let told = answering.filter_map(|id| self.reach.vitals(id, |vitals| vitals.lock_waiters));
        told.fold(0, u64::saturating_add) as usize
    }

    /// The connection for requests of `len` bytes.
    pub(crate) async fn link(&self, to: Target, len: usize) -> Result<Arc<Link>, RpcError> {
        let open = || {
            async move {
                let group = if let Target::Replica(_, group) = to { group } else { 0 };
                let hello = Hello { group, ..self.hello(Purpose::Forward, to.node()) };
                let addr = self.address_of(to.node())?;
                match self.trunks.open(&addr, &hello, Traffic::Requests).await {
                    Err(_) if self.reach.seat.is_in_question() => {
                        Err(io::Error::new(io::ErrorKind::NotFound, "this process has no seat yet"))
                    }
                    opened => opened,
                }
            }
            .boxed()
        };
        self.links.get(to, len, open).await
    }

    /// As [`Self::link`], unless it would have to connect.
    pub(crate) fn link_if_open(&self, to: Target, len: usize) -> Option<Arc<Link>> {
        self.links.if_open(to, len)
    }

    /// Asks a node, once.
    pub(crate) async fn call<Q: Rpc>(
        &self,
        node: NodeId,
        request: &Q,
    ) -> Result<Q::Reply, RpcError> {
        self.call_within(Target::Node(node), request, REPLY_TIMEOUT).await
    }

    /// As [`Self::call`]. The time counts from when there is a connection.
    pub(crate) async fn call_within<Q: Rpc>(
        &self,
        to: Target,
        request: &Q,
        limit: Duration,
    ) -> Result<Q::Reply, RpcError> {
        Q::Reply::from_response(self.exchange(to, request.to_request(), limit).await?)
    }

    /// As [`Self::call`], but `local` answers if the node is this one.
    pub(crate) async fn call_or<Q: Rpc>(
        &self,
        node: NodeId,
        request: Q,
        local: impl Future<Output = Result<Q::Reply, OperationError>>,
    ) -> Result<Q::Reply, OperationError> {
        if node == self.id() {
            return local.await;
        }
        self.call(node, &request).await.map_err(|error| error.at(node))
    }

    /// Boxed and untyped, so that it is compiled once.
    pub(crate) fn exchange(
        &self,
        to: Target,
        request: Request,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Response, RpcError>> {
        Box::pin(async move {
            let link = self.link(to, request.len_bytes()).await?;
            let heard = link.heard();
            timeout(limit, link.ask(request)).await.unwrap_or_else(|_| {
                if limit >= REPLY_TIMEOUT {
                    self.close_if_broken(to.node(), &link, heard);
                }
                Err(RpcError::NoReply)
            })
        })
    }

    /// Closes a connection that has carried no answer since it had `heard` so many, if only it is lost. If the member
    /// hangs or is cut off, its connections are kept for the requests that wait on them, until the probes find a better one.
    pub(crate) fn close_if_broken(&self, node: NodeId, link: &Link, heard: u64) {
        if link.heard() == heard && self.answers_probes(node) {
            link.close_as_broken(&self.reach, node);
        }
    }

    /// Spares a member that has not answered further requests for a moment.
    pub(crate) fn note_silence(&self, to: Target) {
        self.links.note_silence(to);
    }
}
