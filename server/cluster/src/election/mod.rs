//! When a replica stands for election, and whom it helps.
//!
//! A voter that has had no pulse for a while first asks the others whether they would vote for it
//! (pre-vote). That changes nothing anywhere, so it is repeated often. An election itself raises the
//! term and needs syncs, so each further one is given more time.

pub(crate) mod hand_over;
pub(crate) mod rollback;
mod stalled;

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use holdfast_raft::extra_time;
use holdfast_raft::peers::pulses::RESTING_HEARTBEAT;
use holdfast_raft::runtime::tasks::random;
use holdfast_raft::transport::message as msg;
use holdfast_raft::types::{LogId, Membership, NodeId, Vote};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{VoteRequest, VoteResponse};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::entry::config::TypeConfig;
use crate::peers::Peers;
use crate::peers::timers::CONNECT_ROUND_TRIPS;
use crate::replica::Replica;
use crate::replica::running::{NOBODY, Running};
use crate::state::applied::ERA_TERMS;
use crate::state::role::Role;

/// The time for an election grows by a half with each that fails, this many times.
const GROWTHS_MAX: u32 = 5;
/// After its start, a node helps no candidate for this long, unless that has told what it remembers of
/// this node, see `rollback`.
const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(2);

/// A leader that hears nothing from a majority for this many election timeouts accepts no more
/// proposals.
const QUORUM_LOST_AFTER: u32 = 4;
/// Upper limit of that time, unless a single election timeout is longer.
const QUORUM_LOST_MAX: Duration = Duration::from_millis(1500);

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

/// The votes and candidacies of one replica.
pub(crate) struct Election {
    replica: Arc<Replica>,
    peers: Arc<Peers>,
    /// Candidates whose log ends before this entry get no vote, see `state::multi::directory`.
    floor: Mutex<Option<LogId>>,
    /// If a rollback is suspected: the last entry that this replica may have had, once the others have told it.
    vouched: OnceLock<Option<LogId>>,
}

impl Election {
    pub(crate) fn new(replica: &Arc<Replica>, peers: &Arc<Peers>) -> Self {
        Self {
            replica: Arc::clone(replica),
            peers: Arc::clone(peers),
            floor: Mutex::default(),
            vouched: OnceLock::default(),
        }
    }

    /// Whether a leader has lately said that a majority follows it.
    fn has_pulse(&self) -> bool {
        self.replica.pulses().last().is_some_and(|(leader, at)| {
            at.elapsed() < self.peers.election_timeout() + self.peers.round_trip_to(leader.node_id)
        })
    }

    /// Whether a candidate whose log ends at `last` has all that this replica may once have had.
    fn may_help(&self, last: Option<LogId>) -> bool {
        let term = self.replica.running().map_or(0, |running| running.voted_for().term);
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
        let is_introduced = self.peers.started().elapsed() > INTRODUCTION_TIMEOUT
            || self.peers.reach().vitals(request.vote.leader_id.node_id, |_| ()).is_some();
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
        let (candidate, own) = (request.vote.leader_id, running.voted_for());
        if candidate >= own {
            // A candidate that gets no vote must not end promises and the lease.
            if let (Some(vote), last) = running.log.end()
                && request.last_log_id < last
            {
                return Ok(VoteResponse::new(vote, last, false));
            }
            if candidate > own {
                self.replica.pulses().note_ballot();
            }
            running.network.promises.clear_for(candidate).await;
        }
        // A majority has missed the leader, or the leader has sent the candidate.
        running.vote_despite_lease(request).await
    }

    /// When this replica asks for votes, unless it hears something before. It has listened since
    /// `since`.
    fn election_due(&self, since: Instant, luck: u64) -> Instant {
        // A replica that is loading its data would serve nobody for that time, and one without room or links would hand over.
        let is_unfit = self.replica.role() == Role::Reloading
            || self.replica.disks().should_leave_writes_to_others()
            || self.has_blocked_majority();
        let timeout = self.peers.election_timeout() * if is_unfit { 12 } else { 3 } / 2;
        let after_pulse =
            self.replica.pulses().last().map_or(since + at_least(timeout, luck), |pulse| {
                pulse.1.max(since)
                    + at_least(timeout, luck)
                    + 2 * self.peers.round_trip_to(pulse.0.node_id)
            });
        self.ballot_over(luck).map_or(after_pulse, |after_ballot| after_ballot.max(after_pulse))
    }

