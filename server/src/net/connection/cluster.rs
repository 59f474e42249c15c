//! A client's connection on a node that runs Raft.
//!
//! Commands from the front of the pipeline form a batch. The cluster runs the batch, and the replies are
//! sent in order. A batch ends with a command that may block or change the session. Commands that touch
//! only the session run between batches, except those that queue a transaction. The session stays on
//! this node, whichever node leads.

mod elsewhere;
mod scripts;
mod settle;
mod waits;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_blocking::may_block;
use holdfast_cluster::entry::batch::Items;
use holdfast_cluster::protocol::message::Publication;
use holdfast_cluster::{Access, Cluster};
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::{CommandError, Reply};

use super::lane::{Lane, Parts, Submitted};
use super::state::{Connection, End, OwnedCommand, owned};
use crate::node::Node;
use crate::route::cluster::{self, Kind, Scripts};
use crate::route::exec::{self, Transaction};
use crate::route::{self, At, CommandEntry, Flow, Waiting, admit};
use crate::session::Session;

/// A batch is complete once it has this many commands, or the bytes below.
const BATCH_COUNT_MAX: usize = 1024;
const BATCH_LEN_AIM: usize = 1 << 20;
/// The error of a node that has neither founded nor joined a cluster.
const NO_CLUSTER: CommandError = CommandError::known(
    "CLUSTERDOWN This node belongs to no cluster yet: RAFT.CLUSTER INIT or JOIN",
);

/// The error for keys of several slots under `cross-slot no`.
const CROSS_SLOT: CommandError =
    CommandError::known("CROSSSLOT Keys in request don't hash to the same slot");

/// One command of a batch.
enum Slot {
    /// Its reply is known already.
    Known(Reply),
    /// One proposal or read.
    One(&'static CommandEntry, OwnedCommand),
    /// EXEC.
    Transaction(&'static CommandEntry, OwnedCommand, Transaction),
}

/// How the commands of a batch run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Way {
    /// On keys.
    Run(Access),
    /// Messages to subscribers.
    #[default]
    Publish,
}

/// Commands that are proposed or read together.
#[derive(Default)]
struct Gathered {
    items: Items,
    slots: Vec<Slot>,
    publications: Vec<Publication>,
    way: Way,
}

impl Gathered {
    /// Whether a command that runs this way may join. Reads may join writes: they then run at the
    /// leader, in their place.
    fn admits(&mut self, way: Way) -> bool {
        if self.slots.is_empty() {
            self.way = way;
            return true;
        }
        match (self.way, way) {
            (Way::Run(Access::Write), Way::Run(Access::Read)) => true,
            (Way::Run(Access::Read), Way::Run(Access::Write)) => {
                self.way = Way::Run(Access::Write);
                true
            }
            (all, one) => all == one,
        }
    }

    /// Whether it has commands on keys.
    fn has_items(&self) -> bool {
        self.items.count() > 0
    }

    fn is_full(&self) -> bool {
        self.slots.len() >= BATCH_COUNT_MAX || self.items.len_bytes() >= BATCH_LEN_AIM
    }

