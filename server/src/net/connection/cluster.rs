//! A client's connection on a node that runs Raft.
//!
//! Commands from the front of the pipeline form a batch, and the connection goes on while the cluster runs it. Only
//! replies wait, in order. It stops at a command that blocks, and where the session depends on a reply. Commands that
//! touch only the session run at once, and their replies keep their place. Other commands of the server run when all
//! before them are answered. The session stays on this node, whichever node leads.

mod client_watch;
mod elsewhere;
mod gathered;
mod last_ids;
mod packed;
mod scripts;
mod settle;
mod unanswered;
mod waits;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_cluster::{Access, Cluster};
use holdfast_engine::command::Flags;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::threads::park_while;

use self::gathered::{Gathered, Next, Slot, Way};
use self::unanswered::{Unanswered, Until};
use super::lane::{Lane, Parts, Submitted};
use super::outage::SEEKS_CLUSTER;
use super::state::{Connection, End, OwnedCommand};
use crate::node::Node;
use crate::route::cluster::{self, Kind};
use crate::route::{self, At, CommandEntry, Flow, Waiting, admit};
use crate::session::Session;

/// The error of a node that has neither founded nor joined a cluster.
const NO_CLUSTER: CommandError = CommandError::known(
    "CLUSTERDOWN This node belongs to no cluster yet: RAFT.CLUSTER INIT or JOIN",
);

/// The error for keys of several slots under `cross-slot no`.
const CROSS_SLOT: CommandError =
    CommandError::known("CROSSSLOT Keys in request don't hash to the same slot");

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
    /// As `OwnWrites`, and until this node has delivered the messages that were committed before.
    /// It ends early if the leader does not answer.
    OldMessages,
    /// As `OwnWrites`, and until the changes of groups on other nodes arrive here.
    Changes,
    /// Until this node has heard the cluster's clock. Then the command is submitted again.
    Clock,
}

/// Sends commands through the log of a cluster.
pub(super) struct ThroughLog {
    cluster: Arc<Cluster>,
    batch: Gathered,
    unanswered: Unanswered,
    /// What the commands so far make the connection wait for.
    until: Until,
    /// Whether the cluster lets batches be in flight together, as of the start of the round.
    may_overlap: bool,
    /// Whether this node has caught up as far as the next command requires.
    caught_up: bool,
    /// Whether some node lacks the client's last message, which one in the log would then overtake.
    has_late_message: bool,
    /// Whether the `$` of the next command must be looked up before the batch is sent.
    needs_last_ids: bool,
    /// Whether the last command waits outside the batches, and may be submitted again.
    is_waiting: bool,
}

