//! Turns submissions into log entries: collects what all connections have submitted, and proposes
//! it as one entry.
//!
//! A few entries are in flight at a time. Whatever queues up meanwhile makes up the next entry. So
//! a busy cluster syncs once for hundreds of writes, and an idle one syncs each write at once.
//!
//! A submission that is in no hurry gets no entry of its own, which an urgent one would have to wait for.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use holdfast_engine::time::UnixMillis;
use holdfast_store::durations::Durations;
use openraft::errors::ClientWriteError;
use openraft::impls::OneshotResponder;
use openraft::raft::ClientWriteResult;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::applied::Applied;
use super::batch::{self, Header, Items};
use super::clock::Role;
use super::log::LogStore;
use super::outcome::{Outcome, Refusal};
use super::state_machine::StateMachine;
use super::surroundings::Surroundings;
use super::threads::run_copy;
use super::tickets::{Fate, Open, Ticket, Tickets};
use super::types::{self, Batch};
use super::{ENTRY_LEN_MAX, extra_time};

/// An entry takes no more submissions once it has this many proposals.
const ENTRY_COUNT_MAX: usize = 1024;
/// An entry takes no more submissions once it has this many bytes.
const ENTRY_LEN_AIM: usize = 1 << 20;
/// Maximum number of entries in flight. Start another one only if it is full or has as many
/// proposals as all of them together: each entry has a fixed cost on every node, so many small ones
/// are slow.
const IN_FLIGHT_MAX: usize = 4;
/// A proposal that has used up its time before it got into an entry still waits for this part of it.
const LAST_WAIT_PARTS: u32 = 5;
/// How long a submission that may wait does so, once no entry is in flight. The timer may add as
/// much again.
const LINGER: Duration = Duration::from_millis(1);

/// How a submission gets into an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Manner {
    /// As soon as possible.
    Prompt,
    /// It may wait for the next submission, to share its entry.
    Lingering,
    /// As soon as possible, and later submissions with this ticket are refused.
    Revoking(Ticket),
}

/// What a connection submits, and the receiver of the outcomes, one per proposal.
#[derive(Debug)]
pub(super) struct Submission {
    /// The proposals.
    pub items: Items,
    pub manner: Manner,
    /// When it was submitted.
    pub since: Instant,
    /// Receives the outcomes, or why there are none.
    pub done: oneshot::Sender<Result<Vec<Outcome>, Refusal>>,
}

impl Submission {
    /// A submission of this node itself, and the receiver of its outcomes.
    pub(super) fn of(items: Items) -> (Self, oneshot::Receiver<Result<Vec<Outcome>, Refusal>>) {
        let (done, told) = oneshot::channel();
        (Self { items, manner: Manner::Prompt, since: Instant::now(), done }, told)
    }
}

type Raft = openraft::Raft<types::TypeConfig, StateMachine>;

/// Waits for the outcomes of a submission.
struct Asker {
    /// How many there will be.
    count: usize,
    /// The term in which the submission may run; `None` for any.
    term: Option<u64>,
    since: Instant,
    done: oneshot::Sender<Result<Vec<Outcome>, Refusal>>,
}

/// Submissions that wait for the next entry.
#[derive(Default)]
struct Gathered {
    items: Vec<Items>,
    askers: Vec<Asker>,
    count: usize,
    len: usize,
}

/// The tickets that other members have given up, as term and number.
#[derive(Default)]
struct Revoked(BTreeSet<(u64, u64)>);

impl Revoked {
    /// Returns the submission, unless its ticket was revoked.
    fn admit(&mut self, submission: Submission) -> Option<Submission> {
        if let Manner::Revoking(Ticket { term, number }) = submission.manner {
            // Those of earlier terms cannot run anyway.
            self.0 = self.0.split_off(&(term, 0));
            self.0.insert((term, number));
        }
        let ticket = submission.items.ticket();
        if ticket.is_some_and(|ticket| self.0.contains(&(ticket.term, ticket.number))) {
            let _ = submission.done.send(Err(Refusal::NotLeader));
            return None;
        }
        Some(submission)
    }
}

