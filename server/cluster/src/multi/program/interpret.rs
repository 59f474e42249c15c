//! Runs the commands and scripts of a program at its driver.
//!
//! Invariant: only the program and the results of its steps decide which calls it makes.

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::context::Context;
use holdfast_engine::context::rules::Rules;
use holdfast_engine::effects::{Effects, EventClass, Wait};
use holdfast_engine::handler::{Command, Handler, Runner, ScriptError, ScriptHandler, Stepper};
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::{LockMode, Plan, View};
use holdfast_engine::scripts::Scripts;
use holdfast_engine::slots::Colocation;
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::transaction::{Replies, is_abort, is_refusal};
use holdfast_engine::{CommandError, CommandResult, Reply};

use super::calls::{Calls, Halt, Owners, Round, Tally};
use crate::entry::action::Action;
use crate::entry::batch::{Decoder, Items, Seen};
use crate::entry::codec::Wire;
use crate::entry::multi::program::{Kept, Move, Program, Work};
use crate::entry::outcome::Outcome;
use crate::host::{self, Environment};
use crate::machine::command_host::CommandHost;
use crate::request::job::{Call, Form, Job, run_on_nothing};
use crate::state::multi::ledger::Needs;

/// A program that has made all its calls.
pub(super) struct Finished {
    pub(super) outcome: Outcome,
    /// The proposal that ends it.
    pub(super) end: Items,
}

/// Runs a program. `None` if it is over before its end.
pub(super) fn run(
    node: &Environment,
    (number, program): (u64, &Program),
    protocol: u8,
    (owners, colocation): (Owners, Colocation),
    send: &dyn Fn(Round) -> Result<Vec<Kept>, Halt>,
) -> Option<Finished> {
    let engine = node.engine();
    let mut decoder = Decoder::over(&program.job);
    let jobs: Vec<_> =
        std::iter::from_fn(|| Job::next(&mut decoder, engine.table(), &colocation).ok()?).collect();
    let Some(job) = jobs.first() else {
        // It only kept other programs waiting.
        let end = Action::from(Move::End { number }).items();
        return Some(Finished { outcome: Reply::Nil.into(), end });
    };
    let calls = RefCell::new(Calls::new((job, number), engine, owners, send));
    let interpreter = Interpreter {
        node,
        job,
        program,
        protocol,
        scripts: Cell::new(0),
        calls,
        messages: RefCell::default(),
    };
    let outcome =
        if job.source.is_some() { interpreter.replay(&jobs).into() } else { interpreter.outcome() };
    let messages = interpreter.messages.take();
    let messages = messages.iter().map(|(row, args)| Call {
        db: DbIndex(0),
        row,
        args: args.iter().map(Vec::as_slice).collect(),
    });
    let end = job.items(&Move::End { number }.into(), &messages.collect::<Vec<_>>(), &[]);
    // The position in the source moves in the entry that ends its batch.
    let settings = jobs.iter().filter(|job| job.form == Form::Other).map(|job| job.bytes);
    let all: Vec<_> = std::iter::once(end.bytes()).chain(settings).collect();
    let end = Items::from_parts(all.concat(), all.len());
    (!interpreter.calls.into_inner().is_over).then_some(Finished { outcome, end })
}

/// The command that publishes a message.
pub(crate) type Message = (&'static Command, Vec<Vec<u8>>);

struct Interpreter<'a> {
    node: &'a Environment,
    job: &'a Job<'a>,
    program: &'a Program,
    /// The version that all members speak, because any of them may become the driver.
    protocol: u8,
    /// How many scripts it has begun.
    scripts: Cell<u64>,
    calls: RefCell<Calls<'a>>,
    /// They are sent at its end, so that a subscriber finds all its changes.
    messages: RefCell<Vec<Message>>,
}

