//! A blocking command of this node's client that waits for turns in the leader's queues: with several groups, and
//! while a member speaks protocol 2.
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

use crate::leader::Leader;
use crate::leader::remote_waiter::keep_place;
use crate::peers::link::Link;
use crate::protocol::message::{Park, Request, Response};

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
    Remote {
        link: Arc<Link>,
        place: u64,
        answers: mpsc::UnboundedReceiver<Response>,
    },
    /// This node leads.
    Local {
        reports: mpsc::UnboundedSender<Option<Wait>>,
        answers: mpsc::UnboundedReceiver<Response>,
    },
}

impl WaiterLink {
    /// For a command that waits at several leaders, of which this node is one.
    pub(crate) fn local(leader: &Arc<Leader>, park: Park) -> Self {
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
        let (Self::Remote { answers, .. } | Self::Local { answers, .. }) = self;
        answers.recv().await
    }
}

/// A place in the leader's queues, released on drop.
pub(crate) struct Parked {
    line: WaiterLink,
    leader: watch::Receiver<Option<NodeId>>,
    at: NodeId,
}

impl Parked {
    pub(crate) fn new(
        line: WaiterLink,
        leader: watch::Receiver<Option<NodeId>>,
        at: NodeId,
    ) -> Self {
        Self { line, leader, at }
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
            WaiterLink::Remote { link, place, .. } => link.say(*place, Request::Parked(Some(wait))),
            WaiterLink::Local { reports, .. } => _ = reports.send(Some(wait)),
        }
    }
}

impl Drop for Parked {
    fn drop(&mut self) {
        if let WaiterLink::Remote { link, place, .. } = &self.line {
            link.say(*place, Request::Parked(None));
            link.forget(*place);
        }
    }
}
