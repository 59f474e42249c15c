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
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::transaction::{Step, Watch};
use holdfast_engine::value::Object;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::threads::run_long;

use super::lease::{leased_slots, step_lease};
use super::relocate::{pack, place};
use crate::entry::action::Answer;
use crate::entry::codec::Wire;
use crate::entry::multi::layout::{Leaving, NO_NEIGHBOURS};
use crate::entry::multi::lease::LeaseStep;
use crate::entry::multi::program::{KEPT_LEN_MAX, Kept, Move, Program, StepId, Work};
use crate::entry::outcome::Outcome;
use crate::machine::run::{GroupState, Run};
use crate::state::applied::Applied;
use crate::state::multi::ledger::Needs;
use crate::state::multi::programs::Hold;
use crate::state::once::{First, Seen};

const DIFFERS: CommandError =
    CommandError::known("ERR the script has made another call when a second node took it over");
const TOO_LARGE: CommandError =
    CommandError::known("ERR a reply or a value is too large to go between Raft groups (256 MiB)");

/// The commands and the watches of a proposal.
type Commands<'a> = (&'a [Step<'a>], &'a [Watch]);

/// Applies a move. [`Answer::Done`] to a step means that its program is over.
pub(super) fn make_move(
    run: &mut Run<'_>,
    state: &mut GroupState<'_>,
    step: Move,
    commands: Commands<'_>,
    context: Context,
) -> Result<Answer, Outcome> {
    let (applied, now) = (state.applied, run.now);
    match step {
        Move::Begin { job, driver } => {
            let (seed, instruction_limit) = (context.seed, run.header.instruction_limit);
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
            run.is_end_repeated = !applied.ledger().programs.remove(number, now);
            if !run.is_end_repeated {
                commands.0.iter().for_each(|message| _ = run.command(message.args, context));
            }
            release(run, applied, number);
        }
        Move::Release { number } => release(run, applied, number),
        Move::Step { number, id, slots, work } => {
            // A merge changes the slots between its steps, and names none.
            if slots != SlotRange::NONE {
                run.check_slots(slots)?;
            }
            return take_step(run, state, (number, id, &work), commands, context);
        }
    }
    Ok(Answer::Done)
}

fn release(run: &mut Run<'_>, applied: &Applied, number: u64) {
    let Some(hold) = applied.ledger().programs.release(number) else { return };
    if run.node.waiters.any() {
        hold.written.iter().for_each(|(db, key)| run.effects.ready(*db, key));
        let feeds = run.node.engine().keyspace().feeds();
        feeds.iter().for_each(|feed| run.effects.ready(feed.place.db, &feed.key));
        let is_wide = hold.all.is_some() || !hold.leaving.is_empty();
        let databases = if is_wide { run.node.engine().keyspace().databases() } else { 0 };
        run.effects.notices.extend((0..databases).map(|db| Notice::ReadyDb(DbIndex(db))));
    }
}

fn take_step(
    run: &mut Run<'_>,
    state: &mut GroupState<'_>,
    (number, id, work): (u64, StepId, &Work),
    commands: Commands<'_>,
    context: Context,
) -> Result<Answer, Outcome> {
    let (applied, sum) = (state.applied, checksum(commands.0));
    // It has its turn, so all before it are over.
    release(run, applied, number.saturating_sub(1));
    let mut ledger = applied.ledger();
    if number <= ledger.programs.ended {
        return Ok(Answer::Done);
    }
    if let Some((first, kept)) = ledger.programs.hold.as_ref().and_then(|of| of.kept.get(&id)) {
        let kept = if *first == sum { kept.clone() } else { Reply::error(DIFFERS).into() };
        return Ok(Answer::Stepped { kept });
    }
    let keyspace = run.node.engine().keyspace();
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
        |step| leased_slots(run, step),
    );
    let placed = if let Work::Place { placement } = work { placement.slots } else { slots };
    // Commands in a group with all slots do not tell which they need.
    needs.all |= placed == SlotRange::ALL;
    ledger.claim_for_step(&needs, run.now).map_err(Outcome::NotExecuted)?;
    // No read may run while keys come or go.
    needs.all |= placed != slots;
    ledger.layout.has_source |= run.source.is_some();
    applied.disturbances.note_locks(&needs);
    let hold = ledger.programs.hold.get_or_insert_with(|| Hold::new(number, run.now));
    hold.all = hold.all.or(needs.all.then_some(run.now));
    let locked_at = hold.lock(&needs.slots, run.now);
    hold.leases.extend(renewal.and_then(LeaseStep::changed));
    // A copy must not be renewed as of an earlier moment than its original.
    let now = if renewal.is_some() { run.now } else { locked_at };
    note_written(run, hold, work, commands);
    drop(ledger);

    let earlier = run.effects.notices.len();
    run.effects.straying = Straying::Provided;
    let kept = do_work(run, state, work, commands, Context { now, ..context });
    run.effects.straying = Straying::Refused;
    let kept =
        kept.and_then(|kept| if kept.weight() > KEPT_LEN_MAX { Err(TOO_LARGE) } else { Ok(kept) });
    let kept = kept.unwrap_or_else(|error| Reply::error(error).into());
    let kept = Kept { token: run.node.engine().keyspace().locks().token(), ..kept };
    // Waiting clients must not see a part of the program.
    let wakes = |of: &mut Notice| matches!(of, Notice::Ready(..) | Notice::ReadyDb(_));
    run.effects.notices.extract_if(earlier.., wakes).for_each(drop);
    if let Some(hold) = &mut applied.ledger().programs.hold {
        hold.kept.insert(id, (sum, kept.clone()));
        unlock_staying(hold, work, slots);
    }
    Ok(Answer::Stepped { kept })
}