impl Interpreter<'_> {
    fn outcome(&self) -> Outcome {
        if let Some(goal) = self.job.goal() {
            return self.calls.borrow_mut().next(|calls| calls.relocate(&goal)).reply.into();
        }
        let kept = match self.job.form {
            Form::Transaction => return self.transaction(),
            Form::Once((client, tag)) => self.once(&Bytes::copy_from_slice(client), tag),
            _ => self.command(&self.job.calls[0]),
        };
        let Tally { hits, misses, .. } = self.calls.borrow().tally;
        kept.wait
            .map_or(Outcome::Reply { reply: kept.reply, hits, misses, took_us: 0 }, Outcome::Wait)
    }

    /// Runs a batch of the server that the cluster replicates. The reply is its first error, or OK.
    fn replay(&self, jobs: &[Job<'_>]) -> Reply {
        let only_slot = |call: &Call<'_>| {
            let mut needs = Needs::default();
            needs.add_command(call.row, &call.args, &self.job.colocation);
            needs.slots.dedup();
            let is_plain = !needs.all
                && needs.slots.len() <= 1
                && !matches!(call.row.handler, Handler::Script(_));
            is_plain.then(|| needs.slots.first().copied().unwrap_or(0))
        };
        let all: Vec<_> =
            jobs.iter().flat_map(|job| &job.calls).map(|call| (only_slot(call), call)).collect();
        let replies = all.chunk_by(|one, next| one.0.is_some() && next.0.is_some()).map(|run| {
            self.calls.borrow_mut().tally.rounds = 0;
            match run.iter().map(|(slot, call)| Some(((*slot)?, *call))).collect::<Option<Vec<_>>>()
            {
                Some(plain) => self.calls.borrow_mut().next(|calls| calls.replay(&plain)).reply,
                None => self.command(run[0].1).reply,
            }
        });
        replies.filter(Reply::is_error).reduce(|first, _| first).unwrap_or(Reply::Ok)
    }

    fn once(&self, client: &Bytes, tag: u64) -> Kept {
        let step = |reply: Option<Bytes>| {
            let work = Work::Once { client: client.clone(), tag, reply };
            self.calls.borrow_mut().next(|calls| calls.once(work.clone()))
        };
        if let Reply::Array(mut first) = step(None).reply {
            return first.remove(0).into();
        }
        let kept = self.command(&self.job.calls[0]);
        // The reply is noted even if the script has reached its limits.
        self.calls.borrow_mut().tally = Tally::default();
        step(Some(kept.reply.encoded()));
        kept
    }

    fn transaction(&self) -> Outcome {
        match self.calls.borrow_mut().next(Calls::check).reply {
            Reply::Ok => {}
            Reply::Error(error) if is_abort(&error) => return (*error).into(),
            _ => return Outcome::Transaction(None),
        }
        let mut replies = Vec::new();
        for call in &self.job.calls {
            // The limit is for scripts. The length of a transaction has its own.
            self.calls.borrow_mut().tally.rounds = 0;
            replies.push(match self.command(call).reply {
                Reply::Error(error) if *error == CommandError::OUT_OF_MEMORY => {
                    return CommandError::EXEC_OUT_OF_MEMORY.into();
                }
                // It held when the transaction began.
                Reply::Error(error)
                    if call.row.flags.has(Flags::CONDITION) && is_refusal(&error) =>
                {
                    Reply::Ok
                }
                reply => reply,
            });
        }
        let Tally { hits, misses, .. } = self.calls.borrow().tally;
        Outcome::Transaction(Some((Replies { replies, hits, misses }, 0)))
    }

    fn command(&self, call: &Call<'_>) -> Kept {
        let (engine, now) = (self.node.engine(), self.program.since);
        if let Handler::Script(run) = call.row.handler {
            return Reply::from(self.script(run, call)).into();
        }
        if call.row.flags.has(Flags::NO_DATA) {
            return run_on_nothing(engine, call, now, &Alone);
        }
        let mut calls = self.calls.borrow_mut();
        if call.row.group == Group::PubSub {
            let mut count = Reply::Nil;
            self.node.with_host(host::Runner::ThisNode, &mut |host| {
                count = run_on_nothing(engine, call, now, host).reply
            });
            let kept = calls.next(|calls| calls.keep(&count));
            let args: Vec<Vec<u8>> = call.args.iter().map(|arg| arg.to_vec()).collect();
            calls.tally.kept_len += args.iter().map(Vec::len).sum::<usize>();
            self.messages.borrow_mut().extend((!kept.reply.is_error()).then_some((call.row, args)));
            return kept;
        }
        calls.next(|calls| {
            if let Some(run) = call.row.stepwise.filter(|_| !calls.has_one_owner(call)) {
                let mut steps = Steps { calls, db: call.db, now, wait: None, halt: None };
                let reply = Reply::from(run(&mut steps, &call.args));
                let wait = steps.wait.filter(|_| matches!(reply, Reply::Nil | Reply::NilArray));
                return steps.halt.map_or(Ok(Kept { wait, ..reply.into() }), Err);
            }
            let kept = calls.run(call, &[])?;
            // Members may differ in the order of keys, and in what subcommands such as OBJECT FREQ tell.
            let varies = call.row.flags.has(Flags::UNORDERED)
                || call.row.parent.is_some() && call.row.group == Group::Generic;
            if varies { calls.keep(&kept.reply) } else { Ok(kept) }
        })
    }

    fn script(&self, run: ScriptHandler, call: &Call<'_>) -> CommandResult {
        let host = CommandHost {
            node: self.node,
            instruction_limit: self.program.instruction_limit,
            offered_at: 0.into(),
            counts_receivers: false,
            counts_calls: true,
            seen: Seen { must_queue: false, ..self.job.seen },
            rules: self.job.rules,
            client: None,
            leading: None,
            lease_floor: None,
        };
        let engine = self.node.engine();
        let promises = engine.promises(call.row, &call.args);
        self.calls.borrow_mut().allows_oom = promises.is_some_and(|flags| flags.allow_oom);
        let nth = match Rules::of(self.protocol).scripts_have_own_seeds {
            true => self.scripts.replace(self.scripts.get() + 1),
            false => self.calls.borrow().id.0.into(),
        };
        let seed = self.program.seed.wrapping_add(nth);
        let context = Context {
            seed,
            protocol: self.protocol,
            ..Context::in_db(call.db, self.program.since)
        };
        let empty = engine.stage();
        let mut view = View::lock(empty.keyspace(), &Plan::All, LockMode::Write, context, &host)?;
        run(self, &mut view, &call.args, &mut Effects::new(EventClass::NONE)).map_err(|error| {
            match error {
                ScriptError::Command(error) => error,
                ScriptError::NeedsEverything => {
                    unreachable!("Invariant: its view holds all shards")
                }
            }
        })
    }
}

