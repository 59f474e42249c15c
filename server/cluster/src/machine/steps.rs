//! Applies the parts of programs across groups: the queue in group 0, and steps in any group.

use bytes::Bytes;
use holdfast_engine::across::Part;
use holdfast_engine::command::Flags;
use holdfast_engine::context::Context;
use holdfast_engine::effects::{Notice, Straying};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::Spread;
use holdfast_engine::record::{Record, Value};
use holdfast_engine::slots::{Colocation, SlotRange};
use holdfast_engine::time::{DbIndex, UnixMillis};
use holdfast_engine::transaction::{Step, Watch};
use holdfast_engine::value::Object;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::threads::run_long;

use super::run::{GroupState, Run};
use crate::entry::action::Answer;
use crate::entry::codec::Wire;
use crate::entry::layout::{Leaving, NO_NEIGHBOURS};
use crate::entry::lease::LeaseStep;
use crate::entry::outcome::Outcome;
use crate::entry::program::{KEPT_LEN_MAX, Kept, Move, Program, StepId, Work};
use crate::state::applied::Applied;
use crate::state::ledger::Needs;
use crate::state::once::{First, Seen};
use crate::state::programs::Hold;

const DIFFERS: CommandError =
    CommandError::known("ERR the script has made another call when a second node took it over");
const TOO_LARGE: CommandError =
    CommandError::known("ERR a reply or a value is too large to go between Raft groups (256 MiB)");

/// The commands and the watches of a proposal.
type Commands<'a> = (&'a [Step<'a>], &'a [Watch]);

