//! Reads, which need no entry in the log.
//!
//! A read runs on this node's replica if it has one, and otherwise on the leader. It is bounced if
//! a transaction has locked one of its slots, because that transaction may be committed already.
//! It is also bounced if one of them is locked while it runs, because it may then see a part of the
//! transaction.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_engine::command::Args;
use holdfast_engine::context::{Context, Touch};
use holdfast_engine::engine::Engine;
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::{LockMode, Lookups, Plan};
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::{DbIndex, UnixMillis};
use holdfast_engine::transaction::Watch;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::threads::{LongWork, park_while, run_copy};
use tokio::time::{Instant, sleep, timeout};

use super::job::{Call, Form, Job};
use super::session::{Access, Demand};
use super::{IfLost, LeaderClient};
use crate::REQUEST_TARGET;
use crate::election::Election;
use crate::entry::action::{Action, Answer};
use crate::entry::batch::{Decoder, Items};
use crate::entry::codec::Wire;
use crate::entry::outcome::{Bounce, Outcome, REPLIES_LEN_MAX, Refusal};
use crate::leader::{Leader, expiry};
use crate::protocol::read_point::{Basis, CommitPoint, GetReadPoint};
use crate::protocol::requests::{Executed, GetReadIndex, Query, ReadIndex};
use crate::protocol::rpc::RpcError;
use crate::replica::Replica;
use crate::replica::rounds::SharedRounds;
use crate::state::ledger::Ledger;

/// A read that may be stale waits at most this long for the writes of its own client.
const OWN_WRITES_TIMEOUT: Duration = Duration::from_secs(1);

/// A follower's read goes to the leader after this time if a large value holds up the log here.
const STALL_TIMEOUT: Duration = Duration::from_millis(20);

/// Delay before retrying a read during a change of leader.
const RETRY: Duration = Duration::from_millis(2);
/// If this node does not catch up within this time, the leader runs its reads.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The first reads of a batch, which this replica has answered.
struct Answered {
    outcomes: Vec<Outcome>,
    /// Whether only the leader can answer the next one.
    needs_leader: bool,
}

/// Ends once a thread of this replica is stalled, which may be the one that applies the log.
async fn stalled(replica: &Replica) {
    loop {
        tokio::time::sleep(STALL_TIMEOUT).await;
        if replica.engine().keyspace().stalls().any() {
            return;
        }
    }
}

fn would_wait(engine: &Engine, job: &Job<'_>) -> bool {
    job.calls.iter().any(|call| engine.would_wait(call.row, &call.args, call.db))
        || job.watches.iter().any(|watch| {
            engine
                .keyspace()
                .is_busy(&Plan::One(engine.place(watch.db, &watch.key)), LockMode::Read)
        })
}

fn names_due_key(engine: &Engine, job: &Job<'_>, now: UnixMillis) -> bool {
    let mut is_due = job.watches.iter().any(|watch| engine.is_due(watch.db, &watch.key, now));
    for Call { db, row, args } in &job.calls {
        row.each_named_key(args, |key| is_due |= engine.is_due(*db, key, now));
    }
    is_due
}

/// Where a linearizable read may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadPoint {
    /// On this node, at this time.
    Here(UnixMillis),
    /// On the leader: this node is too far behind.
    AtLeader,
}

/// Whose lease has let reads pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lease {
    Unused,
    Own,
    OfLeader,
}

/// Lets the reads run that had arrived when it was asked for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clearance {
    point: ReadPoint,
    lease: Lease,
    access: Access,
}

/// Asks the leader from which index and time on a read is linearizable.
async fn ask_leader(
    client: &LeaderClient,
    replica: &Replica,
) -> Result<(ReadIndex, Lease), RpcError> {
    let Some(running) = replica.running().filter(|of| of.confirmation.has_fast_reads()) else {
        return Ok((client.call(&GetReadIndex(), IfLost::Retry).await?, Lease::Unused));
    };
    // Invariant: the vote is taken after the reads have arrived, and the log has a vote before any node is told of it.
    let vote = (!replica.peers().doubt().is_raised()).then(|| running.voted_for());
    let question = GetReadPoint { from: running.id, vote };
    let CommitPoint { committed, now, basis } = client.call(&question, IfLost::Retry).await?;
    if replica.applied().next_index() <= committed.index {
        running.note_committed(committed);
    }
    let lease = if basis == Basis::Lease { Lease::OfLeader } else { Lease::Unused };
    Ok((ReadIndex { next: committed.index + 1, now }, lease))
}

