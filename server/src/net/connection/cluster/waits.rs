//! Blocking commands in a cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{select_all, try_join_all};
use holdfast_cluster::entry::batch::Items;
use holdfast_cluster::remote::{Park, Standing};
use holdfast_cluster::{Access, Bounce, Cluster, Outcome, RaftNode, Refusal};
use holdfast_commands::lock::acquire::aged;
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::effects::Wait;
use holdfast_engine::handler::{Command, Handler};
use holdfast_engine::{CommandError, Reply};
use tokio::time::Instant;

use super::super::state::{Connection, End, Event, OwnedCommand};
use super::super::waits::{deadline, unblocked_error};
use crate::node::Node;
use crate::route::cluster;
use crate::route::{self, CommandEntry, groups};
use crate::session::client::Unblock;
use crate::task;

/// Delay before a client queues again after a change of leader.
const REPARK: Duration = Duration::from_millis(20);

/// The outcome of a wait for keys.
enum Waited {
    /// The reply.
    Served(Reply),
    /// The timeout is over, or CLIENT UNBLOCK ended the wait.
    TimedOut,
    /// The command has not run, and its queue is gone. The wait must begin again.
    Again,
}

/// The outcome of running a waiting command.
enum Ran {
    Reply(Reply),
    Waits(Wait),
    /// The command has not run.
    NotNow,
}

impl Connection {
    /// Waits until one of a blocking command's keys can serve it, across changes of leader. Then
    /// replies.
    pub(super) async fn park(
        &mut self,
        cluster: &Arc<Cluster>,
        entry: &'static CommandEntry,
        command: &OwnedCommand,
        timeout: Option<Duration>,
        timeout_reply: &Reply,
    ) -> Result<(), End> {
        let (began, until) = (Instant::now(), deadline(timeout));
        self.session.client.shown.timed.store(until.is_some(), Relaxed);
        let reads = matches!(entry.row.handler, Handler::Wait(_));
        let mut fixed = None;
        if reads {
            // The wait may begin anew, or on a replica that is behind, and `$` must keep its meaning.
            let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
            match self.waiting_for(cluster.arguments_of_wait(self.session.db, &args)).await? {
                Ok(args) => fixed = Some(args),
                Err(error) => {
                    self.reply_in_order(&Reply::error(error));
                    return Ok(());
                }
            }
        }
        let command = fixed.as_ref().unwrap_or(command);
        let mut was_elsewhere = false;
        let reply = loop {
            let waited_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
            let borrowed: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
            let command = match waited_ms {
                0 => command.clone(),
                ms => aged(&borrowed, ms).unwrap_or_else(|| command.clone()),
            };
            let may_park = !reads || cluster.home().logs_records();
            let waited = match cluster::raft_of_keys(&self.node, entry.row, &borrowed) {
                Some(raft) if raft.leads() || reads && raft.running().is_some() => {
                    self.wait_here(&raft, entry, &command, until).await?
                }
                Some(raft) if may_park => {
                    was_elsewhere = true;
                    self.wait_at_leaders(vec![(raft, command.clone())], entry, &command, until)
                        .await?
                }
                None if may_park => match groups::queues_of(cluster, entry.row, &borrowed) {
                    Some(queues) => {
                        was_elsewhere = true;
                        self.wait_at_leaders(queues, entry, &command, until).await?
                    }
                    None => Waited::Again,
                },
                // Leaders of protocol 1 park no reads, so it is repeated until it finds something.
                _ => {
                    was_elsewhere = true;
                    Waited::Again
                }
            };
            match waited {
                Waited::Served(reply) => break reply,
                // It has not run, and its time may not be up.
                _ if self.is_ending() => return Ok(()),
                Waited::TimedOut => break timeout_reply.clone(),
                Waited::Again => self.session.client.hold_pushes(false),
            }
            if until.is_some_and(|until| Instant::now() >= until) {
                break timeout_reply.clone();
            }
            if let Some(ended) = self.pause_before_again(until).await? {
                match ended {
                    Waited::Served(reply) => break reply,
                    _ => break timeout_reply.clone(),
                }
            }
            // A key may have appeared while the client was in no queue.
            match self.run_waiting(None, entry, &command).await? {
                Ran::Reply(reply) if waits_for_its_type(entry.row, &reply) => {}
                Ran::Reply(reply) => break reply,
                Ran::Waits(_) | Ran::NotNow => {}
            }
        };
        self.scratch.tally.record(&self.node, entry.id, 0, reply.is_error());
        let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        self.note_reply(entry, &args, &reply);
        self.answer_in_order(entry, &args, &reply);
        if reads && was_elsewhere && self.session.tracking.is_some() {
            // The invalidation by the change that ended the wait may have overtaken the reply.
            let (node, id) = (&self.node, self.session.client.id);
            entry
                .row
                .each_named_key(&args, |key| node.tracking.invalidate_one(&node.clients, id, key));
        }
        self.session.client.hold_pushes(false);
        Ok(())
    }