impl Run<'_> {
    /// Applies a move. [`Answer::Done`] to a step means that its program is over.
    pub(super) fn make_move(
        &mut self,
        state: &mut GroupState<'_>,
        step: Move,
        commands: Commands<'_>,
        context: Context,
    ) -> Result<Answer, Outcome> {
        let (applied, now) = (state.applied, self.now);
        match step {
            Move::Begin { job, driver } => {
                let (seed, instruction_limit) = (context.seed, self.header.instruction_limit);
                let program = Program {
                    job,
                    seed,
                    instruction_limit,
                    since: now,
                    driver,
                    is_adopted: false,
                    losses: 0,
                };
                let programs = &mut applied.ledger().programs;
                programs.last += 1;
                programs.queue.insert(programs.last, program);
                return Ok(Answer::Numbers { numbers: vec![programs.last] });
            }
            Move::Adopt { number, driver, is_loss } => {
                if let Some(program) = applied.ledger().programs.queue.get_mut(&number) {
                    (program.driver, program.is_adopted) = (driver, true);
                    program.losses = program.losses.saturating_add(is_loss.into());
                    return Ok(Answer::Numbers { numbers: vec![number] });
                }
            }
            Move::Cancel { number } => {
                let programs = &mut applied.ledger().programs;
                if programs.queue.get(&number).is_some_and(|program| !program.is_adopted) {
                    programs.remove(number, now);
                    return Ok(Answer::Numbers { numbers: vec![number] });
                }
            }
            Move::End { number } => {
                self.is_end_repeated = !applied.ledger().programs.remove(number, now);
                if !self.is_end_repeated {
                    commands.0.iter().for_each(|message| _ = self.command(message.args, context));
                }
                self.release(applied, number);
            }
            Move::Release { number } => self.release(applied, number),
            Move::Step { number, id, slots, work } => {
                // A merge changes the slots between its steps, and names none.
                if slots != SlotRange::NONE {
                    self.check_slots(slots)?;
                }
                return self.step(state, (number, id, &work), commands, context);
            }
        }
        Ok(Answer::Done)
    }

    fn release(&mut self, applied: &Applied, number: u64) {
        let Some(hold) = applied.ledger().programs.release(number) else { return };
        if self.node.has_blocked_clients() || self.node.has_lock_waiters() {
            hold.written.iter().for_each(|(db, key)| self.effects.ready(*db, key));
            let is_wide = hold.all.is_some() || !hold.leaving.is_empty();
            let databases = if is_wide { self.node.engine().keyspace().databases() } else { 0 };
            self.effects.notices.extend((0..databases).map(|db| Notice::ReadyDb(DbIndex(db))));
        }
    }

    fn step(
        &mut self,
        state: &mut GroupState<'_>,
        (number, id, work): (u64, StepId, &Work),
        commands: Commands<'_>,
        context: Context,
    ) -> Result<Answer, Outcome> {
        let (applied, sum) = (state.applied, checksum(commands.0));
        // It has its turn, so all before it are over.
        self.release(applied, number.saturating_sub(1));
        let mut ledger = applied.ledger();
        if number <= ledger.programs.ended {
            return Ok(Answer::Done);
        }
        if let Some((first, kept)) = ledger.programs.hold.as_ref().and_then(|of| of.kept.get(&id)) {
            let kept = if *first == sum { kept.clone() } else { Reply::error(DIFFERS).into() };
            return Ok(Answer::Stepped { kept });
        }
        let keyspace = self.node.engine().keyspace();
        let slots = keyspace.slots();
        if slots.is_empty() {
            return Ok(Answer::Stepped { kept: Reply::error(NO_NEIGHBOURS).into() });
        }
        // A command on any slot could notice that a lease is gone, so its revocation needs them all.
        let renewal = match work {
            Work::Lease { step }
                if !commands.0.is_empty() && !matches!(step, LeaseStep::Revoke { .. }) =>
            {
                Some(step)
            }
            _ => None,
        };
        let mut needs = renewal.map_or_else(
            || needs_of(work, commands, &keyspace.colocation()),
            |step| self.leased_slots(step),
        );
        let placed = if let Work::Place { placement } = work { placement.slots } else { slots };
        // Commands in a group with all slots do not tell which they need.
        needs.all |= placed == SlotRange::ALL;
        ledger.claim_for_step(&needs, self.now).map_err(Outcome::Bounced)?;
        // No read may run while keys come or go.
        needs.all |= placed != slots;
        ledger.layout.has_source |= self.source.is_some();
        applied.disturbances.note_locks(&needs);
        let hold = ledger.programs.hold.get_or_insert_with(|| Hold::new(number, self.now));
        hold.all = hold.all.or(needs.all.then_some(self.now));
        let locked_at = hold.lock(&needs.slots, self.now);
        hold.leases.extend(renewal.and_then(LeaseStep::changed));
        // A copy must not be renewed as of an earlier moment than its original.
        let now = if renewal.is_some() { self.now } else { locked_at };
        self.note_written(hold, work, commands);
        drop(ledger);

        let earlier = self.effects.notices.len();
        self.effects.straying = Straying::Provided;
        let kept = self.work(state, work, commands, Context { now, ..context });
        self.effects.straying = Straying::Refused;
        let kept = kept
            .and_then(|kept| if kept.weight() > KEPT_LEN_MAX { Err(TOO_LARGE) } else { Ok(kept) });
        let kept = kept.unwrap_or_else(|error| Reply::error(error).into());
        let kept = Kept { token: self.node.engine().keyspace().locks().token(), ..kept };
        // Waiting clients must not see a part of the program.
        let wakes = |of: &mut Notice| matches!(of, Notice::Ready(..) | Notice::ReadyDb(_));
        self.effects.notices.extract_if(earlier.., wakes).for_each(drop);
        if let Some(hold) = &mut applied.ledger().programs.hold {
            hold.kept.insert(id, (sum, kept.clone()));
            unlock_staying(hold, work, slots);
        }
        Ok(Answer::Stepped { kept })
    }

    fn note_written(&self, hold: &mut Hold, work: &Work, (steps, watches): Commands<'_>) {
        let keyspace = self.node.engine().keyspace();
        if let Work::Takes {} = work {
            hold.written.extend(watches.iter().map(|of| (of.db, of.key.clone().into())));
        }
        if let Work::Return { loans } | Work::Check { lends: loans } = work {
            hold.written.extend(loans.iter().map(|loan| (loan.db, loan.key.clone())));
        }
        for Step { row, args, db } in steps.iter().filter(|step| step.row.is_write()) {
            for db in row.databases_of(args, *db, keyspace.databases()) {
                row.each_named_key(args, |key| {
                    _ = hold.written.insert((db, Bytes::copy_from_slice(key)))
                });
            }
        }
    }

    fn work(
        &mut self,
        state: &mut GroupState<'_>,
        work: &Work,
        (steps, watches): Commands<'_>,
        context: Context,
    ) -> Result<Kept, CommandError> {
        let (engine, host) = (self.node.engine(), &self.host(false));
        let context = match work {
            Work::Replay {} => context,
            // Every key that is stored was alive at the source.
            Work::Check { .. } | Work::Return { .. } if self.source.is_some() => {
                Context { now: UnixMillis(0), ..context }
            }
            _ => self.context_for(steps, context),
        };
        if let Work::Check { lends: loans } | Work::Run { loans, .. } | Work::Return { loans } =
            work
        {
            self.check_databases(loans.iter().map(|loan| loan.db))?;
        }
        let part = |loans| Part { steps, watches, loans, context, host };
        let decoded = |reply: &Bytes| {
            Reply::decoded(reply).map_err(|of| CommandError::new(format!("ERR {of}")))
        };
        match work {
            Work::Check { lends } => Ok(match engine.prepare_part(part(lends))? {
                Some(loans) => Kept { loans, ..Reply::Ok.into() },
                None => Reply::Nil.into(),
            }),
            Work::Run { loans, token, is_first } => {
                let [step] = steps else { return Err(CommandError::SYNTAX) };
                if *is_first
                    && self.source.is_none()
                    && self.seen.is_full
                    && step.row.flags.has(Flags::DENYOOM)
                {
                    return Err(CommandError::OUT_OF_MEMORY);
                }
                engine.keyspace().locks().raise_token(*token);
                self.client.iter().for_each(|client| client.runs(step.args));
                let (mut done, loans) = if loans.is_empty() {
                    let context = Context { db: step.db, ..context };
                    let outcome = engine.run(step.row, step.args, context, host, self.effects);
                    ([outcome].into_iter().collect(), Vec::new())
                } else {
                    engine.decide_part(part(loans), self.effects)?.unwrap_or_default()
                };
                let (reply, wait) =
                    (done.replies.pop().unwrap_or(Reply::Nil), self.effects.wait.take());
                Ok(Kept { wait, lookups: (done.hits, done.misses), loans, ..reply.into() })
            }
            Work::Return { loans } => {
                engine.finish_part(part(loans), self.effects).map(|_| Reply::Ok.into())
            }
            Work::Pack { leaving } => run_long(|| self.pack(state, leaving, context)),
            Work::Place { placement } => {
                run_long(|| self.place(state, placement, context)).map(|()| Reply::Ok.into())
            }
            Work::Lease { step } => Ok(self.lease(step, steps, context).into()),
            Work::Replay {} => {
                let run = |step: &Step<'_>| {
                    let context = self.context_for(
                        std::slice::from_ref(step),
                        Context { db: step.db, ..context },
                    );
                    engine.run(step.row, step.args, context, host, self.effects).reply
                };
                Ok(steps
                    .iter()
                    .map(run)
                    .filter(Reply::is_error)
                    .reduce(|first, _| first)
                    .unwrap_or(Reply::Ok)
                    .into())
            }
            Work::Letters {} => {
                let all: Vec<_> =
                    steps.iter().flat_map(|step| dead_letters(engine, step, context.now)).collect();
                Ok(Reply::bulk(&all.encoded()).into())
            }
            Work::Takes {} => {
                let has_ids = |record: &Record| matches!(record.value(), Value::Object(Object::Stream(of)) if of.entries.last_id.ms < u64::MAX);
                let takes = |of: &Watch| {
                    engine.look_at(of.db, &of.key, context.now, has_ids) != Some(false)
                };
                Ok(Reply::Bool(watches.iter().all(takes)).into())
            }
            Work::Bury { loans } => {
                let earlier = self.effects.notices.len();
                let run = Work::Run { loans: loans.clone(), token: 0, is_first: false };
                let kept = self.work(state, &run, (steps, watches), context);
                let is_foreign = |of: &mut Notice| matches!(of, Notice::Event(of) if !engine.keyspace().owns(&of.key));
                self.effects.notices.extract_if(earlier.., is_foreign).for_each(drop);
                kept
            }
            Work::Keep { reply } => decoded(reply).map(Kept::from),
            Work::Once { client, tag, reply } => {
                match (
                    state.once.look(
                        First::of(self.node),
                        client,
                        *tag,
                        (context.sequence, self.now),
                    ),
                    reply,
                ) {
                    (Seen::Answered(first), _) => return Ok(Reply::Array(vec![first]).into()),
                    (Seen::New, Some(reply)) => {
                        state.once.note(
                            client,
                            *tag,
                            &decoded(reply)?,
                            (context.sequence, self.now),
                        );
                    }
                    (Seen::New, None) => {}
                }
                Ok(Reply::Nil.into())
            }
        }
    }
}

