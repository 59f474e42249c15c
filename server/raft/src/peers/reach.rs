//! How this node reaches each other node, and what those tell about themselves.
//!
//! Every node probes every other one. That measures the round trips from which the timers
//! follow. If a direct link fails while both ends reach a third node, their connections go through
//! that one (`transport::relay`). So the nodes around one that reaches a majority all reach one another, and
//! Raft can elect whichever of them has the longest log.
//!
//! Invariant: nothing here decides a vote, a commit or a read. It only says where to connect and how
//! long to wait.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::aborts::Aborts;
use super::backoff::Backoff;
use super::breaker::Breaker;
use super::full_disks::FullDisks;
use super::removal::Removal;
use super::seat::Seat;
use super::stalls::Stalls;
use super::vitals::{Mark, Vitals};
use crate::types::NodeId;

/// The number of round trips that are kept for each node.
const ROUND_TRIPS_MAX: usize = 16;
/// An answer that takes longer than this does not tell the wall time.
const WALL_ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// A wall time that was told longer ago is not used: the clock may have been set since.
const WALL_AGE_MAX: Duration = Duration::from_secs(10);

/// What this node has observed since it last heard another one.
#[derive(Debug, Default, Clone, Copy)]
pub struct Silence {
    /// For how long it has listened. Its own pauses do not count.
    pub duration: Duration,
    /// Whether a request has taken much longer than a round trip.
    pub is_overdue: bool,
}

#[derive(Debug, Default)]
struct Peer {
    /// The node through which connections go, with its address.
    relay: Option<(NodeId, String)>,
    /// When it last answered on the direct link, and since when it has without a gap.
    direct: Option<(Instant, Instant)>,
    /// When it last answered, on any way.
    answered: Option<Instant>,
    round_trips: VecDeque<Duration>,
    /// Its wall time, and when that arrived.
    wall: Option<(i64, Instant)>,
    vitals: Option<Vitals>,
    /// When those arrived.
    heard: Option<Instant>,
    silence: Silence,
    /// The mark of its previous process, kept until the current one knows it.
    earlier: Option<Mark>,
    breakers: Vec<Weak<Breaker>>,
    backoff: Backoff,
}

impl Peer {
    fn distance(&self) -> Option<Duration> {
        let has_enough = self.round_trips.len() >= ROUND_TRIPS_MAX / 4;
        self.round_trips.iter().min().copied().filter(|_| has_enough)
    }

    fn break_connections(&mut self) {
        self.breakers.drain(..).filter_map(|breaker| breaker.upgrade()).for_each(|one| one.trip());
    }

    fn answers(&self, within: Duration) -> bool {
        self.answered.is_some_and(|at| at.elapsed() < within)
    }

    fn answers_directly(&self, within: Duration) -> bool {
        self.direct.is_some_and(|(at, _)| at.elapsed() < within)
    }

    /// The longest but one, because a single late answer says little.
    fn round_trip(&self) -> Duration {
        let (longest, second) =
            self.round_trips.iter().fold((None, None), |(longest, second), one| {
                (longest.max(Some(*one)), second.max(longest.min(Some(*one))))
            });
        second.or(longest).unwrap_or_default()
    }
}

/// What is known of the other nodes. All groups of a node share it.
#[derive(Debug, Default)]
pub struct Reach {
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    /// Which of them have aborted.
    pub aborts: Aborts,
    /// The nodes whose disks are full.
    pub full_disks: FullDisks,
    /// Whether their leader has removed this node.
    pub removal: Removal,
    /// Whether this process may connect to them as its member.
    pub seat: Seat,
    /// Which of them this node's entries do not reach.
    pub stalls: Stalls,
}

impl Reach {
    fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, Peer>> {
        self.peers.lock()
    }

    fn change<T>(&self, id: NodeId, work: impl FnOnce(&mut Peer) -> T) -> T {
        work(self.peers().entry(id).or_default())
    }

    /// Notes an attempt to connect to a node. Returns `false` instead while earlier ones have met silence.
    pub(crate) fn try_attempt(&self, id: NodeId) -> bool {
        self.change(id, |peer| peer.backoff.try_attempt(Instant::now()))
    }

    /// Notes that the link to a node is not silent.
    pub(crate) fn end_backoff(&self, id: NodeId) {
        self.change(id, |peer| peer.backoff = Backoff::Answered);
    }

