//! One timer for the heartbeats of all groups of a node, and the pulses that keep their elections off.
//!
//! With each beat a node sends a *pulse* to each node that follows it: the groups that it leads with a
//! majority, and their clocks. The heartbeats of busy groups leave in the same frame. A group that
//! *rests* sends only two in a second. Heartbeats do not delay an election, so a leader that has lost
//! its majority can go on looking for it without keeping its last followers from voting.
//!
//! Invariant: a pulse only delays elections and sets clocks, unless it asks for a promise. Only the answers to those
//! give a lease. Heartbeats never do, or such a leader would keep its last followers from voting after all.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use holdfast_raft::peers::promises::boot_time_us;
use holdfast_raft::peers::pulses::RESTING_HEARTBEAT;
use holdfast_raft::peers::vitals::Reading;
use holdfast_raft::runtime::tasks;
use holdfast_raft::transport::frame::Connection;
use holdfast_raft::transport::handshake::Purpose;
use holdfast_raft::transport::message as msg;
use holdfast_raft::transport::trunks::Traffic;
use holdfast_raft::types::{GroupId, HOME_GROUP, LeaderId, NodeId};
use holdfast_raft::wire::{Malformed, Reader};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::stuck::review_stalls;
use crate::entry::codec::Wire;
use crate::groups::table::Groups;
use crate::replica::Replica;
use crate::replica::running::Running;
use crate::state::role::Role;

/// What a node tells one that follows it.
#[derive(Debug, Default, PartialEq, Eq)]
struct Pulse {
    /// The groups that it leads, each with its term.
    terms: Vec<(GroupId, u64)>,
    /// Their clocks: 0 for one that the leader has not taken over yet.
    clocks: Vec<i64>,
    /// Asks for a promise in group 0. The answer repeats this time of the sender's boot clock.
    asked_us: Option<u64>,
}

impl Wire for Pulse {
    fn put(&self, out: &mut Vec<u8>) {
        self.terms.put(out);
        self.clocks.put(out);
        self.asked_us.iter().for_each(|asked_us| asked_us.put(out));
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            terms: Wire::read(from)?,
            clocks: Wire::read(from)?,
            asked_us: if from.is_empty() { None } else { Some(Wire::read(from)?) },
        })
    }
}

/// Runs until the process ends.
pub(crate) async fn run(groups: Arc<Groups>) {
    let (mut senders, mut last_resting) = (BTreeMap::new(), 0);
    loop {
        // At the same moments as the node's other timers.
        let left = groups.peers().until_tick(groups.peers().heartbeat_interval());
        let _ = timeout(left, groups.home().pulses().due.notified()).await;
        let resting =
            groups.peers().started().elapsed().as_millis() / RESTING_HEARTBEAT.as_millis();
        let is_for_all = std::mem::replace(&mut last_resting, resting) != resting;
        let (now, mut pulses) = (Instant::now(), BTreeMap::new());
        review_stalls(&groups);
        for raft in &groups.replicas() {
            raft.election.look_for_quorum();
            let Some(running) = raft.running().filter(|_| raft.leads()) else { continue };
            raft.succession.give_way(running);
            if is_for_all {
                raft.timekeeper.aim_clock();
            }
            let may_rest = add_to_pulses(raft, running, &mut pulses, now);
            if !may_rest || is_for_all {
                // Fails only if Raft has stopped.
                let _ = running.raft.trigger().heartbeat().await;
            }
        }
        senders.retain(|node, _| pulses.contains_key(node));
        for (node, pulse) in pulses {
            senders
                .entry(node)
                .or_insert_with(|| pulses_to(groups.home(), node))
                .send_replace(pulse);
        }
    }
}

/// Starts the task that sends pulses to a node. It ends with the returned sender.
fn pulses_to(home: &Arc<Replica>, node: NodeId) -> watch::Sender<Pulse> {
    let (home, (sender, mut pulses)) = (Arc::clone(home), watch::channel(Pulse::default()));
    tasks::spawn_urgent(async move {
        while pulses.changed().await.is_ok() {
            if let Err(error) = send_pulses(&home, node, &mut pulses).await {
                tracing::debug!("no pulse reaches node {node}: {error}");
            }
        }
    });
    sender
}

