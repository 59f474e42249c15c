//! Answers pops and blocking commands across groups without a program, where reads or a transaction suffice.
//!
//! A program may wait for its turn for seconds. A pop whose client has given up meanwhile would lose an element.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use holdfast_blocking::may_block;
use holdfast_commands::wait_of_reader;
use holdfast_engine::command::Group;
use holdfast_engine::effects::Wait;
use holdfast_engine::handler::Spread;
use holdfast_engine::host::Alone;
use holdfast_engine::transaction::Watch;
use holdfast_engine::watched::watches_of;
use holdfast_engine::{CommandError, Reply};

use crate::entry::batch::Items;
use crate::entry::outcome::{Outcome, Refusal, RetryReason};
use crate::groups::map::Map;
use crate::groups::table::Groups;
use crate::multi::dispatch::{Dispatcher, JobResult};
use crate::multi::plan;
use crate::multi::transactions::Transactions;
use crate::replica::Replica;
use crate::request::job::{Call, Form, Job, run_on_nothing};
use crate::request::read::{ask_for_version, with_versions};

/// Answers what needs no program.
pub(crate) struct Shortcuts {
    groups: Arc<Groups>,
    dispatcher: Arc<Dispatcher>,
    transactions: Arc<Transactions>,
}

impl Shortcuts {
    pub(crate) fn new(
        groups: &Arc<Groups>,
        dispatcher: &Arc<Dispatcher>,
        transactions: &Arc<Transactions>,
    ) -> Self {
        Self {
            groups: Arc::clone(groups),
            dispatcher: Arc::clone(dispatcher),
            transactions: Arc::clone(transactions),
        }
    }

    /// The outcome of a job on keys of several groups; `None` if it needs a program.
    ///
    /// A command may wait although a key has just appeared, because it looks again once it has its place.
    pub(crate) async fn shortcut(
        &self,
        job: &Job<'_>,
        map: &Map,
    ) -> Result<Option<Outcome>, Refusal> {
        let (Form::Command, [call]) = (job.form, &job.calls[..]) else { return Ok(None) };
        let (row, blocks) = (call.row, may_block(call.row, &call.args));
        let narrowed = |keeps: &dyn Fn(usize, &[u8]) -> bool| {
            let args = row.narrowed(&call.args, keeps);
            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            job.encode(|items| items.command(call.db, job.touch, &args))
        };
        let places: Vec<_> = job.needs.slots.iter().map(|slot| map.place_of(*slot)).collect();
        if row.group == Group::Stream {
            let mut wait = None;
            for place in
                BTreeSet::from_iter(places).into_iter().filter(|_| blocks && !row.is_write())
            {
                let item = narrowed(&|_, key| map.place_of(job.slot_of(key)) == place);
                match self.dispatcher.run_part(item).await? {
                    outcome @ Outcome::Wait(_) => wait = Some(outcome),
                    _ => return Ok(None),
                }
            }
            return Ok(wait);
        }
        let mut keys = Vec::new();
        row.each_named_key(&call.args, |key| keys.push(key));
        if row.spread == Spread::AnyKey {
            // Later keys do not matter if one of the first ones has an element.
            let count = places.iter().take_while(|place| **place == places[0]).count();
            if !row.accepts(call.args.len() - keys.len() + count) {
                return Ok(None);
            }
            match self.dispatcher.run_part(narrowed(&|nth, _| nth < count)).await? {
                Outcome::Wait(_) | Outcome::Reply { reply: Reply::Nil | Reply::NilArray, .. } => {}
                outcome => return Ok(Some(outcome)),
            }
        } else {
            // The source of a move.
            keys.truncate(1);
        }
        if !blocks && row.spread != Spread::AnyKey {
            return Ok(None);
        }
        // A waiting command gets its turn before the commit. At a follower it would find nothing, and get no other.
        let Ok(mut watches) = self.versions_at_leaders(watches_of(call.db, &keys)).await else {
            return Ok(Some(Outcome::NotExecuted(RetryReason::Moved)));
        };
        // The version of an absent key is odd.
        match watches.iter().position(|of| !of.is_absent()) {
            None => Ok(blocks.then(|| found_nothing(self.groups.home(), call))),
            Some(first)
                if row.spread == Spread::AnyKey
                    && row.accepts(call.args.len() - keys.len() + 1) =>
            {
                watches.truncate(first);
                self.pop_if_unchanged(&narrowed(&|nth, _| nth == first), watches, map)
                    .await
                    .map(Some)
            }
            Some(_) => Ok(None),
        }
    }

    /// Runs a pop of one key, if the keys before it are still absent. Bounces it otherwise, or if it finds nothing.
    async fn pop_if_unchanged(&self, pop: &Items, absent: Vec<Watch>, map: &Map) -> JobResult {
        const AGAIN: Outcome = Outcome::NotExecuted(RetryReason::Locked);
        let engine = self.groups.home().engine();
        let mut job = Job::all(pop.bytes(), engine)
            .ok()
            .and_then(|mut all| all.pop())
            .ok_or(Refusal::NoQuorum)?;
        absent.iter().for_each(|watch| job.needs.add_key(&watch.key, &job.colocation));
        job.watches = absent;
        let Ok(parts) = plan::parts(&job, map, engine.keyspace().databases()) else {
            return Ok(AGAIN);
        };
        Ok(match self.transactions.commit(&job, &parts, (Duration::ZERO, 0)).await? {
            Outcome::Transaction(None)
            | Outcome::Reply { reply: Reply::Nil | Reply::NilArray, .. } => AGAIN,
            outcome => outcome,
        })
    }

    async fn versions_at_leaders(&self, watches: Vec<Watch>) -> Result<Vec<Watch>, CommandError> {
        let asked = watches.iter().map(|watch| {
            let mut item = Items::default();
            ask_for_version(watch, &mut item);
            self.dispatcher.run_part(item)
        });
        let answers = join_all(asked).await;
        with_versions(watches, answers)
    }
}

/// The outcome of a blocking command that goes on waiting.
pub(crate) fn found_nothing(home: &Replica, call: &Call<'_>) -> Outcome {
    /// Nothing tells here when a delayed message is due.
    const LOOK_AFTER_MS: i64 = 1000;
    let now = home.clock();
    // On absent keys XREADGROUP would fail.
    if call.row.group == Group::Stream
        && let Some(wait) = wait_of_reader(&call.args, now)
    {
        return Outcome::Wait(Wait { retry_at: now.checked_add_ms(LOOK_AFTER_MS), ..wait });
    }
    let kept = run_on_nothing(home.engine(), call, now, &Alone);
    kept.wait.map_or(kept.reply.into(), Outcome::Wait)
}