/// The size of one or several entries.
#[derive(Clone, Copy, Default)]
struct Size {
    /// The number of proposals.
    count: usize,
    /// Bytes.
    len: usize,
}

impl Gathered {
    /// Adds a submission behind the one that lingers, or lets it linger. Two never linger together:
    /// the clients of one entry are answered in any order, and join a lock's queue in that order.
    fn take_or_keep(&mut self, submission: Submission, lingering: &mut Option<Submission>) {
        let lingers = submission.manner == Manner::Lingering && self.items.is_empty();
        if let Some(earlier) = lingering.take() {
            self.take(earlier);
        }
        if lingers {
            *lingering = Some(submission);
        } else {
            self.take(submission);
        }
    }

    /// Adds a submission, or refuses it if it is too large for any entry.
    fn take(&mut self, submission: Submission) {
        let len = submission.items.len_bytes();
        if len > ENTRY_LEN_MAX - 1024 {
            let _ = submission.done.send(Err(Refusal::TooLarge));
            return;
        }
        self.count += submission.items.count();
        self.len += len;
        let Submission { items, since, done, .. } = submission;
        let term = items.ticket().map(|ticket| ticket.term);
        self.askers.push(Asker { count: items.count(), term, since, done });
        self.items.push(items);
    }

    fn is_full(&self) -> bool {
        self.count >= ENTRY_COUNT_MAX || self.len >= ENTRY_LEN_AIM
    }
}

/// What proposing needs.
pub(super) struct Proposer {
    pub(super) raft: Raft,
    pub(super) node: Arc<dyn Surroundings>,
    pub(super) applied: Arc<Applied>,
    pub(super) tickets: Arc<Tickets>,
    pub(super) log: LogStore,
    /// From the proposal of each entry to its outcome.
    pub(super) commits: Arc<Durations>,
}

impl Proposer {
    /// Proposes until the node is dropped. `note_use` is called for each entry with proposals, if the
    /// group is one that can rest.
    pub(super) async fn run(
        self,
        mut submissions: mpsc::UnboundedReceiver<Submission>,
        note_use: impl Fn(),
    ) {
        let (this, mut in_flight) = (&self, FuturesOrdered::new());
        let (mut group, mut under_way, mut ended) = (Gathered::default(), Size::default(), false);
        let (mut lingering, mut revoked) = (None, Revoked::default());
        loop {
            while !group.is_full()
                && let Ok(next) = submissions.try_recv()
            {
                if let Some(next) = revoked.admit(next) {
                    group.take_or_keep(next, &mut lingering);
                }
            }
            // Several groups keep disk and network busy together, and share the proposals of a node.
            let is_only_group = !self.node.engine().keyspace().is_partial();
            let is_due = in_flight.is_empty()
                || in_flight.len() < IN_FLIGHT_MAX
                    && (group.is_full() || is_only_group && group.count >= under_way.count);
            if !group.items.is_empty() && is_due {
                let Gathered { items, askers, count, len } = std::mem::take(&mut group);
                let stamp = match self.stamp(askers[0].since).await {
                    Ok(stamp) => stamp,
                    Err(refusal) => {
                        refuse(askers, &refusal);
                        continue;
                    }
                };
                if !is_only_group && count > 0 {
                    note_use();
                }
                // The seed also identifies the entry, in case openraft loses track of it.
                let open = self.tickets.open_random();
                let header = Header {
                    protocol: self.applied.protocol(),
                    stamp,
                    seed: open.number,
                    instruction_limit: self.node.instruction_limit(),
                };
                let bytes = run_copy(len, || batch::encode(header, items.iter()));
                drop(items);
                let (responder, answer) = OneshotResponder::new_pair();
                if let Err(fatal) = self.raft.client_write_ff(Batch(bytes), Some(responder)).await {
                    refuse(askers, &Refusal::stopped(fatal));
                    continue;
                }
                under_way.count += count;
                under_way.len += len;
                // The entries before this one take their time, too.
                let (sent, extra) = (Instant::now(), extra_time(under_way.len));
                in_flight.push_back(async move {
                    let limit = this.node.wait_timeout();
                    let due = |since| (sent + limit / LAST_WAIT_PARTS).max(since + limit) + extra;
                    tell(this.outcomes(answer, &open), askers, due).await;
                    this.commits.note(sent.elapsed());
                    Size { count, len }
                });
                continue;
            }
            tokio::select! {
                biased;
                Some(done) = in_flight.next(), if !in_flight.is_empty() => {
                    under_way.count -= done.count;
                    under_way.len -= done.len;
                }
                next = submissions.recv(), if !ended && !group.is_full() => match next {
                    Some(next) => {
                        if let Some(next) = revoked.admit(next) {
                            group.take_or_keep(next, &mut lingering);
                        }
                    }
                    None => ended = true,
                },
                // In a block, so that there is no timer otherwise.
                () = async { tokio::time::sleep(LINGER).await },
                    if lingering.is_some() && in_flight.is_empty() =>
                {
                    lingering.take().into_iter().for_each(|due| group.take(due));
                }
                else => return,
            }
        }
    }

