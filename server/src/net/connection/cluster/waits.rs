//! Blocking commands in a cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_blocking::BlockingCommand;
use holdfast_cluster::{
    BlockedCommand, Cluster, DeliveryEnd, KeyWait, Queued, Refusal, WaitResult,
};
use holdfast_engine::Reply;
use holdfast_engine::popped::is_pop;
use tokio::time::Instant;

use super::client_watch::ClientWatch;
use crate::net::connection::jobs::{Pop, WorkerDelivery};
use crate::net::connection::presence::{Delay, Stage, Verdict};
use crate::net::connection::state::{Connection, End, OwnedCommand};
use crate::net::connection::waits::{deadline, unblocked_error};
use crate::route::wake::Blocked;
use crate::route::{CommandEntry, deliver};
use crate::session::Session;
use crate::session::client::Unblock;

impl Connection {
    /// Waits until one of a blocking command's keys can serve it, across changes of leader. Then
    /// replies.
    pub(super) async fn park(
        &mut self,
        cluster: &Arc<Cluster>,
        entry: &'static CommandEntry,
        args: OwnedCommand,
        timeout: Option<Duration>,
        queued: Option<Queued>,
    ) -> Result<(), End> {
        // A client that waits for something has done with its last job.
        self.jobs.end_followed(DeliveryEnd::Confirmed);
        let until = deadline(timeout);
        self.session.client.shown.timed.store(until.is_some(), Relaxed);
        let Session { ref client, db, touch, .. } = self.session;
        let blocked = BlockedCommand {
            command: BlockingCommand { row: entry.row, args, db, touch },
            client: Arc::new(Blocked { node: Arc::clone(&self.node), client: Arc::clone(client) }),
            client_id: client.id,
            addr: client.addr.clone(),
            user: client.user(),
            is_tracking: self.session.tracking.is_some(),
            position: self.session.position.clone(),
            queued,
        };
        let mut wait = KeyWait::new(&cluster.router, blocked);
        let outages = cluster.home().peers().outages();
        // A read takes nothing that a dropped client would lose.
        let mut watch = entry.row.is_write().then(|| ClientWatch::begin(outages, self));
        let dropped = async {
            match &mut watch {
                Some(watch) => watch.until_dropped(outages).await,
                None => std::future::pending().await,
            }
        };
        let ended = self.end_of(&mut wait, until, dropped).await;
        let WaitResult { mut reply, blocked, was_remote } = match ended {
            Ok(end) => end,
            Err(end) => {
                wait.abandon();
                return Err(end);
            }
        };
        self.session.position = blocked.position;
        let args = blocked.command.arg_slices();
        let undo = reply.as_ref().and_then(|reply| blocked.command.undoing(reply));
        if let Some(reply) = &reply {
            deliver::note_uncovered_pop(&self.node, entry.row, db, reply);
        }
        let mut delivery = reply.as_mut().and_then(|reply| cluster.router.deliveries.begin(reply));
        // A command that has moved its job, or has failed, cannot be undone and keeps its reply.
        let watch = watch.filter(|_| reply.is_none() || undo.is_some() || delivery.is_some());
        let pop =
            watch.as_ref().map_or(Pop::Late, |watch| watch.pop(outages, entry.row).after_waiting());
        let delay = watch.map_or(Delay::default(), |mut watch| watch.check(outages));
        let reply = match (self.judge_reply(Stage::Blocked, delay, || undo), reply) {
            // The job goes back, because its worker could send no further command and might drop it.
            (Verdict::GoOn, Some(_)) if delivery.is_some() && self.is_ending() => return Ok(()),
            (Verdict::GoOn, Some(reply)) => reply,
            // It has not run, and its time may not be up.
            (Verdict::GoOn, None) if self.is_ending() => return Ok(()),
            (Verdict::GoOn, None) if is_pop(entry.row.name) && self.node.is_stopping() => {
                return self.wait_for_end().await;
            }
            (Verdict::GoOn, None) => Reply::NilArray,
            (Verdict::Refuse, _) => {
                delivery = None;
                Reply::error(Refusal::NoQuorum.into())
            }
            _ => return Err(End::Left),
        };
        self.scratch.tally.record(&self.node, entry.id, 0, reply.is_error());
        self.note_reply(entry, &args, &reply);
        let delivery =
            delivery.map(|delivery| WorkerDelivery::new(delivery, &args, pop, &self.output));
        self.answer_in_order(entry, &args, &reply);
        self.follow_delivery(delivery);
        if blocked.command.is_read() && was_remote && self.session.tracking.is_some() {
            // The invalidation by the change that ended the wait may have overtaken the reply.
            let (node, id) = (&self.node, self.session.client.id);
            entry
                .row
                .each_named_key(&args, |key| node.tracking.invalidate_one(&node.clients, id, key));
        }
        self.session.client.hold_pushes(false);
        Ok(())
    }

    /// Leaves a pop unanswered until this node, which is stopping, closes the connection: see `lifecycle::drain`.
    pub(super) async fn wait_for_end(&mut self) -> Result<(), End> {
        self.session.client.shown.in_flight.store(false, Relaxed);
        self.session.client.hold_pushes(false);
        while !self.is_ending() {
            // Otherwise `timeout` would take the client for an idle one.
            self.session.client.begin_block();
            let waited = self.wait_until(None).await;
            self.session.client.end_block();
            waited?;
        }
        Ok(())
    }

    /// Waits for the end of a wait, which the deadline, CLIENT UNBLOCK or the end of `dropped` may hasten. Reads and
    /// writes meanwhile.
    async fn end_of(
        &mut self,
        wait: &mut KeyWait,
        until: Option<Instant>,
        dropped: impl Future<Output = ()>,
    ) -> Result<WaitResult, End> {
        let ended = tokio::select! {
            biased;
            end = wait.end() => Ok(Some(end)),
            interrupted = self.wait_until(until) => interrupted.map(|()| None),
            () = dropped => Ok(None),
        };
        let unblocked = self.session.client.end_block();
        if let Some(end) = ended? {
            return Ok(end);
        }
        wait.stop();
        let mut end = self.waiting_for(wait.end()).await?;

        end.reply =
            end.reply.or_else(|| matches!(unblocked, Some(Unblock::Error)).then(unblocked_error));
        Ok(end)
    }
}
