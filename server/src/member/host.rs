//! This node as its Raft state machine and other members see it.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_cluster::entry::batch::{Decoder, Sender};
use holdfast_cluster::host::{
    Changes, Environment, EvictionGoal, Memory, Missed, Runner, TrackedClient, UserChange,
};
use holdfast_cluster::protocol::held_lock::HeldLock;
use holdfast_cluster::protocol::message::{Listeners, Publication, Response};
use holdfast_cluster::protocol::requests::Subscriptions;
use holdfast_cluster::{Cluster, LocalGroup, Outcome, Refusal, RetryReason};
use holdfast_engine::CommandError;
use holdfast_engine::context::Touch;
use holdfast_engine::effects::{Audience, Effects, EventClass, Straying};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::{Command, Handler};
use holdfast_engine::host::Host;
use holdfast_engine::keyspace::{Candidate, Lookups};
use holdfast_engine::script::Sha;
use holdfast_engine::time::ClockMillis;
use holdfast_raft::types::NodeId;
use parking_lot::Mutex;

use super::peers::{forwarded, uses};
use super::{edits, propose};
use crate::acl::{User, Users};
use crate::context;
use crate::node::{CHANGES, Node, steady_us};
use crate::observe::slowlog;
use crate::pubsub::Carrier;
use crate::route::live::Live;
use crate::route::table::table;
use crate::route::track::{each_use, track_reads};
use crate::route::{deliver, memory, tally};
use crate::session::tracking::{Reads, Tracked};
use crate::settings::shared;

/// This node, as the state machine sees it.
pub struct ReplicaHost {
    node: Arc<Node>,
    users: BoundUsers,
}

/// Cache of users whose rules came with proposals. The rules are the key.
#[derive(Default)]
struct BoundUsers(Mutex<HashMap<Box<[u8]>, Arc<User>>>);

impl BoundUsers {
    /// Returns the user with these rules. If they cannot be parsed, the user may do nothing.
    fn get(&self, rules: &[u8], users: &Users) -> Arc<User> {
        /// Limit on the users in the cache.
        const KEPT_MAX: usize = 256;
        let mut known = self.0.lock();
        if let Some(user) = known.get(rules) {
            return Arc::clone(user);
        }
        let user = User::from_rules(rules, users.catalogue());
        let user = Arc::new(user.unwrap_or_else(|| User::new(b"unknown", &users.reading())));
        if known.len() >= KEPT_MAX {
            known.clear();
        }
        known.insert(rules.into(), Arc::clone(&user));
        user
    }
}

impl ReplicaHost {
    /// What the cluster is given for the replica of this node.
    #[must_use]
    pub fn environment(node: &Arc<Node>) -> Arc<Environment> {
        Arc::new(Environment {
            engine: Arc::clone(&node.replica.engine),
            waiters: Arc::clone(&node.replica.blocked),
            pause: Arc::clone(&node.pause),
            clients: node.clients.follow_count(),
            settings: (&node.config).into(),
            counter: Some(Arc::clone(&node.clock)),
            host: Arc::new(Self { node: Arc::clone(node), users: BoundUsers::default() }),
        })
    }

    /// The user with the rules that came with a request.
    fn user_of(&self, rules: &[u8]) -> Arc<User> {
        self.users.get(rules, &self.node.acl)
    }

    /// The cluster and this replica, if a node without a replica needs its changes.
    fn recorded(&self) -> Option<(&Cluster, &LocalGroup)> {
        let (cluster, raft) = (self.node.groups.get()?, self.node.mode().raft()?);
        (!raft.is_home() && cluster.streams().records_changes()).then_some((cluster, raft))
    }

    /// Counts and sends the effects of an entry. `by` is the client that proposed them, if it is a
    /// tracking client of this node. `changes` names it if it is one of another node.
    fn deliver_by(
        &self,
        effects: &mut Effects,
        by: Option<&Tracked>,
        changes: impl FnOnce() -> Changes,
    ) {
        if let Some((cluster, raft)) = self.recorded()
            && let Some(changes) = deliver::with_changed_keys(&effects.notices, changes())
        {
            cluster.streams().keep_changes(raft, changes);
        }
        self.node.changes.fetch_add(std::mem::take(&mut effects.changes), Relaxed);
        self.node.observe.stats.add_expired(effects);
        if !effects.is_quiet() {
            memory::messages::note(&self.node, &effects.notices);
            deliver::deliver(&self.node, effects, by);
        }
    }
}

/// A tracking client of this node, while its proposal is applied.
struct Proposer<'a> {
    member: &'a ReplicaHost,
    tracked: Tracked,
}