/// After a step of a merge in a group that had `slots`, keeps only those locked that are about to leave it. The
/// next step may have to wait for a group that is down.
fn unlock_staying(hold: &mut Hold, work: &Work, slots: SlotRange) {
    match work {
        Work::Pack { leaving: Leaving::Slots { count } } => hold.leaving = slots.head(*count),
        Work::Place { placement } if placement.slots.end > slots.end => hold.former = slots,
        Work::Place { placement } if placement.slots != slots => {}
        _ => return,
    }
    hold.all = None;
}

/// The streams to which a command may send dead letters, from those of its keys that are here.
fn dead_letters(engine: &Engine, Step { row, args, db }: &Step<'_>, now: UnixMillis) -> Vec<Bytes> {
    let mut all = Vec::new();
    row.each_named_key(args, |key| {
        engine.look_at(*db, key, now, |record| {
            let Value::Object(Object::Stream(stream)) = record.value() else { return };
            let named =
                args.iter().filter_map(|name| stream.groups.get(*name)?.dead_letters.as_ref());
            all.extend(named.map(|to| Bytes::copy_from_slice(&to.stream)));
        });
    });
    all
}

fn needs_of(work: &Work, (steps, watches): Commands<'_>, colocation: &Colocation) -> Needs {
    let mut needs = Needs { all: matches!(work, Work::Pack { .. }), ..Needs::default() };
    for step in steps {
        needs.all |= matches!(step.row.spread, Spread::Everywhere(_));
        step.row.each_named_key(step.args, |key| needs.add_key(key, colocation));
    }
    watches.iter().for_each(|watch| needs.add_key(&watch.key, colocation));
    if let Work::Check { lends: loans } | Work::Return { loans } = work {
        loans.iter().for_each(|loan| needs.add_key(&loan.key, colocation));
    }
    needs
}

fn checksum(steps: &[Step<'_>]) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    steps.iter().flat_map(|step| step.args).for_each(|arg| sum.update(arg));
    sum.finalize()
}
