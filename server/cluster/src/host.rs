//! What a replica is given by the server around it: values where they suffice, and a few callbacks.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_blocking::{Pause, Queues};
use holdfast_engine::CommandError;
use holdfast_engine::effects::{Audience, Effects, EventClass};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::{Command, LeaseUse};
use holdfast_engine::keyspace::{Candidate, Lookups};
use holdfast_engine::time::{ClockMillis, Date};
use holdfast_raft::types::NodeId;
use holdfast_store::clock::Clock;
use tokio::sync::watch;

use crate::entry::batch::Sender;
use crate::entry::batch::decode::Decoder;
use crate::entry::outcome::Outcome;
use crate::protocol::held_lock::HeldLock;
use crate::protocol::message::{Listeners, Publication, Response};
use crate::protocol::requests::Subscriptions;
use crate::settings::Settings;

/// A tracking client of this node, while its proposal is applied.
pub trait TrackedClient: Send + Sync {
    /// Records the keys of a command that the client, or its script, is about to run.
    fn runs(&self, args: &[&[u8]]);

    /// Sends the effects of the client's own proposal to the clients of this node, and empties
    /// `effects`.
    fn deliver(&self, effects: &mut Effects);
}

/// What one proposal of a tracking client has done, or any number of other proposals.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changes {
    /// The node and the id of that client.
    pub client: Option<(NodeId, u64)>,
    /// The keys of its commands in order, each with whether the command only reads.
    pub used: Vec<(Bytes, bool)>,
    /// The changed keys, each with whether it has expired.
    pub changed: Vec<(Bytes, bool)>,
    /// Whether any other key may have changed, too.
    pub is_flush: bool,
}

/// How full the memory of a node is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Memory {
    /// Within `maxmemory`.
    Available,
    /// Above it. Expiry or eviction may make room.
    Full,
    /// Above it, and the last eviction has found nothing.
    Exhausted,
    /// Above it, and nothing may be evicted.
    Closed,
}

/// How much to evict.
#[derive(Debug, Clone, Copy)]
pub enum EvictionGoal {
    /// Until memory suffices, for a limited time.
    Room {
        /// The bytes of the proposal that is about to run, or 0.
        request_len: usize,
    },
    /// Up to this many keys, for another node that is full.
    Keys(u32),
}

/// What a node may have missed.
#[derive(Debug, Clone, Copy)]
pub enum Missed {
    /// A message that was published at least this long ago. It concerns the subscribers of that time.
    Messages(Duration),
    /// Any news. It also concerns the clients that are blocked, or use CLIENT TRACKING.
    Everything,
}

/// Who runs a command.
#[derive(Debug, Clone, Copy)]
pub enum Runner<'a> {
    /// This node alone, like one server.
    ThisNode,
    /// Every member, so that nothing of this node may decide an answer.
    EveryMember {
        /// The ACL rules of its user; `None` if that may do everything.
        rules: Option<&'a [u8]>,
    },
    /// The leader, for a waiter of another member whose user has this name.
    Waiter(&'a [u8]),
}

/// Where a change of a user comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UserChange {
    /// The entry at this index.
    Entry(u64),
    /// The same, but this node has later users already, which must stay in force.
    Overtaken(u64),
    /// All entries so far, as from a snapshot or from the leader.
    Latest,
}

/// The server, as one replica sees it.
pub trait Host: Send + Sync {
    /// Microseconds of a monotonic clock with any origin.
    fn monotonic_us(&self) -> u64;

    /// Milliseconds since 1970.
    fn wall_ms(&self) -> i64;