    /// Adds a command to the batch. Returns whether the batch must end with it.
    fn add(
        &mut self,
        node: &Arc<Node>,
        session: &mut Session,
        (kind, entry): (Kind, &'static CommandEntry),
        args: &[&[u8]],
    ) -> bool {
        let mut is_last = false;
        let slot = match kind {
            Kind::Read | Kind::ReadAtLeader | Kind::Write => {
                match cluster::propose(
                    node,
                    session,
                    (entry, args),
                    Scripts::ByHash,
                    &mut self.items,
                ) {
                    Ok(()) => {
                        is_last = may_block(entry.row, args);
                        Slot::One(entry, owned(args))
                    }
                    Err(error) => Slot::Known(Reply::error(error)),
                }
            }
            Kind::Publish => {
                self.publications.push(cluster::publication(entry, args));
                Slot::One(entry, owned(args))
            }
            Kind::Once => match cluster::propose_once(node, session, args, &mut self.items) {
                Ok(()) => Slot::One(entry, owned(args)),
                Err(error) => Slot::Known(Reply::error(error)),
            },
            Kind::Script => {
                cluster::propose_script(entry, args, &mut self.items);
                // Later commands may name the script.
                is_last = true;
                Slot::One(entry, owned(args))
            }
            Kind::Exec => match exec::prepare(node, session) {
                Ok(transaction) => {
                    exec::propose(node, session, &transaction, &mut self.items);
                    // MONITOR shows a transaction when it is answered, and other commands before.
                    is_last = transaction.has_server_commands() || node.monitors.any();
                    Slot::Transaction(entry, owned(args), transaction)
                }
                Err(reply) => Slot::Known(reply),
            },
            Kind::Local | Kind::OnLeader | Kind::Watch | Kind::AfterBarrier => {
                unreachable!("Invariant: these run between batches")
            }
        };
        self.slots.push(slot);
        is_last
    }
}

/// What a command waits for.
pub(super) enum Wait {
    /// Something that servers without a cluster wait for, too.
    For(Waiting),
    /// A read barrier. Then the command runs on this node.
    Barrier,
    /// The versions of the keys of WATCH.
    Versions,
    /// The leader, which runs the command.
    Leader,
    /// Until this node has all scripts that other nodes have loaded. Then the command is submitted
    /// again.
    Scripts,
    /// Until this node has delivered the messages of its clients' writes. Then the command is
    /// submitted again.
    OwnWrites,
    /// As `OwnWrites`, and until the changes of groups on other nodes arrive here.
    Changes,
    /// Until this node has heard the cluster's clock. Then the command is submitted again.
    Clock,
}

/// Sends commands through the log of a cluster.
pub(super) struct ThroughLog {
    cluster: Arc<Cluster>,
    batch: Gathered,
    /// Whether this node has caught up as far as the next command requires.
    caught_up: bool,
}

impl ThroughLog {
    pub(super) fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster, batch: Gathered::default(), caught_up: false }
    }
}

/// A node that looks for its cluster must not advise founding another one.
#[cold]
fn no_cluster(node: &Node) -> CommandError {
    let peers = [node.settings.raft_peers(), node.settings.raft_join()].concat();
    if peers.is_empty() {
        return NO_CLUSTER;
    }
    let what = node.presence.waits_for().unwrap_or_else(|| peers.join(", "));
    CommandError::new(format!(
        "CLUSTERDOWN This node belongs to no cluster yet: it waits for {what}"
    ))
}

/// Runs a command on this node at once.
fn run_here(parts: Parts<'_>, entry: &'static CommandEntry, args: &[&[u8]]) -> Submitted<Wait> {
    let Parts { node, session, scratch, output } = parts;
    match route::run(node, session, entry, args, scratch, output) {
        Flow::Done => Submitted::Done,
        Flow::Wait(waiting) => Submitted::Wait(Wait::For(*waiting)),
    }
}

/// Returns how the batch of this command must run. `None` if the command joins no batch.
fn way_of(node: &Node, session: &Session, kind: Kind) -> Option<Way> {
    match kind {
        Kind::Local | Kind::OnLeader | Kind::Watch | Kind::AfterBarrier => None,
        Kind::Publish => Some(Way::Publish),
        Kind::ReadAtLeader => Some(Way::Run(Access::LeaderRead)),
        Kind::Read if session.readonly && node.settings.raft_stale_reads() => {
            Some(Way::Run(Access::StaleRead))
        }
        Kind::Read => Some(Way::Run(Access::Read)),
        Kind::Write | Kind::Exec | Kind::Once | Kind::Script => Some(Way::Run(Access::Write)),
    }
}

impl Lane for ThroughLog {
    type Wait = Wait;

    fn begin(&mut self, connection: &mut Connection) {
        connection.session.client.shown.in_flight.store(true, Relaxed);
    }

