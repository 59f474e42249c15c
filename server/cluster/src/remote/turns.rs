//! The leader's side of commands that wait there for clients of other members.

use holdfast_engine::effects::Wait;
use tokio::sync::mpsc;

use super::message::Response;
use crate::entry::outcome::Refusal;

pub(crate) type Answers = mpsc::UnboundedSender<(u64, Response)>;

/// Reports from a parked command's node: `Some` if it continues to wait, `None` if it is over.
pub(crate) type Standings = mpsc::UnboundedReceiver<Option<Wait>>;

/// The leader's end of a parked command.
pub struct Turns {
    pub(crate) answers: Answers,
    pub(crate) place: u64,
    pub(crate) standings: Standings,
}

impl Turns {
    /// Tells the command's node that it has its place in the queues.
    pub fn place(&self) {
        let _ = self.answers.send((self.place, Response::Placed));
    }

    /// Tells the command's node that its turn has come.
    pub fn give(&self) {
        let _ = self.answers.send((self.place, Response::Turn));
    }

    /// Tells the command's node that this node can no longer decide whose turn it is.
    pub fn refuse(&self, refusal: Refusal) {
        let _ = self.answers.send((self.place, Response::Refused(refusal)));
    }

    /// Waits for the result of the turn: `Some` if the command continues to wait, `None` if it is
    /// over or its node is gone.
    ///
    /// # Cancel safety
    /// Nothing is lost when the future is dropped.
    pub async fn standing(&mut self) -> Option<Wait> {
        self.standings.recv().await.flatten()
    }
}
