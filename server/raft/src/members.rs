//! Changes of the members, which only the leader makes: it admits new members and removes others.
//!
//! Invariant: a change is proposed only while a majority of the voters before it and a majority of
//! the voters after it answer. A change takes effect as soon as it is in the log. If no majority
//! can agree on it, every write stops until the silent members are back.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_engine::Reply;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use tokio::time::Instant;

use super::batch::Items;
use super::cluster::{expect, refused};
use super::node::{RaftNode, Running};
use super::outcome::{Outcome, Refusal};
use super::tasks;
use super::transport::frame::Connection;
use super::transport::message as msg;
use super::types::{Member, NodeId, TypeConfig};
use super::wire::{self, Reader};

/// Members have this long to acknowledge a heartbeat before a change counts them as silent.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// A change is answered within this time, which is shorter than a follower waits for the leader.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay before retrying a change while another one is in progress.
const CHANGE_RETRY: Duration = Duration::from_millis(100);
/// The leader gives up on a joining node that answers nothing for this long.
const JOINING_SILENCE_MAX: Duration = Duration::from_secs(10);
/// Maximum time that a joining node waits for a snapshot that covers a skipped entry.
const SNAPSHOT_PATIENCE: Duration = Duration::from_secs(30);
/// How often these limits are checked.
const JOINING_LOOK: Duration = Duration::from_millis(200);
/// Maximum difference between the clocks of the leader and of a joining node.
const CLOCK_OFFSET_MAX_MS: i64 = 10_000;

const UNDER_WAY: &str = "another change of members is under way: try again in a moment";

const NOT_LEADER: &str = "this node does not lead the cluster any longer";

/// A change of the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// Makes a learner a voter.
    Promote(NodeId),
    /// Removes a member.
    Remove(NodeId),
    /// Finishes what an earlier leader began.
    Finish,
}

impl Change {
    fn voters_after(self, voters: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let mut after = voters.clone();
        match self {
            Self::Promote(id) => _ = after.insert(id),
            Self::Remove(id) => _ = after.remove(&id),
            Self::Finish => {}
        }
        after
    }

    fn request(self, voters: &BTreeSet<NodeId>) -> ChangeMembers<NodeId, Member> {
        match self {
            Self::Promote(id) => ChangeMembers::AddVoterIds(BTreeSet::from([id])),
            Self::Remove(id) if voters.contains(&id) => {
                ChangeMembers::RemoveVoters(BTreeSet::from([id]))
            }
            Self::Remove(id) => ChangeMembers::RemoveNodes(BTreeSet::from([id])),
            Self::Finish => ChangeMembers::AddVoterIds(BTreeSet::new()),
        }
    }
}

/// Whether `answering` contains a majority of these voters.
fn is_majority(answering: &BTreeSet<NodeId>, voters: &BTreeSet<NodeId>) -> bool {
    voters.intersection(answering).count() > voters.len() / 2
}

/// Why a change would leave no majority that answers; `None` if it leaves one.
fn objection(
    before: &BTreeSet<NodeId>,
    after: &BTreeSet<NodeId>,
    answering: &BTreeSet<NodeId>,
    addrs: &BTreeMap<NodeId, Member>,
) -> Option<String> {
    let voters = if !is_majority(answering, before) {
        before
    } else if !is_majority(answering, after) {
        after
    } else {
        return None;
    };
    let silent = voters.difference(answering).map(|id| match addrs.get(id) {
        Some(member) => format!("node {id} at {}", member.client_addr),
        None => format!("node {id}"),
    });
    let silent = silent.collect::<Vec<_>>().join(", ");
    let (count, left) = (voters.len(), voters.intersection(answering).count());
    Some(if voters == before {
        format!(
            "members can be changed only while a majority answers, and {left} of {count} voters do: \
             bring back {silent}"
        )
    } else {
        format!(
            "this would leave {count} voters of which {left} answer, and no majority to go on with: \
             first bring back {silent}, or remove what is gone for good"
        )
    })
}

