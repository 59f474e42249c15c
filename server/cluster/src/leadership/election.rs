//! When a replica stands for election, and whom it helps.
//!
//! A voter that has had no pulse for a while first asks the others whether they would vote for it
//! (pre-vote). That changes nothing anywhere, so it is repeated often. An election itself raises the
//! term and needs syncs, so each further one is given more time.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use holdfast_raft::runtime::tasks::random;
use holdfast_raft::transport::message as msg;
use holdfast_raft::types::{LeaderId, LogId, Membership, NodeId, Vote};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::entry::config::TypeConfig;
use crate::replica::node::{RaftNode, Running};
use crate::state::applied::ERA_TERMS;
use crate::state::role::Role;

/// The time for an election grows by a half with each that fails, this many times.
const GROWTHS_MAX: u32 = 5;
/// After its start, a node helps no candidate for this long, unless that has told what it remembers of
/// this node, see [`crate::groups::rollback`].
const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(2);
/// The id of no node. A vote for it only raises the term, and any candidate of that term outranks it.
const NOBODY: NodeId = 0;

fn is_of_era(last: Option<LogId>, term: u64) -> bool {
    last.map_or(0, |last| last.leader_id.term) / ERA_TERMS >= term / ERA_TERMS
}

/// A random time between `least` and a third more.
fn at_least(least: Duration, luck: u64) -> Duration {
    least + least * (luck % 1024) as u32 / (3 * 1024)
}

fn has_majority(members: &Membership, ids: &BTreeSet<NodeId>) -> bool {
    let mut configs = members.get_joint_config().iter();
    configs.all(|voters| voters.intersection(ids).count() > voters.len() / 2)
}

impl Running {
    /// The leader or candidate that this replica has last voted for.
    pub(crate) fn voted_for(&self) -> LeaderId {
        self.log.end().0.map_or(LeaderId { term: 0, node_id: NOBODY }, |vote| vote.leader_id)
    }

    /// Makes this replica refuse all leaders before `leader`, as if it had voted for that one. A leader
    /// steps down by this.
    pub(crate) async fn raise_vote(&self, leader: LeaderId) {
        if leader <= self.voted_for() {
            return;
        }
        // openraft would take a vote for this node as its candidacy.
        let own = leader.node_id == self.id;
        let leader_id =
            if own { LeaderId { term: leader.term + 1, node_id: NOBODY } } else { leader };
        let last = LogId { leader_id, index: u64::MAX };
        let request = VoteRequest::new(Vote { leader_id, committed: false }, Some(last));
        // Fails only if Raft has stopped.
        let _ = self.vote_despite_lease(request).await;
    }

    /// Lets openraft decide on a vote as if the current leader had sent the candidate. That overrides
    /// the leader's lease, which in our configuration would never end.
    async fn vote_despite_lease(
        &self,
        mut request: VoteRequest<TypeConfig>,
    ) -> io::Result<VoteResponse<TypeConfig>> {
        request.leadership_transfer_from = self.log.end().0;
        loop {
            let answer = self.raft.vote(request.clone()).await.map_err(io::Error::other)?;
            if answer.vote_granted || request.leadership_transfer_from == Some(answer.vote) {
                return Ok(answer);
            }
            // The log did not have openraft's latest vote yet.
            request.leadership_transfer_from = Some(answer.vote);
        }
    }

    /// Ends this node's leadership of `term`. openraft has no call for it.
    pub(crate) async fn step_down(&self, term: u64) {
        self.raise_vote(LeaderId { term: term + 1, node_id: NOBODY }).await;
    }
}

impl RaftNode {
    /// Whether a leader has lately said that a majority follows it.
    fn has_pulse(&self) -> bool {
        self.pulses.last().is_some_and(|(leader, at)| {
            at.elapsed() < self.election_timeout() + self.round_trip_to(leader.node_id)
        })
    }