    /// Lends `work` what the server gives the engine for one command.
    fn with_host(&self, runner: Runner<'_>, work: &mut dyn FnMut(&dyn holdfast_engine::host::Host));

    /// Runs the read that `decoder` has just decoded, at the time `now`. Also returns what its look-ups have met.
    /// The caller measures how long it takes.
    fn read(
        &self,
        engine: &Engine,
        row: &'static Command,
        decoder: &Decoder<'_>,
        now: ClockMillis,
    ) -> (Outcome, Lookups);

    /// Logs a slow command that this node has run for a client of the member `from`.
    fn note_slow(&self, from: NodeId, row: &Command, args: &[&[u8]], took_us: u64);

    /// How full this node is.
    fn memory(&self) -> Memory;

    /// Offers `evict` keys to remove. Returns whether a command that needs memory may run.
    fn evict(&self, goal: EvictionGoal, evict: &mut dyn FnMut(&Candidate) -> bool) -> bool;

    /// The classes of keyspace events that clients of this node may receive.
    fn wanted_events(&self) -> EventClass;

    /// Sends the effects of an entry to the clients of this node, and empties `effects`.
    fn deliver(&self, effects: &mut Effects);

    /// Sends a message to the subscribers of this node. Returns their number.
    fn publish(&self, message: &Publication) -> u64;

    /// Disconnects the clients that wait for what this node may have missed.
    fn disconnect(&self, missed: Missed);

    /// What the clients of this node are subscribed to.
    fn subscriptions(&self, asked: &Listeners) -> Subscriptions;

    /// The sender of a proposal, if it is a client of this node.
    fn tracked_client(&self, sender: Sender) -> Option<Arc<dyn TrackedClient + '_>>;

    /// Whether a client of this node uses CLIENT TRACKING.
    fn has_tracking_clients(&self) -> bool;

    /// Tells those clients of changes in a group that this node lacks.
    fn invalidate(&self, changes: Changes);

    /// An id that no client has, for a waiter of another member.
    fn new_client_id(&self) -> u64;

    /// The locks that clients of this node have got after the grant with the number `after`, and the last number.
    fn lock_holders(&self, after: u64) -> (u64, Vec<HeldLock>);

    /// Changes settings that all members share. `pairs` alternates names and values.
    ///
    /// # Errors
    /// When a value cannot be applied.
    fn change_settings(&self, pairs: &[&[u8]]) -> Result<(), CommandError>;

    /// Replaces a user by one with these rules. Without rules the user is removed.
    ///
    /// # Errors
    /// When this version does not know a rule.
    fn change_user(&self, name_and_rules: &[&[u8]], change: UserChange)
    -> Result<(), CommandError>;

    /// Runs a command of the server, such as CLIENT KILL, for another member. No command on keys comes this way.
    fn run_command(&self, args: Vec<Vec<u8>>) -> BoxFuture<'_, Response>;
}

/// All that a replica has of the server. It dereferences to the [`Host`].
pub struct Environment {
    /// The data.
    pub engine: Arc<Engine>,
    /// The clients that wait for its keys.
    pub waiters: Arc<Queues>,
    /// CLIENT PAUSE on this node.
    pub pause: Arc<Pause>,
    /// The number of clients that are connected to this node. It wakes its receivers when the first one comes.
    pub clients: watch::Receiver<usize>,
    /// The settings of this node.
    pub settings: Settings,
    /// The clock that reads the processor's counter. Without one, as in virtual time, the host's clock times all work.
    pub counter: Option<Arc<Clock>>,
    /// The callbacks.
    pub host: Arc<dyn Host>,
}

impl std::ops::Deref for Environment {
    type Target = dyn Host;

    #[inline]
    fn deref(&self) -> &Self::Target {
        &*self.host
    }
}

impl Environment {
    /// What the cluster's clock should show, if this node's wall clock is right.
    pub(crate) fn wall_time(&self) -> ClockMillis {
        self.engine().keyspace().date_offset().time(Date(self.wall_ms()))
    }

    /// The data.
    #[inline]
    #[must_use]
    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    /// Microseconds of a monotonic clock that is cheap enough for every command. Its rate may be off, so it only tells
    /// how long work has taken.
    #[inline]
    pub(crate) fn stopwatch_us(&self) -> u64 {
        self.counter.as_ref().map_or_else(|| self.monotonic_us(), |clock| clock.monotonic_us())
    }

    /// Whether more memory is in use than `maxmemory` allows.
    pub(crate) fn is_full(&self) -> bool {
        self.memory() >= Memory::Full
    }

    /// Frees what one command has removed. A whole batch or entry could pile up any amount.
    #[inline]
    pub(crate) fn free_garbage(&self, effects: &mut Effects) {
        if !effects.garbage.is_empty() {
            // The other effects must wait for the commit.
            let mut removed = Effects::new(EventClass::NONE);
            removed.garbage = std::mem::take(&mut effects.garbage);
            self.deliver(&mut removed);
        }
    }

    /// [`Host::with_host`] for work with a result.
    pub(crate) fn ask<T>(
        &self,
        runner: Runner<'_>,
        work: impl FnOnce(&dyn holdfast_engine::host::Host) -> T,
    ) -> T {
        let (mut work, mut result) = (Some(work), None);
        self.with_host(runner, &mut |host| result = work.take().map(|work| work(host)));
        result.expect("Invariant: a server lends its host once")
    }

    /// Whether the user with this name may still run the command of another member's waiter.
    pub(crate) fn may_run(&self, user: &[u8], args: &[&[u8]]) -> bool {
        let lease = self.engine.table().row_of(args).and_then(|row| row.tied_lease(args));
        self.ask(Runner::Waiter(user), |host| {
            let check = |keys: &_| host.may_use_lease(LeaseUse::Ties, keys);
            host.acl_check(args) != Some(false)
                && lease
                    .is_none_or(|id| self.engine.keyspace().locks().check_keys(id, check).is_ok())
        })
    }

    /// How many clients of this node a message reaches.
    pub(crate) fn local_receivers(&self, audience: Audience, channel: &[u8]) -> i64 {
        self.ask(Runner::EveryMember { rules: None }, |host| host.receivers(audience, channel))
    }
}
