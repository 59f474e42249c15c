//! EXEC: runs the queue of a transaction, the same way on one server and in a cluster.
//!
//! [`prepare`] takes the queue from the session and checks it. The engine's commands run as one
//! transaction, either at once ([`run`]) or through the log (`member::propose`). Then [`finish`] runs the
//! server's commands (SELECT, CLIENT, SUBSCRIBE, …) on the session, and puts all replies in the
//! order of the queue. In a cluster each change of users or shared settings is committed there in its turn.

pub mod scripts;

use std::sync::Arc;

use futures_util::FutureExt;
use holdfast_cluster::Refusal;
use holdfast_cluster::entry::batch::{ArgList, Items};
use holdfast_commands::conditions::{self, CHECK};
use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::context::Context;
use holdfast_engine::handler::ScriptName;
use holdfast_engine::keyspace::ANY_RECORD;
use holdfast_engine::time::DbIndex;
use holdfast_engine::transaction::{Replies, Step, Watch};
use holdfast_engine::watched::{WATCH_LOST, WatchedKeys};
use holdfast_engine::{CommandError, Reply};
use smallvec::SmallVec;

use self::scripts::{Cache, Change};
use super::admit::{IS_LOADING, discarded};
use super::live::Live;
use super::run::{Scratch, subscriber_pong};
use super::table::{Answer, At, Call, CommandEntry, RunBy, table};
use super::track::track_reads;
use super::waiting::Waiting;
use super::{deliver, libraries, measure, memory, rights};
use crate::context;
use crate::node::Node;
use crate::session::tracking::{Reads, Tracked};
use crate::session::{PackedCommand, Sender, Session};

/// One command of the queue.
#[derive(Debug)]
struct Queued {
    entry: &'static CommandEntry,
    command: PackedCommand,
    /// The database that is selected when it runs.
    db: DbIndex,
    /// The error if its user may no longer run it, or its library fails. The other commands still run.
    refused: Option<CommandError>,
    /// The text of the script that it names by its SHA-1, if the engine must not look that up
    /// itself. `Some(None)` if there is no such script at its place in the queue.
    script: Option<Option<Vec<u8>>>,
    /// The reply of a server command that must not run in [`finish`].
    reply: Option<Reply>,
}

impl Queued {
    /// The command that the engine runs for it.
    fn step(&self) -> (&'static CommandEntry, ArgList<'_>) {
        let mut args = self.command.args();
        match (&self.script, self.entry.row.script) {
            (Some(Some(body)), ScriptName::Sha { with_text }) => {
                (args[0], args[1]) = (with_text.as_bytes(), body);
                (table().find(args[0]).unwrap_or(self.entry), args)
            }
            (Some(None), _) => {
                // An unknown script stays in its place and fails there, as it does outside MULTI.
                // It loses its name, because the engine may know the script.
                args[1] = b"";
                (self.entry, args)
            }
            _ => (self.entry, args),
        }
    }

    /// What it does to the script cache.
    fn change(&self) -> Option<Change<'_>> {
        let may_change = self.refused.is_none() && self.entry.row.group == Group::Scripting;
        may_change.then(|| Change::of(self.entry, &self.command.args())).flatten()
    }

    /// Whether it runs in the engine.
    fn is_step(&self) -> bool {
        self.refused.is_none() && self.entry.is_of_engine()
    }
}

/// A transaction that may run.
#[derive(Debug)]
pub struct Transaction {
    commands: Vec<Queued>,
    /// The calls that check the conditions of EXEC, each with its database. They precede the other steps.
    conditions: Vec<(DbIndex, PackedCommand)>,
    watched: WatchedKeys,
    /// Whether [`finish`] must add the scripts of its EVALs to this node's cache: because they ran in
    /// another engine, or before a SCRIPT FLUSH that precedes them in the queue.
    remembers_scripts: bool,
}

impl Transaction {
    /// Decides what each command finds in the script cache.
    fn look_up_scripts(&mut self, node: &Node) {
        let mut cache = Cache::of(&node.replica.engine);
        let mut found = Vec::new();
        for (nth, queued) in self.commands.iter().enumerate() {
            if let Some(change) = queued.change() {
                cache.note(change);
            } else if let ScriptName::Sha { .. } = queued.entry.row.script {
                found.push((
                    nth,
                    Some(cache.find_for_use(queued.command.args()[1]).map(Vec::from)),
                    None,
                ));
            } else if queued.entry.at == At::Barrier {
                found.push((nth, None, Some(cache.answer(queued.entry, &queued.command.args()))));
            }
        }
        for (nth, script, reply) in found {
            (self.commands[nth].script, self.commands[nth].reply) = (script, reply);
        }
    }

