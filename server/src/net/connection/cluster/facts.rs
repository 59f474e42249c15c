//! Gathers what `plan` must know about a command. It looks at the node and the session, and changes neither.

use holdfast_blocking::may_block;
use holdfast_cluster::Cluster;
use holdfast_engine::command::{Args, Flags};
use holdfast_engine::error::Outage;
use holdfast_engine::{CommandError, Reply};

use super::last_ids::{self, LastId};
use super::plan::{Facts, Prerequisite, State};
use super::queue::CommandQueue;
use crate::member::classify::{self, Kind};
use crate::member::propose::{self, Scripts};
use crate::member::slots;
use crate::node::Node;
use crate::route::{self, At, CommandEntry, admit};
use crate::session::Session;

/// The error of a node that has neither founded nor joined a cluster.
const NO_CLUSTER: CommandError = CommandError::known(
    "CLUSTERDOWN This node belongs to no cluster yet: RAFT.CLUSTER INIT or JOIN",
);

/// The error for keys of several slots under `cross-slot no`.
pub(super) const CROSS_SLOT: CommandError =
    CommandError::known("CROSSSLOT Keys in request don't hash to the same slot");

/// A command that has passed its checks, with what was found out about it.
pub(super) struct Examined<'a> {
    pub(super) entry: &'static CommandEntry,
    pub(super) args: Args<'a>,
    /// The error behind [`Facts::is_refused`].
    pub(super) refusal: Option<CommandError>,
    /// The reply behind [`Facts::is_moved`].
    pub(super) redirection: Option<Reply>,
    pub(super) scripts: Scripts,
    /// The `$` arguments that need a look-up, because other commands are unanswered.
    pub(super) last_ids: Vec<LastId<'a>>,
}

/// The node and the connection, as they are when a command arrives.
pub(super) struct Examiner<'a> {
    pub(super) node: &'a Node,
    pub(super) cluster: &'a Cluster,
    pub(super) session: &'a Session,
    pub(super) queue: &'a CommandQueue,
    pub(super) state: &'a State,
}

impl Examiner<'_> {
    /// Every command passes here, so facts that cannot hold for its kind are not looked up. They are returned apart
    /// from what must be dropped, so that they can stay in registers.
    #[inline(always)]
    pub(super) fn examine<'a>(
        &self,
        kind: Kind,
        entry: &'static CommandEntry,
        args: Args<'a>,
    ) -> (Facts, Examined<'a>) {
        let Self { node, session, .. } = *self;
        let mut facts = Facts::default();
        if kind == Kind::Local {
            facts.only_queues = classify::only_queues(session, entry);
            facts.needs_only_session = classify::needs_only_session(session, entry);
            // Otherwise UNWATCH or SELECT would wait for the writes of this node's other clients.
            let hears_messages = session.tracking.is_some() || session.is_subscriber();
            if hears_messages || !facts.needs_only_session {
                facts.catch_up = self.catch_up_before_local(entry);
            }
            let command = Examined {
                entry,
                args,
                refusal: None,
                redirection: None,
                scripts: Scripts::ByHash,
                last_ids: Vec::new(),
            };
            return (facts, command);
        }
        let raft = &**self.cluster.home();
        let may_have_ids = entry.row.waits_with.is_some() && self.state.is_busy();
        let last_ids = if may_have_ids { last_ids::of(entry, args) } else { Vec::new() };
        let refusal = self.refusal(kind, entry, args);
        let redirection = slots::moved(node, session, raft, (kind, entry), args);
        let scripts = Scripts::of(node, entry, args);
        facts.blocks_as_read = classify::blocks_as_read(session, entry);
        facts.blocks_behind_confirmations =
            session.confirmations.are_held() && may_block(entry.row, args);
        facts.may_be_stale = session.readonly && node.settings.raft_stale_reads();
        facts.needs_last_ids = !last_ids.is_empty() && last_ids::come_before(self.queue, &last_ids);
        facts.is_refused = refusal.is_some();
        facts.is_moved = redirection.is_some();
        facts.is_paused = is_paused(node, session, (kind, entry), args);
        facts.is_for_this_node =
            kind == Kind::OnLeader && (raft.leads() || entry.at == At::AsksLeaders);
        facts.lacks_script = (scripts == Scripts::ByText || kind == Kind::Exec)
            && propose::names_unknown_script(node, session, (kind, entry), args);
        if kind == Kind::Read && must_catch_up(self.cluster, session, entry) {
            facts.catch_up = Some(Prerequisite::OwnWrites);
        }
        (facts, Examined { entry, args, refusal, redirection, scripts, last_ids })
    }

    /// Why this node refuses a command that needs the cluster, if it does.
    #[inline(always)]
    fn refusal(&self, kind: Kind, entry: &CommandEntry, args: Args<'_>) -> Option<CommandError> {
        let Self { node, session, .. } = *self;
        if (node.source.is_set() || node.import.is_active())
            && let Some(error) = classify::refused_on_replica(node, session, (kind, entry))
        {
            return Some(error);
        }
        if self.cluster.home().running().is_none() {
            return Some(no_cluster(node));
        }
        let is_cross_slot =
            !node.settings.cross_slot() && slots::crosses_slots(session, (kind, entry), args);
        is_cross_slot.then_some(CROSS_SLOT)
    }

    /// How far this node must catch up before it runs a command by itself.
    fn catch_up_before_local(&self, entry: &CommandEntry) -> Option<Prerequisite> {
        let session = self.session;
        if entry.at == At::Tracking {
            return Some(Prerequisite::Changes);
        }
        if classify::subscribes(session, entry) && self.cluster.subscribers.may_have_old_messages()
        {
            return Some(Prerequisite::OldMessages);
        }
        let flags = entry.row.flags;
        // A confirmation promises a tracking client nothing about its invalidations.
        let is_pubsub = flags.has(Flags::PUBSUB)
            && (session.tracking.is_none() || flags.has(Flags::IN_SUBSCRIBER_MODE));
        let extent = if is_pubsub { Prerequisite::OldMessages } else { Prerequisite::OwnWrites };
        must_catch_up(self.cluster, session, entry).then_some(extent)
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
    let text = format!("CLUSTERDOWN This node belongs to no cluster yet: it waits for {what}");
    CommandError::new(text).of_outage(Outage::NotRun)
}

/// Whether a server command must wait until this node has delivered all writes that the leader has
/// acknowledged to this node's clients. Otherwise SUBSCRIBE could receive messages that were
/// published before it, and the PING of a tracking client could overtake an invalidation.
#[inline(always)]
fn must_catch_up(cluster: &Cluster, session: &Session, entry: &CommandEntry) -> bool {
    session.queue.is_none()
        && (!entry.is_of_engine() || session.tracking.is_some())
        && !entry.row.flags.has(Flags::NOT_QUEUED)
        && cluster.subscribers.is_behind()
        && (session.tracking.is_some() || !has_stuck_replica(cluster))
}

/// Whether catching up would take long. Only a tracking client must wait for it then.
pub(super) fn has_stuck_replica(cluster: &Cluster) -> bool {
    cluster.groups.replicas().iter().any(|replica| replica.is_stuck())
}

/// Whether CLIENT PAUSE holds a command back.
#[inline(always)]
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
        Kind::Once => classify::tagged(args).is_ok_and(|(_, command)| {
            route::table().resolve(command).is_ok_and(|entry| holds(entry, command))
        }),
        Kind::Exec => {
            session.queue.as_ref().is_some_and(|queue| admit::is_queue_paused(node, queue))
        }
        Kind::Local | Kind::OnLeader | Kind::Watch | Kind::AfterBarrier => false,
    }
}