impl Running {
    /// The voters, and the addresses of all members.
    pub(super) fn voters(&self) -> (BTreeSet<NodeId>, BTreeMap<NodeId, Member>) {
        let metrics = self.raft.metrics();
        let seen = metrics.borrow_watched();
        let membership = seen.membership_config.membership();
        let members = membership.nodes().map(|(id, member)| (*id, member.clone()));
        (membership.voter_ids().collect(), members.collect())
    }

    /// Members that have acknowledged a heartbeat sent since `began`.
    fn answered_since(&self, began: Instant) -> BTreeSet<NodeId> {
        let metrics = self.raft.metrics();
        let seen = metrics.borrow_watched();
        let heartbeats = seen.heartbeat.iter().flatten();
        let answered = heartbeats.filter(|(_, sent)| {
            let sent = sent.as_ref();
            sent.is_some_and(|sent| openraft::Instant::elapsed(&**sent) <= began.elapsed())
        });
        answered.map(|(id, _)| *id).chain([self.id]).collect()
    }

    /// The members that answer within [`PROBE_TIMEOUT`]. Returns early once they are `enough`.
    async fn answering(&self, enough: impl Fn(&BTreeSet<NodeId>) -> bool) -> BTreeSet<NodeId> {
        let began = Instant::now();
        let mut metrics = self.raft.metrics();
        let look = async {
            while !enough(&self.answered_since(began)) && metrics.changed().await.is_ok() {}
        };
        let _ = tokio::time::timeout(PROBE_TIMEOUT, look).await;
        self.answered_since(began)
    }
}