    /// The address of the relay to a node, if it needs one, and the breaker for a new connection.
    pub(crate) fn way_to(&self, id: NodeId) -> (Option<String>, Arc<Breaker>) {
        let breaker = Arc::<Breaker>::default();
        self.change(id, |peer| {
            peer.breakers.retain(|breaker| breaker.strong_count() > 0);
            peer.breakers.push(Arc::downgrade(&breaker));
            (peer.relay.as_ref().map(|(_, addr)| addr.clone()), breaker)
        })
    }

    /// The node through which connections to `id` go, if they do not go directly.
    pub fn relay_to(&self, id: NodeId) -> Option<NodeId> {
        self.peers().get(&id)?.relay.as_ref().map(|(relay, _)| *relay)
    }

    /// Whether any node is reached through another one.
    pub fn uses_relays(&self) -> bool {
        self.peers().values().any(|peer| peer.relay.is_some())
    }

    /// Changes the way to a node, and ends the connections that take the old one.
    pub fn set_relay(&self, id: NodeId, relay: Option<(NodeId, String)>) {
        self.change(id, |peer| {
            peer.relay = relay;
            peer.backoff = Backoff::Answered;
            peer.break_connections();
        });
    }

    /// Ends the direct connections to a node, which a failure of their link has left behind.
    pub fn renew_connections(&self, id: NodeId) {
        self.change(id, |peer| peer.relay.is_none().then(|| peer.break_connections()));
    }

    /// The breakers of the direct connections to a node.
    pub fn direct_breakers(&self, id: NodeId) -> Vec<Arc<Breaker>> {
        self.change(id, |peer| match peer.relay {
            Some(_) => Vec::new(),
            None => peer.breakers.iter().filter_map(Weak::upgrade).collect(),
        })
    }

    /// Notes an answer on the direct link. One that comes `gap` after the last begins anew.
    pub fn note_direct(&self, id: NodeId, gap: Duration) {
        let now = Instant::now();
        self.change(id, |peer| {
            let steady = peer.direct.filter(|_| peer.answers_directly(gap));
            peer.direct = Some((now, steady.map_or(now, |(_, since)| since)));
        });
    }

    /// For how long the direct link has had no gap; `None` if it has one now.
    pub fn direct_for(&self, id: NodeId, gap: Duration) -> Option<Duration> {
        let peers = self.peers();
        let peer = peers.get(&id).filter(|peer| peer.answers_directly(gap))?;
        peer.direct.map(|(at, since)| at - since)
    }

    /// Those of `nodes` whose direct links have a gap, or are blocked.
    pub fn unreached(&self, nodes: Vec<NodeId>, gap: Duration) -> BTreeSet<NodeId> {
        let blocked = self.stalls.blocked();
        let peers = self.peers();
        let is_reached = |id: &NodeId| peers.get(id).is_some_and(|peer| peer.answers_directly(gap));
        nodes.into_iter().filter(|id| !is_reached(id) || blocked.contains(id)).collect()
    }

    /// The nodes that this one reaches directly, and that say the same of `id`.
    pub fn relays_for(&self, id: NodeId, gap: Duration) -> Vec<NodeId> {
        let reaches = |peer: &Peer| {
            peer.answers_directly(gap)
                && peer.vitals.as_ref().is_some_and(|vitals| !vitals.unreached.contains(&id))
        };
        let peers = self.peers();
        peers
            .iter()
            .filter(|(other, peer)| **other != id && reaches(peer))
            .map(|of| *of.0)
            .collect()
    }

    /// Notes that a probe was answered. It had told the node about `told`.
    pub fn note_answer(&self, id: NodeId, took: Duration, told: Option<Mark>) {
        self.change(id, |peer| {
            peer.answered = Some(Instant::now());
            peer.backoff = Backoff::Answered;
            if peer.round_trips.len() == ROUND_TRIPS_MAX {
                peer.round_trips.pop_front();
            }
            peer.round_trips.push_back(took);
            peer.earlier = peer.earlier.filter(|earlier| Some(*earlier) != told);
            if let Some(vitals) = peer.vitals.as_ref().filter(|_| took < WALL_ROUND_TRIP_MAX) {
                peer.wall = Some((vitals.wall_ms, Instant::now()));
            }
        });
    }

