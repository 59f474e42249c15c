//! Decides whether a command may run now, and answers refused commands.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_engine::command::{Args, Flags};
use holdfast_engine::{CommandError, Reply};
use holdfast_resp::{Output, encode};

use super::rights::{self, Heard};
use super::table::{At, CommandEntry, RunBy, table};
use super::{memory, stale};
use crate::node::Node;
use crate::observe::CommandId;
use crate::session::{Origin, PackedCommand, Queue, ReplyMode, Session};

/// Returns the table entry of a command if it may run now. Records nothing.
///
/// # Errors
/// The reason why it may not run. The caller must answer the client with [`refuse`].
#[inline(always)]
pub fn admit(
    node: &Arc<Node>,
    session: &Session,
    args: Args<'_>,
) -> Result<&'static CommandEntry, CommandError> {
    check(node, session, args, Heard::No)
}

#[inline(always)]
fn check(
    node: &Arc<Node>,
    session: &Session,
    args: Args<'_>,
    heard: Heard,
) -> Result<&'static CommandEntry, CommandError> {
    let entry = table().resolve(args)?;
    let flags = entry.row.flags;
    if !session.unrestricted {
        rights::check(node, session, entry, args, heard)?;
    }
    if session.in_subscriber_mode() && !flags.has(Flags::IN_SUBSCRIBER_MODE) {
        return Err(not_for_subscribers(entry));
    }
    if stale::is_stale(node) {
        stale::check(node, session, entry, args)?;
    }
    if node.persist.loading.is_active() && !flags.has(Flags::LOADING) {
        return Err(IS_LOADING);
    }
    if !flags.has(Flags::ALLOW_BUSY) {
        node.scripts.admit()?;
    }
    if !memory::has_room(node, || memory::Effort::of(entry.row, args)) && flags.has(Flags::DENYOOM)
    {
        return Err(CommandError::OUT_OF_MEMORY);
    }
    if session.wants_debugger && matches!(entry.run, RunBy::Script) {
        return Err(NO_DEBUGGER);
    }
    if session.queue.is_some() && flags.has(Flags::NO_MULTI) {
        return Err(CommandError::known("ERR Command not allowed inside a transaction"));
    }
    Ok(entry)
}

#[cold]
fn not_for_subscribers(entry: &CommandEntry) -> CommandError {
    CommandError::new(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
         allowed in this context",
        entry.full_name
    ))
}

/// Answers a command that was not admitted. Inside MULTI the refusal also makes EXEC fail, so that
/// a transaction never runs without one of its commands.
#[cold]
pub fn refuse(
    node: &Arc<Node>,
    session: &mut Session,
    args: Args<'_>,
    refusal: CommandError,
    out: &mut Output,
) {
    let reply = refusal_reply(node, session, args, refusal);
    send_refusal(node, session, args, &reply, out);
    after_command(session);
}

/// As [`refuse`], but returns the reply.
#[cold]
pub fn refusal_reply(
    node: &Arc<Node>,
    session: &mut Session,
    args: Args<'_>,
    refusal: CommandError,
) -> Reply {
    // The second check records the denial in ACL LOG. The first, in `admit`, recorded nothing.
    let _ = check(node, session, args, Heard::Yes);
    Reply::error(note_refusal(node, session, args, refusal))
}

/// Whether a refusal stands whatever the commands before it do, and leaves the connection open.
#[cold]
#[must_use]
pub fn is_final(args: Args<'_>, refusal: &CommandError) -> bool {
    !is_http(args[0]) && ["ERR ", "NOPERM "].iter().any(|code| refusal.text().starts_with(code))
}

/// Marks the transaction as failed and counts the refusal. Returns the error for the client.
fn note_refusal(
    node: &Arc<Node>,
    session: &mut Session,
    args: Args<'_>,
    refusal: CommandError,
) -> CommandError {
    let entry = table().named(args);
    if entry.is_some_and(|entry| entry.at == At::Exec) {
        // A refused EXEC ends its transaction. The error says so and gives the reason.
        session.discard();
        return discarded(&refusal);
    }
    if let Some(queue) = &mut session.queue {
        queue.failed = true;
    }
    if let Some(entry) = entry {
        node.observe.commands.record_rejected(CommandId(entry.id));
        session.client.shown.last_command.store(u32::from(entry.id) + 1, Relaxed);
    }
    refusal
}

