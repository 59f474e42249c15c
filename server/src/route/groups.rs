//! The server's side of the Raft groups: one [`Node`] for each, and how to find it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use holdfast_cluster::entry::batch::Decoder;
use holdfast_cluster::groups::{Machine, PipelineOrder};
use holdfast_cluster::state::applied::Applied;
use holdfast_cluster::{Bounce, Cluster, Outcome, RaftNode, Refusal, Surroundings};
use holdfast_engine::CommandError;
use holdfast_engine::command::Args;
use holdfast_engine::context::Touch;
use holdfast_engine::effects::{Effects, Straying, Wait};
use holdfast_engine::handler::{Command, Handler, Spread};
use holdfast_engine::keyspace::DbSize;
use holdfast_engine::keyspace::Lookups;
use holdfast_engine::keyspace::locks::LockCounts;
use holdfast_engine::script::Sha;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::{DbIndex, UnixMillis};

use super::live::Live;
use super::member::{Member, member_of};
use super::table::table;
use super::{cluster, deliver, forwarded};
use crate::context;
use crate::node::Node;
use crate::node::replica::Replica;
use crate::session::tracking::{Reads, Tracked};

/// The node with the data of a Raft's group.
#[must_use]
pub fn node_of(raft: &RaftNode) -> &Arc<Node> {
    &member_of(raft).node
}

/// Calls `visit` with the node of each group that this process holds. `home` is that of group 0.
pub fn each(home: &Node, mut visit: impl FnMut(&Node)) {
    match home.groups.get() {
        Some(groups) => groups.replicas().iter().for_each(|raft| visit(node_of(raft))),
        None => visit(home),
    }
}

/// The sum of a number over the groups that this process holds.
pub fn sum<T: Default + std::ops::AddAssign>(home: &Node, number: impl Fn(&Replica) -> T) -> T {
    let mut sum = T::default();
    each(home, |node| sum += number(&node.replica));
    sum
}

/// How many clients wait for locks in the whole cluster. Other nodes' queues count as of their last
/// probes.
#[must_use]
pub fn lock_waiters(home: &Node) -> usize {
    let has_all_queues = |raft: &RaftNode| raft.leads() && raft.slots() == SlotRange::ALL;
    let raft = home.replica.raft().filter(|raft| !has_all_queues(raft));
    let elsewhere = raft.map_or(0, |raft| raft.queued_for_locks_elsewhere());
    // This node's own clients count at once, also at a leader whose release does not report its queues.
    let own_elsewhere = sum(home, |replica| replica.blocked.away_for_locks());
    sum(home, |replica| replica.blocked.locks().len()).saturating_add(elsewhere.max(own_elsewhere))
}

/// The statistics of locks in the groups that this process holds.
#[must_use]
pub fn lock_counts(home: &Node) -> LockCounts {
    let total = |count: fn(&LockCounts) -> &AtomicU64| {
        sum(home, |replica| count(&replica.engine.keyspace().locks().counts).load(Relaxed)).into()
    };
    LockCounts {
        granted: total(|counts| &counts.granted),
        released: total(|counts| &counts.released),
        expired: total(|counts| &counts.expired),
        broken: total(|counts| &counts.broken),
    }
}

/// The sizes of the databases in the groups that this process holds, without the mean TTL.
#[must_use]
pub fn sizes(home: &Node) -> Vec<(DbIndex, DbSize)> {
    let mut all: BTreeMap<DbIndex, DbSize> = BTreeMap::new();
    each(home, |node| {
        for (db, size) in node.replica.engine.keyspace().sizes(node.now()) {
            let sum = all.entry(db).or_default();
            sum.keys += size.keys;
            sum.expires += size.expires;
            sum.expired += size.expired;
            sum.table_bytes += size.table_bytes;
            sum.expiry_bytes += size.expiry_bytes;
        }
    });
    all.into_iter().collect()
}

/// The greatest token that a group of this process has given out.
#[must_use]
pub fn last_token(home: &Node) -> u64 {
    let mut last = 0;
    each(home, |node| last = last.max(node.replica.engine.keyspace().locks().token()));
    last
}

/// The node with this process's copy of a slot.
///
/// # Errors
/// If this process does not hold the slot's group.
pub fn holding(home: &Arc<Node>, slot: u16) -> Result<Arc<Node>, CommandError> {
    let Some(groups) = home.groups.get() else { return Ok(Arc::clone(home)) };
    let raft =
        groups.owner_of(&[slot]).filter(|raft| raft.group() == 0 || raft.running().is_some());
    raft.map(|raft| Arc::clone(node_of(&raft))).ok_or_else(|| {
        CommandError::new(format!("ERR this node does not hold slot {slot}: see RAFT.GROUP LIST"))
    })
}

/// Where a blocking command on keys of several groups waits: each group that may serve it, with the command
/// for that group's keys. `None` if an owner is not known.
#[must_use]
pub fn queues_of(cluster: &Cluster, row: &Command, args: Args<'_>) -> Option<Vec<Queue>> {
    let (map, mut keys) = (cluster.map(), Vec::new());
    row.each_named_key(args, |key| keys.push(key));
    if row.spread != Spread::AnyKey {
        // A move waits only for its source.
        let (source, mut alone) =
            (keys.first()?, args.iter().map(|arg| arg.to_vec()).collect::<Vec<_>>());
        let _ = row.each_key(args, |index, _| alone[index] = source.to_vec());
        return Some(vec![(Arc::clone(&map.owner(cluster.slot_of(source))?.raft), alone)]);
    }
    let queues = map.routes().iter().filter_map(|route| {
        let owns = |key: &[u8]| route.view.slots.contains(cluster.slot_of(key));
        let queue = || (Arc::clone(&route.raft), row.narrowed(args, |_, key| owns(key)));
        keys.iter().any(|key| owns(key)).then(queue)
    });
    (map.is_complete() && !keys.is_empty()).then(|| queues.collect())
}

