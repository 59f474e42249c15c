//! A client's connection on a node that runs Raft.
//!
//! Commands from the front of the pipeline form a batch, and the connection goes on while the cluster runs it. Only
//! replies wait, in order. It stops at a command that blocks, and where the session depends on a reply. Commands that
//! touch only the session run at once, and their replies keep their place. Other commands of the server run when all
//! before them are answered. The session stays on this node, whichever node leads.
//!
//! `plan` has the rules of this order. `queue` holds the unanswered commands, and `in_flight` answers them.

mod client_watch;
mod elsewhere;
mod facts;
mod in_flight;
mod last_ids;
mod old_messages;
mod plan;
mod queue;
mod room;
mod scripts;
mod sent_exec;
mod settle;
mod waits;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_cluster::{Cluster, DeliveryEnd, Refusal};
use holdfast_engine::handler::Handler;
use holdfast_engine::popped::is_pop;
use holdfast_engine::{CommandError, Reply};

use self::facts::{CROSS_SLOT, Examined, Examiner};
use self::in_flight::{InFlight, Until};
use self::old_messages::OldMessages;
use self::plan::{Action, ErrorPlan, Plan, Prerequisite, State, Way, plan, plan_error};
use self::queue::Next;
use self::room::RoomCheck;
use super::lane::{Lane, Parts, Submitted};
use super::state::{Connection, End, OwnedCommand};
use crate::member::classify::{self, Kind};
use crate::member::logins;
use crate::node::Node;
use crate::route::{self, CommandEntry, Flow, Waiting, admit};
use crate::session::{Kill, Session};
use crate::settings::shared;

/// What a command waits for.
pub(super) enum Wait {
    /// Something that servers without a cluster wait for, too.
    For(Box<Waiting>),
    /// Something that only a cluster needs.
    Cluster(Prerequisite),
    /// A node that joins must check the login before a command of this kind reaches the cluster.
    LoginReview(Kind),
    /// The end of the connection, because the node stops. The command never runs.
    End,
}

/// Runs a connection's commands in a cluster.
pub(super) struct ReplicatedExecutor {
    cluster: Arc<Cluster>,
    in_flight: InFlight,
    /// What the commands so far make the connection wait for.
    until: Until,
    /// Whether the cluster lets batches be in flight together, as of the start of the round.
    may_overlap: bool,
    /// Whether this node has caught up as far as the next command requires.
    caught_up: bool,
    room_check: RoomCheck,
    old_messages: OldMessages,
    /// Whether some node lacks the client's last message, which one in the log would then overtake.
    has_late_message: bool,
    /// Whether the `$` of the next command must be looked up before the batch is sent.
    needs_last_ids: bool,
    /// Whether the last command waits outside the batches, and may be submitted again.
    is_waiting: bool,
    /// Whether the client has just sent a pop with nothing before it, and so has done with its last job.
    asks_for_job: bool,
}

/// Runs a command on this node at once.
fn run_here(parts: Parts<'_>, entry: &'static CommandEntry, args: &[&[u8]]) -> Submitted<Wait> {
    let Parts { node, session, scratch, output } = parts;
    match route::run(node, session, entry, args, scratch, output) {
        Flow::Done => Submitted::Done,
        Flow::Wait(waiting) => Submitted::Wait(Wait::For(waiting)),
    }
}

/// Puts a command off until this node, which is full, has caught up.
fn wait_for_room(state: &State) -> Submitted<Wait> {
    if state.is_busy() {
        Submitted::Later
    } else {
        Submitted::Wait(Wait::Cluster(Prerequisite::Removals))
    }
}