impl RaftNode {
    /// RAFT.NODE REMOVE: removes a member.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn remove<'a>(&'a self, id: NodeId) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let (voters, members) = self.leading()?.voters();
            if !members.contains_key(&id) {
                return Err(refused(format!("there is no node {id}")));
            }
            if voters.len() == 1 && voters.contains(&id) {
                return Err(refused("the last voter cannot be removed"));
            }
            self.change(Change::Remove(id)).await?;
            tracing::warn!("node {id} was removed from the cluster");
            Ok(())
        })
    }

    /// Finishes a change of members that an earlier leader left half done. Until then each write
    /// needs a majority of the old voters and one of the new voters.
    pub(super) async fn finish_change(&self) {
        let Some(running) = self.running().filter(|_| self.leads()) else { return };
        let is_half_done = {
            let metrics = running.raft.metrics();
            let seen = metrics.borrow_watched();
            let (last, agreed) = (&seen.membership_config, &seen.committed_membership_config);
            last.log_id() == agreed.log_id() && last.membership().get_joint_config().len() > 1
        };
        if !is_half_done || self.changing.try_lock().is_err() {
            return;
        }
        match self.change(Change::Finish).await {
            Ok(()) => tracing::info!("finished a change of members that the last leader had begun"),
            Err(text) => tracing::debug!("a change of members cannot be finished yet: {text}"),
        }
    }

    /// RAFT.NODE UPDATE: sets the addresses of a member.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn update<'a>(&'a self, id: NodeId, member: Member) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { self.set_addresses(id, member, &BTreeSet::new()).await })
    }

    /// Sets the addresses of a member that has just announced them itself. So it answers there,
    /// although the leader cannot reach it yet.
    pub(super) async fn has_moved(&self, id: NodeId, member: Member) -> Result<(), String> {
        self.set_addresses(id, member, &BTreeSet::from([id])).await
    }

    async fn set_addresses(
        &self,
        id: NodeId,
        member: Member,
        heard_of: &BTreeSet<NodeId>,
    ) -> Result<(), String> {
        let (_, members) = self.leading()?.voters();
        let Some(before) = members.get(&id) else {
            return Err(refused(format!("there is no node {id}")));
        };
        if *before == member {
            return Ok(());
        }
        if let Some((other, at)) = members.iter().find(|(other, at)| {
            **other != id
                && (at.raft_addr == member.raft_addr || at.client_addr == member.client_addr)
        }) {
            return Err(refused(format!("node {other} is at {} already", at.client_addr)));
        }
        let text = format!("{}, for members {}", member.client_addr, member.raft_addr);
        let request = ChangeMembers::SetNodes(BTreeMap::from([(id, member)]));
        self.propose_change(heard_of, |voters| (voters.clone(), request)).await?;
        tracing::warn!("node {id} is at {text} now");
        Ok(())
    }

    pub(super) async fn change(&self, change: Change) -> Result<(), String> {
        let plan =
            |voters: &BTreeSet<NodeId>| (change.voters_after(voters), change.request(voters));
        self.propose_change(&BTreeSet::new(), plan).await
    }

    /// Changes the members, one change at a time, if that leaves a majority that answers. `plan`
    /// gets the voters, and returns those after the change, and the change. The members in
    /// `heard_of` count as answering.
    async fn propose_change(
        &self,
        heard_of: &BTreeSet<NodeId>,
        plan: impl FnOnce(&BTreeSet<NodeId>) -> (BTreeSet<NodeId>, ChangeMembers<NodeId, Member>),
    ) -> Result<(), String> {
        let running = self.leading()?;
        let until = Instant::now() + CHANGE_TIMEOUT;
        let turn = Arc::clone(&self.changing).lock_owned();
        let turn = tokio::time::timeout_at(until, turn).await.map_err(|_| refused(UNDER_WAY))?;
        let (voters, members) = running.voters();
        let (after, request) = plan(&voters);
        let objects = |answering: &BTreeSet<NodeId>| {
            objection(&voters, &after, &(answering | heard_of), &members)
        };
        self.rest.note_use();
        let answering = running.answering(|answering| objects(answering).is_none()).await;
        if let Some(text) = objects(&answering) {
            return Err(refused(text));
        }
        let raft = running.raft.clone();
        // In its own task, because a change of voters has two steps. The second one must follow the
        // first even if the operator has got an answer before.
        let work = tasks::detach(async move {
            let _turn = turn;
            loop {
                match raft.change_membership(request.clone(), false).await {
                    Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                        ChangeMembershipError::InProgress(_),
                    ))) => tokio::time::sleep(CHANGE_RETRY).await,
                    changed => return changed.map(|_| ()),
                }
            }
        });
        match tokio::time::timeout(CHANGE_TIMEOUT, work).await {
            Ok(Ok(Ok(()))) => Ok(()),
            Ok(Ok(Err(error))) => Err(refused(told(&error))),
            Ok(Err(error)) => Err(refused(error.to_string())),
            Err(_) => Err(refused(format!(
                "no majority has agreed to this within {} s; it is done as soon as one does, see \
                 RAFT.STATUS",
                CHANGE_TIMEOUT.as_secs()
            ))),
        }
    }

    /// Returns once it is pointless to wait for a joining node any longer, and says why.
    async fn is_lost_while_joining(&self, running: &Running, id: NodeId, at: &Member) -> String {
        let began = Instant::now();
        loop {
            tokio::time::sleep(JOINING_LOOK).await;
            if !self.leads() {
                return NOT_LEADER.to_owned();
            }
            if !self.has_quorum() {
                return "no majority answers the leader any more".to_owned();
            }
            let since = Instant::now().checked_sub(JOINING_SILENCE_MAX).unwrap_or(began);
            if since > began && !running.answered_since(since).contains(&id) {
                return format!(
                    "the leader has had no answer from this node for {} s; it looks for it at {}. Is \
                     that address right (raft-announce, raft-port), and open to the leader?",
                    JOINING_SILENCE_MAX.as_secs(),
                    at.raft_addr
                );
            }
        }
    }

    /// Adds a learner, and waits until it has nearly all of the log.
    async fn add_learner(&self, running: &Running, id: NodeId, at: &Member) -> Result<(), String> {
        let began = Instant::now();
        let until = began + CHANGE_TIMEOUT;
        loop {
            let joined = async {
                let added = running.raft.add_learner(id, at.clone(), true).await;
                // openraft counts a short log as nearly replicated before anything has arrived.
                while added.is_ok() && !running.answered_since(began).contains(&id) {
                    tokio::time::sleep(JOINING_LOOK).await;
                }
                added
            };
            let added = tokio::select! {
                biased;
                added = joined => added,
                why = self.is_lost_while_joining(running, id, at) => {
                    // Otherwise it would count as a member that is down.
                    let _ = self.change(Change::Remove(id)).await;
                    return Err(refused(why));
                }
            };
            match added {
                Ok(_) => return Ok(()),
                Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::InProgress(_),
                ))) if Instant::now() < until => tokio::time::sleep(CHANGE_RETRY).await,
                Err(error) => return Err(refused(told(&error))),
            }
        }
    }
}

