//! Linearizable reads in a cluster of several groups.
//!
//! A read runs on this node's replica if it has one, and otherwise on the leader. It is bounced if
//! a transaction has locked one of its slots, because that transaction may be committed already.
//! A read of several slots is also bounced if one of them is locked while it runs: it may then see
//! a write that follows the transaction, and not the transaction itself.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use holdfast_engine::command::{Args, Flags};
use holdfast_engine::context::{Context, Touch};
use holdfast_engine::host::Alone;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::{DbIndex, UnixMillis};
use holdfast_engine::transaction::{Replies, Watch};
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::threads::LongWork;

use super::job::{Call, Form, Job};
use super::merge;
use super::plan::Part;
use crate::entry::action::{Action, Answer};
use crate::entry::batch::{Decoder, Items};
use crate::entry::codec::Wire;
use crate::entry::outcome::{Bounce, Outcome, Refusal};
use crate::groups::map::Route;
use crate::groups::message::Message;
use crate::groups::table::Groups;
use crate::groups::table::PipelineOrder;
use crate::remote::{ReadPoint, Response};
use crate::replica::node::RaftNode;

impl Groups {
    /// WATCH: the versions of keys.
    ///
    /// # Errors
    /// When the group of a key cannot be read.
    pub fn watch<'a>(
        self: &'a Arc<Self>,
        db: DbIndex,
        keys: Args<'a>,
    ) -> BoxFuture<'a, Result<Vec<Watch>, CommandError>> {
        Box::pin(async move {
            let (mut watches, mut items) = (watches_of(db, keys), Items::default());
            for watch in watches.chunks(1) {
                items.across(Touch::No, &Action::Versions.encoded(), &[], watch);
            }
            for (watch, end) in
                watches.iter_mut().zip(self.run_in(PipelineOrder::PerGroup, items).await)
            {
                match answer_of(end)? {
                    Answer::Numbers { numbers } if numbers.len() == 1 => watch.version = numbers[0],
                    _ => return Err(Refusal::NoQuorum.into()),
                }
            }
            Ok(watches)
        })
    }

    /// The arguments with which a blocking read waits: `$` is replaced by the last id.
    ///
    /// # Errors
    /// When the group of its keys cannot be read.
    pub fn arguments_of_wait<'a>(
        self: &'a Arc<Self>,
        db: DbIndex,
        args: Args<'a>,
    ) -> BoxFuture<'a, Result<Vec<Vec<u8>>, CommandError>> {
        Box::pin(async move {
            let mut items = Items::default();
            items.across(Touch::No, &Action::Arguments.encoded(), &[(db, args)], &[]);
            match self.run(items).await.pop().map(answer_of).transpose()? {
                Some(Answer::Arguments { args }) => Ok(args.into_iter().map(Vec::from).collect()),
                _ => Err(Refusal::NoQuorum.into()),
            }
        })
    }

    /// Runs reads in one group. `calls` are those of the first read, which decide where all run.
    pub(crate) async fn query(
        &self,
        route: &Route,
        items: Items,
        calls: &[Call<'_>],
    ) -> Result<Vec<Outcome>, Refusal> {
        let (raft, slots) = (&*route.raft, route.view.slots);
        let (count, items) = (items.count(), Bytes::from(items.into_bytes()));
        let needs_leader = calls.iter().any(|call| call.row.flags.has(Flags::LEADER));
        if raft.running().is_some()
            && (raft.leads() || !needs_leader)
            && let ReadPoint::Here(now) = raft.read().await?
        {
            return self.query_here(raft, slots, &items, now).await;
        }
        match raft.ask_leader(&Message::Query { slots, items }.request(), true).await? {
            Response::Done(_, outcomes) if outcomes.len() == count => Ok(outcomes),
            _ => Err(Refusal::NoQuorum),
        }
    }

    /// Runs reads on a replica that has passed a read barrier and is believed to own `slots`.
    pub(crate) async fn query_here(
        &self,
        raft: &RaftNode,
        slots: SlotRange,
        items: &[u8],
        now: UnixMillis,
    ) -> Result<Vec<Outcome>, Refusal> {
        let (whole, mut marked) = (raft.applied().disturbances.mark(), 0);
        let (mut decoder, mut outcomes) = (Decoder::over(items), Vec::new());
        let mut work = LongWork::new(raft.surroundings.monotonic_us());
        while let Ok(Some(job)) = Job::next(&mut decoder, raft.surroundings.engine().table()) {
            work.go_on(raft.surroundings.monotonic_us());
            let disturbances = &raft.applied().disturbances;
            // Taken before the locks are looked at, so that no lock falls between the two.
            let mark = disturbances.mark_of(&job.needs);
            // A later read of a pipeline must not see older data than one that is tried again.
            let is_held_up = mark.is_none()
                || matches!(outcomes.last(), Some(Outcome::Bounced(_)))
                || raft.applied().ledger().holds_up(&job.needs);
            let now = now.max(raft.applied().now());
            let outcome = match job.form {
                _ if is_held_up => Outcome::Bounced(Bounce::Locked),
                Form::Question(action) => {
                    question(raft, action, &job, now).map_or_else(Outcome::from, Outcome::from)
                }
                _ if job.is_read() => self.machine.read(raft, &decoder, now),
                _ => NO_READ.into(),
            };
            marked = marked.max(match &job.calls[..] {
                [call] if job.is_read() => {
                    raft.surroundings.engine().last_seen(call.row, &call.args, call.db)
                }
                _ => u64::MAX,
            });
            outcomes.push(match outcome {
                _ if raft.slots() != slots => Outcome::Bounced(Bounce::Moved),
                _ if disturbances.mark_of(&job.needs) != mark => Outcome::Bounced(Bounce::Locked),
                outcome => outcome,
            });
        }
        match raft.settle_reads(whole, marked).await {
            Err(Refusal::NotLeader) => Ok(vec![Outcome::Bounced(Bounce::Locked); outcomes.len()]),
            settled => settled.map(|()| outcomes),
        }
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
                self.query(part.route, items, &[])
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
            self.query(part.route, items, &part.calls)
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

fn watches_of(db: DbIndex, keys: Args<'_>) -> Vec<Watch> {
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
        (Ok(Action::Arguments), [Call { db, row, args }], _) => {
            let changed = engine.arguments_of_wait(row, args, Context::in_db(*db, now));
            let args = changed.unwrap_or_else(|| args.iter().map(|arg| arg.to_vec()).collect());
            Ok(Answer::Arguments { args: args.into_iter().map(Bytes::from).collect() })
        }
        _ => Err(NO_READ),
    }
}