    /// Pauses before the client queues again. CLIENT UNBLOCK can end its wait meanwhile.
    async fn pause_before_again(&mut self, until: Option<Instant>) -> Result<Option<Waited>, End> {
        let step = Instant::now() + REPARK;
        self.session.client.begin_block();
        let outcome = self.wait_until(Some(until.map_or(step, |until| until.min(step)))).await;
        let ended = self.session.client.end_block();
        outcome?;
        Ok(ended.map(|how| match how {
            Unblock::Served(reply, _) => Waited::Served(reply),
            Unblock::Error => Waited::Served(unblocked_error()),
            Unblock::Timeout | Unblock::Moved => Waited::TimedOut,
        }))
    }

    /// Waits in this node's queues, because this node leads or the command only reads.
    async fn wait_here(
        &mut self,
        raft: &Arc<RaftNode>,
        entry: &'static CommandEntry,
        command: &OwnedCommand,
        until: Option<Instant>,
    ) -> Result<Waited, End> {
        let node = groups::node_of(raft);
        let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let (client, db) = (Arc::clone(&self.session.client), self.session.db);
        let touch = self.session.touch;
        node.replica.blocked.park(node, client, (entry.row, &args), db, touch);
        let outcome = self.wait_until(until).await;
        if outcome.is_ok() && !self.session.client.is_unblocked() {
            // The command may have been proposed already. Then this waits for its outcome.
            let step = Duration::from_millis(1);
            while !node.replica.blocked.leave_unless_claimed(self.session.client.id)
                && !self.session.client.is_unblocked()
            {
                self.event(Some(Instant::now() + step), true).await?;
            }
        }
        node.replica.blocked.leave(self.session.client.id);
        let ended = self.session.client.end_block();
        if let (Err(_), Some(Unblock::Served(reply, db))) = (&outcome, &ended) {
            node.replica.blocked.give_back(node, entry.row, &args, *db, reply);
        }
        outcome?;
        Ok(match ended {
            Some(Unblock::Served(served, _)) => Waited::Served(served),
            Some(Unblock::Error) => Waited::Served(unblocked_error()),
            Some(Unblock::Moved) => Waited::Again,
            Some(Unblock::Timeout) | None => Waited::TimedOut,
        })
    }

    /// Waits in the queues of these groups' leaders, and runs the command when its turn comes in one.
    async fn wait_at_leaders(
        &mut self,
        queues: Vec<groups::Queue>,
        entry: &'static CommandEntry,
        command: &OwnedCommand,
        until: Option<Instant>,
    ) -> Result<Waited, End> {
        let away = Arc::clone(&self.node);
        let _away = away.replica.blocked.is_away(
            self.session.client.id,
            entry.row,
            self.session.db,
            command,
        );
        let (db, addr) = (self.session.db, &self.session.client.addr);
        let park = |args: &OwnedCommand| Park { db, addr: addr.clone(), args: args.clone() };
        let placing: Vec<_> = queues.iter().map(|(raft, args)| raft.park(park(args))).collect();
        let placed = self.waiting_for(try_join_all(placing)).await?;
        let Ok(mut parked) = placed else { return Ok(Waited::Again) };
        // CLIENT LIST shows the client as blocked from here on. A client that blocks after that must
        // be served after it, so it needs its place in the queue first.
        self.session.client.begin_block();
        loop {
            let news: Vec<_> = parked.iter_mut().map(|one| Box::pin(one.next())).collect();
            let (standing, nth) = tokio::select! {
                biased;
                (standing, nth, _) = select_all(news) => (standing, nth),
                event = self.event_or_end(until) => match event {
                    Ok(Event::Unblocked | Event::Deadline) => {
                        let ended = self.session.client.end_block();
                        return Ok(match ended {
                            Some(Unblock::Error) => Waited::Served(unblocked_error()),
                            _ => Waited::TimedOut,
                        });
                    }
                    Ok(Event::Read | Event::Flushed) => continue,
                    Err(end) => {
                        self.session.client.end_block();
                        return Err(end);
                    }
                },
            };
            if standing == Standing::Lost {
                self.session.client.end_block();
                return Ok(Waited::Again);
            }
            // For a read, and for a command on keys of several groups, a turn is only a hint.
            let (raft, queued) = &queues[nth];
            let is_turn = queued == command && !matches!(entry.row.handler, Handler::Wait(_));
            match self.run_waiting(is_turn.then_some(raft), entry, command).await? {
                Ran::Reply(reply) => {
                    self.session.client.end_block();
                    return Ok(Waited::Served(reply));
                }
                Ran::Waits(wait) => parked[nth].waits_on(wait),
                Ran::NotNow => {
                    self.session.client.end_block();
                    return Ok(Waited::Again);
                }
            }
        }
    }