/// Waits until this replica has all that the leader had committed when it was asked.
async fn catch_up(
    client: Arc<LeaderClient>,
    replica: Arc<Replica>,
    election: Arc<Election>,
) -> Result<(ReadPoint, Lease), Refusal> {
    let reply = ask_leader(&client, &replica).await;
    let (ReadIndex { next, now }, lease) =
        reply.map_err(|error| error.refusal_or(Refusal::NoQuorum))?;
    let is_stuck = replica.is_stuck() || election.assurance().is_none();
    let limit = if is_stuck { Duration::ZERO } else { CATCH_UP_TIMEOUT };
    let reached = timeout(limit, replica.applied().reaches(next)).await;
    Ok((reached.map_or(ReadPoint::AtLeader, |()| ReadPoint::Here(now)), lease))
}

/// Answers reads from the data of one replica.
pub struct Reader {
    replica: Arc<Replica>,
    leader: Arc<Leader>,
    client: Arc<LeaderClient>,
    /// One request to the leader releases every read that waits at a follower.
    catch_ups: SharedRounds<(ReadPoint, Lease)>,
}

impl Reader {
    pub(crate) fn new(
        leader: &Arc<Leader>,
        client: &Arc<LeaderClient>,
        election: &Arc<Election>,
    ) -> Self {
        let (replica, client) = (Arc::clone(leader.replica()), Arc::clone(client));
        let (catch_ups, rounds) = SharedRounds::new({
            let (client, replica, election) =
                (Arc::clone(&client), Arc::clone(&replica), Arc::clone(election));
            move || catch_up(Arc::clone(&client), Arc::clone(&replica), Arc::clone(&election))
        });
        replica.spawn(rounds);
        Self { replica, leader: Arc::clone(leader), client, catch_ups }
    }

