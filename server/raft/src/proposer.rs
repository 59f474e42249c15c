//! Turns submissions into log entries: collects what all connections have submitted, and proposes
//! it as one entry.
//!
//! A few entries are in flight at a time. Whatever queues up meanwhile makes up the next entry. So
//! a busy cluster syncs once for hundreds of writes, and an idle one syncs each write at once.
//!
//! A submission that is in no hurry gets no entry of its own, which an urgent one would have to wait for.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use openraft::errors::{ClientWriteError, Fatal};
use openraft::impls::OneshotResponder;
use openraft::raft::ClientWriteResult;
use tokio::sync::{mpsc, oneshot};

use super::applied::Applied;
use super::batch::{self, Header, Items};
use super::outcome::{Outcome, Refusal};
use super::state_machine::StateMachine;
use super::surroundings::Surroundings;
use super::tasks;
use super::threads::run_copy;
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
/// The outcome of a proposal is unknown if there is no answer within this time. Large entries have
/// [`extra_time`].
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a submission that may wait does so, once no entry is in flight. The timer may add as
/// much again.
const LINGER: Duration = Duration::from_millis(1);

/// What a connection submits, and the receiver of the outcomes, one per proposal.
#[derive(Debug)]
pub(super) struct Submission {
    /// The proposals.
    pub items: Items,
    /// Whether it may wait for the next submission, to share its entry.
    pub may_wait: bool,
    /// Receives the outcomes, or why there are none.
    pub done: oneshot::Sender<Result<Vec<Outcome>, Refusal>>,
}

type Raft = openraft::Raft<types::TypeConfig, StateMachine>;

/// Waits for the outcomes of a submission.
struct Asker {
    /// How many there will be.
    count: usize,
    /// The term in which the submission may run; `None` for any.
    term: Option<u64>,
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
        let lingers = submission.may_wait && self.items.is_empty();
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
        let Submission { items, done, .. } = submission;
        self.askers.push(Asker { count: items.count(), term: items.term(), done });
        self.items.push(items);
    }

    fn is_full(&self) -> bool {
        self.count >= ENTRY_COUNT_MAX || self.len >= ENTRY_LEN_AIM
    }
}

/// Proposes until the node is dropped. `wake` wakes a resting group. Its argument says whether the
/// entry has proposals.
pub(super) async fn run<F: Future>(
    raft: Raft,
    node: Arc<dyn Surroundings>,
    applied: Arc<Applied>,
    mut submissions: mpsc::UnboundedReceiver<Submission>,
    wake: impl Fn(bool) -> F,
) {
    let mut in_flight = FuturesOrdered::new();
    let (mut group, mut under_way, mut ended) = (Gathered::default(), Size::default(), false);
    let mut lingering = None;
    loop {
        while !group.is_full()
            && let Ok(next) = submissions.try_recv()
        {
            group.take_or_keep(next, &mut lingering);
        }
        // Several groups keep disk and network busy together, and share the proposals of a node.
        let is_only_group = !node.engine().keyspace().is_partial();
        let is_due = in_flight.is_empty()
            || in_flight.len() < IN_FLIGHT_MAX
                && (group.is_full() || is_only_group && group.count >= under_way.count);
        if !group.items.is_empty() && is_due {
            if !is_only_group && in_flight.is_empty() {
                wake(group.count > 0).await;
            }
            let Gathered { items, askers, count, len } = std::mem::take(&mut group);
            let header = Header {
                protocol: applied.protocol(),
                stamp: applied.clock(node.monotonic_us(), node.wall_ms()),
                seed: tasks::random(),
                instruction_limit: node.instruction_limit(),
            };
            let bytes = run_copy(len, || batch::encode(header, items.iter()));
            drop(items);
            let (responder, answer) = OneshotResponder::new_pair();
            let sent = raft.client_write_ff(Batch(bytes), Some(responder)).await;
            under_way.count += count;
            under_way.len += len;
            // The entries before this one take their time, too.
            let patience = PATIENCE + extra_time(under_way.len);
            in_flight.push_back(async move {
                finish(sent, answer, askers, patience).await;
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
                Some(next) => group.take_or_keep(next, &mut lingering),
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

/// Sends the outcomes of an entry to its submitters.
async fn finish<E>(
    sent: Result<(), Fatal<types::TypeConfig>>,
    answer: impl Future<Output = Result<ClientWriteResult<types::TypeConfig>, E>>,
    askers: Vec<Asker>,
    patience: Duration,
) {
    let answered = match sent {
        Ok(()) => tokio::time::timeout(patience, answer).await,
        Err(fatal) => return refuse(askers, &Refusal::stopped(fatal)),
    };
    let refusal = match answered {
        Ok(Ok(Ok(response))) => {
            let mut outcomes = response.data.into_iter();
            let ran_in = response.log_id.leader_id.term;
            for Asker { count, term, done } in askers {
                let _ = done.send(match term.is_none_or(|term| term == ran_in) {
                    true => Ok(outcomes.by_ref().take(count).collect()),
                    false => Err(Refusal::NotLeader),
                });
            }
            return;
        }
        // Rejected before it was appended.
        Ok(Ok(Err(ClientWriteError::ForwardToLeader(_)))) => Refusal::NotLeader,
        Ok(Ok(Err(_)) | Err(_)) | Err(_) => Refusal::Unknown,
    };
    refuse(askers, &refusal);
}

fn refuse(askers: Vec<Asker>, refusal: &Refusal) {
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
                let (items, done) = (Items::from_parts(vec![0; len], 1), oneshot::channel().0);
                group.take_or_keep(Submission { items, may_wait, done }, &mut lingering);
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
    fn what_fits_into_no_entry_is_refused() {
        let mut group = Gathered::default();
        let mut take = |len| {
            let (done, mut told) = oneshot::channel();
            group.take(Submission {
                items: Items::from_parts(vec![0; len], 1),
                may_wait: false,
                done,
            });
            told.try_recv().ok()
        };
        assert_eq!(take(ENTRY_LEN_MAX), Some(Err(Refusal::TooLarge)));
        assert_eq!(take(ENTRY_LEN_MAX / 2), None);
        assert_eq!((group.count, group.len), (1, ENTRY_LEN_MAX / 2));
    }
}