    /// Whether it has commands of the server, which may change the session when [`finish`] runs them.
    #[must_use]
    pub fn has_server_commands(&self) -> bool {
        self.commands.iter().any(|queued| !queued.entry.is_of_engine())
    }

    /// The keys on which it depends.
    pub fn watched(&mut self) -> &mut WatchedKeys {
        &mut self.watched
    }

    /// Its keys with the versions that WATCH has read.
    #[must_use]
    pub fn watches(&self) -> &[Watch] {
        self.watched.watches()
    }

    /// All its commands.
    pub fn commands(&self) -> impl Iterator<Item = (&'static CommandEntry, &PackedCommand)> {
        self.commands.iter().map(|queued| (queued.entry, &queued.command))
    }

    /// The database and the arguments of each step, with the texts of the scripts that were looked up.
    pub fn calls(&self) -> impl Iterator<Item = (DbIndex, ArgList<'_>)> {
        let steps = self.commands.iter().filter(|queued| queued.is_step());
        self.condition_calls().chain(steps.map(|queued| (queued.db, queued.step().1)))
    }

    fn condition_calls(&self) -> impl Iterator<Item = (DbIndex, ArgList<'_>)> {
        self.conditions.iter().map(|(db, call)| (*db, call.args()))
    }

    /// Whether EXEC's arguments, or a command such as LOCK.CHECK, can fail it although its watched keys are untouched.
    #[must_use]
    pub fn has_condition(&self) -> bool {
        !self.conditions.is_empty()
            || self.steps().any(|(entry, _)| entry.row.flags.has(Flags::CONDITION))
    }

    /// The commands that the engine is to run.
    pub fn steps(&self) -> impl Iterator<Item = (&'static CommandEntry, &PackedCommand)> {
        self.commands
            .iter()
            .filter(|queued| queued.is_step())
            .map(|queued| (queued.entry, &queued.command))
    }

    /// What its commands do to the script cache, in order.
    #[must_use]
    pub fn script_changes(&self) -> Vec<Change<'_>> {
        self.commands.iter().filter_map(Queued::change).collect()
    }

    /// The proposals that change the script cache of every member as this transaction does. Their
    /// outcomes go to [`Transaction::note_script_replies`].
    #[must_use]
    pub fn script_proposals(&self) -> Items {
        let mut items = Items::default();
        let mut evaluated = None;
        for change in self.script_changes() {
            match change {
                Change::Load(body) => items.script_load(body),
                Change::Flush => {
                    items.script_flush();
                    evaluated = Some(Vec::new());
                }
                Change::Evaluate(body) => evaluated.iter_mut().for_each(|all| all.push(body)),
            }
        }
        // The members have run these before the flush.
        evaluated.into_iter().flatten().for_each(|body| items.script_load(body));
        items
    }

    /// Sets the replies of SCRIPT LOAD and SCRIPT FLUSH, in the order of the queue.
    pub fn note_script_replies(&mut self, mut replies: impl Iterator<Item = Reply>) {
        for queued in &mut self.commands {
            if matches!(queued.change(), Some(Change::Load(_) | Change::Flush)) {
                queued.reply = replies.next();
            }
        }
    }

    /// Adds the scripts of the EVALs after the last SCRIPT FLUSH to this node's cache.
    fn remember_scripts(&self, node: &Node) {
        let changes = self.commands.iter().rev().filter_map(Queued::change);
        for change in changes.take_while(|change| *change != Change::Flush) {
            if let Change::Evaluate(body) = change {
                node.replica.engine.remember_script(body);
            }
        }
    }
}

/// The calls that check the conditions among the arguments of EXEC.
fn conditions_of(
    exec: Args<'_>,
    db: DbIndex,
) -> Result<Vec<(DbIndex, PackedCommand)>, CommandError> {
    let call =
        |words: Args<'_>| PackedCommand::from(&[&[CHECK.name.as_bytes()][..], words].concat()[..]);
    Ok(conditions::parse(exec)?.into_iter().map(|words| (db, call(words))).collect())
}

