//! Runs admitted commands on this node.
//!
//! [`dispatch`] runs on the connection's task and never waits. A command that cannot be answered at
//! once returns [`Flow::Wait`].

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_engine::command::{Args, Flags};
use holdfast_engine::effects::{Effects, EventClass, Wait};
use holdfast_engine::engine::CommandOutcome;
use holdfast_engine::handler::Handler;
use holdfast_engine::{CommandError, Reply};
use holdfast_resp::{Output, encode_attributes};

use super::admit::{admit, after_command, enqueue, is_paused, refuse, send};
use super::deliver;
use super::live::Live;
use super::measure;
use super::table::{Answer, At, Call, CommandEntry, RunBy};
use super::tally::{self, Tally};
use super::track::track_reads;
use super::waiting::Waiting;
use crate::context;
use crate::node::Node;
use crate::session::Session;
use crate::session::tracking::{Reads, Tracked};

/// The result of running a command.
#[derive(Debug)]
pub enum Flow {
    /// Its replies are in the output.
    Done,
    /// Its reply comes later.
    Wait(Waiting),
}

/// Buffers and counters that a connection reuses for all its commands.
#[derive(Debug)]
pub struct Scratch {
    /// The effects of the last command.
    pub effects: Effects,
    /// Counters not yet added to the node's.
    pub tally: Tally,
}

impl Default for Scratch {
    fn default() -> Self {
        Self { effects: Effects::new(EventClass::NONE), tally: Tally::default() }
    }
}

/// Runs one command of a session on this node and writes its replies to `out`.
#[inline]
pub fn dispatch(
    node: &Arc<Node>,
    session: &mut Session,
    args: Args<'_>,
    scratch: &mut Scratch,
    out: &mut Output,
) -> Flow {
    match admit(node, session, args) {
        Ok(entry) => run(node, session, entry, args, scratch, out),
        Err(refusal) => {
            refuse(node, session, args, refusal, out);
            Flow::Done
        }
    }
}

/// Runs, or queues, a command that was admitted.
pub fn run(
    node: &Arc<Node>,
    session: &mut Session,
    entry: &'static CommandEntry,
    args: Args<'_>,
    scratch: &mut Scratch,
    out: &mut Output,
) -> Flow {
    let answer = answer(node, session, entry, args, scratch);
    let len_before = out.len();
    // By reference, because moving the reply of a fast command costs more than encoding it.
    match &answer {
        Answer::Reply(reply) => {
            send(node, session, reply, out);
            if session.client.has_pushes() {
                // A message that the command itself caused comes right after its reply.
                session.client.take_pushes(|bytes| out.push(&bytes));
            }
        }
        Answer::Attributed(attributes, reply) => {
            encode_attributes(attributes, session.protocol, out);
            send(node, session, reply, out);
        }
        Answer::Many(replies) => {
            for reply in replies {
                send(node, session, reply, out);
            }
        }
        Answer::Wait(_) => {}
    }
    if let Answer::Wait(waiting) = answer {
        return Flow::Wait(waiting);
    }
    let reply_len = out.len() - len_before;
    if measure::is_wanted(node, &scratch.tally, reply_len) {
        measure::answered(node, session, (entry.row, args), &scratch.tally, reply_len);
    }
    after_command(session);
    Flow::Done
}

/// Runs or queues a command that was admitted.
#[inline(always)]
fn answer(
    node: &Arc<Node>,
    session: &mut Session,
    entry: &'static CommandEntry,
    args: Args<'_>,
    scratch: &mut Scratch,
) -> Answer {
    session.client.shown.last_command.store(u32::from(entry.id) + 1, Relaxed);
    if session.queue.is_some() && !entry.row.flags.has(Flags::NOT_QUEUED) {
        return enqueue(node, session, entry, args).into();
    }
    if node.pause.any()
        && !entry.row.flags.has(Flags::ALLOW_BUSY)
        && is_paused(node, session, entry, args)
    {
        return Answer::Wait(Waiting::Pause);
    }
    if session.tracking.is_some() {
        return run_tracking(node, session, entry, args, scratch);
    }
    if node.monitors.any() {
        return run_monitored(node, session, entry, args, None, scratch);
    }
    run_entry(node, session, entry, args, None, scratch)
}