    /// Waits until a read is linearizable, no matter which node leads. Returns where it may run.
    ///
    /// # Errors
    /// When there is no leader that reaches a majority.
    pub fn barrier<'a>(&'a self) -> BoxFuture<'a, Result<ReadPoint, Refusal>> {
        Box::pin(async { Ok(self.confirm().await?.0) })
    }

    fn confirm<'a>(&'a self) -> BoxFuture<'a, Result<(ReadPoint, Lease), Refusal>> {
        Box::pin(async move {
            self.replica.running().ok_or(Refusal::NoQuorum)?;
            if let Some(refusal) = self.replica.held() {
                return Err(refusal);
            }
            let since = Instant::now();
            loop {
                let found = if self.replica.leads() {
                    self.replica
                        .ask_majority(since)
                        .await
                        .map(|now| (ReadPoint::Here(now), Lease::Unused))
                } else {
                    self.catch_ups.join().await
                };
                match found {
                    Err(Refusal::NotLeader) if !self.replica.wait_left(since).is_zero() => {
                        sleep(RETRY).await
                    }
                    Err(Refusal::NotLeader) => return Err(Refusal::NoQuorum),
                    found => return found,
                }
            }
        })
    }

    /// Runs the reads that another node has sent to the leader.
    pub(crate) async fn serve(&self, Query { slots, items }: Query) -> Result<Executed, Refusal> {
        let now = self.replica.read_barrier().await?;
        match self.query_here(slots, Access::Read.into(), &items, now, Lease::Unused).await? {
            Answered { needs_leader: true, .. } => Err(Refusal::NotLeader),
            Answered { outcomes, .. } => Ok(Executed { next: 0, outcomes }),
        }
    }

    /// Runs reads in one group.
    pub(crate) async fn query(
        &self,
        slots: SlotRange,
        demand: Demand,
        items: &Items,
    ) -> Result<Vec<Outcome>, Refusal> {
        Ok(self.read_at(self.locate(demand).await?, slots, demand, items).await?.0)
    }

    /// Waits until reads that have arrived by now may run.
    pub(crate) async fn locate(&self, demand: Demand) -> Result<Clearance, Refusal> {
        let (replica, Demand { access, written, .. }) = (&*self.replica, demand);
        let is_stale = access == Access::StaleRead && replica.may_read_stale();
        if demand.follows_unknown && !is_stale {
            Box::pin(self.client.wait_for_revocations()).await?;
        }
        let at_leader = (ReadPoint::AtLeader, Lease::Unused);
        let (point, lease) = match access {
            _ if replica.running().is_none() => at_leader,
            Access::LeaderRead if !replica.leads() => at_leader,
            _ if is_stale => {
                let own =
                    tokio::time::timeout(OWN_WRITES_TIMEOUT, replica.applied().reaches(written));
                Box::pin(own).await.map_or(at_leader, |()| {
                    (ReadPoint::Here(replica.applied().settled_time()), Lease::Unused)
                })
            }
            _ if replica.leads() => match replica.read_by_lease().await {
                Some(now) => (ReadPoint::Here(now), Lease::Own),
                None => self.confirm().await?,
            },
            _ => tokio::select! {
                biased;
                point = self.confirm() => point?,
                () = stalled(replica) => at_leader,
            },
        };
        tracing::debug!(target: REQUEST_TARGET, ?point, "may read");
        Ok(Clearance { point, lease, access: if is_stale { access } else { Access::Read } })
    }

    /// Runs reads where [`Self::locate`] has allowed it. Also returns where the last one has run.
    pub(crate) async fn read_at(
        &self,
        Clearance { point, lease, access }: Clearance,
        slots: SlotRange,
        demand: Demand,
        items: &Items,
    ) -> Result<(Vec<Outcome>, ReadPoint), Refusal> {
        let mut outcomes = Vec::new();
        if let ReadPoint::Here(now) = point {
            let here = self
                .query_here(slots, Demand { access, ..demand }, items.bytes(), now, lease)
                .await?;
            if !here.needs_leader {
                return Ok((here.outcomes, point));
            }
            outcomes = here.outcomes;
        }
        let rest = items.after(outcomes.len());

        outcomes.extend(Box::pin(self.client.read_at_leader(slots, &rest)).await?);
        Ok((outcomes, ReadPoint::AtLeader))
    }

    /// Runs reads on a replica that has passed a read barrier and is believed to own `slots`.
    async fn query_here(
        &self,
        slots: SlotRange,
        Demand { access, replies_len_max, .. }: Demand,
        items: &[u8],
        now: UnixMillis,
        lease: Lease,
    ) -> Result<Answered, Refusal> {
        let replica = &*self.replica;
        let (is_stale, mut needs_leader, mut due_at) = (access == Access::StaleRead, false, None);
        let (whole, mut marked, mut checks_token) =
            (replica.applied().disturbances.mark(), 0, false);
        let (mut decoder, mut outcomes) = (Decoder::over(items), Vec::new());
        let mut work = LongWork::new(replica.env().monotonic_us());
        let (mut replies_len, keyspace) = (0, replica.engine().keyspace());
        let (colocation, term) = (keyspace.colocation(), replica.term());
        // A node that was elected after its barrier may lack the last records of its predecessor.
        let has_all = replica.applied().last_leader().is_some_and(|leader| leader.term == term);
        while replies_len < replies_len_max
            && let Ok(Some(job)) = Job::next(&mut decoder, replica.engine().table(), &colocation)
        {
            work.go_on(replica.env().monotonic_us());
            let engine = replica.engine();
            park_while(|| keyspace.stalls().are_many() && would_wait(engine, &job)).await;
            let disturbances = &replica.applied().disturbances;
            // Taken before the locks are looked at, so that no lock falls between the two.
            let mark = disturbances.mark_of(&job.needs);
            // A later read of a pipeline must not see older data than one that is tried again.
            let is_held_up = mark.is_none()
                || replies_len > REPLIES_LEN_MAX && !replica.is_partial()
                || matches!(outcomes.last(), Some(Outcome::Bounced(_)))
                || is_locked_out(&job, &replica.applied().ledger());
            let now = now.max(if is_stale {
                replica.applied().settled_time()
            } else {
                replica.applied().now()
            });
            // Taken before the read, so that it sees all records up to the floor.
            let (is_final, mut lookups) = (now <= replica.applied().floor(), Lookups::default());
            let outcome = match job.form {
                _ if is_held_up => Outcome::Bounced(Bounce::Locked),
                Form::Question(action) => {
                    let was_due = names_due_key(engine, &job, now);
                    let answer = question(replica, action, &job, now);
                    lookups.overdue = was_due || names_due_key(engine, &job, now);
                    answer.map_or_else(Outcome::from, Outcome::from)
                }
                _ if job.is_read() => {
                    let outcome;
                    (outcome, lookups) = replica.env().read(engine, &decoder, now);
                    if let Outcome::Reply { reply, .. } = &outcome {
                        replies_len += reply.weight();
                    }
                    outcome
                }
                _ => NO_READ.into(),
            };
            // Invariant: only the leader acts on time. It may have renewed what is due here.
            let is_early = lookups.overdue && !is_final;
            if !is_stale && (is_early || lookups.unreplicated) {
                if !(has_all && replica.leads_in(term)) {
                    needs_leader = true;
                    break;
                }
                due_at = due_at.max(is_early.then_some(now));
            }
            // Invariant: the check of a token relies on no clock. The leader asks a majority for a read that it is sent.
            checks_token |= lookups.checks_token;
            if checks_token && lease == Lease::OfLeader {
                needs_leader = true;
                break;
            }
            marked = marked.max(match &job.calls[..] {
                [call] if job.is_read() => {
                    replica.engine().last_seen(call.row, &call.args, call.db)
                }
                _ => u64::MAX,
            });
            let has_slots = replica.slots() == slots
                || !job.needs.all && replica.applied().ledger().has_grown_from(slots);
            outcomes.push(match outcome {
                _ if !has_slots => Outcome::Bounced(Bounce::Moved),
                _ if !job.needs.are_within(slots) || keyspace.colocation() != colocation => {
                    Outcome::Bounced(Bounce::Moved)
                }
                _ if disturbances.mark_of(&job.needs) != mark => Outcome::Bounced(Bounce::Locked),
                outcome => outcome,
            });
        }
        // The lease must have outlasted the reads.
        let confirmed = match lease == Lease::Own && (checks_token || !replica.has_lease()) {
            true => Box::pin(replica.read_barrier()).await.and_then(|_| {
                (has_all && replica.leads_in(term)).then_some(()).ok_or(Refusal::ReadAgain)
            }),
            false => Ok(()),
        };
        let timed = match due_at {
            Some(now) if confirmed.is_ok() => {
                Box::pin(expiry::commit_time(&self.leader, now)).await
            }
            _ => confirmed,
        };
        match replica.settle_reads(whole, marked).await.and(timed) {
            Err(Refusal::ReadAgain | Refusal::NotLeader) => {
                // The reads that need the leader must not overtake those that run again.
                let rest = || 1 + std::iter::from_fn(|| decoder.next().ok()?).count();
                let count = outcomes.len() + needs_leader.then(rest).unwrap_or(0);
                Ok(Answered {
                    outcomes: vec![Outcome::Bounced(Bounce::Locked); count],
                    needs_leader: false,
                })
            }
            settled => settled.map(|()| Answered { outcomes, needs_leader }),
        }
    }
}

