//! Turns the result of a command into its reply, and sends the messages that need no log.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use holdfast_cluster::protocol::message::Publication;
use holdfast_cluster::{Cluster, CommandResult, Completion, Queued, Reason, Refusal, liveness};
use holdfast_commands::lock::hold::{RELEASE, RENEW};
use holdfast_engine::command::Args;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::threads::park_while;

use super::queue::{Sent, Slot};
use crate::net::connection::jobs::WorkerDelivery;
use crate::net::connection::state::{Connection, End, owned};
use crate::observe::Counter;
use crate::route::exec::{self, Transaction};
use crate::route::{self, CommandEntry, Scratch, admit, deliver, measure, tally};

/// A tracking client waits at most this long until this node has applied its writes.
const OWN_WRITES_PATIENCE: Duration = Duration::from_secs(1);

impl Connection {
    /// Sends messages to the subscribers on all nodes. Replies with the number of receivers of
    /// each. Returns whether all nodes have them.
    pub(super) async fn publish(
        &mut self,
        cluster: &Arc<Cluster>,
        messages: Vec<Publication>,
        slots: VecDeque<Slot>,
    ) -> Result<bool, End> {
        if liveness::is_cut_off(&cluster.groups) || !self.knows_all_nodes(cluster).await? {
            self.refuse_messages(slots, Refusal::NoQuorum);
            return Ok(false);
        }
        if !std::mem::replace(&mut self.has_published, true) {
            self.finishing(cluster.publisher.report_gaps()).await?;
        }
        let began_ns = self.scratch.tally.now_ns(&self.node);
        let behind = self.session.position.take_news();
        let elsewhere =
            self.finishing(cluster.publisher.publish_elsewhere(&behind, &messages)).await;
        // This node comes last, so that a client that receives its own message gets the reply
        // first. Its subscribers get the messages even if the publisher has gone.
        let mut counts = cluster.subscribers.publish_here(&behind, messages).await;
        let elsewhere = match elsewhere? {
            Ok(receipts) => receipts,
            Err(refusal) => {
                self.refuse_messages(slots, refusal);
                return Ok(false);
            }
        };
        counts.iter_mut().zip(elsewhere.counts).for_each(|(count, more)| *count += more);
        let took_ns = self.scratch.tally.elapsed_ns(&self.node, began_ns);
        let share_ns = took_ns / counts.len().max(1) as u64;
        let mut counts = counts.into_iter();
        for slot in slots {
            match slot {
                Slot::Known(reply) => self.reply_in_order(&reply),
                Slot::Sent(Sent { entry, command, .. }) => {
                    let count = counts.next().expect("Invariant: each message has a count");
                    let args = command.args();
                    let (node, client) = (&self.node, &self.session.client);
                    self.scratch.tally.note(node, client, (entry, &args), share_ns, false);
                    self.answer_in_order(
                        entry,
                        &args,
                        &Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX)),
                    );
                }
            }
        }
        Ok(elsewhere.is_complete)
    }

    /// A node that is joining knows the others only once its log names itself. Until then a message would reach nobody.
    async fn knows_all_nodes(&mut self, cluster: &Cluster) -> Result<bool, End> {
        let own = cluster.home().running().map(|running| running.id);
        let is_joining = || own.is_none_or(|own| !cluster.groups.nodes().contains_key(&own));
        if self.has_published || !is_joining() {
            return Ok(true);
        }
        let limit = Duration::from_millis(self.node.settings.raft_wait_timeout_ms());
        Ok(self.finishing(tokio::time::timeout(limit, park_while(is_joining))).await?.is_ok())
    }

    fn refuse_messages(&mut self, slots: VecDeque<Slot>, refusal: Refusal) {
        let error = Reply::error(refusal.into());
        for slot in &slots {
            self.reply_in_order(if let Slot::Known(reply) = slot { reply } else { &error });
        }
    }

    /// Waits until this node has the events of what a tracking client has just written, and with them has
    /// entered the keys that the client read in a transaction or script. If that takes too long,
    /// the client must drop all that it has cached.
    pub(super) async fn wait_for_tracked_keys(&self, cluster: &Cluster) {
        let (map, position) = (cluster.groups.map(), &self.session.position);
        let applied = join_all(
            map.routes()
                .iter()
                .map(|of| cluster.subscribers.delivers(&of.group, position.of(of.view.id))),
        );
        if tokio::time::timeout(OWN_WRITES_PATIENCE, applied).await.is_err() {
            self.node.tracking.invalidate_all(&self.node.clients, self.session.client.id);
        }
    }

    /// Whether the client's own commands may send messages to it. These must not come before the
    /// replies.
    pub(super) fn may_message_itself(&self) -> bool {
        self.session.tracking.is_some() || self.session.is_subscriber()
    }

    /// Whether messages wait for the replies to the client's commands in flight.
    pub(super) fn has_held_messages(&self) -> bool {
        self.may_message_itself() && self.session.client.pushes_len() > 0
    }

    pub(super) fn reply_in_order(&mut self, reply: &Reply) {
        self.close_at_outage(reply);
        self.reply(reply);
        route::after_command(&mut self.session);
    }

    /// Like [`Self::reply_in_order`], for a command that has run and was counted last.
    pub(super) fn answer_in_order(&mut self, entry: &CommandEntry, args: &[&[u8]], reply: &Reply) {
        self.close_at_outage(reply);
        self.reply_to(entry, args, reply);
        route::after_command(&mut self.session);
    }

    /// Counts a command that has run, and remembers the lock that it was granted. Only rare commands are unpacked.
    #[inline(always)]
    pub(super) fn count_command(&mut self, sent: &Sent, reply: &Reply, took_us: u64) {
        let Self { node, session, scratch, .. } = self;
        let Sent { entry, ref command, db, .. } = *sent;
        scratch.tally.record(node, entry.id, took_us * 1000, reply.is_error());
        if node.settings.is_slow(took_us) {
            tally::note_duration(node, &session.client, entry.row, &command.args(), took_us);
        }
        let is_missed = matches!(reply, Reply::Integer(0)) && entry.row.is(&RELEASE);
        if matches!(reply, Reply::Record(_)) || entry.row.is(&RENEW) || is_missed {
            deliver::note_grant(node, &session.client, (entry.row, &command.args()), db, reply);
        }
    }

    /// As [`Self::answer_in_order`], for a command that is still packed.
    #[inline(always)]
    pub(super) fn answer_command(&mut self, sent: &Sent, reply: &Reply) {
        self.close_at_outage(reply);
        let reply_len = self.write_reply(reply);
        let Self { node, session, scratch: Scratch { tally, .. }, .. } = self;
        if measure::is_wanted(node, tally, reply_len) {
            // Later commands may have begun a transaction, and this one would then count as queued.
            let queue = session.queue.take();
            let args = sent.command.args();
            measure::answered(node, session, (sent.entry.row, &args), tally, reply_len);
            session.queue = queue;
        }
        route::after_command(session);
    }

    /// Answers a command that has its result, or lets it wait for its keys.
    pub(super) async fn answer(
        &mut self,
        cluster: &Arc<Cluster>,
        sent: &mut Sent,
        mut result: CommandResult,
        queued: Option<Queued>,
    ) -> Result<(), End> {
        // Later commands may have begun a transaction, or selected another database.
        let queue = self.session.queue.take();
        let db = std::mem::replace(&mut self.session.db, sent.db);
        let entry = sent.entry;
        if result.is_given_up() {
            result = error_of(result, sent).into();
        }
        match (sent.exec.take(), result) {
            (Some(mut exec), result) => {
                self.answer_exec(sent, &mut exec.transaction, result).await?
            }
            (
                None,
                CommandResult::Done(Completion::Command { ref reply, hits, misses, took_us }),
            ) => {
                self.scratch.tally.lookups(hits, misses);
                self.count_command(sent, reply, took_us);
                if sent.may_change_scripts() {
                    self.follow_script_change(entry, &sent.command.args(), reply).await?;
                }
                self.answer_command(sent, reply);
            }
            (None, CommandResult::Blocked(wait)) => {
                let timeout = wait.timeout_ms.map(Duration::from_millis);
                let command = owned(&sent.command.args());
                Box::pin(self.park(cluster, entry, command, timeout, queued)).await?;
            }
            (None, _) => {
                self.reply_in_order(&Reply::error(CommandError::from(Refusal::Unknown)));
            }
        }
        self.session.queue = queue;
        if db != sent.db {
            self.session.db = db;
        }
        Ok(())
    }

    async fn answer_exec(
        &mut self,
        Sent { entry, command, .. }: &Sent,
        transaction: &mut Transaction,
        result: CommandResult,
    ) -> Result<(), End> {
        let (reply, took_ns) = match result {
            CommandResult::Done(Completion::Transaction(Some((done, took_us)))) => {
                if transaction.has_server_commands() {
                    Box::pin(self.share_scripts(transaction)).await?;
                }
                let (Self { node, session, scratch, .. }, took_ns) = (&mut *self, took_us * 1000);
                (
                    exec::finish(node, session, transaction, (done, took_ns), None, scratch).await,
                    took_ns,
                )
            }
            CommandResult::Done(Completion::Transaction(None)) => (Reply::NilArray, 0),
            CommandResult::Done(Completion::Command { reply, took_us, .. }) => {
                (reply, took_us * 1000)
            }
            _ => (Reply::error(Refusal::Unknown.into()), 0),
        };
        let args = command.args();
        let Self { node, session, scratch, .. } = self;
        scratch.tally.note(node, &session.client, (entry, &args), took_ns, reply.is_error());
        if node.monitors.any() {
            node.monitors.show_client(node.date(), session, entry.row, &args);
        }
        self.answer_in_order(entry, &args, &reply);
        Ok(())
    }

    /// Follows the jobs in the reply that was just written. If that was dropped, they go back.
    #[inline]
    pub(super) fn follow_delivery(&mut self, delivery: Option<WorkerDelivery>) {
        if let Some(delivery) = delivery
            && !self.has_dropped_reply
        {
            self.node.observe.stats.count(Counter::CoveredPops);
            self.jobs.push(delivery, &self.output);
        }
    }

    /// Remembers the lock that a command was granted.
    pub(super) fn note_reply(&self, entry: &CommandEntry, args: Args<'_>, reply: &Reply) {
        deliver::note_grant(
            &self.node,
            &self.session.client,
            (entry.row, args),
            self.session.db,
            reply,
        );
    }
}

/// The error of a command that was given up. EXECABORT promises that nothing has run, so it is never unknown.
fn error_of(result: CommandResult, sent: &Sent) -> CommandError {
    let CommandResult::NotExecuted(Reason::Refused(refusal)) = result else {
        return Refusal::Unknown.into();
    };
    if sent.exec.is_some() { admit::discarded(&refusal.into()) } else { refusal.into() }
}