/// A group, and the command that waits at its leader.
pub type Queue = (Arc<RaftNode>, Vec<Vec<u8>>);

/// How a waiting command goes on whose slot a transaction has locked. It keeps its place.
#[must_use]
pub fn wait_for_slot(node: &Node) -> Wait {
    const DELAY_MS: i64 = 3;
    let now = node.proposal_time();
    Wait { timeout_ms: None, retry_at: now.checked_add_ms(DELAY_MS) }
}

/// This process, as its groups see it.
#[derive(Debug)]
pub struct Server {
    /// The node of group 0.
    pub home: Arc<Node>,
    /// Starts the tasks of a further replica.
    pub start_tasks: fn(&Arc<RaftNode>),
}

impl Machine for Server {
    fn surroundings(&self, applied: Arc<Applied>) -> Arc<dyn Surroundings> {
        let databases = self.home.replica.engine.keyspace().databases();
        let replica = Replica::new(databases, self.home.hash_seed, Some(applied));
        Arc::new(Member::new(Arc::new(self.home.with_replica(replica))))
    }

    fn attach(&self, raft: &Arc<RaftNode>) {
        node_of(raft).replica.set_raft(Arc::clone(raft));
    }

    fn started(&self, raft: &Arc<RaftNode>) {
        (self.start_tasks)(raft);
    }

    fn read(&self, raft: &RaftNode, decoder: &Decoder<'_>, now: UnixMillis) -> (Outcome, Lookups) {
        let (member, args) = (member_of(raft), &decoder.args[..]);
        let (node, Ok(entry)) = (&member.node, table().resolve(args)) else {
            return (CommandError::from(Refusal::NoQuorum).into(), Lookups::default());
        };
        if cluster::lacks_script(node, entry, args) {
            // Each group has a cache of its own.
            match Sha::parse(args[1]).and_then(|sha| self.home.replica.engine.scripts().find(&sha))
            {
                Some(script) => node.replica.engine.remember_script(&script.body),
                None => return (Outcome::Bounced(Bounce::Moved), Lookups::default()),
            }
        }
        let is_here = |id| raft.running().is_some_and(|running| running.id == id);
        let tracked = match decoder.sender.filter(|sender| sender.reads_tracked) {
            Some(sender) if is_here(sender.node) => {
                Some(Tracked::in_log(sender.client, Reads::Tracked))
            }
            // The router then runs the script as a write, whose record tells the client's node what it has read.
            Some(_) => return (Outcome::Bounced(Bounce::Moved), Lookups::default()),
            None => None,
        };
        let caller = decoder
            .rules
            .map(|rules| (member.user_of(rules), forwarded::stand_in(node, String::new())));
        let context = context::new(decoder.db, now, decoder.touch);
        let mut effects = Effects::new(deliver::wanted_events(node));
        if raft.logs_records() {
            effects.straying = Straying::Allowed;
        }
        let began_us = node.clock.monotonic_us();
        let live = Live::new(node).by(caller).tracked(tracked.as_ref());
        let read = node.replica.engine.run(entry.row, args, context, &live, &mut effects);
        let took_us = node.clock.monotonic_us().saturating_sub(began_us);
        if effects.straying == Straying::Happened {
            return (Outcome::Bounced(Bounce::Strayed), Lookups::default());
        }
        if let Some(wait) = effects.wait.take() {
            return (Outcome::Wait(wait), read.lookups);
        }
        if decoder.touch == Touch::Counts && read.lookups.hits > 0 {
            super::memory::uses::note(node, decoder.db, entry.row, args);
        }
        if read.lookups.misses > 0 && matches!(entry.row.handler, Handler::Read(_)) {
            deliver::note_misses(node, decoder.db, entry.row, args, &mut effects);
        }
        if !effects.is_quiet() {
            deliver::deliver(node, &mut effects, None);
        }
        let (hits, misses) = (read.lookups.hits, read.lookups.misses);
        (Outcome::Reply { reply: read.reply, hits, misses, took_us }, read.lookups)
    }

    fn wait_of_reader(&self, args: Args<'_>, now: UnixMillis) -> Option<Wait> {
        holdfast_commands::wait_of_reader(args, now)
    }

    fn blocks(&self, row: &Command, args: Args<'_>) -> bool {
        super::cluster::may_block(row, args)
    }

    fn is_full(&self) -> bool {
        self.home.is_full()
    }

    fn replicas(&self) -> usize {
        self.home.settings.raft_replicas() as usize
    }

    fn has_source(&self) -> bool {
        !self.home.settings.replicaof_state().is_empty()
    }

    fn spread_keys(&self) -> Vec<Bytes> {
        self.home.settings.raft_spread_keys().into_iter().map(Bytes::from).collect()
    }

    fn token_floor(&self) -> u64 {
        self.home.settings.lock_token_floor()
    }

    fn crosses_slots(&self) -> bool {
        self.home.settings.cross_slot()
    }

    fn order(&self) -> PipelineOrder {
        if self.home.settings.raft_ordered_pipelines() {
            PipelineOrder::Total
        } else {
            PipelineOrder::PerGroup
        }
    }
}
