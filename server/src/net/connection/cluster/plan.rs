//! Decides the order of a client's commands: whether the next one runs now, joins a batch, or waits.
//!
//! These functions are pure. `facts` gathers their input, and `ReplicatedExecutor` carries out their decision.
//!
//! Invariant: commands take effect, and are answered, in the order in which the client has sent them.

use holdfast_cluster::Access;

use crate::member::classify::Kind;

/// How the commands of a batch run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    /// They work on keys, and go through the connection's pipeline.
    Run(Access),
    /// They are messages, which go to the other nodes without the log.
    Publish,
}

/// What a command must wait for outside any batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::net::connection) enum Prerequisite {
    /// CLIENT PAUSE must end.
    Unpause,
    /// A read barrier must pass. Then the command runs on this node.
    Barrier,
    /// WATCH must get the versions of its keys.
    Versions,
    /// The leader must run the command.
    Leader,
    /// This node must have all scripts that other nodes have loaded.
    Scripts,
    /// This node is full, and must have applied all that is committed before it refuses a write for that.
    Removals,
    /// This node must have delivered the messages of its clients' writes.
    OwnWrites,
    /// As `OwnWrites`, and all messages committed so far must be delivered too, unless the leader does not answer.
    OldMessages,
    /// As `OwnWrites`, and the changes of groups on other nodes must arrive here.
    Changes,
    /// This node must have heard the cluster's clock.
    Clock,
    /// The confirmations of subscriptions must be free to be sent. What a pop has taken is given back only if its client
    /// has left by the time of its reply, so that reply must not wait behind them.
    Confirmations,
}

/// What the connection's earlier commands have left.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct State {
    /// How the batch that is being built runs, unless it is empty.
    pub(super) batch: Option<Way>,
    /// Whether that batch has a command on keys, and not only messages or known replies.
    pub(super) batch_has_items: bool,
    /// Whether earlier batches are waiting for their replies.
    pub(super) has_in_flight: bool,
    /// Whether an unanswered command may write.
    pub(super) has_writes: bool,
    /// Whether batches may be in flight together. They may not under MONITOR, CLIENT PAUSE or several groups.
    pub(super) overlaps: bool,
    /// Whether any CLIENT PAUSE is in force on this node.
    pub(super) has_pause: bool,
    /// Whether some node still lacks the client's last message.
    pub(super) has_late_message: bool,
    /// Whether the next command has already waited for this node to catch up.
    pub(super) has_caught_up: bool,
    /// Whether an earlier command's wait for [`Prerequisite::OldMessages`] serves the next one too.
    pub(super) has_delivered_old_messages: bool,
}

impl State {
    /// Whether the next reply must wait for earlier ones.
    pub(super) fn is_busy(&self) -> bool {
        self.batch.is_some() || self.has_in_flight
    }

    /// Whether the connection must not even look at its next command before all earlier ones are answered.
    pub(super) fn must_drain(&self) -> bool {
        !self.overlaps && self.has_in_flight
    }
}

/// What is known about a command that has passed the checks of arity and permissions.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Facts {
    /// It only begins, fills or drops the queue of a transaction.
    pub(super) only_queues: bool,
    /// Its reply depends only on the session, as that of PING or SELECT does.
    pub(super) needs_only_session: bool,
    /// It is an XREAD with BLOCK that may wait on this node's replica.
    pub(super) blocks_as_read: bool,
    /// Its client has accepted stale reads with READONLY.
    pub(super) may_be_stale: bool,
    /// It has a `$` that must be looked up before the batch in front of it is sent.
    pub(super) needs_last_ids: bool,
    /// This node refuses it, for example because the node belongs to no cluster.
    pub(super) is_refused: bool,
    /// Its client is sent to another node with MOVED.
    pub(super) is_moved: bool,
    /// CLIENT PAUSE holds it back.
    pub(super) is_paused: bool,
    /// It is a command for the leader, and this node can answer it.
    pub(super) is_for_this_node: bool,
    /// It names a script that this node does not have.
    pub(super) lacks_script: bool,
    /// It may block, and confirmations of subscriptions are held.
    pub(super) blocks_behind_confirmations: bool,
    /// It could overtake messages or invalidations unless this node catches up first.
    pub(super) catch_up: Option<Prerequisite>,
}

/// What the connection does with a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// It adds the command to the batch, as one of this kind.
    Join(Kind),
    /// It runs the command on this node, and replies at once.
    RunHere,
    /// It runs the command on the session now, and queues the reply behind the earlier ones.
    RunAndQueueReply,
    /// It answers all earlier commands, and then plans this one again.
    Drain,
    /// As `Drain`, but it first looks up the command's `$`.
    LookUpLastIds,
    /// It replies with the node's refusal.
    Refuse,
    /// It replies with MOVED.
    Redirect,
    /// It waits, with no other command unanswered.
    Wait(Prerequisite),
}

/// The decision about a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) action: Action,
    /// How the batch runs from now on, if the command fits into it.
    pub(super) batch: Option<Way>,
}

/// When a command that has failed its checks gets its error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorPlan {
    ReplyNow,
    QueueReply,
    /// The command is checked again once all earlier ones are answered, because the cause may have passed by then.
    Drain,
}

