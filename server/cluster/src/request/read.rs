//! Reads, which need no entry in the log.
//!
//! A read runs on this node's replica if it has one, and otherwise on the leader. It is tried again if
//! a transaction has locked one of its slots, because that transaction may be committed already.
//! It is also tried again if one of them is locked while it runs, because it may then see a part of the
//! transaction.

mod decoded;
pub(crate) mod index;
mod slots;
mod watch;

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use holdfast_engine::context::{Context, Touch};
use holdfast_engine::engine::Engine;
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::{ANY_RECORD, Lookups};
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::ClockMillis;
use holdfast_engine::transaction::{Step, Watch};
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::threads::{LongWork, park_while, run_copy};
use holdfast_raft::types::NodeId;
use tokio::time::{Instant, timeout};

use self::decoded::Read;
use self::index::{Barrier, Lease, ReadIndexSource, ReadLocation, ReadState};
use self::slots::SlotCheck;
use super::client::LeaderClient;
use super::session::{Access, Demand};
use crate::election::Election;
use crate::entry::action::{Action, Answer};
use crate::entry::batch::{DecodedBatch, Decoder, Items, Proposal};
use crate::entry::codec::Wire;
use crate::entry::outcome::{Outcome, REPLIES_LEN_MAX, Refusal, RetryReason};
use crate::leader::{LeaderHandle, expiry, slow};
use crate::protocol::requests::{Executed, Query};
use crate::replica::Replica;
use crate::replica::rounds::SharedRounds;
use crate::state::disturbances::DataVersion;

/// A read that may be stale waits at most this long for the writes of its own client.
const OWN_WRITES_TIMEOUT: Duration = Duration::from_secs(1);

/// The first reads of a batch, which this replica has run. They count only once they are settled.
pub(crate) struct LocalReads {
    outcomes: Vec<Outcome>,
    /// Whether only the leader can answer the next read.
    needs_leader: bool,
    /// Whether a majority must confirm this leader, whose lease does not suffice.
    needs_majority: bool,
    /// The term of this node, if it had all records of earlier ones.
    term: Option<u64>,
    /// The time at which a read has treated something as expired. It must be committed before the reply leaves.
    due_at: Option<ClockMillis>,
    /// Shows whether the data was replaced during the reads, see [`Replica::settle_reads`].
    mark: Option<DataVersion>,
    /// The last record that the reads may have seen, which must be committed before they are answered.
    last_seen: u64,
}

fn names_due_key(engine: &Engine, read: Read<'_, '_>, now: ClockMillis) -> bool {
    let mut is_due = read.watches().iter().any(|watch| engine.is_due(watch.db, &watch.key, now));
    for Step { db, row, args } in read.steps(engine.table()) {
        row.each_named_key(args, |key| is_due |= engine.is_due(db, key, now));
    }
    is_due
}

/// Answers reads from the data of one replica.
pub struct Reader {
    replica: Arc<Replica>,
    leader: Arc<LeaderHandle>,
    client: Arc<LeaderClient>,
    source: Arc<ReadIndexSource>,
    /// One round trip releases every read that waits.
    rounds: SharedRounds<ReadState>,
}

impl Reader {
    pub(crate) fn new(
        leader: &Arc<LeaderHandle>,
        client: &Arc<LeaderClient>,
        election: &Arc<Election>,
    ) -> Self {
        let (replica, client) = (Arc::clone(leader.replica()), Arc::clone(client));
        let source = Arc::new(ReadIndexSource {
            replica: Arc::clone(&replica),
            client: Arc::clone(&client),
            election: Arc::clone(election),
        });
        let (rounds, task) = SharedRounds::new({
            let source = Arc::clone(&source);
            move || Arc::clone(&source).round()
        });
        replica.spawn(task);
        Self { replica, leader: Arc::clone(leader), client, source, rounds }
    }

