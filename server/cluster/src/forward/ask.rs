//! Sends requests to the leader, or to any member, on behalf of this node's clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::future::join_all;
use holdfast_engine::CommandError;
use holdfast_engine::Reply;
use holdfast_raft::peers::contacts::Report;
use holdfast_raft::peers::versions::PROBES_SINCE;
use holdfast_raft::runtime::tasks;
use holdfast_raft::runtime::threads::run_copy;
use holdfast_raft::transport::message as msg;
use holdfast_raft::types::{Member, NodeId};
use holdfast_raft::wire::Reader;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::entry::batch::Items;
use crate::entry::codec::Wire;
use crate::entry::outcome::{Bounce, Outcome, Refusal};
use crate::entry::record::Answers;
use crate::entry::tickets::{Fate, Open, Ticket};
use crate::remote::link::{Link, Lost};
use crate::remote::links::Target;
use crate::remote::message::{self, Park, Request, Response};
use crate::remote::parked::{Line, Parked};
use crate::remote::read_point::ReadPoint;
use crate::replica::node::RaftNode;

/// A follower waits this much longer for the outcome of a proposal than the leader does.
const ANSWER_MARGIN: Duration = Duration::from_secs(1);
/// After this time a follower asks whether its proposals are still running.
const LONG_RUN: Duration = Duration::from_millis(500);
/// How long to wait for the answer of a leader that has lost leadership, if nobody else can tell.
const OLD_LEADER_PATIENCE: Duration = Duration::from_millis(500);
/// A request that changes nothing is sent again if there is no answer within this time.
const READ_PATIENCE: Duration = Duration::from_secs(2);
/// Delay before retrying a request that did not reach a leader.
const RETRY: Duration = Duration::from_millis(10);
/// Delay before retrying a request while CLIENT PAUSE holds up writes at the leader.
const PAUSED_RETRY: Duration = Duration::from_millis(20);
/// If this node does not catch up within this time, the leader runs its reads.
const BEHIND_PATIENCE: Duration = Duration::from_secs(1);

/// What happens if the answer to a request is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum IfLost {
    /// It changes nothing, so the next leader is asked.
    AskAgain,
    /// It has a ticket, by which this node can find out what became of it.
    FindOut,
    /// What became of it stays unknown.
    Unknown,
}

/// Where proposals come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// This node has checked them against this replica, so it need not do that again if it leads.
    Admitted,
    /// They were encoded before their group was known, so the leader checks them.
    Routed,
    /// As `Routed`, for a command that has waited at the leader and whose turn it is.
    Turn,
}

/// Commands that crash a leader must not be sent to one node after the other.
const SUSPECTED: CommandError = CommandError::known(
    "TRYAGAIN a leader was lost while it had this command, which may be its fault; nothing was done",
);

/// The outcomes in the records of a batch, and the number of its proposals.
fn recorded(parts: &[Answers]) -> Option<(Vec<Outcome>, usize)> {
    let mut outcomes = Vec::new();
    for part in parts {
        let mut from = Reader::new(&part.encoded);
        for _ in 0..part.count {
            outcomes.push(message::outcome(&mut from).ok()?);
        }
    }
    Some((outcomes, parts.first()?.total as usize))
}

