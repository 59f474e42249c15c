//! One timer for the heartbeats of all groups of a node, and the pulses that keep their elections off.
//!
//! With each beat a node sends a *pulse* to each node that follows it: the groups that it leads with a
//! majority, and their clocks. The heartbeats of busy groups leave in the same frame. A group that
//! *rests* sends only two in a second. Heartbeats do not delay an election, so a leader that has lost
//! its majority can go on looking for it without keeping its last followers from voting.
//!
//! Invariant: a pulse only delays elections and sets clocks. No read, vote or commit relies on it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use holdfast_raft::peers::pulses::RESTING_HEARTBEAT;
use holdfast_raft::peers::versions::PROBES_SINCE;
use holdfast_raft::peers::vitals::Reading;
use holdfast_raft::runtime::tasks;
use holdfast_raft::transport::frame::Connection;
use holdfast_raft::transport::handshake::Purpose;
use holdfast_raft::transport::message as msg;
use holdfast_raft::transport::trunks::Traffic;
use holdfast_raft::types::{GroupId, LeaderId, NodeId};
use holdfast_raft::wire::Reader;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::table::Groups;
use crate::entry::codec::Wire;
use crate::peers::Peers;
use crate::replica::Replica;
use crate::replica::running::Running;
use crate::state::role::Role;

/// The groups that a node leads, each with its term, and then their clocks: 0 for one that the leader
/// has not taken over yet. Version 1 of the protocol has no clocks.
type Pulse = (Vec<(GroupId, u64)>, Vec<i64>);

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
                .or_insert_with(|| pulses_to(groups.peers(), node))
                .send_replace(pulse);
        }
    }
}

/// Starts the task that sends pulses to a node. It ends with the returned sender.
fn pulses_to(peers: &Arc<Peers>, node: NodeId) -> watch::Sender<Pulse> {
    let (peers, (sender, mut pulses)) = (Arc::clone(peers), watch::channel(Pulse::default()));
    tasks::spawn_urgent(async move {
        while pulses.changed().await.is_ok() {
            if let Err(error) = send_pulses(&peers, node, &mut pulses).await {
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
        let mut body = Reader::new(&body);
        let terms = Vec::<(GroupId, u64)>::read(&mut body)?;
        let clocks = if body.is_empty() { Vec::new() } else { Vec::<i64>::read(&mut body)? };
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
    for (id, _) in seen.membership_config.membership().nodes().filter(|(id, _)| **id != running.id)
    {
        let (terms, clocks) = pulses.entry(*id).or_default();
        terms.push((raft.group(), leader.term));
        clocks.push(unix_us);
    }
    let silent = running.majority_silent_for(&seen);
    // Group 0 never rests: its heartbeats tell which nodes are up, and reach those that are joining.
    raft.group() != 0 && silent <= RESTING_HEARTBEAT && !raft.pulses().is_busy(now)
}

async fn send_pulses(
    peers: &Peers,
    to: NodeId,
    pulses: &mut watch::Receiver<Pulse>,
) -> io::Result<()> {
    let mut connection = peers
        .trunks()
        .open(&peers.address_of(to)?, &peers.hello(Purpose::Pulse, to), Traffic::Urgent)
        .await?;
    loop {
        let pulse = match connection.version >= PROBES_SINCE {
            true => pulses.borrow_and_update().encoded(),
            false => pulses.borrow_and_update().0.encoded(),
        };
        connection.writer.send(msg::PULSE, |body| body.extend_from_slice(&pulse)).await?;
        if pulses.changed().await.is_err() {
            return Ok(());
        }
    }
}
