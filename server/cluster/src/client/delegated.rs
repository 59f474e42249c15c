//! A blocking command of this node's client that the leader runs when its key is ready.
//!
//! It has a ticket, like a forwarded write. Invariant: it counts as not run only if the leader says so, or the log proves it.

use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::effects::Wait;
use holdfast_raft::types::NodeId;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::writes::{LostWrite, outcomes_in};
use super::{LeaderClient, RETRY};
use crate::entry::outcome::{Bounce, Outcome, Refusal};
use crate::entry::tickets::{Open, Ticket, WriteOutcome};
use crate::peers::REPLY_TIMEOUT;
use crate::peers::link::Link;
use crate::peers::links::Target;
use crate::protocol::delegate::Delegate;
use crate::protocol::message::{Request, Response};
use crate::protocol::requests::Executed;

/// Thousands of commands may wait for a leader, so each asks less and less often. The leader keeps their places longer.
const RETRY_MAX: Duration = Duration::from_millis(400);

/// News for a delegated command.
#[derive(Debug)]
pub(crate) enum News {
    /// It has its place in the queues.
    Placed,
    /// The leader cannot run it. This node must send it, and report the result.
    Turn,
    /// It is over. A bounce means that it has not run.
    Ended(Executed),
    /// Only the log can tell whether it has run.
    Lost,
}

/// A request that is answered several times.
struct Line {
    link: Arc<Link>,
    id: u64,
    answers: mpsc::UnboundedReceiver<Response>,
}

impl Line {
    async fn open(client: &LeaderClient, leader: NodeId, request: Request) -> Option<Self> {
        let link = client.peers.link(Target::Replica(leader, client.group), &request).await.ok()?;
        let (id, answers) = link.follow(request).ok()?;
        Some(Self { link, id, answers })
    }

    fn report(&self, report: Option<Wait>) {
        self.link.say(self.id, Request::Parked(report));
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        self.report(None);
        self.link.forget(self.id);
    }
}

/// A command in the leader's queues.
pub(crate) struct Delegated<'a> {
    client: &'a LeaderClient,
    open: Open,
    ticket: Ticket,
    sent_after: u64,
    leader: NodeId,
    line: Line,
    /// Becomes `true` when this node applies the command's record.
    has_record: watch::Sender<bool>,
}

impl<'a> Delegated<'a> {
    /// Sends the command that `request` makes for a ticket. `None` if no leader has got it.
    ///
    /// # Cancel safety
    /// Nothing is sent if the future is dropped.
    pub(crate) async fn send(
        client: &'a LeaderClient,
        request: impl FnOnce(Ticket) -> Delegate,
    ) -> Option<Self> {
        let (open, term, sent_after) =
            (client.tickets.open(), client.known.term(), client.known.answered());
        let leader = client.reachable_leader(term).filter(|id| *id != client.peers.id())?;
        let ticket = Ticket { number: open.number, term };
        let line = Line::open(client, leader, Request::Delegate(Box::new(request(ticket)))).await?;
        Some(Self {
            client,
            open,
            ticket,
            sent_after,
            leader,
            line,
            has_record: Default::default(),
        })
    }

    /// The number of its ticket, and what to call when this node applies a record with that.
    pub(crate) fn record_listener(&self) -> (u64, impl Fn() + Send + use<>) {
        let has_record = self.has_record.clone();
        (self.ticket.number, move || _ = has_record.send_replace(true))
    }

    /// Waits for news. If the connection breaks, the command keeps its place on another one.
    ///
    /// # Cancel safety
    /// Nothing is lost when the future is dropped.
    pub(crate) async fn next(&mut self) -> News {
        let (client, leader, ticket, line) =
            (self.client, self.leader, self.ticket, &mut self.line);
        let answer = async {
            let mut delay = RETRY;
            loop {
                if let Some(answer) = line.answers.recv().await {
                    return answer;
                }
                sleep(delay).await;
                delay = RETRY_MAX.min(delay * 2);
                if let Some(next) = Line::open(client, leader, Request::Resume(ticket.number)).await
                {
                    *line = next;
                }
            }
        };
        // The connection may be dead, and nothing else may show that.
        let overdue = async {
            let _ = self.has_record.subscribe().wait_for(|has_record| *has_record).await;
            sleep(REPLY_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            answer = answer => match answer {
                Response::Placed => News::Placed,
                Response::Turn => News::Turn,
                Response::Done(next, outcomes) => News::Ended(Executed { next, outcomes }),
                _ => News::Lost,
            },
            () = succeeded(client, ticket.term) => News::Lost,
            () = overdue => News::Lost,
        }
    }

    /// Tells the leader that the command has used its turn, and goes on waiting.
    pub(crate) fn waits_on(&self, wait: Wait) {
        self.line.report(Some(wait));
    }

    /// Takes the command out of the queues. Returns the leader's last answer, or `None` if that does not come.
    pub(crate) async fn cancel(&mut self) -> Option<Executed> {
        self.line.report(None);
        let answer = async {
            loop {
                match self.line.answers.recv().await? {
                    Response::Placed | Response::Turn => {}
                    Response::Done(next, outcomes) => return Some(Executed { next, outcomes }),
                    _ => return None,
                }
            }
        };
        tokio::select! {
            biased;
            answer = timeout(REPLY_TIMEOUT, answer) => answer.ok().flatten(),
            () = succeeded(self.client, self.ticket.term) => None,
        }
    }

    /// Makes sure that the command does not run any more, and finds its outcome in the log. Waits for a leader without a limit.
    ///
    /// # Errors
    /// [`Refusal::Unknown`] if a snapshot has taken the place of the entries that could tell.
    pub(crate) async fn recover(&self) -> Result<Executed, Refusal> {
        let Self { client, ticket, sent_after, ref open, .. } = *self;
        let lost = LostWrite { open, ticket, sent_after, arrived: Instant::now() };
        let (mut is_final, mut delay) = (false, RETRY);
        loop {
            match open.outcome() {
                WriteOutcome::Recorded(next, parts) => {
                    let outcomes = outcomes_in(&parts).ok_or(Refusal::Unknown)?;
                    return Ok(Executed { next, outcomes });
                }
                WriteOutcome::Ran(..) | WriteOutcome::Lost => return Err(Refusal::Unknown),
                WriteOutcome::Open if is_final => {
                    return Ok(Executed {
                        next: 0,
                        outcomes: vec![Outcome::Bounced(Bounce::Moved)],
                    });
                }
                WriteOutcome::Open => {}
            }
            let mut changes = client.known.follow_leader();
            is_final = client.search_log(&lost).await?;
            if !is_final {
                let _ = timeout(delay, changes.changed()).await;
                delay = RETRY_MAX.min(delay * 2);
            }
        }
    }
}

/// Ends once a leader of a later term is known.
async fn succeeded(client: &LeaderClient, term: u64) {
    let mut leader = client.known.follow_leader();
    let _ = leader.wait_for(|leader| leader.is_some() && client.known.term() > term).await;
}
