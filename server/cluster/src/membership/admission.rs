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
use super::changes::{CHANGE_RETRY, CHANGE_TIMEOUT, Change, NOT_LEADER, told};
use crate::VERSION;
use crate::entry::batch::Items;
use crate::entry::outcome::Outcome;
use crate::membership::status::MemberStatus;
use crate::replica::node::refused;
use crate::replica::node::{RaftNode, Running};
use crate::state::operations::Autopilot;

/// The leader gives up on a joining node that answers nothing for this long.
const JOINING_SILENCE_MAX: Duration = Duration::from_secs(10);
/// Maximum time that a joining node waits for a snapshot that covers a skipped entry.
const SNAPSHOT_PATIENCE: Duration = Duration::from_secs(30);
/// How often the leader looks how far a joining node is, and how often it logs that.
const JOINING_LOOK: Duration = Duration::from_millis(20);
const PROGRESS_EVERY: Duration = Duration::from_secs(2);
/// A learner has caught up once it gets the whole log of a moment within this time, besides what the
/// network and the disks need.
const CAUGHT_UP_WITHIN: Duration = Duration::from_millis(500);
/// Maximum difference between the clocks of the leader and of a joining node.
const CLOCK_OFFSET_MAX_MS: i64 = 10_000;

impl RaftNode {
    /// Why the autopilot of this leader must change nothing now.
    pub(crate) fn autopilot_obstacle(&self, pilot: Autopilot) -> Option<&'static str> {
        let is_other_release = |of: &MemberStatus| {
            !of.is_lost && !of.own.version.is_empty() && of.own.version != VERSION
        };
        if pilot.is_paused {
            Some("RAFT.AUTOPILOT RESUME")
        } else if !self.has_quorum() {
            Some("a majority in group 0")
        } else if !self.logs_records() || self.status().members.iter().any(is_other_release) {
            Some("all members to run one release")
        } else {
            None
        }
    }

    /// Removes the member at whose address an empty node has started, if the autopilot may.
    async fn make_way(&self, id: NodeId, at: &Member) -> Result<(), String> {
        let taken = |why: String| {
            Err(refused(format!("node {id} is at {} already; {why}", at.client_addr)))
        };
        let Some(pilot) = self.surroundings.autopilot() else {
            return taken(format!(
                "if it is gone for good, remove it first: RAFT.NODE REMOVE {id}"
            ));
        };
        if let Some(obstacle) = self.autopilot_obstacle(pilot) {
            return taken(format!("the autopilot waits for {obstacle}"));
        }
        if id == self.leading()?.id || self.answers_probes(id) {
            return taken(
                "it has answered a moment ago. Each node needs an address of its own".into(),
            );
        }
        self.change(Change::Remove(id)).await?;
        self.operations.note_action(
            self.clock().0,
            format!("removed node {id}, because an empty node is at {}", at.client_addr),
        );
        Ok(())
    }

    async fn add_learner(&self, running: &Running, id: NodeId, at: &Member) -> Result<(), String> {
        let until = Instant::now() + CHANGE_TIMEOUT;
        loop {
            let added = running.raft.add_learner(id, at.clone(), false);
            match tokio::time::timeout(JOINING_SILENCE_MAX, added).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::InProgress(_),
                )))) if Instant::now() < until => sleep(CHANGE_RETRY).await,
                Ok(Err(error)) => return Err(refused(told(&error))),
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
        // Protocol 1 does not tell what it has applied.
        let applied = self.reach.vitals(id, |vitals| vitals.next_index);
        matched.unwrap_or(0).min(applied.unwrap_or(u64::MAX))
    }

    fn log_progress(&self, running: &Running, id: NodeId) {
        let (next, all) = (self.next_index_of(running, id), self.applied.next_index());
        match self.reach.vitals(id, |vitals| vitals.receives).unwrap_or_default() {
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
    async fn catch_up(&self, running: &Running, id: NodeId, at: &Member) -> Result<(), String> {
        let began = Instant::now();
        let (mut round, mut logged) = ((self.applied.next_index(), began), began);
        loop {
            sleep(JOINING_LOOK).await;
            if !self.leads() {
                return Err(refused(NOT_LEADER));
            }
            if self.next_index_of(running, id) >= round.0 {
                if round.1.elapsed() < CAUGHT_UP_WITHIN + self.term_start_time() {
                    return Ok(());
                }
                round = (self.applied.next_index(), Instant::now());
            }
            if logged.elapsed() > PROGRESS_EVERY {
                logged = Instant::now();
                self.log_progress(running, id);
            }
            let since = Instant::now().checked_sub(JOINING_SILENCE_MAX).unwrap_or(began);
            if since > began
                && !running.answered_since(since).contains(&id)
                && !self.reach.answers(id, JOINING_SILENCE_MAX)
            {
                // Otherwise it would count as a member that is down.
                let _ = self.change(Change::Remove(id)).await;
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
    async fn leave_loopback(&self, running: &Running, local: SocketAddr) -> Result<(), String> {
        let (_, members) = running.voters();
        let mut hidden = members.iter().filter(|(_, member)| is_loopback(&member.raft_addr));
        let Some((id, member)) = hidden.next() else { return Ok(()) };
        if members.len() > 1 || !self.options.announce.is_empty() {
            return Err(refused(format!(
                "node {id} is known to the cluster as {}, which other machines cannot reach: restart \
                 each member with raft-announce set to its own address, then join again",
                member.raft_addr
            )));
        }
        let member = self.member_at(&local.to_string());
        self.update(running.id, member.clone()).await?;
        let (Member { raft_addr, client_addr }, dir) = (member, &self.options.dir);
        let saved = Identity::load(dir).and_then(|identity| match identity {
            Some(identity) => Identity { raft_addr, client_addr, ..identity }.save(dir),
            None => Ok(()),
        });
        saved.map_err(|error| refused(format!("{}: {error}", dir.display())))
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

/// Handles, on the leader, a node that asks to join, or a member that has moved.
pub(crate) async fn admit(node: &Arc<RaftNode>, socket: Socket, version: u8) -> io::Result<()> {
    let local = socket.local_addr().ok().filter(|_| !socket.is_on_one_machine());
    let mut connection = Connection::new(socket, version);
    let Some((kind @ (msg::JOIN | msg::MOVED), bytes)) = connection.reader.next().await? else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let mut from = Reader::new(&bytes);
    let known = from.u64("id")?;
    let member = Member { raft_addr: from.text("address")?, client_addr: from.text("address")? };
    let wall_ms = from.u64("clock")? as i64;
    let admitted = match clocks_differ(node.surroundings.wall_ms(), wall_ms) {
        _ if kind == msg::MOVED => node.has_moved(known, member).await,
        Some(text) => Err(refused(text)),
        None => admit_member(node, (&mut connection, local), known, member).await,
    };
    match admitted {
        Ok(()) => connection.writer.send(msg::PROMOTED, |_| {}).await,
        Err(text) => {
            match kind {
                msg::MOVED => tracing::warn!("node {known} could not change its address: {text}"),
                _ => tracing::warn!("a node could not join: {text}"),
            }
            msg::fail(&mut connection.writer, text.strip_prefix("ERR ").unwrap_or(&text)).await
        }
    }
}

async fn admit_member(
    node: &Arc<RaftNode>,
    (connection, local): (&mut Connection, Option<SocketAddr>),
    known: NodeId,
    member: Member,
) -> Result<(), String> {
    let running = node.leading()?;
    if let Some(local) = local {
        node.leave_loopback(running, local).await?;
    }
    let status = node.status();
    if let Some(other) = status.members.iter().find(|other| {
        other.id != known
            && (other.member.raft_addr == member.raft_addr
                || other.member.client_addr == member.client_addr)
    }) {
        node.make_way(other.id, &other.member).await?;
    }
    // A skipped entry stays in the log until a snapshot covers it. It would end the process of a
    // new node, which reads it before the entry that skips it.
    let until = Instant::now() + SNAPSHOT_PATIENCE;
    while running.hold.snapshot_wanted() > 0 && Instant::now() < until {
        sleep(JOINING_LOOK).await;
    }
    let id = if known == 0 { new_id(node).await? } else { known };
    let talk = async {
        let asked = connection.ask(msg::WELCOME, |out| {
            wire::put_u64(out, running.cluster);
            wire::put_u64(out, id);
            wire::put_u64(out, node.options().seed);
            wire::put_u32(out, node.options().databases);
        });
        expect(asked.await, msg::READY)
    };
    let talked = tokio::time::timeout(JOINING_SILENCE_MAX, talk).await;
    talked.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(|error| {
        refused(format!("this node did not get ready to follow the leader: {error}"))
    })?;
    tracing::info!("node {id} at {} joins as a learner", member.client_addr);
    node.add_learner(running, id, &member).await?;
    node.catch_up(running, id, &member).await?;
    let (voters, members) = running.voters();
    if node
        .surroundings
        .autopilot()
        .is_some_and(|pilot| voters.len() >= pilot.voters_among(members.len()))
    {
        tracing::info!("node {id} has caught up, and stays a learner in group 0");
        return Ok(());
    }
    node.change(Change::Promote(id)).await?;
    tracing::info!("node {id} is a voter now");
    Ok(())
}

/// Gets an id that no member has had.
async fn new_id(node: &RaftNode) -> Result<NodeId, String> {
    let mut items = Items::default();
    items.new_member();
    let outcomes = node.submit(&items).await;
    match outcomes.as_deref() {
        Ok([Outcome::Reply { reply: Reply::Integer(id), .. }]) => Ok(*id as u64),
        Ok(_) => Err(refused("the new node could not get an id")),
        Err(_) => Err(refused("the leader reaches no majority")),
    }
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
