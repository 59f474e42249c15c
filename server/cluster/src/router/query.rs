//! Reads, which need no entry in the log.
//!
//! A read runs on this node's replica if it has one, and otherwise on the leader. It is bounced if
//! a transaction has locked one of its slots, because that transaction may be committed already.
//! It is also bounced if one of them is locked while it runs, because it may then see a part of the
//! transaction.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use holdfast_engine::command::{Args, Flags};
use holdfast_engine::context::{Context, Touch};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::Spread;
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::{LockMode, Lookups, Plan};
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::{DbIndex, UnixMillis};
use holdfast_engine::transaction::{Replies, Watch};
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::threads::{LongWork, park_while, run_copy};

use super::job::{Call, Form, Job};
use super::merge;
use super::plan;
use super::plan::Part;
use super::session::{Access, Demand, Position};
use crate::entry::action::{Action, Answer};
use crate::entry::batch::{Decoder, Items};
use crate::entry::codec::Wire;
use crate::entry::outcome::{Bounce, Outcome, Refusal};
use crate::groups::map::Route;
use crate::groups::message::Message;
use crate::groups::table::Cluster;
use crate::leader::expiry;
use crate::remote::{ReadPoint, Response};
use crate::replica::node::RaftNode;
use crate::state::ledger::Ledger;

/// A read that may be stale waits at most this long for the writes of its own client.
const OWN_WRITES_TIMEOUT: Duration = Duration::from_secs(1);

/// A follower's read goes to the leader after this time if a large value holds up the log here.
const STALL_TIMEOUT: Duration = Duration::from_millis(20);

/// The first reads of a batch, which this replica has answered.
struct Answered {
    outcomes: Vec<Outcome>,
    /// Whether only the leader can answer the next one.
    needs_leader: bool,
}