impl ReplicatedExecutor {
    pub(super) fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            in_flight: InFlight::new(&cluster),
            cluster,
            until: Until::default(),
            may_overlap: false,
            caught_up: false,
            room_check: RoomCheck::default(),
            old_messages: OldMessages::default(),
            has_late_message: false,
            needs_last_ids: false,
            is_waiting: false,
            asks_for_job: false,
        }
    }

    fn state(&self, node: &Node) -> State {
        let queue = &self.in_flight.queue;
        let has_pause = node.pause.any();
        State {
            batch: queue.batch_way(),
            batch_has_items: queue.batch_has_items(),
            has_in_flight: queue.has_in_flight(),
            has_writes: queue.has_writes(),
            // MONITOR must show commands when they run.
            overlaps: self.may_overlap
                && !node.monitors.any()
                && !has_pause
                && !queue.is_batch_alone(),
            has_pause,
            has_late_message: self.has_late_message,
            has_caught_up: self.caught_up,
            has_delivered_old_messages: self.old_messages.are_delivered(),
        }
    }

    /// Whether this node may still have data that an acknowledged command, such as FLUSHALL, has removed.
    fn may_lag(&self) -> bool {
        !self.caught_up && !self.cluster.home().leads()
    }

    /// Checks a command, and takes it if it passes.
    fn take(&mut self, parts: Parts<'_>, args: &[&[u8]]) -> Submitted<Wait> {
        let node = parts.node;
        let state = self.state(node);
        if state.must_drain() {
            return Submitted::Later;
        }
        let entry = match route::admit(node, parts.session, args) {
            Ok(entry) => entry,
            Err(error) if error == CommandError::OUT_OF_MEMORY && self.may_lag() => {
                return wait_for_room(&state);
            }
            Err(error) => return self.reject(parts, &state, args, error),
        };
        // The leader is told that this node is full, and would refuse the script's first write.
        if matches!(entry.row.handler, Handler::Script(_))
            && entry.row.is_write()
            && node.is_exhausted()
            && self.may_lag()
        {
            return wait_for_room(&state);
        }
        self.room_check.note_admitted();
        if is_pop(entry.row.name) && parts.session.queue.is_none() {
            self.asks_for_job |= !state.is_busy();
            // A node that stops hands out no further job, but serves other commands for a moment: see `lifecycle::drain`.
            if node.is_stopping() {
                return Submitted::Wait(Wait::End);
            }
        }
        // For the two frequent kinds, the compiler leaves out the steps that concern only others.
        match classify::classify(node, parts.session, entry, args) {
            Kind::Read => self.take_admitted(parts, &state, Kind::Read, entry, args),
            Kind::Write => self.take_admitted(parts, &state, Kind::Write, entry, args),
            kind => self.take_admitted(parts, &state, kind, entry, args),
        }
    }

    /// Plans a command, and carries the plan out.
    #[inline(always)]
    fn take_admitted(
        &mut self,
        parts: Parts<'_>,
        state: &State,
        kind: Kind,
        entry: &'static CommandEntry,
        args: &[&[u8]],
    ) -> Submitted<Wait> {
        let node = parts.node;
        let queue = &mut self.in_flight.queue;
        let examiner =
            Examiner { node, cluster: &self.cluster, session: parts.session, queue, state };
        let (facts, command) = examiner.examine(kind, entry, args);
        if logins::need_review(node) && (kind != Kind::Local || shared::proposes(node, entry, args))
        {
            return Submitted::Wait(Wait::LoginReview(kind));
        }
        let Plan { action, batch } = plan(state, kind, &facts);
        if let Some(way) = batch {
            queue.set_batch_way(way);
        }
        match action {
            Action::Join(kind) => self.join(parts, state, kind, &command),
            Action::RunHere if kind == Kind::Local => self.run_local(parts, entry, args),
            Action::RunHere => run_here(parts, entry, args),
            Action::RunAndQueueReply => {
                let reply = route::run::reply_of(node, parts.session, entry, args, parts.scratch);
                reply.map_or(Submitted::Later, |reply| self.defer(reply))
            }
            Action::Drain => Submitted::Later,
            Action::LookUpLastIds => {
                self.needs_last_ids = true;
                Submitted::Later
            }
            Action::Refuse => {
                let error = command.refusal.expect("Invariant: a refused command has an error");
                self.defer(refuse_and_keep_transaction_state(parts.session, kind, error));
                self.after(Next::Reply)
            }
            Action::Redirect => {
                let reply = command.redirection.expect("Invariant: a moved command has a reply");
                route::send(node, parts.session, &reply, parts.output);
                route::after_command(parts.session);
                Submitted::Done
            }
            Action::Wait(prerequisite) => {
                if kind != Kind::Local {
                    show_as_last_command(parts.session, entry);
                }
                Submitted::Wait(Wait::Cluster(prerequisite))
            }
        }
    }

    /// Gives its error to a command that has failed its checks.
    fn reject(
        &mut self,
        parts: Parts<'_>,
        state: &State,
        args: &[&[u8]],
        error: CommandError,
    ) -> Submitted<Wait> {
        let Parts { node, session, output, .. } = parts;
        match plan_error(state, || admit::is_final(args, &error)) {
            ErrorPlan::ReplyNow => {
                self.caught_up = false;
                route::refuse(node, session, args, error, output);
                Submitted::Done
            }
            ErrorPlan::QueueReply => self.defer(admit::refusal_reply(node, session, args, error)),
            ErrorPlan::Drain => Submitted::Later,
        }
    }

    /// Runs a command that concerns only this node or the session.
    fn run_local(
        &mut self,
        parts: Parts<'_>,
        entry: &'static CommandEntry,
        args: &[&[u8]],
    ) -> Submitted<Wait> {
        self.caught_up = false;
        // What was delivered since the connection last looked comes before the reply.
        parts.session.client.take_pushes(parts.output);
        if !classify::tells_time(entry) || parts.session.queue.is_some() {
            return run_here(parts, entry, args);
        }
        let Some(now_us) = self.cluster.home().timekeeper.time_us() else {
            return Submitted::Wait(Wait::Cluster(Prerequisite::Clock));
        };
        parts.scratch.tally.fixed_us = Some(now_us);
        let submitted = run_here(Parts { scratch: &mut *parts.scratch, ..parts }, entry, args);
        parts.scratch.tally.fixed_us = None;
        submitted
    }

    /// Adds a command to the batch that is being built.
    #[inline(always)]
    fn join(
        &mut self,
        parts: Parts<'_>,
        state: &State,
        kind: Kind,
        command: &Examined<'_>,
    ) -> Submitted<Wait> {
        let Parts { node, session, output, .. } = parts;
        let Examined { entry, args, scripts, .. } = *command;
        show_as_last_command(session, entry);
        self.caught_up = false;
        if kind != Kind::Read {
            self.old_messages.note_write();
        }
        if !state.is_busy() {
            session.client.take_pushes(output);
        }
        if kind != Kind::Exec && node.monitors.any() {
            node.monitors.show_client(node.date(), session, entry.row, args);
        }
        let queue = &mut self.in_flight.queue;
        for id in &command.last_ids {
            queue.add_last_id_lookup(entry, session.db, id.stream, id.place);
        }
        if !state.overlaps {
            queue.run_batch_alone();
        }
        let next = queue.add(node, session, (kind, entry), args, scripts);
        self.after(next)
    }

    /// Lets a reply that is known wait for those before it.
    fn defer(&mut self, reply: Reply) -> Submitted<Wait> {
        self.in_flight.queue.add_reply(reply);
        self.after(Next::Commands)
    }

    /// Ends the batch if it must end, and says whether the connection takes another command.
    fn after(&mut self, next: Next) -> Submitted<Wait> {
        let queue = &self.in_flight.queue;
        if next == Next::Commands && !queue.is_batch_full(|| self.in_flight.is_crowded()) {
            return Submitted::Done;
        }
        if next == Next::Reply || queue.is_batch_alone() || queue.batch_way() == Some(Way::Publish)
        {
            self.until = Until::Answered;
            return Submitted::Last;
        }
        self.in_flight.send_batch();
        if self.in_flight.has_room() { Submitted::Done } else { Submitted::Last }
    }
}