    /// The time of the next entry. A new leader must first take the clock over.
    async fn stamp(&self, since: Instant) -> Result<UnixMillis, Refusal> {
        let clock = &self.applied.clock;
        loop {
            match clock.role() {
                Role::Stamps => {
                    return clock.now(self.node.monotonic_us()).ok_or(Refusal::NotLeader);
                }
                Role::Held => return Ok(UnixMillis(0)),
                Role::Follows => return Err(Refusal::NotLeader),
                Role::Prepares => {
                    let left = self.node.wait_timeout().saturating_sub(since.elapsed());
                    timeout(left, clock.prepared()).await.map_err(|_| Refusal::NoQuorum)?;
                }
            }
        }
    }

    /// The term of an entry, and its outcomes.
    async fn outcomes<E>(
        &self,
        answer: impl Future<Output = Result<ClientWriteResult<types::TypeConfig>, E>>,
        open: &Open<'_>,
    ) -> Result<(u64, Vec<Outcome>), Refusal> {
        match answer.await {
            Ok(Ok(response)) => Ok((response.log_id.leader_id.term, response.data)),
            // Rejected before it was appended.
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => Err(Refusal::NotLeader),
            Ok(Err(ClientWriteError::LogEntryDiscarded(_))) => Box::pin(self.find_out(open)).await,
            Ok(Err(_)) | Err(_) => Err(Refusal::Unknown),
        }
    }

    /// Finds out what became of an entry that a later leader has removed from this node's log. Another
    /// member may still have it, until an entry of such a leader is committed.
    async fn find_out(&self, open: &Open<'_>) -> Result<(u64, Vec<Outcome>), Refusal> {
        let later = self.log.end().0.map(|vote| vote.leader_id);
        while let next = self.applied.next_index()
            && self.applied.last_leader() < later
        {
            self.applied.reaches(next + 1).await;
        }
        match open.fate() {
            Fate::Ran(term, outcomes) => Ok((term, outcomes)),
            Fate::Open => Err(Refusal::NotLeader),
            Fate::Lost => Err(Refusal::Unknown),
        }
    }
}

