//! Runs a program on copies of its keys, which locks and changes nothing. It blocks its thread.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use holdfast_engine::Reply;
use holdfast_engine::across::{Loan, Part};
use holdfast_engine::command::Group;
use holdfast_engine::context::{Context, PROTOCOL};
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::Handler;
use holdfast_engine::host::Alone;
use holdfast_engine::record::{Record, Value};
use holdfast_engine::slots::Colocation;
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::transaction::Watch;
use holdfast_engine::value::Object;

use super::calls::{Halt, Owners, Round};
use super::interpret;
use crate::entry::action::Action;
use crate::entry::batch::Items;
use crate::entry::codec::Wire;
use crate::entry::multi::program::{Kept, Move, Program, Work};
use crate::entry::outcome::Outcome;
use crate::host::Environment;
use crate::request::job::{Call, Form, Job};

/// A key with its version, and the time of its group.
pub(super) type Copied = (Loan, u64, ClockMillis);

/// A call that a rehearsal has made.
pub(super) struct Made {
    pub(super) db: DbIndex,
    pub(super) args: Vec<Vec<u8>>,
    /// The reply on which the program has relied, if it is a write that could have another.
    pub(super) reply: Option<Reply>,
}

/// The outcome that a program has if these calls run while the watched keys are unchanged.
pub(super) struct Rehearsed {
    pub(super) outcome: Outcome,
    pub(super) calls: Vec<Made>,
    pub(super) watches: Vec<Watch>,
    /// The streams whose consumer groups it may have seen. Changes of those do not count for a watch.
    pub(super) unwatchable: BTreeSet<Vec<u8>>,
}

/// Returns `None` if `copy` does, if the program needs more than the values of keys, or if its calls and their replies take
/// more than `room` bytes.
pub(super) fn run(
    node: &Environment,
    (program, room): (&Program, usize),
    layout: (Owners, Colocation),
    copy: &dyn Fn(DbIndex, &[u8]) -> Option<Copied>,
) -> Option<Rehearsed> {
    let (copied, calls, unwatchable) = Default::default();
    let stage = RefCell::new(Stage {
        engine: node.engine().stage(),
        home: node.engine(),
        program,
        copy,
        copied,
        calls,
        unwatchable,
        room,
    });
    let send = |round: Round| {
        round
            .steps
            .iter()
            .map(|(_, step)| stage.borrow_mut().step(step).ok_or(Halt::Over))
            .collect()
    };
    // No other member repeats a rehearsal.
    let finished = interpret::run(node, (0, program), PROTOCOL, layout, &send)?;
    let Stage { copied, mut calls, unwatchable, .. } = stage.into_inner();
    let messages = Job::all(finished.end.bytes(), node.engine()).ok()?.pop()?.calls;
    calls.extend(messages.iter().map(|call| Made { db: call.db, args: owned(call), reply: None }));
    let watches = copied.into_iter().map(|((db, key), (version, _))| Watch { db, key, version });
    Some(Rehearsed { outcome: finished.outcome, calls, watches: watches.collect(), unwatchable })
}

/// One of them might be due at the commit, and not in the rehearsal.
fn has_delayed_messages(record: &Record) -> bool {
    matches!(record.value(), Value::Object(Object::Stream(stream)) if stream.first_due().is_some())
}

fn owned(call: &Call<'_>) -> Vec<Vec<u8>> {
    call.args.iter().map(|arg| arg.to_vec()).collect()
}

/// Stands in for all groups.
struct Stage<'a> {
    engine: Engine,
    /// This node's replica of group 0, which has the functions.
    home: &'a Engine,
    program: &'a Program,
    copy: &'a dyn Fn(DbIndex, &[u8]) -> Option<Copied>,
    copied: BTreeMap<(DbIndex, Vec<u8>), (u64, ClockMillis)>,
    calls: Vec<Made>,
    unwatchable: BTreeSet<Vec<u8>>,
    room: usize,
}

impl Stage<'_> {
    fn step(&mut self, step: &Items) -> Option<Kept> {
        let job = Job::all(step.bytes(), &self.engine).ok()?.pop()?;
        let Form::Question(action) = job.form else { return None };
        let Ok(Action::Program { step: Move::Step { work, .. } }) = Action::decoded(action) else {
            return None;
        };
        match (work, &job.calls[..]) {
            (Work::Run { .. }, [call]) => self.run(call),
            (Work::Keep { reply }, _) => Reply::decoded(&reply).ok().map(Kept::from),
            // Nothing is lent, because each call finds all its keys here.
            (Work::Check { .. }, []) => {
                for Watch { db, key, version } in &job.watches {
                    if self.provide(*db, key)?.0 != *version {
                        return Some(Reply::Nil.into());
                    }
                }
                Some(Reply::Ok.into())
            }
            _ => None,
        }
    }

    /// Copies a key, unless that was done before. Returns its version and the time of the copy.
    fn provide(&mut self, db: DbIndex, key: &[u8]) -> Option<(u64, ClockMillis)> {
        let place = (db, key.to_vec());
        if let Some(known) = self.copied.get(&place) {
            return Some(*known);
        }
        let (loan, version, at) = (self.copy)(db, key)?;
        let context = Context::in_db(db, at);
        let part = Part { steps: &[], watches: &[], loans: &[loan], context, host: &Alone };
        self.engine.finish_part(part, &mut Effects::new(EventClass::NONE)).ok()?;
        self.copied.insert(place, (version, at));
        Some((version, at))
    }

    fn run(&mut self, call: &Call<'_>) -> Option<Kept> {
        let Call { db, row, args } = call;
        if row.group == Group::Lock || row.needs_all_slots(args) || row.tied_lease(args).is_some() {
            return None;
        }
        let effects = &mut Effects::new(EventClass::NONE);
        if row.group == Group::Scripting {
            let context = Context::in_db(*db, self.program.since);
            return matches!(row.handler, Handler::Read(_))
                .then(|| self.home.run(row, args, context, &Alone, effects).reply.into());
        }
        let keys = call.keys(self.engine.keyspace().databases());
        let times = keys.iter().map(|(db, key)| Some(self.provide(*db, key)?.1));
        // Each key that was copied was alive then.
        let now =
            times.collect::<Option<Vec<_>>>()?.into_iter().min().unwrap_or(self.program.since);
        for (db, key) in keys.into_iter().filter(|_| row.group == Group::Stream) {
            if row.is_write()
                && self.engine.look_at(db, key, now, has_delayed_messages) == Some(true)
            {
                return None;
            }
            self.unwatchable.extend(row.pinned.is_none().then(|| key.to_vec()));
        }
        let seed = self.program.seed.wrapping_add(self.calls.len() as u64);
        let context = Context { seed, ..Context::in_db(*db, now) };

        let ran = self.engine.run(row, args, context, &Alone, effects);
        self.room = self
            .room
            .checked_sub(ran.reply.weight() + args.iter().map(|arg| arg.len()).sum::<usize>())?;
        self.calls.push(match row.pinned {
            Some(pin) => Made { db: *db, args: pin(args, &ran.reply)?, reply: None },
            None => Made {
                db: *db,
                args: owned(call),
                reply: row.is_write().then(|| ran.reply.clone()),
            },
        });
        let lookups = (ran.lookups.hits, ran.lookups.misses);
        Some(Kept { lookups, wait: effects.wait, ..ran.reply.into() })
    }
}