    /// Waits until a read is linearizable, no matter which node leads. Returns where it may run.
    ///
    /// # Errors
    /// When there is no leader that reaches a majority.
    pub fn barrier<'a>(&'a self) -> BoxFuture<'a, Result<ReadLocation, Refusal>> {
        Box::pin(async { Ok(self.source.confirm(Instant::now()).await?.point) })
    }

    /// Runs the reads that another node has sent to the leader.
    pub(crate) async fn serve(
        &self,
        from: NodeId,
        Query { slots, items }: Query,
    ) -> Result<Executed, Refusal> {
        let now = self.replica.read_barrier().await?;
        self.wait_for_shards(&items).await;
        self.watch_for_member(&items, now);
        let here = self.run(ReadLocation::Here(now).into(), slots, Access::Read.into(), &items, 1);
        slow::report(self.replica.env(), from, &items, &here.outcomes);
        match self.settle(here, &items).await? {
            LocalReads { needs_leader: true, .. } => Err(Refusal::NotLeader),
            LocalReads { outcomes, .. } => Ok(Executed { next: 0, outcomes }),
        }
    }

    /// Runs reads in one group.
    pub(crate) async fn query(
        &self,
        slots: SlotRange,
        demand: Demand,
        items: &Items,
    ) -> Result<Vec<Outcome>, Refusal> {
        let read_state = self.locate(demand).await?;
        if read_state.point != ReadLocation::AtLeader {
            self.wait_for_shards(items.bytes()).await;
        }
        let here = self.run(read_state, slots, demand, items.bytes(), items.count());
        Ok(self.finish(here, slots, items).await?.0)
    }

    /// Lets linearizable reads that have arrived by now wait for their read point.
    pub(crate) fn enqueue(&self) -> Barrier {
        match self.source.by_lease().now_or_never().flatten() {
            Some(read_state) => Barrier::Passed(Ok(read_state)),
            None => Barrier::Waiting(self.rounds.join()),
        }
    }

    /// Waits until reads of any kind that have arrived by now may run.
    async fn locate(
        &self,
        Demand { access, written, follows_unknown, .. }: Demand,
    ) -> Result<ReadState, Refusal> {
        let replica = &*self.replica;
        let is_stale = access == Access::StaleRead && replica.may_read_stale();
        if follows_unknown && !is_stale {
            Box::pin(self.client.wait_for_revocations()).await?;
        }
        if replica.running().is_none() || access == Access::LeaderRead && !replica.leads() {
            return Ok(ReadLocation::AtLeader.into());
        }
        if is_stale {
            let own =
                Box::pin(timeout(OWN_WRITES_TIMEOUT, replica.applied().reaches(written))).await;
            let point = own.map_or(ReadLocation::AtLeader, |()| {
                ReadLocation::Here(replica.applied().settled_time())
            });
            return Ok(ReadState { is_stale, ..point.into() });
        }
        let mut barrier = self.enqueue();
        poll_fn(|context| barrier.poll_passed(context)).await
    }

    /// Whether reads must wait for their shards as a task, because many threads are stalled.
    pub(crate) fn must_park(&self, items: &[u8]) -> bool {
        let engine = self.replica.engine();
        engine.keyspace().stalls().are_many()
            && DecodedBatch::new(items, None)
                .is_ok_and(|batch| batch.items.iter().any(|item| item.would_wait(engine)))
    }

    async fn wait_for_shards(&self, items: &[u8]) {
        park_while(|| self.must_park(items)).await;
    }

    /// The outcomes of reads that need not wait for anything. Otherwise [`Self::finish`] must follow.
    pub(crate) fn try_finish(&self, here: LocalReads) -> Result<Vec<Outcome>, LocalReads> {
        let is_settled = !here.needs_leader
            && !here.needs_majority
            && here.due_at.is_none()
            && self.replica.settle_reads(here.mark, here.last_seen).now_or_never() == Some(Ok(()));
        if is_settled { Ok(here.outcomes) } else { Err(here) }
    }

    /// Settles the reads that have run here, and has the leader run the others. Also returns whether it was asked.
    pub(crate) async fn finish(
        &self,
        here: LocalReads,
        slots: SlotRange,
        items: &Items,
    ) -> Result<(Vec<Outcome>, bool), Refusal> {
        let LocalReads { mut outcomes, needs_leader, .. } =
            self.settle(here, items.bytes()).await?;
        if needs_leader {
            let rest = items.after(outcomes.len());
            outcomes.extend(Box::pin(self.client.read_at_leader(slots, &rest)).await?);
        }
        Ok((outcomes, needs_leader))
    }

    /// Runs reads on a replica that is believed to own `slots`, up to the first one that needs the leader.
    /// It reserves room for `count` outcomes.
    pub(crate) fn run(
        &self,
        state: ReadState,
        slots: SlotRange,
        demand: Demand,
        items: &[u8],
        count: usize,
    ) -> LocalReads {
        run_copy(items.len(), || self.run_each(state, slots, demand, items, count))
    }

    fn run_each(
        &self,
        ReadState { point, lease, is_stale }: ReadState,
        slots: SlotRange,
        demand: Demand,
        items: &[u8],
        count: usize,
    ) -> LocalReads {
        let replica = &*self.replica;
        let (applied, engine) = (replica.applied(), replica.engine());
        let mark = applied.disturbances.mark();
        // A node that was elected after its barrier may lack the last records of its predecessor.
        let term =
            applied.last_leader().map(|leader| leader.term).filter(|term| *term == replica.term());
        let mut here = LocalReads {
            outcomes: Vec::with_capacity(count),
            needs_leader: false,
            needs_majority: false,
            term,
            due_at: None,
            mark,
            last_seen: 0,
        };
        let ReadLocation::Here(now) = point else {
            return LocalReads { needs_leader: true, ..here };
        };
        let env = replica.env();
        let mut slot_check = SlotCheck::new(replica, slots);
        let mut decoder = Decoder::over(items);
        // Each read begins when the one before it ends, so the clock is read only once for each.
        let mut began_us = env.stopwatch_us();
        let mut work = LongWork::new(began_us);
        let mut replies_len = 0;
        let mut checks_token = false;
        while replies_len < demand.replies_len_max
            && let Ok(Some(proposal)) = decoder.next()
        {
            let read = Read { proposal: &proposal, decoder: &decoder };
            let command = read.command(engine.table());
            // A later read of a pipeline must not see older data than one that is tried again.
            let is_held_up = !slot_check.admit(read)
                || replies_len > REPLIES_LEN_MAX && replica.group_rules().limits_replies_len
                || matches!(here.outcomes.last(), Some(Outcome::NotExecuted(_)));
            let now = now.max(if is_stale { applied.settled_time() } else { applied.now() });
            // Taken before the read, so that it sees all records up to the floor.
            let is_final = now <= applied.floor();
            let (mut outcome, lookups) = match (&proposal, command) {
                _ if is_held_up => (Outcome::NotExecuted(RetryReason::Locked), Lookups::default()),
                (Proposal::Across { action, .. }, _) => {
                    let was_due = names_due_key(engine, read, now);
                    let answer = question(engine, action, read, now)
                        .map_or_else(Outcome::from, Outcome::from);
                    let overdue = was_due || names_due_key(engine, read, now);
                    (answer, Lookups { overdue, ..Lookups::default() })
                }
                (_, Some(row)) => env.read(engine, row, &decoder, now),
                _ => (NO_READ.into(), Lookups::default()),
            };
            let ended_us = env.stopwatch_us();
            if let (Some(_), Outcome::Reply { reply, took_us, .. }) = (command, &mut outcome) {
                replies_len += reply.weight();
                *took_us = ended_us.saturating_sub(began_us);
            }
            // Invariant: only the leader acts on time. It may have renewed what is due here.
            let is_early = lookups.overdue && !is_final;
            if !is_stale && (is_early || lookups.unreplicated) {
                if !self.leads_in(term) {
                    here.needs_leader = true;
                    break;
                }
                here.due_at = here.due_at.max(is_early.then_some(now));
            }
            // Invariant: the check of a token relies on no clock. The leader asks a majority for a read that it is sent.
            checks_token |= lookups.checks_token;
            if checks_token && lease == Lease::OfLeader {
                here.needs_leader = true;
                break;
            }
            let seen = command.map_or(ANY_RECORD, |_| lookups.last_record);
            here.last_seen = here.last_seen.max(seen);
            if let Some(reason) = slot_check.retry_reason() {
                outcome = Outcome::NotExecuted(reason);
            }
            here.outcomes.push(outcome);
            began_us = ended_us;
            if work.is_due(ended_us) && !decoder.rest().is_empty() {
                work.go_on(ended_us);
                // The next read must not look slow for that pause.
                began_us = env.stopwatch_us();
            }
        }
        // The lease must have outlasted the reads.
        here.needs_majority = lease == Lease::Own && (checks_token || !replica.has_lease());
        here
    }

    fn leads_in(&self, term: Option<u64>) -> bool {
        term.is_some_and(|term| self.replica.leads_in(term))
    }

    /// Waits until the reads that have run may be answered. If they must run again, they count as not executed.
    async fn settle(&self, here: LocalReads, items: &[u8]) -> Result<LocalReads, Refusal> {
        if here.outcomes.is_empty() {
            return Ok(here);
        }
        let lacks_time = here.due_at > Some(self.replica.applied().now());
        if lacks_time || self.replica.is_uncommitted(here.last_seen) {
            self.replica.applied().count_unchanged_waits(here.outcomes.len());
        }
        let confirmed = match here.needs_majority {
            true => Box::pin(self.replica.read_barrier())
                .await
                .and_then(|_| self.leads_in(here.term).then_some(()).ok_or(Refusal::ReadAgain)),
            false => Ok(()),
        };
        let timed = match here.due_at {
            Some(now) if confirmed.is_ok() => {
                Box::pin(expiry::commit_time(&self.leader, now)).await
            }
            _ => confirmed,
        };
        match self.replica.settle_reads(here.mark, here.last_seen).await.and(timed) {
            Err(Refusal::ReadAgain | Refusal::NotLeader) => {
                // The reads that need the leader must not overtake those that run again.
                let all = DecodedBatch::new(items, None).ok().filter(|_| here.needs_leader);
                let count = all.map_or(here.outcomes.len(), |all| all.items.len());
                let outcomes = vec![Outcome::NotExecuted(RetryReason::Locked); count];
                Ok(LocalReads { outcomes, needs_leader: false, ..here })
            }
            settled => settled.map(|()| here),
        }
    }
}

