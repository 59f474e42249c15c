//! Commands that need other nodes and join no batch: WATCH, WAIT, WAITAOF, and those of the server.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::try_join_all;
use holdfast_cluster::protocol::requests::Replication;
use holdfast_cluster::{Cluster, Group, LocalGroup, ReadLocation, Refusal};
use holdfast_engine::{CommandError, Reply};
use tokio::time::Instant;

use crate::net::connection::state::{Connection, End, OwnedCommand};
use crate::net::connection::waits::{deadline, unblocked_error};
use crate::route::{self, Flow, WantedCopies};
use crate::session::client::Unblock;

/// How often WAIT checks how far the followers are.
const WAIT_STEP: Duration = Duration::from_millis(2);
/// Limit on the wait until this node has applied what the leader had.
pub(super) const CATCH_UP_PATIENCE: Duration = Duration::from_secs(5);

impl Connection {
    /// WATCH. If a group cannot be read, the next EXEC fails.
    pub(super) async fn watch(
        &mut self,
        cluster: &Arc<Cluster>,
        command: OwnedCommand,
    ) -> Result<(), End> {
        let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let node = Arc::clone(&self.node);
        let Ok(entry) = route::table().resolve(&args) else {
            return Err(End::Gone);
        };
        let keys = self.session.unwatched(&args[1..]);
        let reply = match self.finishing(cluster.router.watch(keys)).await? {
            Ok(watched) => {
                self.session.watched.extend(watched);
                self.session.publish();
                Reply::Ok
            }
            Err(error) => {
                self.session.lose_watches();
                Reply::error(error)
            }
        };
        self.scratch.tally.record(&node, entry.id, 0, reply.is_error());
        if node.monitors.any() {
            node.monitors.show_client(node.date(), &self.session, entry.row, &args);
        }
        self.reply_in_order(&reply);
        Ok(())
    }

    /// WAIT and WAITAOF: waits until enough members have synced what this client wrote. Replies with their number.
    pub(super) async fn wait_for_followers(
        &mut self,
        cluster: &Cluster,
        wanted: WantedCopies,
        timeout: Option<Duration>,
    ) -> Result<(), End> {
        let until = deadline(timeout);
        self.session.client.shown.timed.store(until.is_some(), Relaxed);
        self.session.client.begin_block();
        let mut rafts: Vec<_> =
            cluster.groups.map().routes().iter().map(|route| (route.group.clone(), 0)).collect();
        let mut found;
        let ended = loop {
            found = self.least_acked(&mut rafts).await?;
            let now = Instant::now();
            if wanted.is_met_by(found)
                || self.is_ending()
                || until.is_some_and(|until| now >= until)
            {
                break self.session.client.end_block();
            }
            let step = now + WAIT_STEP;
            self.wait_until(Some(until.map_or(step, |until| until.min(step)))).await?;
            if self.session.client.is_unblocked() {
                break self.session.client.end_block();
            }
        };
        self.session.client.end_block();
        match ended {
            Some(Unblock::Error) => self.reply_in_order(&unblocked_error()),
            _ => self.reply_in_order(&wanted.reply(found)),
        }
        Ok(())
    }

    /// The least number of members that have synced a group's log up to its index. An index of 0 is
    /// replaced by the last one.
    pub(super) async fn least_acked(&mut self, rafts: &mut [(Group, u64)]) -> Result<u64, End> {
        let asked = rafts.iter_mut().map(|(raft, index)| async move {
            let Replication { index: at, followers: count } =
                raft.client().replication(*index).await?;
            *index = at;
            Ok::<_, Refusal>(count + 1)
        });
        // Without a leader the number is unknown, and 0 is assumed.
        Ok(self.finishing(try_join_all(asked)).await?.into_iter().flatten().min().unwrap_or(0))
    }

    /// Runs a command of the server on the leader.
    pub(super) async fn run_at_leader(
        &mut self,
        raft: &Arc<LocalGroup>,
        command: OwnedCommand,
    ) -> Result<(), End> {
        match self.finishing(raft.client.run_at_leader(command.clone())).await? {
            Ok(reply) => self.reply_in_order(&reply),
            Err(Refusal::NotLeader) => self.aside.push_front(command),
            Err(refusal) => {
                // An operator needs the reason, whatever `raft-outage` says.
                self.reply(&Reply::error(CommandError::from(refusal)));
                route::after_command(&mut self.session);
            }
        }
        Ok(())
    }

    /// Waits, 5 s at most, until this node has delivered the messages of its clients' writes.
    pub(super) async fn catch_up(&mut self, cluster: &Cluster) -> Result<(), End> {
        let _ = self
            .finishing(tokio::time::timeout(CATCH_UP_PATIENCE, cluster.subscribers.catch_up()))
            .await?;
        Ok(())
    }

    /// Runs a command on this node after a read barrier.
    pub(super) async fn after_barrier(
        &mut self,
        raft: &LocalGroup,
        command: OwnedCommand,
    ) -> Result<(), End> {
        let point = self.finishing(raft.reader.barrier()).await?;
        // A node that loads tells which scripts it has so far. Clients then load the others.
        let is_loading = point.is_ok() && raft.applied().is_loading();
        if !is_loading && !matches!(point, Ok(ReadLocation::Here(_))) {
            self.reply_in_order(&Reply::error(point.err().unwrap_or(Refusal::NoQuorum).into()));
            return Ok(());
        }
        let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let Self { node, session, scratch, output, .. } = self;
        match route::dispatch(node, session, &args, scratch, output) {
            Flow::Wait(waiting) => self.wait(*waiting, command).await,
            Flow::Done => Ok(()),
        }
    }
}