/// Lets CLIENT LIST show a command while it waits for the cluster.
fn show_as_last_command(session: &Session, entry: &CommandEntry) {
    session.client.shown.last_command.store(u32::from(entry.id) + 1, Relaxed);
}

impl Lane for ReplicatedExecutor {
    type Wait = Wait;

    fn is_idle(&self) -> bool {
        !self.in_flight.queue.has_in_flight()
    }

    fn may_move(&self) -> bool {
        !self.has_late_message
    }

    fn abandon(&mut self) {
        self.in_flight.abandon();
    }

    fn begin(&mut self, connection: &mut Connection) {
        connection.session.client.shown.in_flight.store(true, Relaxed);
        self.in_flight.watch_client(connection);
        self.may_overlap = self.in_flight.may_overlap();
    }

    fn submit(&mut self, parts: Parts<'_>, args: &[&[u8]]) -> Submitted<Wait> {
        let Parts { node, session, scratch, output } = parts;
        let submitted = self.take(Parts { node, session, scratch, output }, args);
        match submitted {
            Submitted::Done | Submitted::Last => self.old_messages.note_taken(session),
            Submitted::Later | Submitted::Wait(Wait::Cluster(Prerequisite::OldMessages)) => {}
            Submitted::Wait(_) => self.old_messages.note_other_wait(session),
        }
        if !matches!(
            submitted,
            Submitted::Later | Submitted::Wait(Wait::Cluster(Prerequisite::Removals))
        ) {
            self.room_check.note_taken();
        }
        self.is_waiting = matches!(submitted, Submitted::Wait(_));
        self.until = self.until.max(match submitted {
            Submitted::Done => Until::Input,
            Submitted::Last => Until::Room,
            Submitted::Later | Submitted::Wait(_) => Until::Answered,
        });
        submitted
    }