/// Reads the pulses of a node until its connection ends.
pub(crate) async fn hear_pulses(
    groups: &Groups,
    from: NodeId,
    mut connection: Connection,
) -> io::Result<()> {
    while let Some((msg::PULSE, body)) = connection.reader.next().await? {
        let Pulse { terms, clocks, asked_us } = Pulse::decoded(&body)?;
        let now = Instant::now();
        for (nth, (group, term)) in terms.into_iter().enumerate() {
            let Some(raft) = groups.replica(group) else { continue };
            let leader = LeaderId { term, node_id: from };
            raft.pulses().note_pulse(leader, now);
            raft.contacts().note_leader();
            if let Some(&unix_us) = clocks.get(nth).filter(|unix_us| **unix_us != 0) {
                let monotonic_us = raft.env().monotonic_us();
                raft.applied().clock.note_reading(Reading { leader, unix_us }, monotonic_us);
            }
            // Whatever this node's own setting is.
            if let Some(asked_us) = asked_us.filter(|_| group == HOME_GROUP)
                && !raft.peers().doubt().is_raised()
                && raft.running().is_some_and(|running| running.promise(leader))
            {
                connection.writer.send(msg::PROMISED, |out| (term, asked_us).put(out)).await?;
            }
        }
    }
    Ok(())
}

/// Adds a group that this node leads to the pulses for its members, if a majority answers its
/// heartbeats. So a leader whose Raft hangs is replaced. Returns whether the group may rest.
fn add_to_pulses(
    raft: &Replica,
    running: &Running,
    pulses: &mut BTreeMap<NodeId, Pulse>,
    now: Instant,
) -> bool {
    let seen = running.metrics.borrow_watched();
    let leader = LeaderId { term: seen.current_term, node_id: running.id };
    let is_given_up = raft.pulses().handed_over(leader.term).is_some();
    if seen.current_leader != Some(running.id) || !raft.has_quorum() || is_given_up {
        return false;
    }
    raft.pulses().note_pulse(leader, now);
    let is_own = |reading: &Reading| reading.leader == leader;
    let reading = raft.reading().filter(|_| raft.applied().role.get() == Role::Leading);
    let unix_us = reading.filter(is_own).map_or(0, |reading| reading.unix_us);
    let (members, asked_us) = (
        seen.membership_config.membership(),
        running.confirmation.wants_lease().then(boot_time_us),
    );
    for (id, _) in members.nodes().filter(|(id, _)| **id != running.id) {
        let pulse = pulses.entry(*id).or_default();
        pulse.terms.push((raft.group(), leader.term));
        pulse.clocks.push(unix_us);
        if asked_us.is_some() && members.voter_ids().any(|voter| voter == *id) {
            pulse.asked_us = asked_us;
        }
    }
    let silent = running.majority_silent_for(&seen);
    raft.may_rest() && silent <= RESTING_HEARTBEAT && !raft.pulses().is_busy(now)
}

/// Sends pulses until the connection ends, and notes the promises that come back.
async fn send_pulses(
    home: &Replica,
    to: NodeId,
    pulses: &mut watch::Receiver<Pulse>,
) -> io::Result<()> {
    let peers = home.peers();
    let mut connection = peers
        .trunks()
        .open(&peers.address_of(to)?, &peers.hello(Purpose::Pulse, to), Traffic::Urgent)
        .await?;
    pulses.mark_changed();
    loop {
        tokio::select! {
            biased;
            changed = pulses.changed() => {
                if changed.is_err() {
                    return Ok(());
                }
                let pulse = pulses.borrow_and_update().encoded();
                connection.writer.send(msg::PULSE, |body| body.extend_from_slice(&pulse)).await?;
            }
            frame = connection.reader.next() => {
                let frame = frame?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into());
                let (term, asked_us) = Wire::decoded(&msg::expect(frame, msg::PROMISED)?)?;
                if let Some(running) = home.running() {
                    let leader = LeaderId { term, node_id: running.id };
                    running.network.promises.receive(to, leader, asked_us);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_a_pulse_are_frozen() {
        let pulse = Pulse { terms: vec![(0, 7)], clocks: vec![8], asked_us: Some(9) };
        let terms = [&[1, 0, 0, 0, 0, 0, 0, 0][..], &7u64.to_le_bytes()].concat();
        let clocks = [&terms[..], &[1, 0, 0, 0], &8u64.to_le_bytes()].concat();
        let whole = [&clocks[..], &9u64.to_le_bytes()].concat();
        assert_eq!(Pulse::decoded(&clocks).map(|pulse| pulse.asked_us), Ok(None));
        assert_eq!(Pulse::decoded(&whole).as_ref(), Ok(&pulse));
        assert_eq!(pulse.encoded(), whole);
    }
}
