//! Makes a node that asks to join a learner, and then a voter.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::Reply;
use holdfast_raft::peers::identity::Identity;
use holdfast_raft::transport::frame::Connection;
use holdfast_raft::transport::message::{self as msg, expect};
use holdfast_raft::transport::socket::Socket;
use holdfast_raft::types::{Member, NodeId};
use holdfast_raft::wire::{self, Reader};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use tokio::time::{Instant, sleep};

use super::addresses::is_loopback;
use super::changes::{CHANGE_RETRY, CHANGE_TIMEOUT, Change, MemberChanges};
use super::copies;
use super::monitor::Monitor;
use crate::entry::batch::Items;
use crate::entry::outcome::Outcome;
use crate::error::{OperationError, refused};
use crate::leader::LeaderHandle;
use crate::peers::Peers;
use crate::replica::Replica;
use crate::replica::running::Running;
use crate::state::operations::Operations;

/// The leader gives up on a joining node that answers nothing for this long.
const JOINING_SILENCE_MAX: Duration = Duration::from_secs(10);
/// Maximum time that a joining node waits for a snapshot that covers a skipped entry.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the leader looks how far a joining node is, and how often it logs that.
const JOINING_LOOK: Duration = Duration::from_millis(20);
const PROGRESS_EVERY: Duration = Duration::from_secs(2);
/// A learner has caught up once it gets the whole log of a moment within this time, besides what the
/// network and the disks need.
const CAUGHT_UP_WITHIN: Duration = Duration::from_millis(500);
/// Maximum difference between the clocks of the leader and of a joining node.
const CLOCK_OFFSET_MAX_MS: i64 = 10_000;

/// Admits new nodes, at the leader of group 0.
pub(crate) struct Joins {
    replica: Arc<Replica>,
    peers: Arc<Peers>,
    leader: Arc<LeaderHandle>,
    monitor: Arc<Monitor>,
    changes: Arc<MemberChanges>,
    operations: Arc<Operations>,
}

impl Joins {
    pub(crate) fn new(
        replica: &Arc<Replica>,
        peers: &Arc<Peers>,
        leader: &Arc<LeaderHandle>,
        monitor: &Arc<Monitor>,
        changes: &Arc<MemberChanges>,
        operations: &Arc<Operations>,
    ) -> Self {
        Self {
            replica: Arc::clone(replica),
            peers: Arc::clone(peers),
            leader: Arc::clone(leader),
            monitor: Arc::clone(monitor),
            changes: Arc::clone(changes),
            operations: Arc::clone(operations),
        }
    }

    /// Removes the member at whose address an empty node has started, if the autopilot may.
    async fn make_way(&self, id: NodeId, at: &Member) -> Result<(), OperationError> {
        let taken = |why: String| {
            Err(refused(format!("node {id} is at {} already; {why}", at.client_addr)))
        };
        let Some(pilot) = self.replica.env().settings.autopilot() else {
            return taken(format!(
                "if it is gone for good, remove it first: RAFT.NODE REMOVE {id}"
            ));
        };
        if let Some(obstacle) = self.monitor.autopilot_obstacle(pilot) {
            return taken(format!("the autopilot waits for {obstacle}"));
        }
        if id == self.replica.leading()?.id || self.peers.answers_probes(id) {
            return taken(
                "it has answered a moment ago. Each node needs an address of its own".into(),
            );
        }
        self.changes.change(Change::Remove(id)).await?;
        self.operations.note_action(
            self.replica.date().0,
            format!("removed node {id}, because an empty node is at {}", at.client_addr),
        );
        Ok(())
    }