/// Runs a command that another server has run already. Neither CLIENT PAUSE nor full memory holds
/// it back.
///
/// # Errors
/// The reason why it did not run, or not completely. The data then differs from the source's.
pub(super) fn run_of_source(
    node: &Arc<Node>,
    session: &mut Session,
    entry: &'static CommandEntry,
    args: Args<'_>,
    scratch: &mut Scratch,
) -> Result<(), CommandError> {
    let answer = if session.queue.is_some() && !entry.row.flags.has(Flags::NOT_QUEUED) {
        enqueue(node, session, entry, args).into()
    } else if node.monitors.any() {
        run_monitored(node, session, entry, args, None, scratch)
    } else {
        run_entry(node, session, entry, args, None, scratch)
    };
    match answer {
        Answer::Reply(Reply::Error(error)) => Err(*error),
        Answer::Reply(Reply::Array(replies)) if entry.at == At::Exec => {
            let failed = replies.into_iter().find_map(|reply| match reply {
                Reply::Error(error) => Some(*error),
                _ => None,
            });
            failed.map_or(Ok(()), Err)
        }
        Answer::Wait(_) => Err(CommandError::known("ERR the command would block")),
        Answer::Reply(_) | Answer::Attributed(..) | Answer::Many(_) => Ok(()),
    }
}

/// Runs a command of a client with CLIENT TRACKING: remembers the keys that it reads, and
/// attributes its changes to the client.
#[cold]
fn run_tracking(
    node: &Arc<Node>,
    session: &mut Session,
    entry: &'static CommandEntry,
    args: Args<'_>,
    scratch: &mut Scratch,
) -> Answer {
    let reads = session.tracking.as_ref().map_or(Reads::Untracked, |choice| choice.reads());
    let tracked = Tracked::new(session.client.id, reads);
    if reads == Reads::Tracked {
        track_reads(node, &tracked, entry.row, args);
    }
    let answer = match node.monitors.any() {
        true => run_monitored(node, session, entry, args, Some(&tracked), scratch),
        false => run_entry(node, session, entry, args, Some(&tracked), scratch),
    };
    if let Some(choice) = &mut session.tracking
        && !entry.row.flags.has(Flags::KEEPS_CACHING)
        && session.queue.is_none()
    {
        choice.caching = false;
    }
    answer
}

/// Runs an entry and shows it to MONITOR clients. Scripts are shown before they run, because the
/// commands that they call are shown too; all others are shown afterwards.
#[cold]
fn run_monitored(
    node: &Arc<Node>,
    session: &mut Session,
    entry: &'static CommandEntry,
    args: Args<'_>,
    tracked: Option<&Tracked>,
    scratch: &mut Scratch,
) -> Answer {
    if entry.row.flags.has(Flags::SKIP_MONITOR) {
        node.monitors.show_client(node.now(), session, entry.row, args);
        return run_entry(node, session, entry, args, tracked, scratch);
    }
    let answer = run_entry(node, session, entry, args, tracked, scratch);
    node.monitors.show_client(node.now(), session, entry.row, args);
    answer
}