    /// Whether a candidate whose log ends at `last` has all that this replica may once have had.
    fn may_help(&self, last: Option<LogId>) -> bool {
        let term = self.running().map_or(0, |running| running.voted_for().term);
        is_of_era(last, term)
            && last >= self.floor()
            && self.assurance().is_some_and(|floor| last >= floor)
    }

    /// Answers whether this replica would vote for a candidate. It waits for no disk.
    pub(crate) fn pre_vote(
        &self,
        running: &Running,
        request: &VoteRequest<TypeConfig>,
    ) -> VoteResponse<TypeConfig> {
        let (vote, last) = running.log.end();
        let is_introduced = self.home().started.elapsed() > INTRODUCTION_TIMEOUT
            || self.reach.vitals(request.vote.leader_id.node_id, |_| ()).is_some();
        let is_granted = is_introduced
            && !self.has_pulse()
            && self.ballot_over(0).is_none_or(|at| at <= Instant::now())
            && request.last_log_id >= last
            && self.may_help(request.last_log_id);
        VoteResponse::new(vote.unwrap_or(Vote::new(0, NOBODY)), last, is_granted)
    }

    /// Answers a request for a vote.
    pub(crate) async fn vote(
        &self,
        running: &Running,
        request: VoteRequest<TypeConfig>,
    ) -> io::Result<VoteResponse<TypeConfig>> {
        if !self.may_help(request.last_log_id)
            || !is_of_era(request.last_log_id, request.vote.leader_id.term)
        {
            return Err(io::Error::other("the candidate may lack what this node has forgotten"));
        }
        if request.vote.leader_id > running.voted_for()
            && request.last_log_id >= running.log.end().1
        {
            self.pulses.note_ballot();
        }
        // A majority has missed the leader, or the leader has sent the candidate.
        running.vote_despite_lease(request).await
    }

    /// When this replica asks for votes, unless it hears something before. It has listened since
    /// `since`.
    fn election_due(&self, since: Instant, luck: u64) -> Instant {
        // A replica that is loading its data would serve nobody for that time.
        let is_loading = self.applied.is_loading();
        let timeout = self.election_timeout() * if is_loading { 12 } else { 3 } / 2;
        let after_pulse = self.pulses.last().map_or(since + at_least(timeout, luck), |pulse| {
            pulse.1.max(since) + at_least(timeout, luck) + 2 * self.round_trip_to(pulse.0.node_id)
        });
        self.ballot_over(luck).map_or(after_pulse, |after_ballot| after_ballot.max(after_pulse))
    }

    /// When the election in which this replica has last voted has had its time.
    fn ballot_over(&self, luck: u64) -> Option<Instant> {
        let (at, count) = self.pulses.ballots()?;
        let growths = 0..count.min(GROWTHS_MAX);
        let grown = growths.fold(self.election_timeout(), |time, _| time * 3 / 2);
        Some(at + at_least(grown + self.term_start_time(), luck))
    }

    /// Asks the voters whether they would vote for this replica. Returns whether a majority would.
    async fn canvass(&self, running: &Running, members: &Membership) -> bool {
        let (own, last) = (running.voted_for(), running.log.end().1);
        let request = &VoteRequest::<TypeConfig>::new(Vote::new(own.term + 1, running.id), last);
        let patience = self.election_timeout() + self.term_start_time();
        let others = members.voter_ids().filter(|id| *id != running.id);
        let asked = others.map(|id| async move {
            let mut peer = running.network.peer(id, members.get_node(&id));
            let put = |out: &mut Vec<u8>| msg::put_vote_request(out, request);
            (
                id,
                peer.ask(msg::PRE_VOTE, msg::VOTED, patience, put, msg::pre_voted::<TypeConfig>)
                    .await,
            )
        });
        let mut asked: FuturesUnordered<_> = asked.collect();
        let (mut willing, mut highest) = (BTreeSet::from([running.id]), own);
        let until = Instant::now() + patience;
        let mut unwilling = BTreeSet::new();
        while !has_majority(members, &willing) && !self.is_hopeless(members, &unwilling) {
            let look_at = until.min(Instant::now() + self.election_timeout());
            let (id, answer) = match timeout_at(look_at, asked.next()).await {
                Ok(Some(answered)) => answered,
                Err(_) if look_at < until => continue,
                _ => break,
            };
            let Ok((answer, reading)) = answer else { continue };
            self.note_hearsay(reading);
            highest = highest.max(answer.vote.leader_id);
            if answer.vote_granted {
                willing.insert(id);
            } else {
                unwilling.insert(id);
            }
        }
        drop(asked);
        // Otherwise the voters would refuse a candidate of this replica's next term.
        running.raise_vote(highest).await;
        has_majority(members, &willing)
    }