/// A node that looks for its cluster must not advise founding another one.
#[cold]
fn no_cluster(node: &Node) -> CommandError {
    let peers = [node.settings.raft_peers(), node.settings.raft_join()].concat();
    if peers.is_empty() {
        return NO_CLUSTER;
    }
    let what = node.presence.waits_for().unwrap_or_else(|| peers.join(", "));
    CommandError::new(format!("{SEEKS_CLUSTER} {what}"))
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

impl ThroughLog {
    pub(super) fn new(cluster: Arc<Cluster>) -> Self {
        let (batch, until, may_overlap, caught_up) = Default::default();
        Self {
            unanswered: Unanswered::new(&cluster),
            cluster,
            batch,
            until,
            may_overlap,
            caught_up,
            has_late_message: false,
            needs_last_ids: false,
            is_waiting: false,
        }
    }

    /// Whether the next reply must wait for others.
    fn is_busy(&self) -> bool {
        !self.batch.slots.is_empty() || !self.unanswered.is_empty()
    }

    /// Whether the connection may go on while replies wait. MONITOR must show commands when they run.
    fn overlaps(&self, node: &Node) -> bool {
        self.may_overlap && !node.monitors.any() && !node.pause.any()
    }

    /// Lets a reply that is known wait for those before it.
    fn defer(&mut self, reply: Reply) -> Submitted<Wait> {
        if self.batch.slots.is_empty() {
            self.batch.way = Way::Run(Access::Read);
        }
        self.batch.slots.push_back(Slot::Known(reply));
        self.after(Next::Commands)
    }

    /// Ends the batch if it must end, and says whether the connection takes another command.
    fn after(&mut self, next: Next) -> Submitted<Wait> {
        if next == Next::Commands && !self.batch.is_full(|| self.unanswered.is_crowded()) {
            return Submitted::Done;
        }
        if next == Next::Reply || self.batch.is_alone || self.batch.way == Way::Publish {
            self.until = Until::Answered;
            return Submitted::Last;
        }
        self.unanswered.push(&mut self.batch);
        if self.unanswered.has_room() { Submitted::Done } else { Submitted::Last }
    }

    /// Runs a command, lets it join the batch, or says what it waits for.
    fn take(&mut self, parts: Parts<'_>, args: &[&[u8]]) -> Submitted<Wait> {
        let (node, is_busy) = (parts.node, self.is_busy());
        let overlaps = self.overlaps(node) && !self.batch.is_alone;
        if !overlaps && !self.unanswered.is_empty() {
            return Submitted::Later;
        }
        let entry = match route::admit(node, parts.session, args) {
            Ok(entry) => entry,
            Err(refusal) if !is_busy => {
                route::refuse(node, parts.session, args, refusal, parts.output);
                return Submitted::Done;
            }
            Err(refusal) if overlaps && admit::is_final(args, &refusal) => {
                return self.defer(admit::refusal_reply(node, parts.session, args, refusal));
            }
            Err(_) => return Submitted::Later,
        };
        if (self.batch.items.count() > 0 || is_busy && overlaps)
            && cluster::only_queues(parts.session, entry)
            || is_busy && overlaps && cluster::needs_only_session(parts.session, entry)
        {
            let reply = route::run::reply_of(node, parts.session, entry, args, parts.scratch);
            return reply.map_or(Submitted::Later, |reply| self.defer(reply));
        }
        let kind = match cluster::classify(node, parts.session, entry, args) {
            Kind::Write if overlaps && cluster::blocks_as_read(parts.session, entry) => Kind::Read,
            kind => kind,
        };
        let follows_writes =
            overlaps && (self.batch.writes_until > 0 || self.unanswered.has_writes());
        let way = match way_of(node, parts.session, kind) {
            Some(Way::Publish) if self.has_late_message => Some(Way::Publish),
            // The message is delivered at the commit of these writes, and the read sees them.
            Some(Way::Publish | Way::Run(Access::StaleRead)) if follows_writes => {
                Some(Way::Run(Access::Write))
            }
            way => way,
        };
        let last_ids =
            if is_busy && way.is_some() { last_ids::of(entry, args) } else { Vec::new() };
        if !last_ids.is_empty() && last_ids::come_before(&self.batch, &last_ids) {
            self.needs_last_ids = true;
            return Submitted::Later;
        }
        let is_alone = way.is_none() || kind == Kind::Script || node.pause.any();
        if is_busy && is_alone
            || way == Some(Way::Publish) && !self.unanswered.is_empty()
            || way.is_some_and(|way| !self.batch.admits(way))
        {
            return Submitted::Later;
        }
        let raft = &**self.cluster.home();
        if (node.source.is_set() || node.import.is_active())
            && let Some(error) = cluster::refused_on_replica(node, parts.session, (kind, entry))
        {
            return self.refuse(parts, kind, error);
        }
        if kind == Kind::Local {
            if !self.caught_up && entry.at == At::Tracking {
                return Submitted::Wait(Wait::Changes);
            }
            if !self.caught_up
                && cluster::subscribes(parts.session, entry)
                && self.cluster.subscribers.may_have_old_messages()
            {
                return Submitted::Wait(Wait::OldMessages);
            }
            if !self.caught_up && must_catch_up(&self.cluster, parts.session, entry) {
                let is_pubsub =
                    entry.row.flags.has(Flags::PUBSUB) && parts.session.tracking.is_none();
                return Submitted::Wait(if is_pubsub {
                    Wait::OldMessages
                } else {
                    Wait::OwnWrites
                });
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
            return self.refuse(parts, kind, no_cluster(node));
        }
        if !node.settings.cross_slot() && cluster::crosses_slots(parts.session, (kind, entry), args)
        {
            return self.refuse(parts, kind, CROSS_SLOT);
        }
        if let Some(reply) = cluster::moved(node, parts.session, raft, (kind, entry), args) {
            if is_busy {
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
        let scripts = cluster::Scripts::of(node, entry, args);
        // A leader asks too, because it may not have applied its predecessor's entries yet.
        if !self.caught_up
            && (scripts == cluster::Scripts::ByText || kind == Kind::Exec)
            && cluster::names_unknown_script(node, parts.session, (kind, entry), args)
        {
            return if is_busy { Submitted::Later } else { Submitted::Wait(Wait::Scripts) };
        }
        // Otherwise a write that was answered before would invalidate what this reads.
        if kind == Kind::Read
            && !self.caught_up
            && !is_busy
            && must_catch_up(&self.cluster, parts.session, entry)
        {
            return Submitted::Wait(Wait::OwnWrites);
        }
        self.caught_up = false;
        if !is_busy {
            parts.session.client.take_pushes(|bytes| parts.output.push(&bytes));
        }
        if kind != Kind::Exec && node.monitors.any() {
            node.monitors.show_client(node.now(), parts.session, entry.row, args);
        }
        last_ids::look_up_in(&mut self.batch, entry, parts.session.db, &last_ids);
        let sender = cluster::track(node, parts.session, (kind, entry), args);
        self.batch.items.sent_by(sender);
        self.batch.is_alone |= !overlaps;
        let next = self.batch.add(node, parts.session, (kind, entry), args, scripts);
        self.after(next)
    }

    /// Refuses a command once all before it are answered.
    fn refuse(&mut self, parts: Parts<'_>, kind: Kind, error: CommandError) -> Submitted<Wait> {
        if self.is_busy() {
            return Submitted::Later;
        }
        self.defer(refuse_and_keep_transaction_state(parts.session, kind, error));
        self.after(Next::Reply)
    }
}

impl Lane for ThroughLog {
    type Wait = Wait;

    fn is_idle(&self) -> bool {
        self.unanswered.is_empty()
    }

    fn may_move(&self) -> bool {
        !self.has_late_message
    }

    fn begin(&mut self, connection: &mut Connection) {
        connection.session.client.shown.in_flight.store(true, Relaxed);
        self.unanswered.watch_client();
        self.may_overlap = self.unanswered.may_overlap();
    }

    fn submit(&mut self, parts: Parts<'_>, args: &[&[u8]]) -> Submitted<Wait> {
        let submitted = self.take(parts, args);
        self.is_waiting = matches!(submitted, Submitted::Wait(_));
        self.until = self.until.max(match submitted {
            Submitted::Done => Until::Input,
            Submitted::Last => Until::Room,
            Submitted::Later | Submitted::Wait(_) => Until::Answered,
        });
        submitted
    }

    async fn settle(&mut self, connection: &mut Connection) -> Result<bool, End> {
        let has_commands = self.is_busy();
        let until = match std::mem::take(&mut self.until) {
            _ if self.batch.is_alone => Until::Answered,
            Until::Input if !connection.aside.is_empty() => Until::Room,
            until => until,
        };
        if std::mem::take(&mut self.needs_last_ids) {
            Box::pin(last_ids::look_up_now(connection, &self.cluster)).await?;
        }
        if self.batch.publications.is_empty() {
            self.unanswered.push(&mut self.batch);
            let answered = self.unanswered.answer(connection, until).await;
            connection.session.client.hold_pushes(false);
            answered.inspect_err(|_| self.unanswered.abandon())?;
        } else {
            let batch = std::mem::take(&mut self.batch);
            let published = connection.publish(&self.cluster, batch.publications, batch.slots);
            self.has_late_message = !Box::pin(published).await?;
        }
        connection.session.client.shown.in_flight.store(!self.is_idle(), Relaxed);
        let has_more = std::mem::take(&mut self.is_waiting)
            || !connection.aside.is_empty()
            || !connection.input.is_empty();
        if self.is_idle() && !has_more {
            self.unanswered.stop_watching_client();
        }
        Ok(has_commands && !connection.input.is_empty())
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
                        let session = &mut connection.session;
                        let reply =
                            refuse_and_keep_transaction_state(session, Kind::Exec, refusal.into());
                        connection.reply_in_order(&reply);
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
                if let Some(multi) = cluster.several_groups() {
                    connection.finishing(multi.streams.prepare_tracking()).await?;
                }
                connection.catch_up(cluster).await
            }
            Wait::OldMessages => {
                connection.aside.push_front(command);
                self.caught_up = true;
                // A member that is loading delivers no message of a script or transaction.
                let node = Arc::clone(&connection.node);
                connection.waiting_for(park_while(|| node.persist.loading.is_active())).await?;
                connection.finishing(skip_old_messages(cluster)).await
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
        && (session.tracking.is_some() || !has_stuck_replica(cluster))
}

/// See [`Wait::OldMessages`].
async fn skip_old_messages(cluster: &Cluster) {
    let subscribers = &cluster.subscribers;
    let caught_up = async {
        if subscribers.may_have_old_messages() {
            subscribers.skip_old_messages().await;
        }
        if !has_stuck_replica(cluster) {
            let _ =
                tokio::time::timeout(elsewhere::CATCH_UP_PATIENCE, subscribers.catch_up()).await;
        }
    };
    tokio::select! {
        biased;
        () = caught_up => {}
        () = subscribers.until_leader_is_overdue() => {}
    }
}

/// Whether catching up would take long. Only a tracking client must wait for it then.
fn has_stuck_replica(cluster: &Cluster) -> bool {
    cluster.groups.replicas().iter().any(|replica| replica.is_stuck())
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
/// next EXEC fail, and a refused EXEC ends its transaction. Returns the reply.
fn refuse_and_keep_transaction_state(
    session: &mut Session,
    kind: Kind,
    error: CommandError,
) -> Reply {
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
    Reply::error(error)
}
