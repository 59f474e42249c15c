//! Turns the leader's records, and what every member must run, into log entries.
//!
//! An entry waits a moment for company, and between zones for no earlier commit (`pacing`). So a busy cluster
//! syncs once for hundreds of writes, and an idle one syncs each write at once.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use holdfast_engine::time::ClockMillis;
use holdfast_raft::log::LogStore;
use holdfast_raft::runtime::tasks;
use holdfast_raft::runtime::threads::run_copy;
use holdfast_raft::types::Batch;
use holdfast_raft::{ENTRY_LEN_MAX, extra_time};
use holdfast_store::durations::Durations;
use openraft::errors::ClientWriteError;
use openraft::impls::OneshotResponder;
use openraft::raft::ClientWriteResult;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::pacing::{Due, Pacing};
use crate::entry::batch::{self, Header, Items};
use crate::entry::config::TypeConfig;
use crate::entry::outcome::{Outcome, Refusal};
use crate::entry::tickets::{Open, Tickets, WriteOutcome};
use crate::host::Environment;
use crate::machine::StateMachine;
use crate::machine::held::Hold;
use crate::peers::Peers;
use crate::state::access::WriteBarrier;
use crate::state::applied::Applied;
use crate::state::role::Role;
use crate::state::tenure::Size;

/// An entry takes no more submissions once it has this many proposals.
const ENTRY_COUNT_MAX: usize = 1024;
/// An entry takes no more submissions once it has this many bytes.
const ENTRY_LEN_AIM: usize = 1 << 20;
/// No entry begins while those in flight have this many bytes.
const IN_FLIGHT_LEN_MAX: usize = 4 * ENTRY_LEN_AIM;
/// A proposal that has used up its time before it got into an entry still waits for this part of it.
const LAST_WAIT_PARTS: u32 = 5;
/// What a connection submits, and the receiver of the outcomes, one per proposal.
#[derive(Debug)]
pub(crate) struct Submission {
    /// The proposals.
    pub items: Items,
    /// Held until they are applied.
    pub barrier: Option<WriteBarrier>,
    /// When it was submitted.
    pub since: Instant,
    /// Receives the outcomes, or why there are none.
    pub done: oneshot::Sender<Result<Vec<Outcome>, Refusal>>,
}

/// The way to a proposer.
#[derive(Clone)]
pub(crate) struct Proposals(pub(super) mpsc::UnboundedSender<Submission>);

impl Proposals {
    /// Proposes what every member applies at its commit, whether or not the outcomes are awaited. An empty entry only
    /// advances the log's time.
    pub(crate) fn propose(
        &self,
        items: Items,
        barrier: Option<WriteBarrier>,
    ) -> impl Future<Output = Result<Vec<Outcome>, Refusal>> + use<> {
        let (done, outcomes) = oneshot::channel();
        if let Err(back) = self.0.send(Submission { items, barrier, since: Instant::now(), done }) {
            let _ = back.0.done.send(Err(Refusal::NoQuorum));
        }
        async { outcomes.await.unwrap_or(Err(Refusal::Unknown)) }
    }
}

type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// Waits for the outcomes of a submission.
struct Asker {
    /// How many there will be.
    count: usize,
    /// The term in which the submission may run; `None` for any.
    term: Option<u64>,
    since: Instant,
    barrier: Option<WriteBarrier>,
    done: oneshot::Sender<Result<Vec<Outcome>, Refusal>>,
}

impl Asker {
    fn tell(self, end: Result<Vec<Outcome>, Refusal>) {
        if let Some(barrier) = self.barrier.filter(|_| !matches!(end, Err(Refusal::Unknown))) {
            barrier.release();
        }
        let _ = self.done.send(end);
    }
}

/// Submissions that wait for the next entry.
#[derive(Default)]
struct Gathered {
    items: Vec<Items>,
    askers: Vec<Asker>,
    count: usize,
    len: usize,
}

