//! Runs admitted commands on this node.
//!
//! [`dispatch`] runs on the connection's task and never waits. A command that cannot be answered at
//! once returns [`Flow::Wait`].

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_blocking::{BlockingCommand, undoing};
use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::context::Context;
use holdfast_engine::effects::{Effects, EventClass, Wait};
use holdfast_engine::handler::{Command, Handler};
use holdfast_engine::keyspace::ANY_RECORD;
use holdfast_engine::{CommandError, Reply};
use holdfast_resp::{Output, encode_attributes};
use holdfast_store::Persist;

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
    /// Its reply comes later. With a box, a `Flow` fits into a register.
    Wait(Box<Waiting>),
}

/// Buffers and counters that a connection reuses for all its commands.
#[derive(Debug)]
pub struct Scratch {
    /// The effects of the last command.
    pub effects: Effects,
    /// Counters not yet added to the node's.
    pub tally: Tally,
    /// Gives back what the last command has taken, if that was a blocking one.
    pub undo: Option<Box<BlockingCommand>>,
    /// The journal's position after all that the replies may show, since the connection last waited for it.
    pub seen: u64,
}

impl Default for Scratch {
    fn default() -> Self {
        Self {
            effects: Effects::new(EventClass::NONE),
            tally: Tally::default(),
            undo: None,
            seen: 0,
        }
    }
}

/// Runs one command of a session on this node and writes its replies to `out`.
#[inline(always)]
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
    session.client.shown.last_command.store(u32::from(entry.id) + 1, Relaxed);
    let len_before = out.len();
    let flow = if goes_straight_to_engine(node, session, entry) {
        run_in_engine(node, session, (entry, args), None, scratch, |reply| {
            send_reply(node, session, reply, out);
        })
    } else {
        answer_and_send(node, session, entry, args, scratch, out)
    };
    if matches!(flow, Flow::Done) {
        let reply_len = out.len() - len_before;
        if measure::is_wanted(node, &scratch.tally, reply_len) {
            measure::answered(node, session, (entry.row, args), &scratch.tally, reply_len);
        }
        after_command(session);
    }
    flow
}

/// Queues a command, or runs one that needs only the session, and returns the reply instead of sending it. `None` if
/// CLIENT PAUSE holds it back.
pub fn reply_of(
    node: &Arc<Node>,
    session: &mut Session,
    entry: &'static CommandEntry,
    args: Args<'_>,
    scratch: &mut Scratch,
) -> Option<Reply> {
    session.client.shown.last_command.store(u32::from(entry.id) + 1, Relaxed);
    let reply = match answer(node, session, entry, args, scratch) {
        Answer::Reply(reply) => reply,
        Answer::Wait(Waiting::Pause) => return None,
        _ => unreachable!("Invariant: these commands have one reply, at once"),
    };
    if measure::is_wanted(node, &scratch.tally, "+QUEUED\r\n".len()) {
        let reply_len = measure::encoded_len(session, &reply);
        measure::answered(node, session, (entry.row, args), &scratch.tally, reply_len);
    }
    Some(reply)
}

/// Whether [`answer`] would only call [`run_in_engine`]. The reply is then encoded where the
/// handler has left it, because moving the reply of a fast command costs more than encoding it.
#[inline(always)]
fn goes_straight_to_engine(node: &Node, session: &Session, entry: &CommandEntry) -> bool {
    matches!(entry.run, RunBy::Engine | RunBy::Script)
        && session.queue.is_none()
        && session.tracking.is_none()
        && !session.in_subscriber_mode()
        && !node.pause.any()
        && !node.monitors.any()
}

#[inline(always)]
fn send_reply(node: &Node, session: &Session, reply: &Reply, out: &mut Output) {
    send(node, session, reply, out);
    // A message that the command itself caused comes right after its reply. But no reply waits with one for a full disk.
    if session.client.has_pushes() && !node.persist.journal.is_failing() {
        session.client.take_pushes(out);
    }
}