    async fn add_learner(
        &self,
        running: &Running,
        id: NodeId,
        at: &Member,
    ) -> Result<(), OperationError> {
        let until = Instant::now() + CHANGE_TIMEOUT;
        loop {
            let added = running.raft.add_learner(id, at.clone(), false);
            match tokio::time::timeout(JOINING_SILENCE_MAX, added).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::InProgress(_),
                )))) if Instant::now() < until => sleep(CHANGE_RETRY).await,
                Ok(Err(error)) => return Err(error.into()),
                Err(_) => return Err(refused("no majority answers the leader any more")),
            }
        }
    }

    /// The index after the last entry that a learner has on its disk, and has applied.
    fn next_index_of(&self, running: &Running, id: NodeId) -> u64 {
        let matched = running.metrics.borrow_watched().replication.as_ref().and_then(|all| {
            let matched = (*all.get(&id)?)?;
            Some(matched.index + 1)
        });
        let applied = self.peers.reach().vitals(id, |vitals| vitals.next_index);
        matched.unwrap_or(0).min(applied.unwrap_or(u64::MAX))
    }

    fn log_progress(&self, running: &Running, id: NodeId) {
        let (next, all) = (self.next_index_of(running, id), self.replica.applied().next_index());
        match self.peers.reach().vitals(id, |vitals| vitals.receives).unwrap_or_default() {
            (have, len) if len > 0 => {
                tracing::info!(
                    "node {id} is joining: it has {} % of the snapshot",
                    have * 100 / len
                );
            }
            _ if next == 0 => tracing::info!("node {id} is joining: it is loading the data"),
            _ => tracing::info!("node {id} is joining: it has applied {next} of {all} entries"),
        }
    }

    /// Waits until a learner keeps up with the log. It is removed if it stops answering.
    async fn catch_up(
        &self,
        running: &Running,
        id: NodeId,
        at: &Member,
    ) -> Result<(), OperationError> {
        let began = Instant::now();
        let (mut round, mut logged) = ((self.replica.applied().next_index(), began), began);
        loop {
            sleep(JOINING_LOOK).await;
            if !self.replica.leads() {
                return Err(OperationError::Deposed);
            }
            if self.next_index_of(running, id) >= round.0 {
                if round.1.elapsed() < CAUGHT_UP_WITHIN + self.replica.term_start_time() {
                    return Ok(());
                }
                round = (self.replica.applied().next_index(), Instant::now());
            }
            if logged.elapsed() > PROGRESS_EVERY {
                logged = Instant::now();
                self.log_progress(running, id);
            }
            let since = Instant::now().checked_sub(JOINING_SILENCE_MAX).unwrap_or(began);
            if since > began
                && !running.answered_since(since).contains(&id)
                && !self.peers.reach().answers(id, JOINING_SILENCE_MAX)
            {
                // Otherwise it would count as a member that is down.
                let _ = self.changes.change(Change::Remove(id)).await;
                return Err(refused(format!(
                    "the leader has had no answer from this node for {} s; it looks for it at {}. Is \
                     that address right (raft-announce, raft-port), and open to the leader?",
                    JOINING_SILENCE_MAX.as_secs(),
                    at.raft_addr
                )));
            }
        }
    }

    /// Makes sure that a node on another machine can reach all members. `local` is the address at which
    /// it has reached this one.
    ///
    /// RAFT.CLUSTER INIT over loopback can only record that address. A founder that is still alone takes
    /// the one that has now proved to work.
    async fn leave_loopback(
        &self,
        running: &Running,
        local: SocketAddr,
    ) -> Result<(), OperationError> {
        let (_, members) = running.voters();
        let mut hidden = members.iter().filter(|(_, member)| is_loopback(&member.raft_addr));
        let Some((id, member)) = hidden.next() else { return Ok(()) };
        if members.len() > 1 || !self.peers.options().announce.is_empty() {
            return Err(refused(format!(
                "node {id} is known to the cluster as {}, which other machines cannot reach: restart \
                 each member with raft-announce set to its own address, then join again",
                member.raft_addr
            )));
        }
        let member = self.peers.member_at(&local.to_string());
        self.changes.update(running.id, member.clone()).await?;
        let (Member { raft_addr, client_addr }, dir) = (member, &self.peers.options().dir);
        let saved = Identity::load(dir).and_then(|identity| match identity {
            Some(identity) => Identity { raft_addr, client_addr, ..identity }.save(dir),
            None => Ok(()),
        });
        saved.map_err(|error| refused(format!("{}: {error}", dir.display())))
    }

    /// Handles, on the leader, a node that asks to join, or a member that has moved.
    pub(crate) async fn admit(&self, socket: Socket, version: u8) -> io::Result<()> {
        let local = socket.local_addr().ok().filter(|_| !socket.is_on_one_machine());
        let mut connection = Connection::new(socket, version);
        let Some((kind @ (msg::JOIN | msg::MOVED), bytes)) = connection.reader.next().await? else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let mut from = Reader::new(&bytes);
        let known = from.u64("id")?;
        let member =
            Member { raft_addr: from.text("address")?, client_addr: from.text("address")? };
        let wall_ms = from.u64("clock")? as i64;
        let admitted = match clocks_differ(self.replica.env().wall_ms(), wall_ms) {
            _ if kind == msg::MOVED => self.admit_move(known, member).await,
            Some(text) => Err(refused(text)),
            None => self.admit_member((&mut connection, local), known, member).await,
        };
        match admitted {
            Ok(()) => connection.writer.send(msg::PROMOTED, |_| {}).await,
            Err(text) => {
                match kind {
                    msg::MOVED => {
                        tracing::warn!("node {known} could not change its address: {text}")
                    }
                    _ => tracing::warn!("a node could not join: {text}"),
                }
                msg::fail(&mut connection.writer, &text.reason()).await
            }
        }
    }

    async fn admit_move(&self, id: NodeId, member: Member) -> Result<(), OperationError> {
        copies::check_move(&self.peers, id, &member).await?;
        self.changes.has_moved(id, member).await
    }

    async fn admit_member(
        &self,
        (connection, local): (&mut Connection, Option<SocketAddr>),
        known: NodeId,
        member: Member,
    ) -> Result<(), OperationError> {
        let running = self.replica.leading()?;
        if let Some(local) = local {
            self.leave_loopback(running, local).await?;
        }
        let status = self.monitor.status();
        if let Some(other) = status.members.iter().find(|other| {
            other.id != known
                && (other.member.raft_addr == member.raft_addr
                    || other.member.client_addr == member.client_addr)
        }) {
            self.make_way(other.id, &other.member).await?;
        }
        // A skipped entry stays in the log until a snapshot covers it. It would end the process of a
        // new node, which reads it before the entry that skips it.
        let until = Instant::now() + SNAPSHOT_TIMEOUT;
        while running.hold.snapshot_wanted() > 0 && Instant::now() < until {
            sleep(JOINING_LOOK).await;
        }
        let id = if known == 0 { self.new_id().await? } else { known };
        let talk = async {
            let asked = connection.ask(msg::WELCOME, |out| {
                wire::put_u64(out, running.cluster);
                wire::put_u64(out, id);
                wire::put_u64(out, self.peers.options().seed);
                wire::put_u32(out, self.peers.options().databases);
            });
            expect(asked.await, msg::READY)
        };
        let talked = tokio::time::timeout(JOINING_SILENCE_MAX, talk).await;
        talked.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(|error| {
            refused(format!("this node did not get ready to follow the leader: {error}"))
        })?;
        tracing::info!("node {id} at {} joins as a learner", member.client_addr);
        self.add_learner(running, id, &member).await?;
        self.catch_up(running, id, &member).await?;
        let (voters, members) = running.voters();
        if self
            .replica
            .env()
            .settings
            .autopilot()
            .is_some_and(|pilot| voters.len() >= pilot.voters_among(members.len()))
        {
            tracing::info!("node {id} has caught up, and stays a learner in group 0");
            return Ok(());
        }
        self.changes.change(Change::Promote(id)).await?;
        tracing::info!("node {id} is a voter now");
        Ok(())
    }

    /// Gets an id that no member has had.
    async fn new_id(&self) -> Result<NodeId, OperationError> {
        let mut items = Items::default();
        items.new_member();
        let outcomes = self.leader.submit(&items).await;
        match outcomes.as_deref() {
            Ok([Outcome::Reply { reply: Reply::Integer(id), .. }]) => Ok(*id as u64),
            Ok(_) => Err(refused("the new node could not get an id")),
            Err(_) => Err(OperationError::NoMajority),
        }
    }
}

