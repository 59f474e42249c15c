//! Asks the voters whether they still follow this leader, with many questions in flight.
//!
//! A question is a heartbeat that names no entry. openraft keeps only one heartbeat in flight for each
//! follower, so a read would wait for that one and then for its own. These have connections of their own, which
//! the first read opens.
//!
//! A lone round asks only one voter, if that has answered the last round quickly and makes a majority with the leader.
//!
//! Invariant: an answer counts for a round only if its question was sent after the round began.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::appends::ACK_DEADLINE;
use super::frame::Connection;
use super::handshake::Purpose;
use super::message as msg;
use super::peer::{Network, Peer};
use super::trunks::Traffic;
use crate::peers::voters::Voters;
use crate::runtime::tasks;
use crate::types::{NodeId, Types, Vote};

/// Maximum number of unanswered questions on a connection. The next one then stands for all later rounds.
const WINDOW: usize = 128;
/// Delay before a voter is connected to again.
const RETRY: Duration = Duration::from_millis(50);
/// After a round that was faster than this, a second question would cost more than it could save. Between zones the first
/// of two answers comes noticeably sooner.
const NEAR_MAX: Duration = Duration::from_micros(300);
/// The others are asked too, once a voter that was asked alone has been silent for this long.
const PATIENCE: Duration = Duration::from_millis(10);

/// The leader that asks, and the number of its latest round.
#[derive(Debug, Clone, Copy)]
struct Question {
    vote: Vote,
    round: u64,
    /// Whether it was put to only one of several voters.
    is_sole: bool,
}

#[derive(Debug)]
struct Round {
    question: Question,
    voters: Voters,
    began: Instant,
    confirmed: oneshot::Sender<()>,
}

/// Another voter. Its task ends when this is dropped.
#[derive(Debug)]
struct Voter {
    asked: watch::Sender<Question>,
    answered: Option<Question>,
    is_connected: bool,
}

#[derive(Debug, Default)]
struct Asking {
    last_round: u64,
    rounds: Vec<Round>,
    voters: BTreeMap<NodeId, Voter>,
    /// The voter whose answer has ended the last round, if that was quick.
    nearest: Option<NodeId>,
}

impl Asking {
    fn is_connected(&self, id: NodeId) -> bool {
        self.voters.get(&id).is_some_and(|voter| voter.is_connected)
    }
}

/// The rounds of one replica. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Confirmations(Arc<Mutex<Asking>>);