#[inline(never)]
fn answer_and_send(
    node: &Arc<Node>,
    session: &mut Session,
    entry: &'static CommandEntry,
    args: Args<'_>,
    scratch: &mut Scratch,
    out: &mut Output,
) -> Flow {
    let was_listener = session.is_listener();
    match answer(node, session, entry, args, scratch) {
        Answer::Reply(reply) => {
            if was_listener && !session.is_listener() {
                // After RESET, a client would take a message for the reply to its next command.
                session.client.take_pushes(out);
            }
            send_reply(node, session, &reply, out);
        }
        Answer::Attributed(attributes, reply) => {
            encode_attributes(&attributes, session.protocol, out);
            send(node, session, &reply, out);
        }
        Answer::Many(replies) => {
            for reply in &replies {
                send(node, session, reply, out);
            }
        }
        Answer::Subscribed(confirmations) => confirm(node, session, &confirmations, out),
        Answer::Unsubscribed(confirmations) => {
            session.client.take_pushes(out);
            confirm(node, session, &confirmations, out);
        }
        Answer::Wait(waiting) => return Flow::Wait(Box::new(waiting)),
    }
    Flow::Done
}

/// Writes confirmations. In a cluster they are sent only once a script at any node would count their change.
fn confirm(node: &Node, session: &mut Session, confirmations: &[Reply], out: &mut Output) {
    if node.groups.get().is_some() && !session.closing {
        session.confirmations.hold_from(out.len());
    }
    for confirmation in confirmations {
        send(node, session, confirmation, out);
    }
}

/// Runs or queues a command that was admitted.
fn answer(
    node: &Arc<Node>,
    session: &mut Session,
    entry: &'static CommandEntry,
    args: Args<'_>,
    scratch: &mut Scratch,
) -> Answer {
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
        Answer::Reply(_)
        | Answer::Attributed(..)
        | Answer::Many(_)
        | Answer::Subscribed(_)
        | Answer::Unsubscribed(_) => Ok(()),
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
        node.monitors.show_client(node.date(), session, entry.row, args);
        return run_entry(node, session, entry, args, tracked, scratch);
    }
    let answer = run_entry(node, session, entry, args, tracked, scratch);
    node.monitors.show_client(node.date(), session, entry.row, args);
    answer
}

/// Runs an entry, counts and times it.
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
            let mut taken = Reply::Nil;
            let take = |reply: &mut Reply| taken = reply.take();
            return match run_in_engine(node, session, (entry, args), tracked, scratch, take) {
                Flow::Done => Answer::Reply(taken),
                Flow::Wait(waiting) => Answer::Wait(*waiting),
            };
        }
        RunBy::Server(run) => {
            let is_of_session = matches!(entry.row.group, Group::Connection | Group::Transactions);
            session.seen = if is_of_session { 0 } else { ANY_RECORD };
            let answer = run(&mut Call { node, session, args, in_transaction: false, tracked });
            scratch.seen = scratch.seen.max(session.seen);
            answer
        }
        RunBy::Container => CommandError::wrong_arity(&entry.full_name).into(),
    };
    // Commands that block, sleep or are paused are counted when they end.
    let waits =
        matches!(answer, Answer::Wait(Waiting::Keys { .. } | Waiting::Pause | Waiting::Sleep(..)));
    if !waits {
        let failed = matches!(&answer, Answer::Reply(Reply::Error(_)));
        count(node, session, (entry, args), &mut scratch.tally, (began, failed));
    }
    answer
}