impl RaftNode {
    /// Proposes at the leader, no matter which node that is. Returns one outcome per proposal, and
    /// an index: members that have applied everything below it show the changes.
    ///
    /// If the leader is lost before it answers, finds out what became of the proposals, and
    /// proposes them again if they have not run. They never run twice.
    ///
    /// # Errors
    /// [`Refusal::Unknown`] if there was no leader in time that could tell. After any other error
    /// nothing was done, unless its text says otherwise.
    pub fn propose(&self, items: Items) -> BoxFuture<'_, Result<(u64, Vec<Outcome>), Refusal>> {
        Box::pin(async move { self.propose_as(&items, Origin::Routed).await })
    }

    /// As [`RaftNode::propose`], for a command that waited at the leader and whose turn it is.
    ///
    /// # Errors
    /// As [`RaftNode::propose`].
    pub fn propose_turn(
        &self,
        items: Items,
    ) -> BoxFuture<'_, Result<(u64, Vec<Outcome>), Refusal>> {
        Box::pin(async move { self.propose_as(&items, Origin::Turn).await })
    }

    /// When commands were sent to the leader; `None` if this node leads.
    fn forwards_from(&self) -> Option<Instant> {
        (!self.leads()).then(Instant::now)
    }

    /// Counts commands that were sent to the leader.
    fn note_forwarded<T>(&self, from: Option<Instant>, count: usize, end: &Result<T, Refusal>) {
        if let Some(from) = from {
            self.home().forwarded.note(count, from.elapsed(), end.is_ok());
        }
    }

    pub(crate) async fn propose_as(
        &self,
        items: &Items,
        origin: Origin,
    ) -> Result<(u64, Vec<Outcome>), Refusal> {
        let (from, count) = (self.forwards_from(), items.count());
        let end = self.propose_until_told(items, origin).await;
        self.note_forwarded(from, count, &end);
        end
    }

    async fn propose_until_told(
        &self,
        items: &Items,
        origin: Origin,
    ) -> Result<(u64, Vec<Outcome>), Refusal> {
        if let Some(refusal) = self.held() {
            return Err(refusal);
        }
        let mut since = Instant::now();
        if self.leads() && origin == Origin::Admitted {
            match self.submit(items).await {
                Ok(outcomes) => return Ok((self.applied().next_index(), outcomes)),
                Err(Refusal::NotLeader | Refusal::NoQuorum) if !self.wait_left(since).is_zero() => {
                }
                Err(Refusal::NotLeader) => return Err(Refusal::NoQuorum),
                Err(refusal) => return Err(refusal),
            }
        }
        let count = items.count();
        let bytes = run_copy(items.len_bytes(), || Bytes::copy_from_slice(items.bytes()));
        let extra = ANSWER_MARGIN + self.extra_wait(bytes.len());
        let (mut open, mut has_lost_leader) = (self.tickets.open(), false);
        loop {
            let ticket = Ticket { number: open.number, term: self.term() };
            let from = self.applied().answered();
            let refusal = match self.propose_in_term(ticket, (&bytes, count), origin).await {
                Ok(done) => return Ok(done),
                Err(refusal) => refusal,
            };
            match refusal {
                Refusal::NotLeader | Refusal::NoQuorum => {}
                Refusal::Paused => {
                    since = Instant::now();
                    sleep(PAUSED_RETRY).await;
                }
                // In a box, as all that is rare here: each proposal would move its bytes.
                Refusal::Unknown if self.can_find_out() => {
                    let by = since + self.wait_timeout() + extra;
                    match Box::pin(self.find_out(&open, (ticket, from), (since, by))).await? {
                        Some(done) if done.1.len() == count => return Ok(done),
                        // The leader had refused some of them, and only its answer said which.
                        Some(_) => return Err(Refusal::Unknown),
                        None if self.term() > ticket.term
                            && self.are_commands(&bytes)
                            && (std::mem::replace(&mut has_lost_leader, true)
                                || self.is_suspected(&open, since)) =>
                        {
                            return Ok((
                                self.applied().next_index(),
                                vec![SUSPECTED.into(); count],
                            ));
                        }
                        // The ticket may have been revoked.
                        None => open = self.tickets.open(),
                    }
                }
                refusal => return Err(refusal),
            }
            if let Some(error) = self.failure() {
                return Err(Refusal::stopped(error));
            }
            let left = self.wait_left(since);
            if left.is_zero() || Box::pin(self.wait_for_leader(left)).await.leader.is_none() {
                // A node that cannot write its log cannot follow a new leader either.
                return Err(self.full_disk().unwrap_or(Refusal::NoQuorum));
            }
            sleep(RETRY).await;
        }
    }

    /// Whether proposals that came at `since` may have crashed the leader that was lost with them.
    fn is_suspected(&self, open: &Open<'_>, since: Instant) -> bool {
        open.is_suspected() || self.reach.aborts.any_since(since)
    }

    /// Proposes once, at the leader of the ticket's term.
    async fn propose_in_term(
        &self,
        ticket: Ticket,
        (bytes, count): (&Bytes, usize),
        origin: Origin,
    ) -> Result<(u64, Vec<Outcome>), Refusal> {
        let request = match origin == Origin::Turn {
            true => Request::SubmitTurn(ticket, bytes.clone()),
            false => Request::Submit(ticket, bytes.clone()),
        };
        let if_lost = if self.can_find_out() { IfLost::FindOut } else { IfLost::Unknown };
        let answer = match self.leads() {
            true => Ok(Arc::clone(&self.surroundings).serve(request).await),
            false => {
                let known = self.leadership();
                let Some((id, member)) = known.leader.filter(|_| known.term == ticket.term) else {
                    return Err(Refusal::NotLeader);
                };
                if self.is_out_of_reach(id) {
                    // Sent now, it would have an unknown outcome unless the leader comes back.
                    return Err(Refusal::NotLeader);
                }
                Box::pin(self.ask_while_it_leads(id, &member, &request, if_lost)).await
            }
        };
        match answer {
            Ok(Response::Done(next, outcomes)) if outcomes.len() == count => Ok((next, outcomes)),
            Ok(Response::Refused(refusal)) => Err(refusal),
            Err(Lost::NotSent) => Err(Refusal::NotLeader),
            Ok(_) | Err(Lost::Sent) => Err(Refusal::Unknown),
        }
    }

    /// With members of protocol 1, only a replica can find out what became of a proposal.
    fn can_find_out(&self) -> bool {
        self.running().is_some() || self.home().logs_records()
    }

    /// Finds out what became of proposals that were sent with this ticket. Returns what
    /// [`RaftNode::propose`] does, or `None` if they have not run and never will.
    ///
    /// # Errors
    /// [`Refusal::Unknown`] if that cannot be told before `by`.
    async fn find_out(
        &self,
        open: &Open<'_>,
        (ticket, from): (Ticket, u64),
        (since, by): (Instant, Instant),
    ) -> Result<Option<(u64, Vec<Outcome>)>, Refusal> {
        let mut has_all = false;
        loop {
            match open.fate() {
                Fate::Ran(next, outcomes) => return Ok(Some((next, outcomes))),
                Fate::Lost => return Err(Refusal::Unknown),
                // Every entry that may hold them is applied here.
                Fate::Open if has_all => return Ok(None),
                Fate::Recorded(next, parts) => {
                    let (mut outcomes, total) = recorded(&parts).ok_or(Refusal::Unknown)?;
                    if has_all || outcomes.len() == total {
                        let again = Outcome::Bounced(Bounce::Moved);
                        outcomes.resize(
                            total,
                            if self.is_suspected(open, since) { SUSPECTED.into() } else { again },
                        );
                        return Ok(Some((next, outcomes)));
                    }
                }
                Fate::Open => {}
            }
            if self.running().is_none()
                && timeout_at(by, self.ask_for_fate(ticket, from)).await.unwrap_or(Ok(false))?
            {
                has_all = true;
                continue;
            }
            if let Ok(Some(next)) = timeout_at(by, self.end_of(ticket)).await
                && timeout_at(by, self.applied().reaches(next)).await.is_ok()
            {
                has_all = true;
                continue;
            }
            if Instant::now() >= by {
                return Err(Refusal::Unknown);
            }
            sleep(RETRY).await;
        }
    }

    /// Asks the leader for an index from which on no entry runs proposals with this ticket.
    async fn end_of(&self, ticket: Ticket) -> Option<u64> {
        let (known, running) = (self.leadership(), self.running()?);
        let (id, member) = known.leader?;
        if known.term > ticket.term {
            if known.here {
                return self.read_barrier().await.ok().map(|_| self.applied().next_index());
            }
            let answer = self.ask_leader(&Request::ReadAt, true).await;
            return if let Ok(Response::ReadAt(next, _)) = answer { Some(next) } else { None };
        }
        if known.here || self.spoken.with(id) < Some(PROBES_SINCE) {
            return None;
        }
        let (mut peer, mut leader) =
            (running.network.peer(id, Some(&member)), self.follow_leader());
        let put = |out: &mut Vec<u8>| (ticket.number, ticket.term).put(out);
        tokio::select! {
            biased;
            next = peer.ask(msg::REVOKE, msg::REVOKED, self.wait_timeout(), put, u64::decoded) => {
                next.ok()
            }
            _ = leader.wait_for(|known| *known != Some(id)) => None,
        }
    }

    /// Sends the leader a request with `count` reads. Returns one outcome per read.
    pub(crate) async fn read_at_leader(
        &self,
        request: &Request,
        count: usize,
    ) -> Result<Vec<Outcome>, Refusal> {
        let (from, leader) = (self.forwards_from(), self.follow_leader());
        let first = *leader.borrow();
        let aborted = self.reach.aborts.next(|id| [first, *leader.borrow()].contains(&Some(id)));
        let end = tokio::select! {
            biased;
            () = aborted => Ok(Response::Done(0, vec![SUSPECTED.into(); count])),
            end = self.ask_leader(request, true) => end,
        };
        self.note_forwarded(from, count, &end);
        match end? {
            Response::Done(_, outcomes) if outcomes.len() == count => Ok(outcomes),
            _ => Err(Refusal::NoQuorum),
        }
    }

    /// Asks the leader from which index and time on a read is linearizable, and waits until this
    /// node has applied the log up to there.
    pub(in super::super) async fn read_point(&self) -> Result<ReadPoint, Refusal> {
        let Response::ReadAt(next, now) = self.ask_leader(&Request::ReadAt, true).await? else {
            return Err(Refusal::NoQuorum);
        };
        let is_loading = self.applied().disturbances.mark().is_none();
        let is_stuck = is_loading || self.has_stalled_disk() || self.assurance().is_none();
        let patience = if is_stuck { Duration::ZERO } else { BEHIND_PATIENCE };
        match timeout(patience, self.applied().reaches(next)).await {
            Ok(()) => Ok(ReadPoint::Here(now)),
            Err(_) => Ok(ReadPoint::AtLeader),
        }
    }

    /// Runs a command of the server on the leader.
    ///
    /// # Errors
    /// When there is no leader, or what became of the command is unknown.
    pub fn run_at_leader<'a>(
        &'a self,
        args: Vec<Vec<u8>>,
    ) -> BoxFuture<'a, Result<Reply, Refusal>> {
        Box::pin(async move {
            let from = self.forwards_from();
            let end = self.ask_leader(&Request::Run(args), false).await;
            self.note_forwarded(from, 1, &end);
            match end? {
                Response::Reply(reply) => Ok(reply),
                _ => Err(Refusal::Unknown),
            }
        })
    }

    /// Asks the leader how many followers have the log up to `index`; 0 means the last index that
    /// the leader has applied. Returns that index and the number.
    ///
    /// # Errors
    /// When there is no leader.
    pub fn acked_at<'a>(&'a self, index: u64) -> BoxFuture<'a, Result<(u64, u64), Refusal>> {
        Box::pin(async move {
            if self.leads() {
                let index = match index {
                    0 => self.applied().next_index().saturating_sub(1),
                    index => index,
                };
                return Ok((index, self.followers_at(index) as u64));
            }
            match self.ask_leader(&Request::Acked(index), true).await? {
                Response::Acked(index, count) => Ok((index, count)),
                _ => Err(Refusal::NoQuorum),
            }
        })
    }

    /// Lets a blocking command wait for its keys at the leader. Returns once it has its place
    /// there.
    ///
    /// # Errors
    /// When there is no leader.
    pub fn park<'a>(&'a self, park: Park) -> BoxFuture<'a, Result<Parked, Refusal>> {
        Box::pin(async move {
            let until = Instant::now() + self.wait_left(Instant::now());
            loop {
                let left = until.saturating_duration_since(Instant::now());
                if let Some((id, member)) = self.wait_for_leader(left).await.leader
                    && let Some(line) = self.line_to((id, &member), park.clone()).await
                {
                    let mut parked = Parked::new(line, self.follow_leader(), id);
                    if timeout_at(until, parked.is_placed()).await == Ok(true) {
                        return Ok(parked);
                    }
                }
                if Instant::now() >= until {
                    return Err(Refusal::NoQuorum);
                }
                sleep(RETRY).await;
            }
        })
    }

    async fn line_to(&self, (id, member): (NodeId, &Member), park: Park) -> Option<Line> {
        if self.leads() {
            let (line, turns) = Line::local();
            tasks::spawn(Arc::clone(&self.surroundings).park(park, turns));
            return Some(line);
        }
        let request = Request::Park(park);
        let link = self.link(id, member, &request).await.ok()?;
        let (place, answers) = link.follow(request).ok()?;
        Some(Line::Remote { link, place, answers })
    }

    /// Asks every other member. Returns the answers that arrive in time.
    pub fn ask_others<'a>(&'a self, request: &'a Request) -> BoxFuture<'a, Vec<Response>> {
        Box::pin(async move {
            let Some(running) = self.running() else { return Vec::new() };
            let members: Vec<(NodeId, Member)> = {
                let metrics = running.raft.metrics();
                let seen = metrics.borrow_watched();
                let nodes = seen.membership_config.membership().nodes();
                nodes
                    .filter(|(id, _)| **id != running.id)
                    .map(|(id, member)| (*id, member.clone()))
                    .collect()
            };
            let patience = self.answer_timeout();
            let asked = members.iter().map(|(id, member)| async move {
                let answer = timeout(patience, self.ask_member(*id, member, request, patience));
                match answer.await {
                    Ok(Ok(answer)) => Some(answer),
                    Ok(Err(_)) => None,
                    Err(_) => {
                        self.links().note_silence(*id);
                        None
                    }
                }
            });
            join_all(asked).await.into_iter().flatten().collect()
        })
    }

    /// Asks one other member, once. `None` if it is no member, or does not answer in time.
    pub fn ask_node<'a>(
        &'a self,
        id: NodeId,
        request: &'a Request,
        patience: Duration,
    ) -> BoxFuture<'a, Option<Response>> {
        Box::pin(async move {
            let member = self.running()?.voters().1.remove(&id)?;
            timeout(patience, self.ask_member(id, &member, request, patience)).await.ok()?.ok()
        })
    }

    /// Asks the leader, once, what it knows of the members, and tells it how this node is.
    pub(in super::super) async fn ask_for_reports(&self) -> Option<Vec<Report>> {
        let (id, member) = self.leadership().leader?;
        let request = Request::Members(self.running()?.id, self.own());
        let began = Instant::now();
        match self.ask_while_it_leads(id, &member, &request, IfLost::AskAgain).await.ok()? {
            Response::Members(reports) => {
                self.round_trips.note(id, began.elapsed());
                Some(reports)
            }
            _ => None,
        }
    }

    async fn link(
        &self,
        id: NodeId,
        member: &Member,
        request: &Request,
    ) -> Result<Arc<Link>, Lost> {
        let running = self.home().running().ok_or(Lost::NotSent)?;
        let known = self.home.as_ref().and_then(|home| home.addresses.of(id));
        let target = Target {
            id,
            group: self.group,
            addr: known.as_ref().unwrap_or(&member.raft_addr),
            from: running.id,
            cluster: running.cluster,
            trunks: &self.trunks,
            versions: self.versions(),
        };
        self.links().get(&target, request).await
    }

    pub(crate) async fn ask_member(
        &self,
        id: NodeId,
        member: &Member,
        request: &Request,
        patience: Duration,
    ) -> Result<Response, Lost> {
        let link = self.link(id, member, request).await?;
        let (heard, is_running) = (link.heard(), AtomicBool::new(false));
        let given_up = async {
            let mut until = Instant::now() + patience;
            if let Request::Submit(ticket, _) = request {
                // A script may run for longer than anybody waits for a commit. The questions also show whether
                // the connection still carries anything.
                sleep(LONG_RUN).await;
                while Instant::now() < until && self.home().logs_records() {
                    let next = until.min(Instant::now() + self.answer_timeout());
                    let answer = timeout_at(next, link.ask(Request::Runs(ticket.number))).await;
                    if let Ok(Ok(Response::Counts(runs))) = &answer {
                        is_running.store(runs == &[1], Relaxed);
                    }
                    if answer == Ok(Ok(Response::Counts(vec![1]))) {
                        until = Instant::now() + patience;
                    }
                    tokio::time::sleep_until(next).await;
                }
            }
            tokio::time::sleep_until(until).await;
        };
        tokio::select! {
            biased;
            answered = link.ask(request.clone()) => {
                if let Request::Submit(ticket, _) = request
                    && answered.is_err()
                    && is_running.load(Relaxed)
                {
                    self.tickets.suspect(ticket.number);
                }
                answered
            }
            () = given_up => {
                // Only this connection is lost. If the member hangs or is cut off, its connections are
                // kept for the requests that wait on them, until the probes find a better one.
                if link.heard() == heard && patience >= READ_PATIENCE && self.answers_probes(id) {
                    link.close();
                }
                Err(Lost::Sent)
            }
        }
    }

    /// Asks the leader. `again` is for requests that change nothing: if an answer is lost, they are
    /// sent again, if need be to the next leader.
    pub(crate) async fn ask_leader(
        &self,
        request: &Request,
        again: bool,
    ) -> Result<Response, Refusal> {
        let mut since = Instant::now();
        loop {
            if self.leads() {
                // The caller handles the request here.
                return Err(Refusal::NotLeader);
            }
            if let Some(error) = self.failure() {
                return Err(Refusal::stopped(error));
            }
            let Some((id, member)) = self.wait_for_leader(self.wait_left(since)).await.leader
            else {
                // A node that cannot write its log cannot follow a new leader either.
                return Err(self.full_disk().unwrap_or(Refusal::NoQuorum));
            };
            if self.leads() {
                return Err(Refusal::NotLeader);
            }
            let if_lost = if again { IfLost::AskAgain } else { IfLost::Unknown };
            match self.ask_while_it_leads(id, &member, request, if_lost).await {
                Ok(Response::Refused(Refusal::Paused)) => {
                    since = Instant::now();
                    sleep(PAUSED_RETRY).await;
                    continue;
                }
                Ok(Response::Refused(Refusal::NotLeader)) | Err(Lost::NotSent) => {}
                Ok(Response::Refused(Refusal::NoQuorum | Refusal::Unknown)) if again => {}
                Ok(Response::Refused(refusal)) => return Err(refusal),
                Ok(answer) => return Ok(answer),
                Err(Lost::Sent) if again => {}
                Err(Lost::Sent) => return Err(Refusal::Unknown),
            }
            if self.wait_left(since).is_zero() {
                return Err(Refusal::NoQuorum);
            }
            sleep(RETRY).await;
        }
    }

    /// Asks the leader. Gives up on the answer shortly after it has lost leadership.
    async fn ask_while_it_leads(
        &self,
        id: NodeId,
        member: &Member,
        request: &Request,
        if_lost: IfLost,
    ) -> Result<Response, Lost> {
        let again = if_lost == IfLost::AskAgain;
        let patience = if again { READ_PATIENCE } else { self.wait_timeout() + ANSWER_MARGIN };
        let patience = patience + self.extra_wait(request.len_bytes());
        let mut leader = self.follow_leader();
        let deposed = async {
            let _ = leader.wait_for(|known| *known != Some(id)).await;
            if if_lost == IfLost::Unknown {
                sleep(OLD_LEADER_PATIENCE).await;
            }
        };
        tokio::select! {
            biased;
            answer = self.ask_member(id, member, request, patience) => answer,
            () = deposed => Err(Lost::Sent),
        }
    }
}
