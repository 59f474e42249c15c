//! A blocking command of this node's client that waits for turns in the leader's queues.
//!
//! The leader keeps the queue and tells this node when the command's turn has come. This node then
//! proposes the command like any other, so its outcome is known, or reported as unknown, in the
//! same way. If the leader is lost while the command waits, nothing has changed, and the wait
//! restarts at the next leader.

use std::sync::Arc;

use holdfast_engine::effects::Wait;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::NodeId;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout_at};

use super::remote::keep_place;
use crate::entry::outcome::Refusal;
use crate::leader::LeaderHandle;
use crate::peers::Peers;
use crate::peers::link::Line;
use crate::peers::links::Target;
use crate::protocol::message::{Park, Request, Response};
use crate::request::client::LeaderClient;
use crate::request::retry::RETRY;

/// News for a parked command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueueEvent {
    /// Its turn has come.
    Turn,
    /// The leader is gone, does not answer, or no longer leads.
    Lost,
}

/// The way to the leader's end of a parked command.
pub(crate) enum WaiterLink {
    Remote(Line),
    /// This node leads.
    Local {
        reports: mpsc::UnboundedSender<Option<Wait>>,
        answers: mpsc::UnboundedReceiver<Response>,
    },
}

impl WaiterLink {
    async fn open(
        client: &LeaderClient,
        peers: &Peers,
        leader: NodeId,
        park: Park,
    ) -> Option<Self> {
        if let Some(leader) = client.local_leader() {
            return Some(Self::local(leader, park));
        }
        let link = peers.link(Target::Replica(leader, client.group()), 0).await.ok()?;
        link.send(&Request::Park(park), &[]).ok().map(Self::Remote)
    }

    /// For a command that waits at several leaders, of which this node is one.
    pub(crate) fn local(leader: &Arc<LeaderHandle>, park: Park) -> Self {
        let ((sender, answers), (reports, received)) =
            (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        tasks::spawn(keep_place(
            Arc::clone(leader),
            park,
            move |answer| _ = sender.send(answer),
            received,
        ));
        Self::Local { reports, answers }
    }

    async fn next(&mut self) -> Option<Response> {
        match self {
            Self::Remote(line) => line.next().await,
            Self::Local { answers, .. } => answers.recv().await,
        }
    }
}

/// A place in the leader's queues, released on drop.
pub(crate) struct Parked {
    line: WaiterLink,
    leader: watch::Receiver<Option<NodeId>>,
    at: NodeId,
}

impl Parked {
    /// Queues a command at a leader. Returns once it has its place there.
    pub(super) async fn at_leader(
        client: &LeaderClient,
        peers: &Peers,
        park: Park,
    ) -> Result<Self, Refusal> {
        let until = Instant::now() + client.wait_left(Instant::now());
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if let Some((at, _)) = client.known().wait_for_leader(left).await.leader
                && let Some(line) = WaiterLink::open(client, peers, at, park.clone()).await
            {
                let mut parked = Self { line, leader: client.known().follow_leader(), at };
                if timeout_at(until, parked.is_placed()).await == Ok(true) {
                    return Ok(parked);
                }
            }
            if Instant::now() >= until {
                return Err(Refusal::NoQuorum);
            }
            sleep(RETRY).await;
        }
    }

    /// Waits until the command has its place. Returns whether it got one.
    pub(crate) async fn is_placed(&mut self) -> bool {
        let at = self.at;
        tokio::select! {
            biased;
            answer = self.line.next() => answer == Some(Response::Placed),
            _ = self.leader.wait_for(|known| *known != Some(at)) => false,
        }
    }

    /// Waits until it is the command's turn, or the leader is lost.
    ///
    /// # Cancel safety
    /// Nothing is lost when the future is dropped.
    pub(crate) async fn next(&mut self) -> QueueEvent {
        let at = self.at;
        tokio::select! {
            biased;
            answer = self.line.next() => match answer {
                Some(Response::Turn) => QueueEvent::Turn,
                _ => QueueEvent::Lost,
            },
            _ = self.leader.wait_for(|known| *known != Some(at)) => QueueEvent::Lost,
        }
    }

    /// Tells the leader that the command ran, must wait on, and keeps its place.
    pub(crate) fn waits_on(&self, wait: Wait) {
        match &self.line {
            WaiterLink::Remote(line) => line.report(Some(wait)),
            WaiterLink::Local { reports, .. } => _ = reports.send(Some(wait)),
        }
    }
}
