//! One timer for the heartbeats and elections of all groups of a node.
//!
//! Three times per election timeout a node sends a *pulse* to each node that follows it: a list of the
//! groups that it leads. While its leader is in the pulses, a replica has openraft's own timer
//! switched off. The heartbeats of busy groups leave in the same frame as the pulse. A group that
//! *rests* sends only two in a second, and one before its next entry.
//!
//! Invariant: a pulse only delays elections. No read, vote or commit relies on it.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::Instant;

use super::table::{Groups, locked};
use crate::across::codec::Wire;
use crate::node::{RaftNode, Running};
use crate::rest::RESTING_HEARTBEAT;
use crate::tasks;
use crate::transport::frame::Connection;
use crate::transport::handshake::{Hello, Purpose};
use crate::transport::message as msg;
use crate::transport::trunks::Traffic;
use crate::types::{GroupId, NodeId};

/// The groups that a node leads, each with its term.
type Pulse = Vec<(GroupId, u64)>;

/// openraft's timer of a replica.
struct Timer {
    of: Weak<RaftNode>,
    is_on: bool,
    /// It is switched on after this time without a pulse. That differs from replica to replica, so
    /// that the groups of a lost node get different leaders.
    patience: Duration,
}

impl Timer {
    fn new(raft: &Arc<RaftNode>) -> Self {
        let percent = 110 + (tasks::random() % 40) as u32;
        let patience = raft.election_timeout() * percent / 100;
        Self { of: Arc::downgrade(raft), is_on: true, patience }
    }

    fn switch(&mut self, raft: &Arc<RaftNode>, running: &Running, now: Instant) {
        if self.of.as_ptr() != Arc::as_ptr(raft) {
            *self = Self::new(raft);
        }
        let is_needed =
            !raft.leads() && raft.last_pulse().is_none_or(|at| now - at >= self.patience);
        if std::mem::replace(&mut self.is_on, is_needed) != is_needed {
            running.raft.runtime_config().tick(is_needed);
        }
    }
}

impl Groups {
    /// Runs until the process ends.
    pub(super) async fn pulse(self: Arc<Self>) {
        let period = self.home.heartbeat_interval();
        let resting_every = (RESTING_HEARTBEAT.as_millis() / period.as_millis()).max(1);
        let mut ticks = self.home.ticks(period);
        let (mut timers, mut senders) = (BTreeMap::new(), BTreeMap::new());
        loop {
            let tick = (ticks.tick().await - self.home.started).as_millis() / period.as_millis();
            let (now, mut pulses) = (Instant::now(), BTreeMap::new());
            for raft in &self.replicas() {
                let Some(running) = raft.running() else { continue };
                timers
                    .entry(raft.group)
                    .or_insert_with(|| Timer::new(raft))
                    .switch(raft, running, now);
                if !raft.leads() {
                    continue;
                }
                let may_rest = add_to_pulses(raft, running, &mut pulses, now);
                if !may_rest || tick.is_multiple_of(resting_every) {
                    // Fails only if Raft has stopped.
                    let _ = running.raft.trigger().heartbeat().await;
                }
            }
            senders.retain(|node, _| pulses.contains_key(node));
            for (node, pulse) in pulses {
                let sender = senders.entry(node).or_insert_with(|| self.pulses_to(node));
                sender.send_replace(pulse.encoded());
            }
        }
    }

    /// Starts the task that sends pulses to a node. It ends with the returned sender.
    fn pulses_to(&self, node: NodeId) -> watch::Sender<Bytes> {
        let (home, (sender, mut pulses)) = (Arc::clone(&self.home), watch::channel(Bytes::new()));
        tasks::spawn(async move {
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
        &self,
        from: NodeId,
        mut connection: Connection,
    ) -> io::Result<()> {
        while let Some((msg::PULSE, body)) = connection.reader.next().await? {
            let (now, replicas) = (Instant::now(), locked(&self.replicas));
            for (group, term) in Pulse::decoded(&body)? {
                if let Some(raft) = replicas.get(&group) {
                    raft.rest.note_pulse((term, from), now);
                }
            }
        }
        Ok(())
    }
}

/// Adds a group that this node leads to the pulses for its members, if a majority answers its
/// heartbeats. So a leader whose Raft hangs is replaced. Returns whether the group may rest.
fn add_to_pulses(
    raft: &RaftNode,
    running: &Running,
    pulses: &mut BTreeMap<NodeId, Pulse>,
    now: Instant,
) -> bool {
    let seen = running.metrics.borrow_watched();
    let silent = running.majority_silent_for(&seen);
    let term = seen.current_term;
    if silent > RESTING_HEARTBEAT + 2 * raft.election_timeout() || raft.rest.has_handed_over(term) {
        return false;
    }
    raft.rest.note_pulse((term, running.id), now);
    for (id, _) in seen.membership_config.membership().nodes().filter(|(id, _)| **id != running.id)
    {
        pulses.entry(*id).or_default().push((raft.group, term));
    }
    // Group 0 never rests: its heartbeats tell which nodes are up, and reach those that are joining.
    raft.group != 0 && silent <= RESTING_HEARTBEAT && !raft.rest.is_busy(now)
}

async fn send_pulses(
    home: &RaftNode,
    to: NodeId,
    pulses: &mut watch::Receiver<Bytes>,
) -> io::Result<()> {
    let (Some(running), Some(addr)) = (home.running(), home.addresses.of(to)) else {
        return Ok(());
    };
    let (cluster, from, versions) = (running.cluster, running.id, home.versions());
    let hello = Hello { purpose: Purpose::Pulse, cluster, group: 0, from, to, versions };
    let mut connection = home.trunks.open(&addr, &hello, Traffic::Urgent).await?;
    loop {
        let pulse = pulses.borrow_and_update().clone();
        connection.writer.send(msg::PULSE, |body| body.extend_from_slice(&pulse)).await?;
        if pulses.changed().await.is_err() {
            return Ok(());
        }
    }
}