/// Runs an entry, counts and times it.
#[inline(always)]
fn run_entry(
    node: &Arc<Node>,
    session: &mut Session,
    entry: &'static CommandEntry,
    args: Args<'_>,
    tracked: Option<&Tracked>,
    scratch: &mut Scratch,
) -> Answer {
    let began = scratch.tally.begin(node);
    let answer = match entry.run {
        RunBy::Engine if session.in_subscriber_mode() => {
            // PING is the only engine command that is admitted in subscriber mode.
            Answer::Reply(subscriber_pong(args))
        }
        RunBy::Engine | RunBy::Script => {
            run_in_engine(node, session, entry, args, tracked, scratch)
        }
        RunBy::Server(run) => {
            let mut call = Call { node, session, args, in_transaction: false, tracked };
            run(&mut call)
        }
        RunBy::Container => CommandError::wrong_arity(&entry.full_name).into(),
    };
    // Commands that block, sleep or are paused are counted when they end.
    let waits =
        matches!(answer, Answer::Wait(Waiting::Keys { .. } | Waiting::Pause | Waiting::Sleep(..)));
    if !waits {
        let failed = matches!(&answer, Answer::Reply(Reply::Error(_)));
        let elapsed_us = scratch.tally.end(node, entry.id, began, failed);
        tally::note_duration(node, &session.client, entry.row, args, elapsed_us);
    }
    answer
}

#[inline(always)]
fn run_in_engine(
    node: &Arc<Node>,
    session: &mut Session,
    entry: &'static CommandEntry,
    args: Args<'_>,
    tracked: Option<&Tracked>,
    scratch: &mut Scratch,
) -> Answer {
    let now = session.at.unwrap_or(scratch.tally.now());
    let context = context::new(session.db, now, session.touch);
    let effects = &mut scratch.effects;
    effects.want(deliver::wanted_events(node));
    let blocking = entry.row.flags.has(Flags::BLOCKING);
    if blocking
        && node.replica.blocked.any()
        && let Some(answer) =
            node.replica.blocked.queue_behind(session.db, entry.row, args, context)
    {
        return answer;
    }
    // Only the calls of a script are limited by the caller's permissions.
    let caller = match entry.run {
        RunBy::Script => session.caller(),
        _ => None,
    };
    let live = Live::new(node).by(caller).tracked(tracked).sent_by(session.sender);
    let outcome = node.replica.engine.run(entry.row, args, context, &live, effects);
    scratch.tally.lookups(outcome.hits, outcome.misses);
    finish(node, session, (entry, args), outcome, tracked, scratch)
}

/// Delivers the effects of an engine command and returns its answer.
#[inline(always)]
fn finish(
    node: &Arc<Node>,
    session: &Session,
    (entry, args): (&'static CommandEntry, Args<'_>),
    outcome: CommandOutcome,
    tracked: Option<&Tracked>,
    scratch: &mut Scratch,
) -> Answer {
    let effects = &mut scratch.effects;
    if outcome.overdue {
        deliver::expire_met(node, session.db, entry.row, args, effects);
    }
    if outcome.misses > 0 && matches!(entry.row.handler, Handler::Read(_) | Handler::Wait(_)) {
        deliver::note_misses(node, session.db, entry.row, args, effects);
    }
    if let Some(wait) = effects.wait.take() {
        // A command that blocks may still have changed something: XREADGROUP creates its consumer.
        scratch.tally.changes(effects);
        if !effects.is_quiet() {
            deliver::deliver(node, effects, tracked);
        }
        return waiting_for_keys(wait);
    }
    scratch.tally.changes(effects);
    if !effects.is_quiet() {
        deliver::deliver(node, effects, tracked);
    }
    deliver::note_grant(node, &session.client, (entry.row, args), session.db, &outcome.reply);
    Answer::Reply(outcome.reply)
}

/// The answer of a blocking command that found nothing.
pub(crate) fn waiting_for_keys(wait: Wait) -> Answer {
    let timeout = wait.timeout_ms.map(std::time::Duration::from_millis);
    Answer::Wait(Waiting::Keys { timeout, reply: Reply::NilArray })
}

/// PING's reply in subscriber mode. RESP2 clients then expect every reply in the form of a message.
pub(crate) fn subscriber_pong(args: Args<'_>) -> Reply {
    let text = args.get(1).copied().unwrap_or_default();
    Reply::Array(vec![Reply::bulk(b"pong"), Reply::bulk(text)])
}
