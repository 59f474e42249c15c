//! A blocking command of this node's client that waits in the leader's queues.
//!
//! The leader keeps the queue and tells this node when the command's turn has come. This node then
//! proposes the command like any other, so its outcome is known, or reported as unknown, in the
//! same way. If the leader is lost while the command waits, nothing has changed, and the wait
//! restarts at the next leader.

use std::sync::Arc;

use holdfast_engine::effects::Wait;
use holdfast_raft::types::NodeId;
use tokio::sync::{mpsc, watch};

use super::link::Link;
use super::message::{Request, Response};
use super::turns::Turns;

/// News for a parked command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// Its turn has come.
    Turn,
    /// The leader is gone, does not answer, or no longer leads.
    Lost,
}

/// The way to the leader's end of a parked command.
pub(crate) enum Line {
    Remote {
        link: Arc<Link>,
        place: u64,
        answers: mpsc::UnboundedReceiver<Response>,
    },
    /// This node leads.
    Local {
        standings: mpsc::UnboundedSender<Option<Wait>>,
        answers: mpsc::UnboundedReceiver<(u64, Response)>,
    },
}

impl Line {
    /// Both ends of a line within this node.
    pub(crate) fn local() -> (Self, Turns) {
        let ((tell, answers), (report, standings)) =
            (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        (Self::Local { standings: report, answers }, Turns { answers: tell, place: 0, standings })
    }

    async fn next(&mut self) -> Option<Response> {
        match self {
            Self::Remote { answers, .. } => answers.recv().await,
            Self::Local { answers, .. } => Some(answers.recv().await?.1),
        }
    }
}

/// A place in the leader's queues, released on drop.
pub struct Parked {
    line: Line,
    leader: watch::Receiver<Option<NodeId>>,
    at: NodeId,
}

impl Parked {
    pub(crate) fn new(line: Line, leader: watch::Receiver<Option<NodeId>>, at: NodeId) -> Self {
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
    pub async fn next(&mut self) -> Standing {
        let at = self.at;
        tokio::select! {
            biased;
            answer = self.line.next() => match answer {
                Some(Response::Turn) => Standing::Turn,
                _ => Standing::Lost,
            },
            _ = self.leader.wait_for(|known| *known != Some(at)) => Standing::Lost,
        }
    }

    /// Tells the leader that the command ran, must wait on, and keeps its place.
    pub fn waits_on(&self, wait: Wait) {
        match &self.line {
            Line::Remote { link, place, .. } => link.say(*place, Request::Parked(Some(wait))),
            Line::Local { standings, .. } => _ = standings.send(Some(wait)),
        }
    }
}

impl Drop for Parked {
    fn drop(&mut self) {
        if let Line::Remote { link, place, .. } = &self.line {
            link.say(*place, Request::Parked(None));
            link.forget(*place);
        }
    }
}