fn note_written(run: &Run<'_>, hold: &mut Hold, work: &Work, (steps, watches): Commands<'_>) {
    let keyspace = run.node.engine().keyspace();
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

fn do_work(
    run: &mut Run<'_>,
    state: &mut GroupState<'_>,
    work: &Work,
    (steps, watches): Commands<'_>,
    context: Context,
) -> Result<Kept, CommandError> {
    let (engine, host) = (run.node.engine(), &run.host(false));
    let context = match work {
        Work::Replay {} => context,
        // Every key that is stored was alive at the source.
        Work::Check { .. } | Work::Return { .. } if run.source.is_some() => {
            Context { now: ClockMillis(0), ..context }
        }
        _ => run.context_for(steps, context),
    };
    if let Work::Check { lends: loans } | Work::Run { loans, .. } | Work::Return { loans } = work {
        run.check_databases(loans.iter().map(|loan| loan.db))?;
    }
    let part = |loans| Part { steps, watches, loans, context, host };
    let decoded =
        |reply: &Bytes| Reply::decoded(reply).map_err(|of| CommandError::new(format!("ERR {of}")));
    match work {
        Work::Check { lends } => Ok(match engine.prepare_part(part(lends))? {
            Some(loans) => Kept { loans, ..Reply::Ok.into() },
            None => Reply::Nil.into(),
        }),
        Work::Run { loans, token, is_first } => {
            let [step] = steps else { return Err(CommandError::SYNTAX) };
            if *is_first
                && run.source.is_none()
                && run.seen.is_full
                && step.row.flags.has(Flags::DENYOOM)
            {
                return Err(CommandError::OUT_OF_MEMORY);
            }
            engine.keyspace().locks().raise_token(*token);
            run.client.iter().for_each(|client| client.runs(step.args));
            let (mut done, loans) = if loans.is_empty() {
                let context = Context { db: step.db, ..context };
                let outcome = engine.run(step.row, step.args, context, host, run.effects);
                ([outcome].into_iter().collect(), Vec::new())
            } else {
                engine.decide_part(part(loans), run.effects)?.unwrap_or_default()
            };
            let (reply, wait) = (done.replies.pop().unwrap_or(Reply::Nil), run.effects.wait.take());
            Ok(Kept { wait, lookups: (done.hits, done.misses), loans, ..reply.into() })
        }
        Work::Return { loans } => {
            engine.finish_part(part(loans), run.effects).map(|_| Reply::Ok.into())
        }
        Work::Pack { leaving } => run_long(|| {
            engine.expire_for_feeds(context, host, run.effects)?;
            pack(run, state, leaving, context)
        }),
        Work::Place { placement } => {
            run_long(|| place(run, state, placement, context)).map(|()| Reply::Ok.into())
        }
        Work::Lease { step } => Ok(step_lease(run, step, steps, context).into()),
        Work::Replay {} => {
            let run = |step: &Step<'_>| {
                let context =
                    run.context_for(std::slice::from_ref(step), Context { db: step.db, ..context });
                engine.run(step.row, step.args, context, host, run.effects).reply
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
            let takes =
                |of: &Watch| engine.look_at(of.db, &of.key, context.now, has_ids) != Some(false);
            Ok(Reply::Bool(watches.iter().all(takes)).into())
        }
        Work::Bury { loans } => {
            let earlier = run.effects.notices.len();
            let call = Work::Run { loans: loans.clone(), token: 0, is_first: false };
            let kept = do_work(run, state, &call, (steps, watches), context);
            let is_foreign = |of: &mut Notice| matches!(of, Notice::Event(of) if !engine.keyspace().owns(&of.key));
            run.effects.notices.extract_if(earlier.., is_foreign).for_each(drop);
            kept
        }
        Work::Keep { reply } => decoded(reply).map(Kept::from),
        Work::Once { client, tag, reply } => {
            match (
                state.once.look(First::of(run.node), client, *tag, (context.sequence, run.now)),
                reply,
            ) {
                (Seen::Answered(first), _) => return Ok(Reply::Array(vec![first]).into()),
                (Seen::New, Some(reply)) => {
                    state.once.note(client, *tag, &decoded(reply)?, (context.sequence, run.now));
                }
                (Seen::New, None) => {}
            }
            Ok(Reply::Nil.into())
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
fn dead_letters(
    engine: &Engine,
    Step { row, args, db }: &Step<'_>,
    now: ClockMillis,
) -> Vec<Bytes> {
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