type ChangeError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

pub(super) fn told(error: &ChangeError) -> String {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => NOT_LEADER.to_owned(),
        other => other.to_string(),
    }
}

/// Why a joining node's clock is too far from the leader's; `None` if it is not. If such a node
/// led, the time of the log would drift toward its clock.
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
pub(super) async fn admit(node: &Arc<RaftNode>, mut connection: Connection) -> io::Result<()> {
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
        None => admit_member(node, &mut connection, known, member).await,
    };
    match admitted {
        Ok(()) => connection.writer.send(msg::PROMOTED, |_| {}).await,
        Err(text) => {
            match kind {
                msg::MOVED => tracing::warn!("node {known} could not change its address: {text}"),
                _ => tracing::warn!("a node could not join: {text}"),
            }
            let text = text.strip_prefix("ERR ").unwrap_or(&text);
            connection.writer.send(msg::FAILED, |out| out.extend_from_slice(text.as_bytes())).await
        }
    }
}

async fn admit_member(
    node: &Arc<RaftNode>,
    connection: &mut Connection,
    known: NodeId,
    member: Member,
) -> Result<(), String> {
    let running = node.leading()?;
    let status = node.status();
    if let Some(other) = status.members.iter().find(|other| {
        other.id != known
            && (other.member.raft_addr == member.raft_addr
                || other.member.client_addr == member.client_addr)
    }) {
        return Err(refused(format!(
            "node {} is at {} already; if it is gone for good, remove it first: RAFT.NODE REMOVE {}",
            other.id, other.member.client_addr, other.id
        )));
    }
    // A skipped entry stays in the log until a snapshot covers it. It would end the process of a
    // new node, which reads it before the entry that skips it.
    let until = Instant::now() + SNAPSHOT_PATIENCE;
    while running.hold.snapshot_wanted() > 0 && Instant::now() < until {
        tokio::time::sleep(JOINING_LOOK).await;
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
    node.change(Change::Promote(id)).await?;
    tracing::info!("node {id} is a voter now");
    Ok(())
}

/// Gets an id that no member has had.
async fn new_id(node: &RaftNode) -> Result<NodeId, String> {
    let mut items = Items::default();
    items.new_member();
    let outcomes = node.submit(items).await.unwrap_or(Err(Refusal::Unknown));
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
    fn a_change_that_leaves_no_majority_that_answers_is_objected_to() {
        let set = |ids: &[NodeId]| ids.iter().copied().collect::<BTreeSet<_>>();
        let addr = |port: u16| Member {
            raft_addr: format!("h:1{port}"),
            client_addr: format!("h:{port}"),
        };
        let addrs = BTreeMap::from([(1, addr(1)), (2, addr(2)), (3, addr(3))]);
        let judge = |voters: &[NodeId], change: Change, answering: &[NodeId]| {
            let voters = set(voters);
            objection(&voters, &change.voters_after(&voters), &set(answering), &addrs)
        };
        // One of three voters is down.
        assert_eq!(judge(&[1, 2, 3], Change::Remove(3), &[1, 2]), None);
        let text = judge(&[1, 2, 3], Change::Remove(2), &[1, 2]).unwrap_or_default();
        assert!(text.contains("leave 2 voters of which 1 answer"), "{text}");
        assert!(text.contains("bring back node 3 at h:3,"), "{text}");
        assert_eq!(judge(&[1, 2, 3], Change::Promote(4), &[1, 2, 4]), None);
        assert!(judge(&[1, 2, 3], Change::Promote(4), &[1, 2]).is_some(), "the new one is silent");
        // One of two voters is down, so no majority can agree on anything.
        let text = judge(&[1, 2], Change::Remove(2), &[1]).unwrap_or_default();
        assert!(text.contains("1 of 2 voters do: bring back node 2 at h:2"), "{text}");
        assert!(judge(&[1, 2, 3], Change::Finish, &[1]).is_some());
        assert_eq!(judge(&[1], Change::Promote(2), &[1, 2]), None);
    }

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