    /// Keeps what a node has told in a probe.
    pub fn note_vitals(&self, id: NodeId, vitals: Vitals) {
        self.change(id, |peer| {
            let before = peer.vitals.as_ref().map(|before| before.mark);
            if let Some(before) = before.filter(|before| before.run != vitals.mark.run) {
                peer.earlier = peer.earlier.into_iter().chain([before]).max_by_key(|of| of.frame);
            }
            peer.vitals = Some(vitals);
            peer.heard = Some(Instant::now());
            peer.silence = Silence::default();
            peer.backoff = Backoff::Answered;
        });
    }

    /// Notes that a node lacks an entry that it has acknowledged.
    pub(crate) fn note_forgetful(&self, id: NodeId) {
        self.change(id, |peer| peer.earlier = Some(Mark { run: 0, frame: u64::MAX }));
    }

    /// What a node should be told that it has synced.
    pub fn remembered(&self, id: NodeId) -> Option<Mark> {
        let peers = self.peers();
        let peer = peers.get(&id)?;
        peer.earlier.or(peer.vitals.as_ref().map(|vitals| vitals.mark))
    }

    /// Looks at what a node has last told about itself.
    pub fn vitals<T>(&self, id: NodeId, look: impl FnOnce(&Vitals) -> T) -> Option<T> {
        self.peers().get(&id)?.vitals.as_ref().map(look)
    }

    /// Whether a node has answered a probe within this time.
    pub fn answers(&self, id: NodeId, within: Duration) -> bool {
        self.peers().get(&id).is_some_and(|peer| peer.answers(within))
    }

    /// When a probe of a node, or its answer to one, last arrived.
    pub fn heard(&self, id: NodeId) -> Option<Instant> {
        self.peers().get(&id)?.heard
    }

    /// What was observed since then.
    pub fn silence(&self, id: NodeId) -> Silence {
        self.peers().get(&id).map(|peer| peer.silence).unwrap_or_default()
    }

    /// Notes that this node has listened for another one for some more time.
    pub fn add_silence(&self, id: NodeId, duration: Duration) {
        self.change(id, |peer| peer.silence.duration += duration);
    }

    /// Notes that a node's answer is overdue.
    pub fn note_overdue(&self, id: NodeId) {
        self.change(id, |peer| peer.silence.is_overdue = true);
    }

    /// When a node last answered a probe.
    pub fn answered(&self, id: NodeId) -> Option<Instant> {
        self.peers().get(&id)?.answered
    }

    /// The wall time of a node in microseconds, less the time that its answer took to arrive.
    pub fn wall_us(&self, id: NodeId) -> Option<i64> {
        let (wall_ms, at) = self.peers().get(&id)?.wall?;
        let age = Some(at.elapsed()).filter(|age| *age < WALL_AGE_MAX)?;
        Some(wall_ms.saturating_mul(1000).saturating_add(age.as_micros() as i64))
    }

    /// How long an answer of a node may take, by its last ones.
    pub fn round_trip(&self, id: NodeId) -> Duration {
        self.peers().get(&id).map(Peer::round_trip).unwrap_or_default()
    }

    /// The shortest of the last round trips to a node, once there are enough of them.
    pub fn distance(&self, id: NodeId) -> Option<Duration> {
        self.peers().get(&id)?.distance()
    }

    /// The greatest [`Self::distance`] of the nodes that answer within this time, if each of them has one.
    pub fn greatest_distance(&self, within: Duration) -> Option<Duration> {
        let peers = self.peers();
        let mut answering = peers.values().filter(|peer| peer.answers(within));
        answering.try_fold(Duration::ZERO, |most, peer| Some(most.max(peer.distance()?)))
    }

    /// The longest round trip to the nodes that answer within this time.
    pub fn longest_round_trip(&self, within: Duration) -> Duration {
        let peers = self.peers();
        let answering = peers.values().filter(|peer| peer.answers(within));
        answering.map(Peer::round_trip).max().unwrap_or_default()
    }

    /// Forgets a node that is no member any more.
    pub fn forget(&self, id: NodeId) {
        self.peers().remove(&id);
        self.aborts.forget(id);
        self.stalls.clear(id);
    }
}