impl Confirmations {
    fn state(&self) -> MutexGuard<'_, Asking> {
        self.0.lock()
    }

    /// Whether a majority confirms the leader with this vote. `false` tells nothing: a connection is
    /// missing, or has failed. Waits for ever while the voters hang.
    pub async fn ask<C: Types>(&self, network: &Network, vote: Vote, voters: Voters) -> bool {
        self.begin::<C>(network, vote, voters).await.is_ok()
    }

    fn begin<C: Types>(
        &self,
        network: &Network,
        vote: Vote,
        voters: Voters,
    ) -> oneshot::Receiver<()> {
        let (state, (confirmed, end)) = (&mut *self.state(), oneshot::channel());
        state.last_round += 1;
        state.voters.retain(|id, _| voters.contains(*id));
        state.rounds.retain(|round| !round.confirmed.is_closed());
        let sole = state.nearest.filter(|nearest| {
            state.rounds.is_empty()
                // A new voter gets its task from its first question, and may have to stand in.
                && voters.ids().all(|id| id == network.id || state.voters.contains_key(&id))
                && state.is_connected(*nearest)
                && voters.are_majority(|id| id == network.id || id == *nearest)
        });
        let question = Question { vote, round: state.last_round, is_sole: sole.is_some() };
        for id in voters.ids().filter(|id| *id != network.id && sole.is_none_or(|sole| sole == *id))
        {
            let voter = state.voters.entry(id).or_insert_with(|| {
                let (asked, questions) = watch::channel(question);
                let peer = Peer { traffic: Traffic::Urgent, ..network.peer(id, None) };
                tasks::spawn(self.clone().keep_asking::<C>(peer, questions));
                Voter { asked, answered: None, is_connected: false }
            });
            voter.asked.send_replace(question);
        }
        if voters.are_majority(|id| id == network.id || state.is_connected(id)) {
            state.rounds.push(Round { question, voters, began: Instant::now(), confirmed });
        }
        end
    }

    /// Puts the latest question to the voters that were spared it.
    fn ask_all(&self) {
        let mut state = self.state();
        state.nearest = None;
        let Some(latest) = state.rounds.last().map(|round| round.question) else { return };
        for voter in state.voters.values().filter(|of| of.asked.borrow().round < latest.round) {
            voter.asked.send_replace(Question { is_sole: false, ..latest });
        }
    }

    fn note_answer(&self, peer: &Peer, answered: Question) {
        let Asking { rounds, voters, nearest, .. } = &mut *self.state();
        let Some(voter) = voters.get_mut(&peer.target) else { return };
        (voter.answered, voter.is_connected) = (Some(answered), true);
        let is_confirmed = |Round { question, voters: needed, .. }: &mut Round| {
            let covers = |of: Question| of.vote == question.vote && of.round >= question.round;
            let has_answered = |id| voters.get(&id).and_then(|of| of.answered).is_some_and(covers);
            covers(answered) && needed.are_majority(|id| id == peer.network.id || has_answered(id))
        };
        for round in rounds.extract_if(.., is_confirmed) {
            *nearest = (round.began.elapsed() < NEAR_MAX).then_some(peer.target);
            let _ = round.confirmed.send(());
        }
    }

    fn note_connected(&self, id: NodeId) {
        self.state().voters.entry(id).and_modify(|voter| voter.is_connected = true);
    }

    /// Also ends all rounds, because any of them may have needed this voter.
    fn note_disconnected(&self, id: NodeId) {
        let mut state = self.state();
        state.voters.entry(id).and_modify(|voter| voter.is_connected = false);
        state.rounds.clear();
    }

    /// Connects to a voter whenever there is a question for it.
    async fn keep_asking<C: Types>(self, peer: Peer, mut questions: watch::Receiver<Question>) {
        while questions.changed().await.is_ok() {
            if let Ok(connection) = peer.open(Purpose::Append).await {
                self.note_connected(peer.target);
                questions.mark_changed();
                if let Err(error) = self.exchange::<C>(&peer, connection, &mut questions).await {
                    tracing::debug!("node {} confirms no reads: {error}", peer.target);
                }
                self.note_disconnected(peer.target);
            }
            sleep(RETRY).await;
            if questions.has_changed().is_ok()
                && self.state().rounds.iter().any(|round| !round.confirmed.is_closed())
            {
                questions.mark_changed();
            }
        }
    }

    async fn exchange<C: Types>(
        &self,
        peer: &Peer,
        Connection { mut reader, mut writer, .. }: Connection,
        questions: &mut watch::Receiver<Question>,
    ) -> io::Result<()> {
        // Answers come in the order of the questions. Each has the time at which it was sent.
        let mut unanswered = VecDeque::<(Question, Instant)>::new();
        // An answer leaves it running, because setting a short timer costs two system calls.
        let mut timer = pin!(sleep(ACK_DEADLINE));
        loop {
            tokio::select! {
                biased;
                frame = reader.next() => {
                    let frame = frame?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into());
                    let (answer, _) = msg::appended::<C>(&msg::expect(frame, msg::APPENDED)?)?;
                    // openraft learns of a later leader from its own heartbeats.
                    answer.map_err(|_| io::Error::other("it follows a later leader"))?;
                    let (question, _) = unanswered.pop_front().ok_or(io::ErrorKind::InvalidData)?;
                    self.note_answer(peer, question);
                }
                changed = questions.changed(), if unanswered.len() < WINDOW => {
                    changed.map_err(|_| io::Error::other("it is no voter any more"))?;
                    let question = *questions.borrow_and_update();
                    let heartbeat = AppendEntriesRequest::<C> {
                        vote: question.vote,
                        prev_log_id: None,
                        entries: Vec::new(),
                        leader_commit: None,
                    };
                    let now = Instant::now();
                    unanswered.push_back((question, now));
                    if question.is_sole && now + PATIENCE < timer.deadline() {
                        timer.as_mut().reset(now + PATIENCE);
                    }
                    let sent = writer.send(msg::APPEND, |out| msg::put_append(out, &heartbeat));
                    timeout(ACK_DEADLINE, sent).await??;
                }
                () = &mut timer, if !unanswered.is_empty() => {
                    timer.as_mut().reset(self.look_at(&unanswered)?);
                }
            }
        }
    }

    /// Acts on the questions that a voter has not answered in time. Returns when to look again.
    fn look_at(&self, unanswered: &VecDeque<(Question, Instant)>) -> io::Result<Instant> {
        let now = Instant::now();
        let late = unanswered.front().map_or(now, |(_, sent)| *sent) + ACK_DEADLINE;
        if late <= now {
            return Err(io::ErrorKind::TimedOut.into());
        }
        match unanswered.iter().find(|(question, _)| question.is_sole) {
            Some((_, sent)) if now < *sent + PATIENCE => return Ok(*sent + PATIENCE),
            Some(_) => self.ask_all(),
            None => {}
        }
        Ok(late)
    }
}