    /// Whether this node's entries would need a blocked link to reach a majority.
    fn has_blocked_majority(&self) -> bool {
        let blocked = self.peers.reach().stalls.blocked();
        let Some(running) = self.replica.running().filter(|_| !blocked.is_empty()) else {
            return false;
        };
        let voters = running.voter_ids();
        voters.iter().filter(|id| !blocked.contains(id)).count() <= voters.len() / 2
    }

    /// When the election in which this replica has last voted has had its time.
    fn ballot_over(&self, luck: u64) -> Option<Instant> {
        let (at, count) = self.replica.pulses().ballots()?;
        let growths = 0..count.min(GROWTHS_MAX);
        let grown = growths.fold(self.peers.election_timeout(), |time, _| time * 3 / 2);
        Some(at + at_least(grown + self.replica.term_start_time(), luck))
    }

    /// Asks the voters whether they would vote for this replica. Returns whether a majority would.
    async fn canvass(&self, running: &Running, members: &Membership) -> bool {
        let (own, last) = (running.voted_for(), running.log.end().1);
        let request = &VoteRequest::<TypeConfig>::new(Vote::new(own.term + 1, running.id), last);
        let time_limit = self.peers.election_timeout() + self.replica.term_start_time();
        let others = members.voter_ids().filter(|id| *id != running.id);
        let asked = others.map(|id| async move {
            let mut peer = running.network.peer(id, members.get_node(&id));
            let put = |out: &mut Vec<u8>| msg::put_vote_request(out, request);
            (
                id,
                peer.ask(msg::PRE_VOTE, msg::VOTED, time_limit, put, msg::pre_voted::<TypeConfig>)
                    .await,
            )
        });
        let mut asked: FuturesUnordered<_> = asked.collect();
        let (mut willing, mut highest) = (BTreeSet::from([running.id]), own);
        let until = Instant::now() + time_limit;
        let mut unwilling = BTreeSet::new();
        while !has_majority(members, &willing) && !self.is_hopeless(members, &unwilling) {
            let look_at = until.min(Instant::now() + self.peers.election_timeout());
            let (id, answer) = match timeout_at(look_at, asked.next()).await {
                Ok(Some(answered)) => answered,
                Err(_) if look_at < until => continue,
                _ => break,
            };
            let Ok((answer, reading)) = answer else { continue };
            self.replica.note_hearsay(reading);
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
        let may_agree = |id: &NodeId| !unwilling.contains(id) && !self.peers.is_out_of_reach(*id);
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
        let is_fit = || {
            is_voter
                && self.may_help(running.log.end().1)
                && !self.replica.has_stalled_disk()
                && !self.replica.applied().is_restarting()
        };
        let ballots = self.replica.pulses().ballots();
        if is_fit()
            && self.canvass(running, members.membership()).await
            && is_fit()
            && !self.has_pulse()
            && self.replica.pulses().ballots() == ballots
        {
            self.stand_for_election(running).await;
        }
    }

    /// Begins an election without asking first.
    pub(crate) async fn stand_for_election(&self, running: &Running) {
        self.replica.pulses().note_ballot();
        // Fails only if Raft has stopped.
        let _ = running.raft.trigger().elect(false).await;
    }

    /// Steps down if this leader's records cannot reach the log any more, or if its successor has not
    /// taken over in time. openraft would wait for it for ever.
    async fn end_failed_term(&self, running: &Running) {
        let (term, limit) = (
            self.replica.term(),
            2 * self.peers.election_timeout() + self.replica.term_start_time(),
        );

        if self.replica.pulses().handed_over(term).is_some_and(|at| at.elapsed() > limit)
            || self.replica.applied().role.in_term(term) == Some(Role::Resigning)
        {
            running.step_down(term).await;
        }
    }

    pub(crate) fn floor(&self) -> Option<LogId> {
        *self.floor.lock()
    }

    pub(crate) fn set_floor(&self, floor: LogId) {
        *self.floor.lock() = Some(floor);
    }

    /// Checks whether a majority still answers. Without one, proposals would wait in vain.
    pub(crate) fn look_for_quorum(&self) {
        let Some(running) = self.replica.running() else { return };
        let election = self.peers.election_timeout();
        let resting = if self.replica.may_rest() { RESTING_HEARTBEAT } else { Duration::ZERO };
        let time_limit =
            (election * QUORUM_LOST_AFTER).min(QUORUM_LOST_MAX).max(election) + resting;
        let lost = self.replica.leads() && {
            let seen = running.metrics.borrow_watched();
            // No answer yet: count from the election, in which a majority voted for this node.
            let silent = running.majority_silent_for(&seen).min(self.replica.led_for());
            let (state, committed) = (seen.state, seen.local_committed.map_or(0, |id| id.index));
            // `term_start_time` borrows the metrics too.
            drop(seen);
            // A member that is busy with a large entry answers later.
            let extra = || {
                extra_time(usize::try_from(running.log.len_after(committed)).unwrap_or(usize::MAX))
            };
            // Probes wait for no disk. Until it gives up, a leader that hears nothing keeps those
            // who hear it from voting.
            let is_cut_off = || {
                let limit =
                    time_limit + CONNECT_ROUND_TRIPS * self.peers.longest_round_trip() + extra();
                self.replica.majority_reached().is_some_and(|at| at.elapsed().min(silent) > limit)
            };
            state == ServerState::Leader
                && silent > time_limit
                && (is_cut_off() || silent > time_limit + self.replica.term_start_time() + extra())
        };
        let (role, group) = (&self.replica.applied().role, self.replica.group());
        if lost && role.note_cut_off() {
            tracing::warn!("this node leads group {group}, but hears from no majority any more");
        } else if !lost && role.note_connected() && self.replica.leads() {
            tracing::info!("a majority answers again in group {group}");
        }
    }

    /// Runs the election timer.
    pub(crate) async fn run(&self) {
        let Some(running) = self.replica.running() else { return };
        let (mut since, mut luck) = (Instant::now(), random());
        // For a lone voter, which asks nobody. It may be the survivor of a recovery, whose promise a leader counts on.
        running.network.promises.clear_for(running.voted_for()).await;
        loop {
            if self.replica.leads() {
                self.end_failed_term(running).await;
            }
            let is_alone =
                self.replica.pulses().ballots().is_none() && running.voter_ids() == [running.id];
            let due = if is_alone { since } else { self.election_due(since, luck) };
            if Instant::now() < due {
                // No longer, because the times that are measured may shrink.
                let until = due.min(Instant::now() + 2 * self.peers.election_timeout());
                sleep_until(until).await;
                if until.elapsed() > self.peers.heartbeat_interval() {
                    // This process was not running, so pulses may wait in its sockets.
                    sleep(self.peers.heartbeat_interval()).await;
                }
            } else if self.replica.leads() {
                sleep(self.peers.election_timeout()).await;
                since = Instant::now() - self.peers.election_timeout();
            } else {
                self.campaign(running).await;
                luck = random();
                sleep(at_least(self.peers.heartbeat_interval(), luck)).await;
            }
        }
    }

    /// Begins the first election of a new group at once, because its clients wait. The other members
    /// may not have applied the split yet, so it tries a few times.
    pub(crate) async fn campaign_at_once(self: Arc<Self>) {
        const WAITS_MS: [u64; 3] = [0, 100, 120];
        let Some(running) = self.replica.running() else { return };
        for wait_ms in WAITS_MS {
            let extra = if wait_ms == 0 { Duration::ZERO } else { self.replica.term_start_time() };
            let known =
                self.replica.known().wait_for_leader(Duration::from_millis(wait_ms) + extra).await;
            if known.leader.is_some() || self.assurance().is_none() {
                return;
            }
            self.stand_for_election(running).await;
        }
    }
}