    fn submit(&mut self, parts: Parts<'_>, args: &[&[u8]]) -> Submitted<Wait> {
        let (node, raft) = (parts.node, &**self.cluster.home());
        let entry = match route::admit(node, parts.session, args) {
            Ok(entry) => entry,
            // The replies of the batch must be sent before the error.
            Err(_) if !self.batch.slots.is_empty() => return Submitted::Later,
            Err(refusal) => {
                route::refuse(node, parts.session, args, refusal, parts.output);
                return Submitted::Done;
            }
        };
        if self.batch.has_items() && cluster::only_queues(parts.session, entry) {
            let reply = route::run::queue(node, parts.session, entry, args, parts.scratch);
            self.batch.slots.push(Slot::Known(reply));
            return if self.batch.is_full() { Submitted::Last } else { Submitted::Done };
        }
        let kind = cluster::classify(node, parts.session, entry, args);
        let way = way_of(node, parts.session, kind);
        let is_alone = way.is_none() || kind == Kind::Script || node.pause.any();
        if !self.batch.slots.is_empty() && is_alone
            || way.is_some_and(|way| !self.batch.admits(way))
        {
            return Submitted::Later;
        }
        if node.source.is_set()
            && let Some(error) = cluster::refused_on_replica(node, parts.session, (kind, entry))
        {
            if !self.batch.slots.is_empty() {
                return Submitted::Later;
            }
            refuse_and_keep_transaction_state(parts, kind, error);
            return Submitted::Done;
        }
        if kind == Kind::Local {
            if !self.caught_up && entry.at == At::Tracking {
                return Submitted::Wait(Wait::Changes);
            }
            if !self.caught_up && must_catch_up(&self.cluster, parts.session, entry) {
                return Submitted::Wait(Wait::OwnWrites);
            }
            self.caught_up = false;
            // What was delivered since the connection last looked comes before the reply.
            parts.session.client.take_pushes(|bytes| parts.output.push(&bytes));
            if cluster::reads_no_data(entry) {
                match raft.timekeeper.time() {
                    Some(now) => parts.scratch.tally.set_now(now),
                    None if cluster::tells_time(entry) && parts.session.queue.is_none() => {
                        return Submitted::Wait(Wait::Clock);
                    }
                    None => {}
                }
            }
            return run_here(parts, entry, args);
        }
        if raft.running().is_none() {
            refuse_and_keep_transaction_state(parts, kind, no_cluster(node));
            return Submitted::Done;
        }
        if !node.settings.cross_slot() && cluster::crosses_slots(parts.session, (kind, entry), args)
        {
            if !self.batch.slots.is_empty() {
                return Submitted::Later;
            }
            refuse_and_keep_transaction_state(parts, kind, CROSS_SLOT);
            return Submitted::Done;
        }
        if let Some(reply) = cluster::moved(node, parts.session, raft, (kind, entry), args) {
            if !self.batch.slots.is_empty() {
                return Submitted::Later;
            }
            route::send(node, parts.session, &reply, parts.output);
            route::after_command(parts.session);
            return Submitted::Done;
        }
        parts.session.client.shown.last_command.store(u32::from(entry.id) + 1, Relaxed);
        if is_paused(node, parts.session, (kind, entry), args) {
            return Submitted::Wait(Wait::For(Waiting::Pause));
        }
        match kind {
            Kind::Watch => return Submitted::Wait(Wait::Versions),
            Kind::AfterBarrier => return Submitted::Wait(Wait::Barrier),
            Kind::OnLeader if raft.leads() || entry.at == At::AsksLeaders => {
                return run_here(parts, entry, args);
            }
            Kind::OnLeader => return Submitted::Wait(Wait::Leader),
            _ => {}
        }
        // A leader asks too, because it may not have applied its predecessor's entries yet.
        if !self.caught_up
            && cluster::names_unknown_script(node, parts.session, (kind, entry), args)
        {
            return match self.batch.slots.is_empty() {
                true => Submitted::Wait(Wait::Scripts),
                false => Submitted::Later,
            };
        }
        // Otherwise a write that was answered before would invalidate what this reads.
        if kind == Kind::Read
            && !self.caught_up
            && self.batch.slots.is_empty()
            && must_catch_up(&self.cluster, parts.session, entry)
        {
            return Submitted::Wait(Wait::OwnWrites);
        }
        self.caught_up = false;
        if self.batch.slots.is_empty() {
            parts.session.client.take_pushes(|bytes| parts.output.push(&bytes));
        }
        if kind != Kind::Exec && node.monitors.any() {
            node.monitors.show_client(node.now(), parts.session, entry.row, args);
        }
        let sender = cluster::track(node, parts.session, (kind, entry), args);
        self.batch.items.sent_by(sender);
        let is_last = self.batch.add(node, parts.session, (kind, entry), args);
        if is_last || self.batch.is_full() { Submitted::Last } else { Submitted::Done }
    }

    async fn settle(&mut self, connection: &mut Connection) -> Result<bool, End> {
        let batch = std::mem::take(&mut self.batch);
        let has_commands = !batch.slots.is_empty();
        if has_commands {
            // A transaction that is still open began after the commands that are answered now.
            let queue = connection.session.queue.take();
            connection.settle(&self.cluster, batch).await?;
            connection.session.queue = queue;
        }
        connection.session.client.shown.in_flight.store(false, Relaxed);
        Ok(has_commands)
    }