    async fn settle(&mut self, connection: &mut Connection) -> Result<bool, End> {
        if std::mem::take(&mut self.asks_for_job) {
            connection.jobs.end_followed(DeliveryEnd::Confirmed);
            if self.in_flight.may_be_late() {
                // TCP holds a close back until a repeated pop is acknowledged. It must come before the reply leaves.
                connection.stream.acknowledge();
            }
        }
        let has_commands = !self.in_flight.queue.is_empty();
        let until = match std::mem::take(&mut self.until) {
            _ if self.in_flight.queue.is_batch_alone() => Until::Answered,
            Until::Input if !connection.aside.is_empty() => Until::Room,
            until => until,
        };
        if std::mem::take(&mut self.needs_last_ids) {
            Box::pin(last_ids::look_up_now(connection, &self.cluster)).await?;
        }
        if self.in_flight.queue.batch_way() == Some(Way::Publish) {
            let (messages, slots) = self.in_flight.queue.take_publications();
            let published = connection.publish(&self.cluster, messages, slots);
            self.has_late_message = !Box::pin(published).await?;
        } else {
            self.in_flight.send_batch();
            let answered = self.in_flight.answer(connection, until).await;
            connection.session.client.hold_pushes(false);
            answered.inspect_err(|_| self.in_flight.abandon())?;
        }
        connection.session.client.shown.in_flight.store(!self.is_idle(), Relaxed);
        let has_more = std::mem::take(&mut self.is_waiting)
            || !connection.aside.is_empty()
            || !connection.input.is_empty();
        if self.is_idle() && !has_more {
            self.in_flight.stop_watching_client();
            // The commands of an open transaction have not run yet.
            if !connection.jobs.is_empty() && connection.session.queue.is_none() {
                connection.jobs.end_followed(DeliveryEnd::Confirmed);
            }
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
            Wait::For(waiting) => match *waiting {
                Waiting::Replicas { wanted, timeout } => {
                    connection.wait_for_followers(cluster, wanted, timeout).await
                }
                waiting => connection.wait(waiting, command).await,
            },
            Wait::LoginReview(kind) => {
                Box::pin(wait_for_login_review(connection, kind, command)).await
            }
            Wait::End => connection.wait_for_end().await,
            Wait::Cluster(Prerequisite::Unpause) => connection.wait(Waiting::Pause, command).await,
            Wait::Cluster(Prerequisite::Versions) => connection.watch(cluster, command).await,
            Wait::Cluster(Prerequisite::Barrier) => connection.after_barrier(raft, command).await,
            Wait::Cluster(Prerequisite::Leader) => connection.run_at_leader(raft, command).await,
            Wait::Cluster(Prerequisite::Scripts) => {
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
            Wait::Cluster(Prerequisite::Removals) => {
                if let Some(refusal) = self.room_check.catch_up(connection, raft).await? {
                    // It is an outage as for any other write, so the client moves on instead of waiting for each one.
                    let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
                    let Connection { node, session, .. } = connection;
                    let reply = admit::refusal_reply(node, session, &args, refusal.into());
                    connection.reply_in_order(&reply);
                } else {
                    connection.aside.push_front(command);
                    self.caught_up = true;
                }
                Ok(())
            }
            Wait::Cluster(Prerequisite::Changes) => {
                connection.aside.push_front(command);
                self.caught_up = true;
                if cluster.has_several_groups() {
                    connection.finishing(cluster.streams().prepare_tracking()).await?;
                }
                connection.catch_up(cluster).await
            }
            Wait::Cluster(Prerequisite::OldMessages) => {
                connection.aside.push_front(command);
                self.caught_up = true;
                Box::pin(self.old_messages.wait(connection, cluster)).await
            }
            Wait::Cluster(Prerequisite::Confirmations) => {
                connection.aside.push_front(command);
                connection.wait_for_confirmations().await;
                Ok(())
            }
            Wait::Cluster(Prerequisite::Clock) => {
                match connection.finishing(raft.timekeeper.learn_time()).await? {
                    Ok(()) => connection.aside.push_front(command),
                    Err(refusal) => connection.reply_in_order(&Reply::error(refusal.into())),
                }
                Ok(())
            }
            Wait::Cluster(Prerequisite::OwnWrites) => {
                connection.aside.push_front(command);
                self.caught_up = true;
                connection.catch_up(cluster).await
            }
        }
    }
}

/// Sets a command aside to run once the cluster has accepted its client, or refuses it if no leader answers.
async fn wait_for_login_review(
    connection: &mut Connection,
    kind: Kind,
    command: OwnedCommand,
) -> Result<(), End> {
    let node = Arc::clone(&connection.node);
    let is_reviewed = connection.finishing(logins::wait_for_review(&node)).await?;
    let session = &mut connection.session;
    if session.client.killed() != Kill::No {
        session.closing = true;
    } else if is_reviewed {
        connection.aside.push_front(command);
    } else {
        let reply = refuse_and_keep_transaction_state(session, kind, Refusal::NoQuorum.into());
        connection.reply_in_order(&reply);
    }
    Ok(())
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