/// Ends once a thread of this replica is stalled, which may be the one that applies the log.
async fn stalled(raft: &RaftNode) {
    loop {
        tokio::time::sleep(STALL_TIMEOUT).await;
        if raft.surroundings.engine().keyspace().stalls().any() {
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

impl Cluster {
    /// Runs reads in one group.
    pub(super) async fn query(
        &self,
        (raft, slots): (&RaftNode, SlotRange),
        demand: Demand,
        items: &Items,
    ) -> Result<Vec<Outcome>, Refusal> {
        let Demand { access, written, .. } = demand;
        let is_stale = access == Access::StaleRead && raft.may_read_stale();
        let point = match access {
            _ if raft.running().is_none() => ReadPoint::AtLeader,
            Access::LeaderRead if !raft.leads() => ReadPoint::AtLeader,
            _ if is_stale => {
                let own = tokio::time::timeout(OWN_WRITES_TIMEOUT, raft.applied().reaches(written));
                Box::pin(own).await.map_or(ReadPoint::AtLeader, |()| {
                    ReadPoint::Here(raft.applied().settled_time())
                })
            }
            _ if raft.leads() => raft.read().await?,
            _ => tokio::select! {
                biased;
                point = raft.read() => point?,
                () = stalled(raft) => ReadPoint::AtLeader,
            },
        };
        let mut outcomes = Vec::new();
        if let ReadPoint::Here(now) = point {
            let access = if is_stale { access } else { Access::Read };
            let here = self
                .query_here((raft, slots), Demand { access, ..demand }, items.bytes(), now)
                .await?;
            if !here.needs_leader {
                return Ok(here.outcomes);
            }
            outcomes = here.outcomes;
        }
        let rest = items.after(outcomes.len());
        let request =
            Message::Query { slots, items: Bytes::copy_from_slice(rest.bytes()) }.request();
        outcomes.extend(Box::pin(raft.read_at_leader(&request, rest.count())).await?);
        Ok(outcomes)
    }

    /// Runs the reads that another node has sent to the leader of the group with these slots.
    pub fn serve_reads<'a>(
        &'a self,
        raft: &'a RaftNode,
        slots: SlotRange,
        items: &'a [u8],
    ) -> BoxFuture<'a, Response> {
        Box::pin(async move {
            let read = async {
                self.query_here(
                    (raft, slots),
                    Access::Read.into(),
                    items,
                    raft.read_barrier().await?,
                )
                .await
            };
            match read.await {
                Ok(Answered { needs_leader: true, .. }) => Response::Refused(Refusal::NotLeader),
                Ok(Answered { outcomes, .. }) => Response::Done(0, outcomes),
                Err(refusal) => Response::Refused(refusal),
            }
        })
    }

    /// Runs the reads of one part of a command.
    async fn query_part(&self, part: &Part<'_>, items: Items) -> Result<Vec<Outcome>, Refusal> {
        let needs_leader = part.calls.iter().any(|call| call.row.flags.has(Flags::LEADER));
        let access = if needs_leader { Access::LeaderRead } else { Access::Read };
        self.query((&part.route.raft, part.route.view.slots), access.into(), &items).await
    }

    /// Runs reads on a replica that has passed a read barrier and is believed to own `slots`.
    async fn query_here(
        &self,
        (raft, slots): (&RaftNode, SlotRange),
        Demand { access, replies_len_max, .. }: Demand,
        items: &[u8],
        now: UnixMillis,
    ) -> Result<Answered, Refusal> {
        let (is_stale, mut needs_leader, mut due_at) = (access == Access::StaleRead, false, None);
        let (whole, mut marked) = (raft.applied().disturbances.mark(), 0);
        let (mut decoder, mut outcomes) = (Decoder::over(items), Vec::new());
        let mut work = LongWork::new(raft.surroundings.monotonic_us());
        let (mut replies_len, keyspace) = (0, raft.surroundings.engine().keyspace());
        let (colocation, term) = (keyspace.colocation(), raft.term());
        // A node that was elected after its barrier may lack the last records of its predecessor.
        let has_all = raft.applied().last_leader().is_some_and(|leader| leader.term == term);
        while replies_len < replies_len_max
            && let Ok(Some(job)) =
                Job::next(&mut decoder, raft.surroundings.engine().table(), &colocation)
        {
            work.go_on(raft.surroundings.monotonic_us());
            let engine = raft.surroundings.engine();
            park_while(|| keyspace.stalls().are_many() && would_wait(engine, &job)).await;
            let disturbances = &raft.applied().disturbances;
            // Taken before the locks are looked at, so that no lock falls between the two.
            let mark = disturbances.mark_of(&job.needs);
            // A later read of a pipeline must not see older data than one that is tried again.
            let is_held_up = mark.is_none()
                || matches!(outcomes.last(), Some(Outcome::Bounced(_)))
                || is_locked_out(&job, &raft.applied().ledger());
            let now = now.max(if is_stale {
                raft.applied().settled_time()
            } else {
                raft.applied().now()
            });
            // Taken before the read, so that it sees all records up to the floor.
            let (is_final, mut lookups) = (now <= raft.applied().floor(), Lookups::default());
            let outcome = match job.form {
                _ if is_held_up => Outcome::Bounced(Bounce::Locked),
                Form::Question(action) => {
                    let was_due = names_due_key(engine, &job, now);
                    let answer = question(raft, action, &job, now);
                    lookups.overdue = was_due || names_due_key(engine, &job, now);
                    answer.map_or_else(Outcome::from, Outcome::from)
                }
                _ if job.is_read() => {
                    let outcome;
                    (outcome, lookups) = self.machine.read(raft, &decoder, now);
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
                if !(has_all && raft.leads_in(term)) {
                    needs_leader = true;
                    break;
                }
                due_at = due_at.max(is_early.then_some(now));
            }
            marked = marked.max(match &job.calls[..] {
                [call] if job.is_read() => {
                    raft.surroundings.engine().last_seen(call.row, &call.args, call.db)
                }
                _ => u64::MAX,
            });
            let has_slots = raft.slots() == slots
                || !job.needs.all && raft.applied().ledger().has_grown_from(slots);
            outcomes.push(match outcome {
                _ if !has_slots => Outcome::Bounced(Bounce::Moved),
                _ if !job.needs.are_within(slots) || keyspace.colocation() != colocation => {
                    Outcome::Bounced(Bounce::Moved)
                }
                _ if disturbances.mark_of(&job.needs) != mark => Outcome::Bounced(Bounce::Locked),
                outcome => outcome,
            });
        }
        let timed = match due_at {
            Some(now) => Box::pin(expiry::commit_time(raft, now)).await,
            None => Ok(()),
        };
        match raft.settle_reads(whole, marked).await.and(timed) {
            Err(Refusal::NotLeader) => {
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

    /// Runs a read of several groups that may be stale, if one of them is down. It may see half of a transaction.
    pub(super) async fn read_stale(&self, job: &Job<'_>, position: &Position) -> Option<Outcome> {
        let (map, keyspace) = (self.map(), self.home.surroundings.engine().keyspace());
        let is_divisible =
            matches!(job.calls.first()?.row.spread, Spread::EachKey(_) | Spread::Everywhere(_));
        let parts = (is_divisible && map.is_complete())
            .then(|| plan::parts(job, &map, keyspace.databases()))?
            .ok()?;
        parts.iter().find(|part| !self.is_up(part.route))?;
        let mut all = Vec::new();
        for Part { route: Route { view, raft }, calls, .. } in &parts {
            let items = job.encode(|items| items.command(calls[0].db, job.touch, &calls[0].args));
            let read = self
                .query(
                    (raft, view.slots),
                    Demand { written: position.of(view.id), ..Access::StaleRead.into() },
                    &items,
                )
                .await;
            let Outcome::Reply { reply, hits, misses, .. } = read.ok()?.pop()? else { return None };
            all.push(Replies { replies: vec![reply], hits, misses });
        }
        Some(merge::outcome(job, &parts, all, keyspace))
    }

    /// Runs a read whose parts are independent, without locks. `None` if it must be tried again.
    ///
    /// The versions of its keys are read in all groups before any value, and again after the values.
    /// If none has changed, all keys had these values at the moment between the two rounds.
    pub(crate) async fn read_across(
        &self,
        job: &Job<'_>,
        parts: &[Part<'_>],
    ) -> Result<Option<Outcome>, Refusal> {
        let versions = |items: &mut Items, call: &Call<'_>| {
            items.across(
                Touch::No,
                &Action::Versions.encoded(),
                &[],
                &watches_of(call.db, &call.args[1..]),
            );
        };
        let mut before = vec![Vec::new(); parts.len()];
        if !job.needs.all {
            before = try_join_all(parts.iter().map(|part| {
                let mut items = Items::default();
                versions(&mut items, &part.calls[0]);
                self.query_part(part, items)
            }))
            .await?;
        }
        let after = try_join_all(parts.iter().map(|part| {
            let (mut items, call) = (Items::default(), &part.calls[0]);
            items.bind(job.rules.map(<[u8]>::to_vec));
            items.command(call.db, job.touch, &call.args);
            if !job.needs.all {
                versions(&mut items, call);
            }
            self.query_part(part, items)
        }));
        let mut replies = Vec::new();
        for (before, after) in before.into_iter().zip(after.await?) {
            let mut after = after.into_iter();
            let Some(Outcome::Reply { reply, hits, misses, .. }) = after.next() else {
                return Ok(None);
            };
            if before.iter().any(|versions| Answer::of(versions).is_none()) || !after.eq(before) {
                return Ok(None);
            }
            replies.push(Replies { replies: vec![reply], hits, misses });
        }
        Ok(Some(merge::outcome(job, parts, replies, self.home.surroundings.engine().keyspace())))
    }
}

const NO_READ: CommandError = CommandError::known("ERR only reads run without the log");

pub(super) fn watches_of(db: DbIndex, keys: Args<'_>) -> Vec<Watch> {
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
    raft: &RaftNode,
    action: &[u8],
    job: &Job<'_>,
    now: UnixMillis,
) -> Result<Answer, CommandError> {
    let engine = raft.surroundings.engine();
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