/// Plans a command that has failed its checks. `is_final` tells whether checking later would give the same error.
pub(super) fn plan_error(state: &State, is_final: impl FnOnce() -> bool) -> ErrorPlan {
    if !state.is_busy() {
        ErrorPlan::ReplyNow
    } else if state.overlaps && is_final() {
        ErrorPlan::QueueReply
    } else {
        ErrorPlan::Drain
    }
}

/// Plans a command that has passed its checks.
#[inline(always)]
pub(super) fn plan(state: &State, kind: Kind, facts: &Facts) -> Plan {
    let outside_batch = |action| Plan { action, batch: None };
    // These commands touch no data, so they need not stop a pipeline.
    let is_pipelined = state.is_busy() && state.overlaps;
    if facts.only_queues && (is_pipelined || state.batch_has_items)
        || facts.needs_only_session && is_pipelined
    {
        return outside_batch(Action::RunAndQueueReply);
    }
    let kind = match kind {
        Kind::Write if state.overlaps && facts.blocks_as_read => Kind::Read,
        kind => kind,
    };
    let Some(way) = way_of(state, kind, facts) else {
        // A command of the server may depend on anything that came before it.
        let action = if state.is_busy() { Action::Drain } else { action_of(state, kind, facts) };
        return outside_batch(action);
    };
    if facts.needs_last_ids {
        return outside_batch(Action::LookUpLastIds);
    }
    let batch = batch_with(state, kind, way);
    let action = if batch.is_some() { action_of(state, kind, facts) } else { Action::Drain };
    Plan { action, batch }
}

/// How a command would run by itself, or `None` if it joins no batch.
#[inline(always)]
fn way_of(state: &State, kind: Kind, facts: &Facts) -> Option<Way> {
    let follows_writes = state.overlaps && state.has_writes;
    let access = match kind {
        Kind::Local | Kind::OnLeader | Kind::Watch | Kind::AfterBarrier => return None,
        // In the log, this message could overtake the one that is late.
        Kind::Publish if state.has_late_message => return Some(Way::Publish),
        // The message is delivered at the commit of these writes, so it need not wait for their replies.
        Kind::Publish if follows_writes => Access::Write,
        Kind::Publish => return Some(Way::Publish),
        Kind::Read if !facts.may_be_stale => Access::Read,
        // Even a stale read must see the writes of its own client.
        Kind::Read if follows_writes => Access::Write,
        Kind::Read => Access::StaleRead,
        Kind::ReadAtLeader => Access::LeaderRead,
        Kind::Write | Kind::Exec | Kind::Once | Kind::Script => Access::Write,
    };
    Some(Way::Run(access))
}

/// How the batch runs once this command has joined it, or `None` if the command must wait for all earlier ones.
#[inline(always)]
fn batch_with(state: &State, kind: Kind, way: Way) -> Option<Way> {
    // Every member runs a change of the script cache, and a pause holds commands back one by one.
    let runs_alone = kind == Kind::Script || state.has_pause;
    // A message that bypasses the log would overtake the batches in flight.
    let would_overtake = way == Way::Publish && state.has_in_flight;
    if runs_alone && state.is_busy() || would_overtake {
        return None;
    }
    match (state.batch, way) {
        (None, way) => Some(way),
        // Reads among writes run at the leader, each in its place.
        (Some(Way::Run(Access::Write)), Way::Run(Access::Read))
        | (Some(Way::Run(Access::Read)), Way::Run(Access::Write)) => Some(Way::Run(Access::Write)),
        (Some(batch), way) => (batch == way).then_some(way),
    }
}

/// What happens to a command that may take its place behind the earlier ones.
#[inline(always)]
fn action_of(state: &State, kind: Kind, facts: &Facts) -> Action {
    let once_idle = |action| if state.is_busy() { Action::Drain } else { action };
    let is_met = |prerequisite: &Prerequisite| {
        state.has_caught_up
            || *prerequisite == Prerequisite::OldMessages && state.has_delivered_old_messages
    };
    let catch_up = facts.catch_up.filter(|prerequisite| !is_met(prerequisite)).map(Action::Wait);
    match kind {
        Kind::Local => catch_up.unwrap_or(Action::RunHere),
        _ if facts.is_refused => once_idle(Action::Refuse),
        _ if facts.is_moved => once_idle(Action::Redirect),
        _ if facts.is_paused => Action::Wait(Prerequisite::Unpause),
        Kind::Watch => Action::Wait(Prerequisite::Versions),
        Kind::AfterBarrier => Action::Wait(Prerequisite::Barrier),
        Kind::OnLeader if facts.is_for_this_node => Action::RunHere,
        Kind::OnLeader => Action::Wait(Prerequisite::Leader),
        Kind::Write if facts.blocks_behind_confirmations => {
            once_idle(Action::Wait(Prerequisite::Confirmations))
        }
        // A leader waits too, because it may not have applied its predecessor's entries yet.
        _ if facts.lacks_script && !state.has_caught_up => {
            once_idle(Action::Wait(Prerequisite::Scripts))
        }
        // Otherwise a write that was answered before would invalidate what this reads.
        Kind::Read if !state.is_busy() => catch_up.unwrap_or(Action::Join(kind)),
        _ => Action::Join(kind),
    }
}

#[cfg(test)]
mod tests;