    /// Proposes a waiting command. If the client disconnects meanwhile, a lock granted to it is
    /// released. `turn` is the Raft whose leader has given the command its turn, if any.
    async fn run_waiting(
        &mut self,
        turn: Option<&Arc<RaftNode>>,
        entry: &'static CommandEntry,
        command: &OwnedCommand,
    ) -> Result<Ran, End> {
        let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        self.session.refresh_user(&self.node.acl);
        if let Some(error) = route::rights::refuses_waiter(&self.node, &self.session.client, &args)
        {
            return Ok(Ran::Reply(Reply::error(error)));
        }
        let mut items = Items::default();
        items.sent_by(cluster::sender_of_waiting(&self.node, self.session.client.id));
        items.command(self.session.db, self.session.touch, &args);
        self.session.client.hold_pushes(true);
        let Some(cluster) = self.node.groups.get().map(Arc::clone) else { return Ok(Ran::NotNow) };
        let (turn, mut position) = (turn.map(Arc::clone), self.session.position.clone());
        let mut proposed = task::spawn(async move {
            let Some(raft) = turn else {
                let ends = cluster.run(&mut position, Access::Write, &items).await;
                return Ok((position, ends.into_iter().collect::<Result<_, _>>()?));
            };
            let (next, outcomes) = raft.propose_turn(items).await?;
            raft.applied().note_answered(next);
            position.raise(raft.group(), next);
            Ok((position, outcomes))
        });
        let told = match self.waiting_for(&mut proposed).await {
            Ok(told) => told,
            Err(end) => {
                let (node, command, db) =
                    (Arc::clone(&self.node), command.clone(), self.session.db);
                task::spawn(async move {
                    if let Ok(Ok((_, outcomes))) = proposed.await {
                        give_back(&node, entry, &command, db, outcomes);
                    }
                });
                return Err(end);
            }
        };
        let ran = match told.unwrap_or(Err(Refusal::Unknown)) {
            Ok((position, outcomes)) => {
                self.session.position = position;
                match outcomes.into_iter().next() {
                    Some(Outcome::Reply { reply, took_us, .. }) => {
                        let client = &self.session.client;
                        route::tally::note_duration(&self.node, client, entry.row, &args, took_us);
                        Ran::Reply(reply)
                    }
                    Some(Outcome::Wait(wait)) => Ran::Waits(wait),
                    Some(Outcome::Bounced(Bounce::Locked)) => {
                        Ran::Waits(groups::wait_for_slot(&self.node))
                    }
                    Some(Outcome::Transaction(_) | Outcome::Bounced(_)) | None => Ran::NotNow,
                }
            }
            Err(Refusal::NotLeader | Refusal::NoQuorum | Refusal::Paused) => Ran::NotNow,
            Err(refusal) => Ran::Reply(Reply::error(refusal.into())),
        };
        if !matches!(ran, Ran::Reply(_)) {
            self.session.client.hold_pushes(false);
        }
        Ok(ran)
    }
}

/// Whether a waiting command has found a value of another type, which wakes no client in a queue. If another
/// of its keys is ready, its turn there brings the error.
fn waits_for_its_type(row: &Command, reply: &Reply) -> bool {
    let wakes_by_any = row.group == Group::Lock || row.flags.has(Flags::ENDS_WITH_KEY);
    !wakes_by_any && *reply == Reply::error(CommandError::WRONG_TYPE)
}

/// Releases a lock that was granted to a client which has disconnected.
fn give_back(
    node: &Arc<Node>,
    entry: &CommandEntry,
    command: &OwnedCommand,
    db: holdfast_engine::time::DbIndex,
    outcomes: Vec<Outcome>,
) {
    let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
    if let Some(Outcome::Reply { reply, .. }) = outcomes.into_iter().next() {
        node.replica.blocked.give_back(node, entry.row, &args, db, &reply);
    }
}