/// Counts a command that began at `began_ns` and has just ended.
#[inline(always)]
fn count(
    node: &Node,
    session: &Session,
    (entry, args): (&CommandEntry, Args<'_>),
    tally: &mut Tally,
    (began_ns, failed): (u64, bool),
) {
    let elapsed_us = tally.end(node, entry.id, began_ns, failed);
    tally::note_duration(node, &session.client, entry.row, args, elapsed_us);
}

/// Runs a command of the engine, delivers its effects and counts it. Lends the reply to `answered`,
/// unless the command blocks.
#[inline(always)]
fn run_in_engine(
    node: &Arc<Node>,
    session: &Session,
    (entry, args): (&'static CommandEntry, Args<'_>),
    tracked: Option<&Tracked>,
    Scratch { effects, tally, undo, seen }: &mut Scratch,
    answered: impl FnOnce(&mut Reply),
) -> Flow {
    let (began, row) = (tally.begin(node), entry.row);
    let context = context::new(session.db, session.at.unwrap_or(tally.now()), session.touch);
    effects.want(deliver::wanted_events(node));
    if row.flags.has(Flags::BLOCKING)
        && node.replica.blocked.any()
        && let Some(waiting) = node
            .replica
            .blocked
            .queue_behind(session.db, row, args, &node.replica.engine, context.now)
            .map(|wait| waiting_for_keys(node, session, (row, args), wait))
    {
        return Flow::Wait(Box::new(waiting));
    }
    let is_bound = !session.unrestricted && super::rights::apply_while_running(entry, args);
    let caller = if is_bound { session.caller() } else { None };
    let live =
        Live::new(node).by(caller).tracked(tracked).sent_by(session.sender).at(tally.fixed_us);
    node.replica.engine.run_then((row, args), context, &live, effects, |reply, lookups, effects| {
        tally.lookups(lookups.hits, lookups.misses);
        // An error may have a cause beyond the keys, such as the memory that other changes take. But a full disk must not hold it back.
        let may_show_more = reply.is_error() && !node.persist.journal.is_failing();
        *seen = if may_show_more { ANY_RECORD } else { live.last_record(&lookups).max(*seen) };
        if lookups.overdue {
            deliver::expire_met(node, session.db, row, args, effects);
        }
        if lookups.misses > 0 && matches!(row.handler, Handler::Read(_) | Handler::Wait(_)) {
            deliver::note_misses(node, session.db, row, args, effects);
        }
        // A command that blocks may still have changed something: XREADGROUP creates its consumer.
        let wait = effects.wait.take();
        let is_replayed = effects.changes > 0 && matches!(row.handler, Handler::Write(_));
        tally.changes(effects);
        if !effects.is_quiet() {
            deliver::deliver_after(node, effects, tracked, *seen);
        }
        if let Some(wait) = wait {
            return Flow::Wait(Box::new(waiting_for_keys(node, session, (row, args), wait)));
        }
        if reply.is_error() && has_missed_last_pause(node, reply) {
            return Flow::Wait(Box::new(Waiting::Pause));
        }
        deliver::note_grant(node, &session.client, (row, args), session.db, reply);
        if row.flags.has(Flags::BLOCKING) {
            *undo = undoing((row, args), session.db, reply).map(Box::new);
            deliver::note_uncovered_pop(node, row, session.db, reply);
        }
        count(node, session, (entry, args), tally, (began, reply.is_error()));
        if is_replayed {
            tally.replayed();
        }
        answered(reply);
        Flow::Done
    })
}

/// Whether a command was admitted just before the pause for the final snapshot, and has come too late for
/// that snapshot. It has changed nothing, so it can wait like the commands after it.
#[cold]
fn has_missed_last_pause(node: &Node, reply: &Reply) -> bool {
    node.pause.any() && matches!(reply, Reply::Error(error) if **error == Persist::SEALED)
}

/// What a blocking command that found nothing waits for. A `$` gets its meaning now, because the wait begins only after
/// the journal is synced.
#[cold]
fn waiting_for_keys(
    node: &Node,
    session: &Session,
    (row, args): (&Command, Args<'_>),
    wait: Wait,
) -> Waiting {
    let timeout = wait.timeout_ms.map(std::time::Duration::from_millis);
    let context = Context { touch: session.touch, ..Context::in_db(session.db, node.now()) };
    Waiting::Keys { timeout, fixed: node.replica.engine.arguments_of_wait(row, args, context) }
}

/// PING's reply in subscriber mode. RESP2 clients then expect every reply in the form of a message.
pub(crate) fn subscriber_pong(args: Args<'_>) -> Reply {
    let text = args.get(1).copied().unwrap_or_default();
    Reply::Array(vec![Reply::bulk(b"pong"), Reply::bulk(text)])
}