/// Sends the outcomes of an entry to its submitters. For each the outcome is unknown once it is `due`.
async fn tell(
    outcomes: impl Future<Output = Result<(u64, Vec<Outcome>), Refusal>>,
    askers: Vec<Asker>,
    due: impl Fn(Instant) -> Instant,
) {
    let (mut outcomes, mut askers) = (std::pin::pin!(outcomes), askers.into_iter());
    let mut gone = Vec::new();
    let (ran_in, outcomes) = loop {
        let Some(oldest) = askers.as_slice().first() else { return };
        match timeout_at(due(oldest.since), &mut outcomes).await {
            Ok(Ok(done)) => break done,
            Ok(Err(refusal)) => return refuse(askers, &refusal),
            Err(_) => {
                let Some(Asker { count, term, done, .. }) = askers.next() else { return };
                let _ = done.send(Err(Refusal::Unknown));
                gone.push((count, term));
            }
        }
    };
    let has_run = |term: Option<u64>| term.is_none_or(|term| term == ran_in);
    let skipped = gone.into_iter().filter(|(_, term)| has_run(*term)).map(|(count, _)| count);
    let mut outcomes = outcomes.into_iter().skip(skipped.sum());
    for Asker { count, term, done, .. } in askers {
        let _ = done.send(match has_run(term) {
            true => Ok(outcomes.by_ref().take(count).collect()),
            false => Err(Refusal::NotLeader),
        });
    }
}

fn refuse(askers: impl IntoIterator<Item = Asker>, refusal: &Refusal) {
    for asker in askers {
        let _ = asker.done.send(Err(refusal.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_submission_at_most_lingers_and_the_order_is_kept() {
        // Each is known by its length.
        let after = |may_wait: &[bool]| {
            let (mut group, mut lingering) = (Gathered::default(), None);
            for (len, &may_wait) in may_wait.iter().enumerate() {
                let manner = if may_wait { Manner::Lingering } else { Manner::Prompt };
                let prompt = Submission::of(Items::from_parts(vec![0; len], 1)).0;
                group.take_or_keep(Submission { manner, ..prompt }, &mut lingering);
            }
            let taken: Vec<usize> = group.items.iter().map(Items::len_bytes).collect();
            (taken, lingering.map(|kept| kept.items.len_bytes()))
        };
        assert_eq!(after(&[true]), (vec![], Some(0)));
        assert_eq!(after(&[true, false]), (vec![0, 1], None));
        assert_eq!(after(&[true, true]), (vec![0], Some(1)));
        assert_eq!(after(&[false, true]), (vec![0, 1], None));
    }

    #[test]
    fn a_revoked_ticket_gets_into_no_entry() {
        let (mut revoked, ticket) = (Revoked::default(), Ticket { number: 7, term: 2 });
        let with = |ticket| Submission::of(Items::default().with_ticket(ticket)).0;
        assert!(revoked.admit(with(ticket)).is_some());
        let manner = Manner::Revoking(ticket);
        assert!(
            revoked.admit(Submission { manner, ..Submission::of(Items::default()).0 }).is_some()
        );
        assert!(revoked.admit(with(ticket)).is_none());
        assert!(revoked.admit(with(Ticket { number: 8, ..ticket })).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_submitter_that_has_given_up_takes_no_outcome_of_another() {
        let (mut group, began) = (Gathered::default(), Instant::now());
        let told = [0, 3].map(|after_s| {
            let (submission, told) = Submission::of(Items::from_parts(Vec::new(), 1));
            group.take(Submission { since: began + Duration::from_secs(after_s), ..submission });
            told
        });
        let outcome = |number| Outcome::from(holdfast_engine::Reply::Integer(number));
        let outcomes = async {
            tokio::time::sleep(Duration::from_secs(6)).await;
            Ok((1, vec![outcome(1), outcome(2)]))
        };
        tell(outcomes, group.askers, |since| since + Duration::from_secs(5)).await;
        let told = told.map(|mut told| told.try_recv().expect("an answer"));
        assert_eq!(told, [Err(Refusal::Unknown), Ok(vec![outcome(2)])]);
    }

    #[test]
    fn what_fits_into_no_entry_is_refused() {
        let mut group = Gathered::default();
        let mut take = |len| {
            let (submission, mut told) = Submission::of(Items::from_parts(vec![0; len], 1));
            group.take(submission);
            told.try_recv().ok()
        };
        assert_eq!(take(ENTRY_LEN_MAX), Some(Err(Refusal::TooLarge)));
        assert_eq!(take(ENTRY_LEN_MAX / 2), None);
        assert_eq!((group.count, group.len), (1, ENTRY_LEN_MAX / 2));
    }
}
