//! Applies the records of a cluster's leader.

use smallvec::SmallVec;

use super::{Engine, evict};
use crate::command::{Args, Scope};
use crate::context::Context;
use crate::dump::journal::{Act, Facts, Reader};
use crate::effects::Effects;
use crate::error::CommandError;
use crate::handler::{Command, Handler};
use crate::host::{Alone, Host};
use crate::keyspace::{LockMode, Plan, ShardId, View};
use crate::popped::Popped;
use crate::witness::Cause;

/// Why a record was not applied. Nothing of it was.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unappliable {
    /// Its bytes are no record.
    #[error("it is damaged")]
    Damaged,
    /// It has this command, or a database, that this engine lacks.
    #[error("it needs {0}, which this release does not have")]
    Unknown(String),
    /// The host has ended the wait for its shards.
    #[error("{0}")]
    Busy(CommandError),
}

/// A call of a record: its row if it is a command, and where its arguments are.
type Call = (Facts, Option<&'static Command>, std::ops::Range<usize>);

impl Engine {
    /// Makes the changes of a record, all at once. `context` has its sequence number.
    ///
    /// # Errors
    /// If it cannot be applied here.
    pub fn apply(
        &self,
        record: &[u8],
        context: Context,
        host: &dyn Host,
        effects: &mut Effects,
    ) -> Result<(), Unappliable> {
        let mut reader = Reader::new(record).ok_or(Unappliable::Damaged)?;
        let (mut calls, mut words) = (SmallVec::<Call, 1>::new(), SmallVec::<&[u8], 8>::new());
        let mut args = Vec::new();
        while let Some(facts) = reader.next_call(&mut args).map_err(|()| Unappliable::Damaged)? {
            let count = args.len() - usize::from(facts.has_choice);
            let row = self.row_of_call(&facts, &args[..count])?;
            calls.push((facts, row, words.len()..words.len() + count));
            words.extend_from_slice_copy(&args);
        }
        let (plan, context) =
            (self.plan_of_calls(&calls, &words), Context { now: reader.now(), ..context });
        let mut view = View::lock(&self.keyspace, &plan, LockMode::Write, context, host)
            .map_err(Unappliable::Busy)?;
        view.ignore_feeds();
        let keeping = calls.iter().find(|(facts, ..)| facts.act == Act::Keeping);
        let job_key = keeping.map(|(.., at)| words[at.start]);
        for (facts, row, at) in calls {
            view.repeat(&facts, facts.has_choice.then(|| words[at.end]));
            let args = &words[at];
            match row {
                Some(row) => {
                    self.keyspace.locks().replay_token(facts.token);
                    let deadline = job_key.and_then(|key| view.peek(key)?.own_expiry());
                    // It may have failed at the leader too, after it had changed something.
                    let result = self.call_in_view(row, args, &mut view, effects);
                    if job_key.is_some()
                        && let Ok(reply) = &result
                        && let Some(popped) = Popped::of(row.name, args, reply)
                    {
                        view.keep_jobs(popped, deadline);
                    }
                    self.keyspace.locks().replay_token(None);
                }
                None => self.repeat_act(facts.act, args, &mut view, effects),
            }
        }
        effects.wait = None;
        view.tell_replicas();
        Ok(())
    }

    /// Repeats a call of a journal that has a choice, or stands beside change feeds, whose entries are calls too.
    /// `row` is that of a command.
    ///
    /// # Errors
    /// That of the command.
    pub fn repeat_call(
        &self,
        facts: &Facts,
        row: Option<&'static Command>,
        args: Args<'_>,
        choice: Option<&[u8]>,
        context: Context,
        effects: &mut Effects,
    ) -> Result<(), CommandError> {
        let plan = match row {
            Some(row) => self.plan(row, args, context.db),
            None => Plan::One(self.place(context.db, args[0])),
        };
        let mut view = View::lock(&self.keyspace, &plan, LockMode::Write, context, &Alone)?;
        view.ignore_feeds();
        view.repeat(facts, choice);
        match row {
            Some(row) => _ = self.call_in_view(row, args, &mut view, effects)?,
            None => self.repeat_act(facts.act, args, &mut view, effects),
        }
        Ok(())
    }

    fn repeat_act(&self, act: Act, args: Args<'_>, view: &mut View<'_>, effects: &mut Effects) {
        self.witnessed(Cause::Server, view, effects, |view, effects| {
            repeat_act(act, args, view, effects);
        });
    }

    fn row_of_call(
        &self,
        facts: &Facts,
        args: Args<'_>,
    ) -> Result<Option<&'static Command>, Unappliable> {
        if facts.db.0 >= self.keyspace.databases() {
            return Err(Unappliable::Unknown(format!("database {}", facts.db.0)));
        }
        if facts.act != Act::Command {
            return Ok(None);
        }
        let row = self.table.row_of(args).filter(|row| row.accepts(args.len()));
        let row = row.filter(|row| matches!(row.handler, Handler::Write(_)));
        let name = || args[0][..args[0].len().min(64)].escape_ascii();
        row.map(Some).ok_or_else(|| Unappliable::Unknown(format!("the command '{}'", name())))
    }

    fn plan_of_calls(&self, calls: &[Call], words: &[&[u8]]) -> Plan {
        let mut places: SmallVec<ShardId, 16> = SmallVec::new();
        for (nth, (facts, row, at)) in calls.iter().enumerate() {
            let args = &words[at.clone()];
            let Some(row) = row else {
                if facts.act != Act::Settlement {
                    places.push(self.place(facts.db, args[0]));
                }
                continue;
            };
            // An earlier call may set up dead letters, and so widen the plan of this one.
            if nth > 0
                && matches!(row.scope, Scope::KeysUnlessDeadLetters | Scope::KeysUnlessClaims)
            {
                return Plan::All;
            }
            match self.plan(row, args, facts.db) {
                Plan::Nothing => {}
                Plan::One(place) => places.push(place),
                Plan::Some(more) => places.extend_from_slice_copy(&more),
                whole @ Plan::Db(_) if calls.len() == 1 => return whole,
                Plan::Db(_) | Plan::All => return Plan::All,
            }
        }
        Plan::of(places)
    }
}

/// Repeats a call that is no command.
fn repeat_act(act: Act, args: Args<'_>, view: &mut View<'_>, effects: &mut Effects) {
    match act {
        Act::Eviction => _ = evict(view, args[0], effects),
        Act::FeedEntry => view.append_entry(args, effects),
        Act::Keeping => {}
        Act::Settlement => {
            let [ids, returned] = [args[0], args[1]].map(|bytes| {
                Vec::from_iter(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes))
            });
            view.settle_jobs(&ids, returned[0]);
        }
        Act::Expiry | Act::Command => view.expire(args[0], effects),
    }
}