    async fn wait(
        &mut self,
        connection: &mut Connection,
        wait: Wait,
        command: OwnedCommand,
    ) -> Result<(), End> {
        let (cluster, raft) = (&self.cluster, self.cluster.home());
        match wait {
            Wait::For(Waiting::Replicas { wanted: Some(wanted), timeout, .. }) => {
                connection.wait_for_followers(cluster, wanted, timeout).await
            }
            Wait::For(waiting) => connection.wait(waiting, command).await,
            Wait::Versions => connection.watch(cluster, command).await,
            Wait::Barrier => connection.after_barrier(raft, command).await,
            Wait::Leader => connection.run_at_leader(raft, command).await,
            Wait::Scripts => {
                match connection.learn_scripts(raft).await? {
                    // The other commands of the transaction must not run without its scripts.
                    Some(refusal) if connection.session.queue.is_some() => {
                        let Connection { node, session, scratch, output, .. } = connection;
                        let parts = Parts { node, session, scratch, output };
                        refuse_and_keep_transaction_state(parts, Kind::Exec, refusal.into());
                    }
                    _ => {
                        connection.aside.push_front(command);
                        self.caught_up = true;
                    }
                }
                Ok(())
            }
            Wait::Changes => {
                connection.aside.push_front(command);
                self.caught_up = true;
                connection.finishing(cluster.multi.streams.prepare_tracking()).await?;
                connection.catch_up(cluster).await
            }
            Wait::Clock => {
                match connection.finishing(raft.timekeeper.learn_time()).await? {
                    Ok(()) => connection.aside.push_front(command),
                    Err(refusal) => connection.reply_in_order(&Reply::error(refusal.into())),
                }
                Ok(())
            }
            Wait::OwnWrites => {
                connection.aside.push_front(command);
                self.caught_up = true;
                connection.catch_up(cluster).await
            }
        }
    }
}

/// Whether a server command must wait until this node has delivered all writes that the leader has
/// acknowledged to this node's clients. Otherwise SUBSCRIBE could receive messages that were
/// published before it, and the PING of a tracking client could overtake an invalidation.
fn must_catch_up(cluster: &Cluster, session: &Session, entry: &CommandEntry) -> bool {
    session.queue.is_none()
        && (!entry.is_of_engine() || session.tracking.is_some())
        && !entry.row.flags.has(Flags::NOT_QUEUED)
        && cluster.subscribers.is_behind()
// A reload takes long, so then only those wait to whom the order of messages matters.
&& (session.tracking.is_some() || entry.row.group == Group::PubSub || !cluster.groups.replicas().iter().any(|raft| raft.applied().is_loading()))
}

/// Whether CLIENT PAUSE holds a command back.
fn is_paused(
    node: &Node,
    session: &Session,
    (kind, entry): (Kind, &CommandEntry),
    args: &[&[u8]],
) -> bool {
    let (pause, engine) = (&node.pause, &node.replica.engine);
    if !pause.any() {
        return false;
    }
    let holds = |entry: &CommandEntry, args: &[&[u8]]| {
        !entry.row.flags.has(Flags::ALLOW_BUSY) && pause.holds(engine, entry.row, args)
    };
    match kind {
        Kind::Read | Kind::ReadAtLeader | Kind::Write | Kind::Script | Kind::Publish => {
            holds(entry, args)
        }
        Kind::Once => cluster::tagged(args).is_ok_and(|(_, command)| {
            route::table().resolve(command).is_ok_and(|entry| holds(entry, command))
        }),
        Kind::Exec => {
            session.queue.as_ref().is_some_and(|queue| admit::is_queue_paused(node, queue))
        }
        Kind::Local | Kind::OnLeader | Kind::Watch | Kind::AfterBarrier => false,
    }
}

/// Refuses a command so that the commands after it keep their meaning: a refused WATCH makes the
/// next EXEC fail, and a refused EXEC ends its transaction.
fn refuse_and_keep_transaction_state(parts: Parts<'_>, kind: Kind, error: CommandError) {
    let Parts { node, session, output, .. } = parts;
    let error = match kind {
        Kind::Watch => {
            session.lose_watches();
            error
        }
        Kind::Exec => {
            session.discard();
            if error == CROSS_SLOT { error } else { admit::discarded(&error) }
        }
        _ => error,
    };
    route::send(node, session, &Reply::error(error), output);
    route::after_command(session);
}