impl TrackedClient for Proposer<'_> {
    fn runs(&self, args: &[&[u8]]) {
        if self.tracked.reads() == Reads::Tracked
            && let Ok(entry) = table().resolve(args)
        {
            track_reads(&self.member.node, &self.tracked, entry.row, args);
        }
    }

    fn deliver(&self, effects: &mut Effects) {
        self.member.deliver_by(effects, Some(&self.tracked), Changes::default);
    }
}

/// A tracking client of another node, which may lack a replica, while its proposal is applied.
struct RemoteProposer<'a> {
    member: &'a ReplicaHost,
    sender: Sender,
    used: Mutex<Vec<(Bytes, bool)>>,
}

impl TrackedClient for RemoteProposer<'_> {
    fn runs(&self, args: &[&[u8]]) {
        if self.sender.reads_tracked
            && let Ok(entry) = table().resolve(args)
        {
            each_use(entry.row, args, |(key, is_read)| {
                self.used.lock().push((Bytes::copy_from_slice(key), is_read));
            });
        }
    }

    fn deliver(&self, effects: &mut Effects) {
        let client = Some((self.sender.node, self.sender.client));
        let used = std::mem::take(&mut *self.used.lock());
        self.member.deliver_by(effects, None, || Changes { client, used, ..Changes::default() });
    }
}

impl holdfast_cluster::host::Host for ReplicaHost {
    fn with_host(&self, runner: Runner<'_>, work: &mut dyn FnMut(&dyn Host)) {
        match runner {
            Runner::ThisNode => work(&Live::new(&self.node)),
            Runner::Waiter(name) => {
                // A deleted user may do nothing.
                let users = &self.node.acl;
                let user =
                    users.get(name).unwrap_or_else(|| Arc::new(User::new(name, &users.reading())));
                work(&Live::new(&self.node).on_every_member(Some(&user)))
            }
            Runner::EveryMember { rules } => work(
                &Live::new(&self.node)
                    .on_every_member(rules.map(|rules| self.user_of(rules)).as_deref()),
            ),
        }
    }

    fn read(
        &self,
        engine: &Engine,
        row: &'static Command,
        decoder: &Decoder<'_>,
        now: ClockMillis,
    ) -> (Outcome, Lookups) {
        let (node, args) = (&self.node, &decoder.args[..]);
        let Some(raft) = node.mode().raft() else {
            return (CommandError::from(Refusal::NoQuorum).into(), Lookups::default());
        };
        if propose::lacks_script(node, row, args) {
            // Each group has a cache of its own.
            match Sha::parse(args[1])
                .and_then(|sha| node.groups.get()?.home().engine().scripts().find(&sha))
            {
                Some(script) => engine.remember_script(&script.body),
                None => {
                    return (Outcome::NotExecuted(RetryReason::NeedsScript), Lookups::default());
                }
            }
        }
        let is_here = |id| raft.running().is_some_and(|running| running.id == id);
        let tracked = match decoder.sender.filter(|sender| sender.reads_tracked) {
            Some(sender) if is_here(sender.node) => {
                Some(Tracked::in_log(sender.client, Reads::Tracked))
            }
            // The router then runs the script as a write, whose record tells the client's node what it has read.
            Some(_) => return (Outcome::NotExecuted(RetryReason::NotRun), Lookups::default()),
            None => None,
        };
        let caller = decoder.rules.map(|rules| (self.user_of(rules), forwarded::stand_in(node)));
        let context = context::new(decoder.db, now, decoder.touch);
        let mut effects = Effects::new(deliver::wanted_events(node));
        effects.straying = Straying::Allowed;
        let live = Live::new(node).by(caller).tracked(tracked.as_ref());
        let read = engine.run_then(
            (row, args),
            context,
            &live,
            &mut effects,
            |reply, lookups, effects| {
                if effects.straying == Straying::Happened {
                    return (Outcome::NotExecuted(RetryReason::Strayed), Lookups::default());
                }
                if let Some(wait) = effects.wait.take() {
                    return (Outcome::Wait(wait), lookups);
                }
                let Lookups { hits, misses, .. } = lookups;
                if decoder.touch == Touch::Counts && hits > 0 {
                    uses::note(node, decoder.db, row, args);
                }
                if misses > 0 && matches!(row.handler, Handler::Read(_)) {
                    deliver::note_misses(node, decoder.db, row, args, effects);
                }
                if !effects.is_quiet() {
                    deliver::deliver(node, effects, None);
                }
                (Outcome::Reply { reply: reply.take(), hits, misses, took_us: 0 }, lookups)
            },
        );
        effects.end();
        read
    }