/// Takes the queue and the watches from the session and checks them. `exec` has the arguments of EXEC.
///
/// # Errors
/// The reply of EXEC if the transaction does not run.
pub fn prepare(
    node: &Arc<Node>,
    session: &mut Session,
    exec: Args<'_>,
) -> Result<Transaction, Reply> {
    let conditions = conditions_of(exec, session.db).map_err(|error| {
        session.discard();
        Reply::error(discarded(&error))
    })?;
    let Some(queue) = session.queue.take() else {
        return Err(Reply::error(CommandError::known("ERR EXEC without MULTI")));
    };
    let watched = std::mem::take(&mut session.watched);
    let watch_lost = std::mem::take(&mut session.watch_lost);
    session.publish();
    if queue.failed {
        return Err(Reply::error(CommandError::known(
            "EXECABORT Transaction discarded because of previous errors.",
        )));
    }
    if watch_lost {
        return Err(Reply::error(discarded(&WATCH_LOST)));
    }
    session.refresh_user(&node.acl);
    let mut commands = Vec::with_capacity(queue.commands.len());
    for command in queue.commands {
        let entry = table().resolve(&command.args()).map_err(Reply::error)?;
        commands.push(Queued {
            entry,
            command,
            db: session.db,
            refused: None,
            script: None,
            reply: None,
        });
    }
    if session.sender == Sender::Client {
        may_run_now(node, &commands, queue.len_bytes).map_err(Reply::error)?;
    }
    let mut db = session.db;
    for queued in &mut commands {
        let args = || queued.command.args();
        if !session.unrestricted {
            // The user's permissions may have changed since the command was queued.
            queued.refused = rights::recheck(node, session, queued.entry, &args());
        }
        if queued.refused.is_none() && node.mode().raft().is_some() {
            queued.refused = libraries::try_out(node, queued.entry.row, &args()).err();
        }
        queued.db = db;
        if queued.refused.is_none()
            && queued.entry.at == At::Select
            && let Some(selected) = node.database(args()[1])
        {
            db = selected;
        }
    }
    let needs_order = node.mode().raft().is_some()
        || commands.iter().any(|queued| scripts::manages_cache(queued.entry));
    let mut transaction =
        Transaction { commands, conditions, watched, remembers_scripts: needs_order };
    if needs_order {
        transaction.look_up_scripts(node);
    }
    Ok(transaction)
}

/// Refuses the whole transaction if one of its commands could not run now: because memory is full,
/// data is being loaded, or the disk fails.
fn may_run_now(
    node: &Arc<Node>,
    commands: &[Queued],
    request_len: usize,
) -> Result<(), CommandError> {
    let any = |wanted: fn(Flags) -> bool| commands.iter().any(|one| wanted(one.entry.row.flags));
    let effort = || memory::Effort::KeepUp { request_len };
    if any(|flags| flags.has(Flags::DENYOOM)) && !memory::has_room(node, effort) {
        return Err(CommandError::EXEC_OUT_OF_MEMORY);
    }
    let reason = if node.persist.loading.is_active() && any(|flags| !flags.has(Flags::LOADING)) {
        Some(IS_LOADING)
    } else if node.replica.engine.keyspace().refuses_changes()
        && any(|flags| flags.has(Flags::WRITE))
    {
        node.refusal(Sender::Client)
    } else {
        None
    };
    reason.map_or(Ok(()), |error| Err(discarded(&error)))
}

/// Runs a transaction on this node's data, and answers it.
pub fn run(
    node: &Arc<Node>,
    session: &mut Session,
    transaction: &Transaction,
    tracked: Option<&Tracked>,
    scratch: &mut Scratch,
) -> Reply {
    let Transaction { commands, watched, .. } = transaction;
    let calls: Vec<_> = commands.iter().map(Queued::step).collect();
    if let Some(tracked) = tracked.filter(|tracked| tracked.reads() == Reads::Tracked) {
        for (entry, args) in &calls {
            track_reads(node, tracked, entry.row, args);
        }
    }
    let conditions: Vec<_> = transaction.condition_calls().collect();
    let mut steps: SmallVec<Step<'_>, 8> =
        conditions.iter().map(|(db, args)| Step { row: &CHECK, args, db: *db }).collect();
    let queued = commands.iter().zip(&calls).filter(|(queued, _)| queued.is_step());
    steps.extend(queued.map(|(queued, (entry, args))| Step {
        row: entry.row,
        args,
        db: queued.db,
    }));
    let now = session.at.unwrap_or_else(|| node.now());
    let context = context::new(session.db, now, session.touch);
    scratch.effects.want(deliver::wanted_events(node));
    let began_ns = scratch.tally.begin(node);
    let live = Live::new(node).by(session.caller()).tracked(tracked).sent_by(session.sender);
    let watches = watched.watches();
    let engine = &node.replica.engine;
    let (outcomes, lookups) =
        engine.transaction_with_lookups(&steps, watches, context, &live, &mut scratch.effects);
    session.seen = match &outcomes {
        // The server's own commands run after the steps, and may look at anything.
        Ok(Some(_)) if steps.len() == conditions.len() + commands.len() => {
            live.last_record(&lookups)
        }
        _ => ANY_RECORD,
    };
    let done = match outcomes {
        Ok(Some(outcomes)) => outcomes.into_iter().collect(),
        Ok(None) if has_lost_track(node, watched, context) => {
            return Reply::error(discarded(&WATCH_LOST));
        }
        Ok(None) => return Reply::NilArray,
        Err(error) => return Reply::error(error),
    };
    scratch.effects.wait = None;
    let took_ns = scratch.tally.elapsed_ns(node, began_ns);
    // It waits only if this node has become a member since the transaction was routed.
    let reply = finish(node, session, transaction, (done, took_ns), tracked, scratch)
        .now_or_never()
        .unwrap_or_else(|| Reply::error(Refusal::Unknown.into()));
    scratch.tally.changes(&mut scratch.effects);
    deliver::deliver_after(node, &mut scratch.effects, tracked, session.seen.max(scratch.seen));
    scratch.tally.flush(node, &session.client);
    reply
}