impl Gathered {
    /// Adds a submission, or refuses it if it is too large for any entry.
    fn take(&mut self, submission: Submission) {
        let len = submission.items.len_bytes();
        if len > ENTRY_LEN_MAX - 1024 {
            let _ = submission.done.send(Err(Refusal::TooLarge));
            return;
        }
        self.count += submission.items.count();
        self.len += len;
        let Submission { items, since, barrier, done } = submission;
        let term = items.ticket().map(|ticket| ticket.term);
        self.askers.push(Asker { count: items.count(), term, since, barrier, done });
        self.items.push(items);
    }

    fn is_full(&self) -> bool {
        self.count >= ENTRY_COUNT_MAX || self.len >= ENTRY_LEN_AIM
    }
}

/// What proposing needs.
pub(crate) struct Proposer {
    pub(crate) raft: Raft,
    pub(crate) node: Arc<Environment>,
    pub(crate) applied: Arc<Applied>,
    pub(crate) tickets: Arc<Tickets>,
    pub(crate) log: LogStore,
    pub(crate) peers: Arc<Peers>,
    pub(crate) hold: Arc<Hold>,
    /// Tells the network that another entry will probably follow the next commit.
    pub(crate) has_backlog: Arc<AtomicBool>,
    /// Tells the network that every follower must learn of the next commit at once.
    pub(crate) is_commit_urgent: Arc<AtomicBool>,
    /// From the proposal of each entry to its outcome.
    pub(crate) commits: Arc<Durations>,
}

