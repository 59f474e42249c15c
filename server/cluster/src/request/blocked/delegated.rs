//! A blocking command of this node's client that the leader runs when its key is ready.
//!
//! It has a ticket, like a forwarded write. Invariant: it counts as not run only if the leader says so, or the log proves it.

use std::sync::Arc;

use holdfast_blocking::BlockingCommand;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::NodeId;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::entry::outcome::Refusal;
use crate::entry::tickets::Ticket;
use crate::peers::REPLY_TIMEOUT;
use crate::peers::link::Line;
use crate::peers::links::Target;
use crate::protocol::delegate::Delegate;
use crate::protocol::message::{Request, Response};
use crate::protocol::requests::Executed;
use crate::request::client::LeaderClient;
use crate::request::recover::{IssuedTicket, Missing, RETRY_MAX};
use crate::request::retry::RETRY;

const THE_COMMAND: Missing = Missing { first: None, count: 1 };

/// News for a delegated command.
#[derive(Debug)]
pub(crate) enum News {
    /// The command has its place in the queues.
    Placed,
    /// The leader cannot run it. This node must cancel it, and send it like any write.
    Declined,
    /// The leader has run the command, or has dismissed it as not executed.
    Ended(Executed),
    /// Only the log can tell whether it has run.
    Lost,
}

async fn open_line(client: &LeaderClient, leader: NodeId, request: Request) -> Option<Line> {
    client.peers.link(Target::Replica(leader, client.group), 0).await.ok()?.send(&request, &[]).ok()
}

/// A command in the leader's queues.
pub(crate) struct Delegated {
    client: Arc<LeaderClient>,
    issued: IssuedTicket,
    leader: NodeId,
    line: Line,
    /// Becomes `true` when this node applies the command's record.
    has_record: watch::Sender<bool>,
}

impl Delegated {
    /// Sends the command that `request` makes for a ticket. `None` if no leader has got it.
    ///
    /// # Cancel safety
    /// Nothing is sent if the future is dropped.
    pub(crate) async fn send(
        client: &Arc<LeaderClient>,
        request: impl FnOnce(Ticket) -> Delegate,
    ) -> Option<Self> {
        let term = client.known.term();
        let leader = client.leader_for_writes(term)?;
        let issued = IssuedTicket::new(client, leader, term);
        let line = open_line(client, leader, Request::Delegate(Box::new(request(issued.ticket()))))
            .await?;
        Some(Self::new(client, issued, leader, line))
    }

    /// Follows a command that the leader has got on this line.
    pub(in crate::request) fn new(
        client: &Arc<LeaderClient>,
        issued: IssuedTicket,
        leader: NodeId,
        line: Line,
    ) -> Self {
        Self { client: Arc::clone(client), issued, leader, line, has_record: Default::default() }
    }

    /// The number of its ticket, and what to call when this node applies a record with that.
    pub(crate) fn record_listener(&self) -> (u64, impl Fn() + Send + use<>) {
        let has_record = self.has_record.clone();
        (self.issued.ticket().number, move || _ = has_record.send_replace(true))
    }

    /// Waits for news. If the connection breaks, the command keeps its place on another one.
    ///
    /// # Cancel safety
    /// Nothing is lost when the future is dropped.
    pub(crate) async fn next(&mut self) -> News {
        let (client, leader, ticket, line) =
            (&self.client, self.leader, self.issued.ticket(), &mut self.line);
        let answer = async {
            let mut delay = RETRY;
            loop {
                if let Some(answer) = line.next().await {
                    return answer;
                }
                sleep(delay).await;
                delay = RETRY_MAX.min(delay * 2);
                if let Some(next) = open_line(client, leader, Request::Resume(ticket.number)).await
                {
                    *line = next;
                }
            }
        };
        // The connection may be dead, and nothing else may show that.
        let overdue = async {
            if !self.issued.has_record() {
                let _ = self.has_record.subscribe().wait_for(|has_record| *has_record).await;
            }
            sleep(REPLY_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            answer = answer => match answer {
                Response::Placed => News::Placed,
                Response::Turn => News::Declined,
                Response::Done(next, outcomes) => News::Ended(Executed { next, outcomes }),
                _ => News::Lost,
            },
            () = client.succeeded(ticket.term) => News::Lost,
            () = overdue => News::Lost,
        }
    }

    /// Takes the command out of the queues. Returns the leader's last answer, or `None` if that does not come.
    pub(crate) async fn cancel(&mut self) -> Option<Executed> {
        self.line.report(None);
        let answer = async {
            loop {
                match self.line.next().await? {
                    Response::Placed | Response::Turn => {}
                    Response::Done(next, outcomes) => return Some(Executed { next, outcomes }),
                    _ => return None,
                }
            }
        };
        tokio::select! {
            biased;
            answer = timeout(REPLY_TIMEOUT, answer) => answer.ok().flatten(),
            () = self.client.succeeded( self.issued.ticket().term) => None,
        }
    }

    /// Finds its outcome in the log, see [`IssuedTicket::recover`].
    pub(crate) async fn recover(&self) -> Result<Executed, Refusal> {
        self.issued.recover(THE_COMMAND).await
    }

    /// Stops waiting for its outcome. What it turns out to have taken is given back.
    pub(crate) fn give_up(self, command: BlockingCommand) {
        self.issued.give_up(THE_COMMAND, vec![(0, command)]);
    }
}

/// A command that its first request has left in the leader's queues. If this is dropped, the command is cancelled, and
/// what it has taken is given back.
pub struct Queued(pub(in crate::request) Option<Box<(Delegated, BlockingCommand)>>);

impl Queued {
    pub(crate) fn adopt(mut self) -> Delegated {
        self.0.take().expect("Invariant: only its end empties it").0
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        let Some((mut delegated, command)) = self.0.take().map(|both| *both) else { return };
        tasks::spawn(async move {
            let Some(Executed { outcomes, .. }) = delegated.cancel().await else {
                return delegated.give_up(command);
            };
            if let [outcome] = &outcomes[..] {
                delegated.client.given_up.give_back(&command, outcome);
            }
        });
    }
}