const NO_READ: CommandError = CommandError::known("ERR only reads run without the log");

pub(crate) fn watches_of(db: DbIndex, keys: Args<'_>) -> Vec<Watch> {
    keys.iter().map(|key| Watch { db, key: key.to_vec(), version: 0 }).collect()
}

/// The answer to an action, or the error for a client.
pub(crate) fn answer_of(end: Result<Outcome, Refusal>) -> Result<Answer, CommandError> {
    match end? {
        Outcome::Reply { reply: Reply::Error(error), .. } => Err(*error),
        outcome => Answer::of(&outcome).ok_or_else(|| Refusal::NoQuorum.into()),
    }
}

fn question(
    replica: &Replica,
    action: &[u8],
    job: &Job<'_>,
    now: UnixMillis,
) -> Result<Answer, CommandError> {
    let engine = replica.engine();
    match (Action::decoded(action), &job.calls[..], job.watches.first()) {
        (Ok(Action::Versions), _, Some(first)) => {
            let keys: Vec<&[u8]> = job.watches.iter().map(|watch| &watch.key[..]).collect();
            let watches = engine.watch(&keys, Context::in_db(first.db, now), &Alone)?;
            Ok(Answer::Numbers { numbers: watches.iter().map(|watch| watch.version).collect() })
        }
        (Ok(Action::Copy { len_max, .. }), _, Some(Watch { db, key, .. })) => {
            let len_max = len_max as usize;
            let copy =
                run_copy(len_max, || engine.copy_key(key, len_max, Context::in_db(*db, now)))?;
            Ok(copy.map_or(Answer::Done, |(loan, version)| Answer::Copied {
                loan,
                version,
                at: now,
            }))
        }
        (Ok(Action::Arguments), [Call { db, row, args }], _) => {
            let changed = engine.arguments_of_wait(row, args, Context::in_db(*db, now));
            let args = changed.unwrap_or_else(|| args.iter().map(|arg| arg.to_vec()).collect());
            Ok(Answer::Arguments { args: args.into_iter().map(Bytes::from).collect() })
        }
        _ => Err(NO_READ),
    }
}

fn is_locked_out(job: &Job<'_>, ledger: &Ledger) -> bool {
    let own = || {
        let Form::Question(action) = job.form else { return None };
        let Ok(Action::Copy { reservation, .. }) = Action::decoded(action) else { return None };
        ledger.prepared.get(&reservation?)
    };
    ledger.holds_up(&job.needs)
        && !own()
            .is_some_and(|own| job.needs.slots.iter().all(|slot| own.locks.slots.contains(slot)))
}

/// The read that asks for the version of a key.
pub(crate) fn ask_for_version(watch: &Watch, items: &mut Items) {
    items.across(Touch::No, &Action::Versions.encoded(), &[], std::slice::from_ref(watch));
}

/// Gives each watch the answer to [`ask_for_version`].
pub(crate) fn with_versions(
    mut watches: Vec<Watch>,
    answers: Vec<Result<Outcome, Refusal>>,
) -> Result<Vec<Watch>, CommandError> {
    for (watch, answer) in watches.iter_mut().zip(answers) {
        match answer_of(answer)? {
            Answer::Numbers { numbers } if numbers.len() == 1 => watch.version = numbers[0],
            _ => return Err(Refusal::NoQuorum.into()),
        }
    }
    Ok(watches)
}