const NO_READ: CommandError = CommandError::known("ERR only reads run without the log");

/// The answer to an action, or the error for a client.
pub(crate) fn answer_of(answer: Result<Outcome, Refusal>) -> Result<Answer, CommandError> {
    match answer? {
        Outcome::Reply { reply: Reply::Error(error), .. } => Err(*error),
        outcome => Answer::of(&outcome).ok_or_else(|| Refusal::NoQuorum.into()),
    }
}

fn question(
    engine: &Engine,
    action: &[u8],
    read: Read<'_, '_>,
    now: ClockMillis,
) -> Result<Answer, CommandError> {
    match (Action::decoded(action), read.steps(engine.table()).next(), read.watches().first()) {
        (Ok(Action::Versions), _, Some(first)) => {
            let keys: Vec<&[u8]> = read.watches().iter().map(|watch| &watch.key[..]).collect();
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
        (Ok(Action::Arguments), Some(Step { db, row, args }), _) => {
            let changed = engine.arguments_of_wait(row, args, Context::in_db(db, now));
            let args = changed.unwrap_or_else(|| args.iter().map(|arg| arg.to_vec()).collect());
            Ok(Answer::Arguments { args: args.into_iter().map(Bytes::from).collect() })
        }
        _ => Err(NO_READ),
    }
}

/// The read that asks for the version of a key.
pub(crate) fn ask_for_version(watch: &Watch, items: &mut Items) {
    items.across(Touch::No, &Action::Versions.encoded(), &[], std::slice::from_ref(watch));
}

/// The reads that ask for the versions of these keys.
pub(super) fn ask_for_versions(watches: &[Watch]) -> Items {
    let mut items = Items::default();
    watches.iter().for_each(|watch| ask_for_version(watch, &mut items));
    items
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