    /// Whether a majority needs one of these voters, which must then be asked again, or one that is out of reach.
    fn is_hopeless(&self, members: &Membership, unwilling: &BTreeSet<NodeId>) -> bool {
        let may_agree = |id: &NodeId| !unwilling.contains(id) && !self.is_out_of_reach(*id);
        !unwilling.is_empty()
            && !has_majority(members, &members.voter_ids().filter(may_agree).collect())
    }

    /// Holds an election if this replica can win it.
    async fn campaign(&self, running: &Running) {
        let (members, is_voter) = {
            let seen = running.metrics.borrow_watched();
            let both = [&seen.membership_config, &seen.committed_membership_config];
            let is_voter = both.iter().any(|of| of.voter_ids().any(|id| id == running.id));
            (Arc::clone(&seen.membership_config), is_voter)
        };
        // Invariant: a replica is no candidate before its log has reached its floor. Older entries may
        // name an earlier replica on this node as a voter.
        let is_fit = || is_voter && self.may_help(running.log.end().1) && !self.has_stalled_disk();
        let ballots = self.pulses.ballots();
        if is_fit()
            && self.canvass(running, members.membership()).await
            && is_fit()
            && !self.has_pulse()
            && self.pulses.ballots() == ballots
        {
            self.stand_for_election(running).await;
        }
    }

    /// Begins an election without asking first.
    pub(crate) async fn stand_for_election(&self, running: &Running) {
        self.pulses.note_ballot();
        // Fails only if Raft has stopped.
        let _ = running.raft.trigger().elect(false).await;
    }

    /// Steps down if this leader's records cannot reach the log any more, or if its successor has not
    /// taken over in time. openraft would wait for it for ever.
    async fn end_failed_term(&self, running: &Running) {
        let (term, limit) = (self.term(), 2 * self.election_timeout() + self.term_start_time());

        if self.pulses.handed_over(term).is_some_and(|at| at.elapsed() > limit)
            || self.applied.role.in_term(term) == Some(Role::Resigning)
        {
            running.step_down(term).await;
        }
    }
}

/// Runs the election timer of a replica.
pub(crate) async fn run(node: Arc<RaftNode>) {
    let Some(running) = node.running() else { return };
    let (mut since, mut luck) = (Instant::now(), random());
    loop {
        if node.leads() {
            node.end_failed_term(running).await;
        }
        let is_alone = node.pulses.ballots().is_none() && running.voter_ids() == [running.id];
        let due = if is_alone { since } else { node.election_due(since, luck) };
        if Instant::now() < due {
            // No longer, because the times that are measured may shrink.
            let until = due.min(Instant::now() + 2 * node.election_timeout());
            sleep_until(until).await;
            if until.elapsed() > node.heartbeat_interval() {
                // This process was not running, so pulses may wait in its sockets.
                sleep(node.heartbeat_interval()).await;
            }
        } else if node.leads() {
            sleep(node.election_timeout()).await;
            since = Instant::now() - node.election_timeout();
        } else {
            node.campaign(running).await;
            luck = random();
            sleep(at_least(node.heartbeat_interval(), luck)).await;
        }
    }
}