impl Proposer {
    /// Proposes until the node is dropped. `note_use` is called for each entry with proposals.
    pub(crate) async fn run(
        self,
        mut submissions: mpsc::UnboundedReceiver<Submission>,
        note_use: impl Fn(),
    ) {
        let mut in_flight = FuturesOrdered::new();
        let (mut group, mut under_way) = (Gathered::default(), Size::default());
        let (access, mut has_yielded) = (&self.applied.access, false);
        let writer = self.log.activity();
        let mut pacing = Pacing::new();
        let mut timer = tasks::FineTimer::default();
        let mut is_streak = false;
        let ready = || access.tenure().map(|tenure| tenure.ready()).unwrap_or_default();
        let take = |group: &mut Gathered, next: Submission| match next.items.ticket() {
            Some(ticket) if access.is_revoked(ticket) => {
                drop(next.done.send(Err(Refusal::NotLeader)))
            }
            _ => group.take(next),
        };
        loop {
            while !group.is_full()
                && let Ok(next) = submissions.try_recv()
            {
                take(&mut group, next);
            }
            let records = ready();
            let is_full =
                group.is_full() || records.count >= ENTRY_COUNT_MAX || records.len >= ENTRY_LEN_AIM;
            let count = group.count + records.count;

            let has_work = !group.items.is_empty() || count > 0;
            let may_begin = has_work && under_way.len < IN_FLIGHT_LEN_MAX;
            self.has_backlog.store(count > 0 || is_streak, Relaxed);
            let due = may_begin.then(|| pacing.due(count, under_way.count, writer.next_frame()));
            let is_prompt = has_work && pacing.note_records();
            if may_begin && is_full || due == Some(Due::Now) {
                if !is_full
                    && pacing.expects_company(under_way.count)
                    && !std::mem::replace(&mut has_yielded, true)
                {
                    // The requests that have arrived meanwhile can share this entry.
                    tokio::task::yield_now().await;
                    continue;
                }
                has_yielded = false;
                pacing.note_entry(writer.next_frame());
                if count > 1 {
                    pacing.note_distance(self.peers.greatest_distance());
                }
                is_streak = in_flight.is_empty() && is_prompt;
                if count > 0 {
                    note_use();
                }
                if in_flight.is_empty() {
                    // All earlier entries are committed, which this one will announce.
                    self.is_commit_urgent.store(false, Relaxed);
                }
                if let Some((size, told)) =
                    self.propose(std::mem::take(&mut group), under_way).await
                {
                    under_way.count += size.count;
                    under_way.len += size.len;
                    in_flight.push_back(async move {
                        told.await;
                        size
                    });
                }
                continue;
            }
            has_yielded = false;
            let becomes_due = async {
                match due {
                    Some(Due::At(at)) => timer.sleep_until(at).await,
                    Some(Due::Committed(at)) => tokio::time::sleep_until(at).await,
                    Some(Due::Synced(frame)) => writer.syncs(frame).await,
                    _ => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Some(done) = in_flight.next(), if !in_flight.is_empty() => {
                    under_way.count -= done.count;
                    under_way.len -= done.len;
                    let waiting = done.count + ready().count;
                    pacing.note_batches(access.tenure().map_or(0, |tenure| tenure.batches()));
                    if waiting > 1 && pacing.expects_company(under_way.count) {
                        // Their replies are sent first.
                        tokio::task::yield_now().await;
                    }
                    pacing.note_commit(waiting);
                }
                next = submissions.recv(), if !group.is_full() => match next {
                    Some(next) => take(&mut group, next),
                    None => return,
                },
                () = access.filled.notified() => {
                    pacing.note_records();
                    if pacing.expects_company(under_way.count) {
                        // All requests that have arrived run first, without waking this task again.
                        tokio::task::yield_now().await;
                    }
                    has_yielded = true;
                }
                () = becomes_due => {}
            }
        }
    }

    /// Gives Raft an entry with the records that are ready and these submissions. Returns its size, and
    /// the work that answers them.
    async fn propose(
        &self,
        Gathered { items, askers, mut count, mut len }: Gathered,
        under_way: Size,
    ) -> Option<(Size, impl Future<Output = ()>)> {
        let stamped = match askers.first() {
            Some(oldest) => stamp(&self.applied, &self.node, &self.hold, oldest.since).await,
            // Records leave even if this node has begun to hand over.
            None => {
                Ok(self.applied.clock.stamp(self.node.monotonic_us()).unwrap_or(ClockMillis(0)))
            }
        };
        let stamp = match stamped {
            Ok(stamp) => stamp,
            Err(refusal) => {
                refuse(askers, &refusal);
                return None;
            }
        };
        // After the stamp was taken, so that the commands of a later tenure have no earlier time.
        let tenure = self.applied.access.tenure();
        let most = Size { count: ENTRY_COUNT_MAX, len: ENTRY_LEN_AIM };
        let cut = tenure.as_ref().map(|tenure| tenure.cut(stamp, most));
        let records = cut.as_ref().map(|cut| (cut.mark, &cut.records[..]));
        let tenure = tenure.filter(|_| records.is_some_and(|(mark, _)| mark.count > 0));
        for record in records.into_iter().flat_map(|(_, records)| records) {
            (count, len) = (count + 1, len + record.len());
        }
        // Proposals change users and settings, and their clients wait until all members have applied them.
        if !askers.is_empty() || cut.as_ref().is_some_and(|cut| cut.is_urgent) {
            self.is_commit_urgent.store(true, Relaxed);
        }
        // The seed also identifies the entry, in case openraft loses track of it.
        let open = self.tickets.open_random();
        let header = Header {
            protocol: cut.as_ref().and_then(|cut| cut.protocol).unwrap_or(self.applied.protocol()),
            stamp: cut.as_ref().map_or(stamp, |cut| cut.stamp),
            lag_ms: self.applied.clock.lag_ms(self.node.monotonic_us()),
            seed: open.number,
            instruction_limit: self.node.settings.instruction_limit(),
        };
        let bytes = run_copy(len, || batch::encode_with(header, records, items.iter()));
        drop((items, cut));
        let (responder, answer) = OneshotResponder::new_pair();
        if let Err(fatal) = self.raft.client_write_ff(Batch(bytes), Some(responder)).await {
            tenure.inspect(|tenure| tenure.close());
            refuse(askers, &Refusal::stopped(fatal));
            return None;
        }
        // The entries before this one take their time, too.
        let (sent, extra) = (Instant::now(), extra_time(under_way.len + len));
        let told = async move {
            let limit = self.node.settings.wait_timeout();
            let due = |since| (sent + limit / LAST_WAIT_PARTS).max(since + limit) + extra;
            let outcomes = async {
                let end = self.outcomes(answer, &open).await;
                tenure.filter(|_| end.is_err()).inspect(|tenure| tenure.close());
                end
            };
            match askers.is_empty() {
                true => drop(timeout_at(due(sent), outcomes).await),
                false => tell(outcomes, askers, due).await,
            }
            self.commits.note(sent.elapsed());
        };
        Some((Size { count, len }, told))
    }

    /// The term of an entry, and its outcomes.
    async fn outcomes<E>(
        &self,
        answer: impl Future<Output = Result<ClientWriteResult<TypeConfig>, E>>,
        open: &Open,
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
    async fn find_out(&self, open: &Open) -> Result<(u64, Vec<Outcome>), Refusal> {
        let later = self.log.end().0.map(|vote| vote.leader_id);
        while let next = self.applied.next_index()
            && self.applied.last_leader() < later
        {
            self.applied.reaches(next + 1).await;
        }
        match open.outcome() {
            WriteOutcome::Ran(term, outcomes) => Ok((term, outcomes)),
            WriteOutcome::Open => Err(Refusal::NotLeader),
            WriteOutcome::Recorded(..) | WriteOutcome::Lost => Err(Refusal::Unknown),
        }
    }
}

/// The time of the next entry. A new leader must first take the clock over.
pub(crate) async fn stamp(
    applied: &Applied,
    node: &Environment,
    hold: &Hold,
    since: Instant,
) -> Result<ClockMillis, Refusal> {
    /// How often to look whether one of the earlier entries has held this replica.
    const POLL_INTERVAL: Duration = Duration::from_millis(20);
    loop {
        match applied.role.get() {
            Role::Leading => {
                return applied.clock.now(node.monotonic_us()).ok_or(Refusal::NotLeader);
            }
            // It will never be prepared, so its entries leave the time as it is.
            Role::Preparing if hold.get().is_some() => return Ok(ClockMillis(0)),
            Role::Preparing if since.elapsed() >= node.settings.wait_timeout() => {
                return Err(Refusal::NoQuorum);
            }
            Role::Preparing => _ = Box::pin(timeout(POLL_INTERVAL, applied.role.prepared())).await,
            _ => return Err(Refusal::NotLeader),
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
                let Some(asker) = askers.next() else { return };
                gone.push((asker.count, asker.term));
                asker.tell(Err(Refusal::Unknown));
            }
        }
    };
    let has_run = |term: Option<u64>| term.is_none_or(|term| term == ran_in);
    let skipped = gone.into_iter().filter(|(_, term)| has_run(*term)).map(|(count, _)| count);
    let mut outcomes = outcomes.into_iter().skip(skipped.sum());
    for asker in askers {
        let end = match has_run(asker.term) {
            true => Ok(outcomes.by_ref().take(asker.count).collect()),
            false => Err(Refusal::NotLeader),
        };
        asker.tell(end);
    }
}

fn refuse(askers: impl IntoIterator<Item = Asker>, refusal: &Refusal) {
    for asker in askers {
        asker.tell(Err(refusal.clone()));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn submission_of(
        items: Items,
    ) -> (Submission, oneshot::Receiver<Result<Vec<Outcome>, Refusal>>) {
        let (done, told) = oneshot::channel();
        (Submission { items, barrier: None, since: Instant::now(), done }, told)
    }

    #[tokio::test(start_paused = true)]
    async fn a_submitter_that_has_given_up_takes_no_outcome_of_another() {
        let (mut group, began) = (Gathered::default(), Instant::now());
        let told = [0, 3].map(|after_s| {
            let (submission, told) = submission_of(Items::from_parts(Vec::new(), 1));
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
            let (submission, mut told) = submission_of(Items::from_parts(vec![0; len], 1));
            group.take(submission);
            told.try_recv().ok()
        };
        assert_eq!(take(ENTRY_LEN_MAX), Some(Err(Refusal::TooLarge)));
        assert_eq!(take(ENTRY_LEN_MAX / 2), None);
        assert_eq!((group.count, group.len), (1, ENTRY_LEN_MAX / 2));
    }
}
