//! Keeps the place of a command that another member has left to the leader to run.
//!
//! Invariant: the leader decides the race between a cancellation and the service. Its last answer is the reply, or that
//! the command has not run and never will. Where it cannot tell, the member looks for its ticket in the log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use holdfast_blocking::{Delegation, Served, Waiter, WaiterOrigin};
use holdfast_engine::Reply;
use holdfast_engine::effects::Wait;
use holdfast_raft::runtime::tasks;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::liveness::{Answers, Liveness};
use super::service::Service;
use super::slow;
use super::waiter::blocking_command;
use crate::entry::outcome::{NOT_RUN, Outcome, Refusal};
use crate::entry::tickets::Ticket;
use crate::protocol::delegate::Delegate;
use crate::protocol::message::Response;
use crate::replica::Replica;
use crate::state::access::WriteAccess;

/// The request on which a member waits for a command.
struct Line {
    id: u64,
    answers: Answers,
    /// Brings the cancellation. Closed with the connection.
    reports: mpsc::UnboundedReceiver<Option<Wait>>,
}

impl Line {
    fn send(&self, response: Response) {
        let _ = self.answers.send((self.id, response));
    }
}

/// The end of a waiter's line that its connection has.
pub(crate) struct Reporter {
    reports: mpsc::UnboundedSender<Option<Wait>>,
    delegation: Option<Arc<Delegation>>,
}

impl Reporter {
    /// Passes on what the member says of its command: how it goes on waiting, or `None` if it is over.
    pub(crate) fn report(&self, report: Option<Wait>) {
        if let (None, Some(delegation)) = (report, &self.delegation) {
            // At once, because the member's next request may make the key ready.
            delegation.is_awaited.store(false, SeqCst);
        }
        let _ = self.reports.send(report);
    }
}

impl From<mpsc::UnboundedSender<Option<Wait>>> for Reporter {
    fn from(reports: mpsc::UnboundedSender<Option<Wait>>) -> Self {
        Self { reports, delegation: None }
    }
}

/// A waiter, and the way to give it a new line.
type Known = (Arc<Delegation>, mpsc::UnboundedSender<Line>);

/// The commands that other members have delegated.
pub(crate) struct Delegations {
    replica: Arc<Replica>,
    service: Arc<Service>,
    access: Arc<WriteAccess>,
    by_ticket: Mutex<BTreeMap<u64, Known>>,
}

impl Delegations {
    pub(super) fn new(replica: &Arc<Replica>, service: &Arc<Service>) -> Self {
        let by_ticket = Mutex::default();
        let access = Arc::clone(&replica.applied().access);
        Self { replica: Arc::clone(replica), service: Arc::clone(service), access, by_ticket }
    }

    /// Queues the command of the request `id`, until its wait is over.
    pub(crate) fn begin(
        self: &Arc<Self>,
        request: Delegate,
        id: u64,
        connection: &Liveness,
    ) -> Reporter {
        let delegation = Arc::new(Delegation {
            ticket: request.ticket,
            term: request.term,
            node: request.node,
            tracking_id: request.tracking_id,
            user: request.user.to_vec(),
            is_awaited: AtomicBool::new(true),
            node_listens: Mutex::new(connection.presence()),
        });
        let ((sender, reports), (resume, mut resumed)) =
            (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        self.by_ticket.lock().insert(request.ticket, (Arc::clone(&delegation), resume));
        let reporter = Reporter { reports: sender, delegation: Some(Arc::clone(&delegation)) };
        let (all, mut line) =
            (Arc::clone(self), Line { id, answers: connection.answers().clone(), reports });
        tasks::spawn(async move {
            let served = all.keep_place(&request, &delegation, &mut line, &mut resumed).await;
            if let Some(served) = &served {
                slow::report_waiter(all.replica.env(), &request, served.took_us);
            }
            all.by_ticket.lock().remove(&delegation.ticket);
            while let Ok(later) = resumed.try_recv() {
                line = later;
            }
            line.send(all.last_answer(served));
        });
        reporter
    }

    /// Lets a member wait on the request `id` for a command whose connection has broken.
    pub(crate) fn resume(&self, ticket: u64, id: u64, connection: &Liveness) -> Reporter {
        let (sender, reports) = mpsc::unbounded_channel();
        let line = Line { id, answers: connection.answers().clone(), reports };
        let by_ticket = self.by_ticket.lock();
        let known = by_ticket.get(&ticket);
        match known {
            Some((delegation, resume)) => {
                *delegation.node_listens.lock() = connection.presence();
                let _ = resume.send(line);
            }
            // It may have been served, or still be on its way.
            None => line.send(Response::Refused(Refusal::Unknown)),
        }
        Reporter {
            reports: sender,
            delegation: known.map(|(delegation, _)| Arc::clone(delegation)),
        }
    }

    /// Ends all waits that have not been served.
    pub(crate) fn dismiss_all(&self) {
        self.by_ticket.lock().clear();
    }

    fn last_answer(&self, served: Option<Served>) -> Response {
        let outcome = match served {
            None => NOT_RUN,
            Some(served) if served.reply == Reply::error(Refusal::Unknown.into()) => {
                return Response::Refused(Refusal::Unknown);
            }
            Some(Served { reply, took_us }) => {
                Outcome::Reply { reply, hits: 0, misses: 0, took_us }
            }
        };
        Response::Done(self.replica.applied().next_index(), vec![outcome])
    }

    /// `None` if the leader has not run the command.
    async fn keep_place(
        &self,
        &Delegate { db, touch, ref args, .. }: &Delegate,
        delegation: &Arc<Delegation>,
        line: &mut Line,
        resumed: &mut mpsc::UnboundedReceiver<Line>,
    ) -> Option<Served> {
        let (env, args) = (self.replica.env(), args.iter().map(|arg| arg.to_vec()).collect());
        let ticket = Ticket { number: delegation.ticket, term: delegation.term };
        let is_valid = self.replica.leads_in(ticket.term) && !self.access.is_revoked(ticket);
        let mut command = blocking_command(&self.replica, db, args).filter(|_| is_valid)?;
        command.touch = touch;
        let keys = command.keys();
        let origin = WaiterOrigin::Delegated(Arc::clone(delegation));
        let mut place =
            self.service.enqueue(Waiter { command, client_id: env.new_client_id(), origin });
        line.send(Response::Placed);
        let mut is_connected = true;
        loop {
            tokio::select! {
                biased;
                served = &mut place.reply => return served.ok(),
                cancellation = line.reports.recv(), if is_connected => {
                    if cancellation.is_some() {
                        break;
                    }
                    delegation.is_awaited.store(false, SeqCst);
                    is_connected = false;
                }
                later = resumed.recv() => {
                    let Some(later) = later else { break };
                    (*line, is_connected) = (later, true);
                    delegation.is_awaited.store(true, SeqCst);
                    self.service.wake(keys.clone());
                    line.send(Response::Placed);
                }
                () = sleep(self.replica.peers().lost_after()), if !is_connected => break,
            }
        }
        place.leave().await
    }
}