/// Whether the data was replaced since WATCH, so that a conflict can neither be shown nor ruled out.
fn has_lost_track(node: &Arc<Node>, watched: &WatchedKeys, context: Context) -> bool {
    if !watched.has_own_marks() {
        return false;
    }
    let keys = watched.watches().to_vec();
    WatchedKeys::new(&node.replica.engine, keys, context, &Live::new(node)).is_ok_and(|(now, _)| {
        !watched.has_conflict(&now) && !watched.is_untouched(now.watches(), &now)
    })
}

/// Completes a transaction whose engine commands ran in `took_ns`: runs the commands of the server,
/// counts and times all of them, and returns the reply.
pub async fn finish(
    node: &Arc<Node>,
    session: &mut Session,
    transaction: &Transaction,
    (done, took_ns): (Replies, u64),
    tracked: Option<&Tracked>,
    scratch: &mut Scratch,
) -> Reply {
    scratch.tally.lookups(done.hits, done.misses);
    // The commands ran under one lock, so each counts an equal share of the total time.
    let share_ns = took_ns / done.replies.len().max(1) as u64;
    let mut done = done.replies.into_iter().skip(transaction.conditions.len());
    let mut replies = Vec::with_capacity(transaction.commands.len());
    for Queued { entry, command, refused, reply, .. } in &transaction.commands {
        if let Some(error) = refused {
            replies.push(Reply::error(error.clone()));
            continue;
        }
        let args = command.args();
        let (took_ns, failed) = match entry.run {
            RunBy::Engine | RunBy::Script => {
                let Some(reply) = done.next() else { break };
                let failed = reply.is_error();
                // After a SUBSCRIBE in the same transaction, PING replies as to a subscriber.
                let is_pong = session.in_subscriber_mode() && entry.row.name == "ping" && !failed;
                replies.push(if is_pong { subscriber_pong(&args) } else { reply });
                (share_ns, failed)
            }
            RunBy::Server(run) => {
                let began_ns = scratch.tally.now_ns(node);
                let answer = match reply {
                    Some(reply) => Answer::Reply(reply.clone()),
                    None => {
                        run(&mut Call { node, session, args: &args, in_transaction: true, tracked })
                    }
                };
                let before = replies.len();
                match answer {
                    Answer::Reply(reply) | Answer::Attributed(_, reply) => replies.push(reply),
                    Answer::Many(several)
                    | Answer::Subscribed(several)
                    | Answer::Unsubscribed(several) => replies.extend(several),
                    Answer::Wait(Waiting::Later(commit))
                        if matches!(entry.at, At::Users | At::Settings) =>
                    {
                        replies.push(commit.0.await);
                    }
                    // Commands never block inside EXEC.
                    Answer::Wait(_) => replies.push(Reply::Nil),
                }
                let failed = replies.get(before).is_some_and(Reply::is_error);
                (scratch.tally.elapsed_ns(node, began_ns), failed)
            }
            RunBy::Container => continue,
        };
        scratch.tally.note(node, &session.client, (entry, &args), took_ns, failed);
        measure::executed(node, session, (entry.row, &args), &scratch.tally, replies.last());
        if node.monitors.any() {
            node.monitors.show_client(node.date(), session, entry.row, &args);
        }
    }
    if transaction.remembers_scripts {
        transaction.remember_scripts(node);
    }
    for reply in &replies {
        if let Reply::Error(error) = reply {
            node.observe.errors.record(error);
        }
    }
    Reply::Array(replies)
}