fn send_refusal(
    node: &Arc<Node>,
    session: &mut Session,
    args: Args<'_>,
    reply: &Reply,
    out: &mut Output,
) {
    if let (true, Reply::Error(refusal)) = (is_http(args[0]), reply) {
        // A web page can make a browser send HTTP here. No line of it may run as a command.
        tracing::warn!(
            client = session.client.id,
            "possible cross-protocol attack: closing a client that speaks HTTP ({refusal})"
        );
        session.closing = true;
        return;
    }
    send(node, session, reply, out);
}

/// Whether a word begins an HTTP request.
fn is_http(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"post") || word.eq_ignore_ascii_case(b"host:")
}

/// Writes a reply, unless CLIENT REPLY says not to, and counts errors.
#[inline(always)]
pub fn send(node: &Node, session: &Session, reply: &Reply, out: &mut Output) {
    // The console keeps reading during an outage. Its errors must not pass for those of applications.
    if let Reply::Error(error) = reply
        && session.origin == Origin::ClientPort
    {
        node.observe.errors.record(error);
    }
    match session.reply_mode {
        ReplyMode::On | ReplyMode::SkipNext => encode(reply, session.protocol, out),
        // CLIENT REPLY does not affect messages.
        ReplyMode::Off | ReplyMode::Skip if matches!(reply, Reply::Push(_)) => {
            encode(reply, session.protocol, out);
        }
        ReplyMode::Off | ReplyMode::Skip => {}
    }
}

/// Moves CLIENT REPLY SKIP on by one command.
#[inline]
pub fn after_command(session: &mut Session) {
    match session.reply_mode {
        ReplyMode::SkipNext => session.reply_mode = ReplyMode::Skip,
        ReplyMode::Skip => session.reply_mode = ReplyMode::On,
        ReplyMode::On | ReplyMode::Off => {}
    }
}

/// The error of commands while data is being loaded.
pub(crate) const IS_LOADING: CommandError =
    CommandError::known("LOADING Redis is loading the dataset in memory");

/// The error of a script after SCRIPT DEBUG YES.
const NO_DEBUGGER: CommandError = CommandError::known(
    "ERR the script did not run: there is no Lua debugger. SCRIPT DEBUG NO lets this connection run \
     scripts again",
);

pub(crate) fn enqueue(
    node: &Node,
    session: &mut Session,
    entry: &CommandEntry,
    args: Args<'_>,
) -> Result<Reply, CommandError> {
    /// Limit on the bytes of arguments that one transaction may queue.
    const QUEUE_LEN_BYTES_MAX: usize = 1 << 30;
    /// What each argument counts beside its bytes.
    const ARGUMENT_BYTES: usize = 24;
    let queue = session.queue.get_or_insert_with(Queue::default);
    let len: usize = args.iter().map(|arg| arg.len() + ARGUMENT_BYTES).sum();
    if queue.len_bytes + len > QUEUE_LEN_BYTES_MAX {
        queue.failed = true;
        return Err(CommandError::known("ERR transaction too large"));
    }
    if node.replica.engine.keyspace().refuses_changes()
        && entry.row.flags.has(Flags::WRITE)
        && let Some(error) = node.refusal(session.sender)
    {
        queue.failed = true;
        return Err(error);
    }
    queue.len_bytes += len;
    queue.commands.push_mut(PackedCommand::default()).fill(args);
    Ok(Reply::simple("QUEUED"))
}

/// Whether CLIENT PAUSE holds a command back.
#[cold]
pub(super) fn is_paused(
    node: &Node,
    session: &Session,
    entry: &CommandEntry,
    args: Args<'_>,
) -> bool {
    node.pause.holds(&node.replica.engine, entry.row, args)
        // During MULTI, EXEC is the only command that a pause can hold back.
        || session.queue.as_ref().is_some_and(|queue| is_queue_paused(node, queue))
}

/// The error of an EXEC that ran nothing, with the reason.
#[must_use]
pub fn discarded(reason: &CommandError) -> CommandError {
    let text = reason.text();
    let text = text.strip_prefix("ERR ").unwrap_or(text);
    let error = CommandError::new(format!("EXECABORT Transaction discarded because of: {text}"));
    match reason.outage() {
        Some(outage) => error.of_outage(outage),
        None => error,
    }
}

/// Whether CLIENT PAUSE holds back any of the commands that EXEC is to run.
#[must_use]
pub fn is_queue_paused(node: &Node, queue: &Queue) -> bool {
    queue.commands.iter().any(|command| {
        let args = command.args();
        table()
            .resolve(&args)
            .is_ok_and(|entry| node.pause.holds(&node.replica.engine, entry.row, &args))
    })
}