impl Runner for Interpreter<'_> {
    fn scripts(&self) -> &Scripts {
        self.node.engine().scripts()
    }

    fn find(&self, args: Args<'_>) -> Option<&'static Command> {
        self.node.engine().find(args)
    }

    fn plan(&self, _: &Command, _: Args<'_>, _: DbIndex) -> Plan {
        Plan::Nothing
    }

    fn call_in_view(
        &self,
        row: &'static Command,
        args: Args<'_>,
        view: &mut View<'_>,
        _: &mut Effects,
    ) -> CommandResult {
        let reply = self.command(&Call { db: view.db(), row, args: args.to_vec() }).reply;
        if self.calls.borrow().tally.has_written {
            view.note_write();
        }
        reply.into_result()
    }

    fn is_across_groups(&self) -> bool {
        true
    }

    fn failure(&self) -> Option<CommandError> {
        self.calls.borrow().failure()
    }
}

/// The parts of one call.
struct Steps<'c, 'a> {
    calls: &'c mut Calls<'a>,
    db: DbIndex,
    now: ClockMillis,
    /// The wait of those that have found nothing.
    wait: Option<Wait>,
    halt: Option<Halt>,
}

impl Steps<'_, '_> {
    fn call_of<'b>(&self, args: Args<'b>) -> Call<'b> {
        Call::of(self.calls.engine, self.db, args.to_vec())
    }

    fn reply_of(&mut self, kept: Kept) -> Reply {
        let waits = self.wait.into_iter().chain(kept.wait);
        self.wait = waits.min_by_key(|wait| wait.retry_at.unwrap_or(ClockMillis(i64::MAX)));
        kept.reply
    }
}

impl Stepper for Steps<'_, '_> {
    fn call_with(&mut self, args: Args<'_>, further: Args<'_>) -> Reply {
        let call = self.call_of(args);
        match self.halt.take().map_or_else(|| self.calls.run(&call, further), Err) {
            Ok(kept) => self.reply_of(kept),
            Err(Halt::Failed(error)) => Reply::error(error),
            Err(halt) => {
                self.halt = Some(halt);
                Reply::error(CommandError::known("ERR the command starts again"))
            }
        }
    }

    fn call_on_nothing(&mut self, args: Args<'_>) -> Reply {
        self.reply_of(run_on_nothing(self.calls.engine, &self.call_of(args), self.now, &Alone))
    }
}