/// Why a joining node's clock is too far from the leader's; `None` if it is not. The cluster's
/// clock follows the wall clocks of a majority, which must agree.
fn clocks_differ(ours_ms: i64, theirs_ms: i64) -> Option<String> {
    let off_ms = theirs_ms.saturating_sub(ours_ms);
    (off_ms.saturating_abs() > CLOCK_OFFSET_MAX_MS).then(|| {
        let (by_s, way) =
            (off_ms.unsigned_abs() / 1000, if off_ms > 0 { "ahead of" } else { "behind" });
        format!(
            "this node's clock is {by_s} s {way} the leader's, and {} s at most are allowed: set \
             both (NTP), then join again",
            CLOCK_OFFSET_MAX_MS / 1000
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_far_off_is_reported() {
        let now_ms = 1_700_000_000_000;
        assert_eq!(clocks_differ(now_ms, now_ms + CLOCK_OFFSET_MAX_MS), None);
        assert_eq!(clocks_differ(now_ms, now_ms - CLOCK_OFFSET_MAX_MS), None);
        let ahead = clocks_differ(now_ms, now_ms + 3_600_000).unwrap_or_default();
        assert!(ahead.starts_with("this node's clock is 3600 s ahead of the leader's"), "{ahead}");
        let behind = clocks_differ(now_ms, 0).unwrap_or_default();
        assert!(behind.contains("s behind the leader's"), "{behind}");
        assert!(clocks_differ(i64::MAX, i64::MIN).is_some());
    }
}