    fn note_slow(&self, from: NodeId, row: &Command, args: &[&[u8]], took_us: u64) {
        let members = self.node.mode().raft().map(|raft| raft.monitor.status().members);
        let member = members.iter().flatten().find(|member| member.id == from);
        // Libraries parse the address, so an unknown one has the form that it has in Redis.
        let address = member.map_or_else(|| "?:0".into(), |one| one.member.to_string());
        let sender = slowlog::Sender { address: &address, name: "(forwarded)" };
        tally::note_slow(&self.node, sender, row, args, took_us);
    }

    fn memory(&self) -> Memory {
        memory::level(&self.node)
    }

    fn evict(&self, goal: EvictionGoal, evict: &mut dyn FnMut(&Candidate) -> bool) -> bool {
        match goal {
            EvictionGoal::Room { request_len } => {
                memory::make_room_with(&self.node, memory::Effort::KeepUp { request_len }, evict)
            }
            EvictionGoal::Keys(count) => memory::evict_keys(&self.node, count, evict) > 0,
        }
    }

    fn publish(&self, Publication { audience, channel, payload }: &Publication) -> u64 {
        self.node.replica.engine.keyspace().tell_message(*audience, channel, payload);
        // The events of groups on other nodes come this way too, and are old while this node is behind.
        let may_be_old =
            self.node.groups.get().is_some_and(|cluster| {
                cluster.has_several_groups() && cluster.subscribers.is_behind()
            });
        let carrier = if may_be_old { Carrier::Log } else { Carrier::Direct };
        match audience {
            Audience::Channel => self.node.pubsub.publish(channel, payload, carrier) as u64,
            Audience::Shard => self.node.pubsub.publish_shard(channel, payload, carrier) as u64,
        }
    }

    fn subscriptions(&self, asked: &Listeners) -> Subscriptions {
        forwarded::look_for_listeners(&self.node, asked)
    }

    fn new_client_id(&self) -> u64 {
        self.node.next_client_id()
    }

    fn lock_holders(&self, after: u64) -> (u64, Vec<HeldLock>) {
        self.node.holders.news(after)
    }

    fn run_command(&self, args: Vec<Vec<u8>>) -> BoxFuture<'_, Response> {
        Box::pin(async move { forwarded::run(&self.node, &args).await })
    }

    fn wanted_events(&self) -> EventClass {
        let wanted = deliver::wanted_events(&self.node);
        if self.recorded().is_some() { wanted.with(CHANGES) } else { wanted }
    }

    fn deliver(&self, effects: &mut Effects) {
        self.deliver_by(effects, None, Changes::default);
    }

    fn tracked_client(&self, sender: Sender) -> Option<Arc<dyn TrackedClient + '_>> {
        let this = self.node.mode().member_id()?;
        if sender.node != this {
            self.recorded()?;
            return Some(Arc::new(RemoteProposer { member: self, sender, used: Mutex::default() }));
        }
        let reads = if sender.reads_tracked { Reads::Tracked } else { Reads::Untracked };
        Some(Arc::new(Proposer { member: self, tracked: Tracked::in_log(sender.client, reads) }))
    }

    fn monotonic_us(&self) -> u64 {
        steady_us()
    }

    fn wall_ms(&self) -> i64 {
        // Not the server's clock, which takes hours to follow a wall clock that was set.
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        since.as_millis() as i64
    }

    fn change_settings(&self, pairs: &[&[u8]]) -> Result<(), CommandError> {
        shared::change_settings(&self.node, pairs)
    }

    fn has_tracking_clients(&self) -> bool {
        self.node.tracking.any()
    }

    fn invalidate(&self, changes: Changes) {
        crate::route::track::replay(&self.node, changes);
    }

    fn disconnect(&self, missed: Missed) {
        match missed {
            Missed::Messages(ago) => deliver::end_subscribers(&self.node, ago),
            Missed::Everything => deliver::end_waiting_clients(&self.node),
        }
    }

    fn change_user(
        &self,
        name_and_rules: &[&[u8]],
        change: UserChange,
    ) -> Result<(), CommandError> {
        if let UserChange::Entry(index) | UserChange::Overtaken(index) = change {
            edits::note_entry(&self.node, index, name_and_rules);
        }
        match change {
            UserChange::Overtaken(_) => Ok(()),
            _ => shared::change_user(&self.node, name_and_rules),
        }
    }
}
