//! MULTI, EXEC, DISCARD, WATCH, UNWATCH. How EXEC runs the queue is in [`exec`](mod@crate::route::exec).

use holdfast_commands::conditions;
use holdfast_engine::command::{Access, Flags, Group, KeySpec};
use holdfast_engine::handler::Command;
use holdfast_engine::watched::WatchedKeys;
use holdfast_engine::{CommandError, Reply};

use crate::context;
use crate::route::live::Live;
use crate::route::table::{Answer, At, Call, ServerCommand};
use crate::route::{Scratch, exec};
use crate::session::Queue;

/// `MULTI`: starts a transaction.
fn multi(call: &mut Call<'_>) -> Answer {
    if call.session.queue.is_some() {
        return CommandError::known("ERR MULTI calls can not be nested").into();
    }
    call.session.queue = Some(Queue::default());
    Reply::Ok.into()
}

/// `DISCARD`: drops the queue and the watches.
fn discard(call: &mut Call<'_>) -> Answer {
    if call.session.queue.is_none() {
        return CommandError::known("ERR DISCARD without MULTI").into();
    }
    call.session.discard();
    Reply::Ok.into()
}

/// `WATCH key [key ...]`: EXEC will run only if these keys have not changed by then.
fn watch(call: &mut Call<'_>) -> Answer {
    if call.session.queue.is_some() {
        return CommandError::known("ERR WATCH inside MULTI is not allowed").into();
    }
    let context = context::new(call.session.db, call.node.now(), call.session.touch);
    let keys = call.session.unwatched(&call.args[1..]);
    match WatchedKeys::new(&call.node.replica.engine, keys, context, &Live::new(call.node)) {
        Ok((mut watched, _)) => {
            watched.use_local_versions();
            call.session.watched.extend(watched);
            call.session.publish();
            Reply::Ok.into()
        }
        Err(error) => error.into(),
    }
}

/// `UNWATCH`: drops the watches.
fn unwatch(call: &mut Call<'_>) -> Answer {
    call.session.watched = WatchedKeys::default();
    call.session.watch_lost = false;
    call.session.publish();
    Reply::Ok.into()
}

/// `EXEC [IFEQ key value | IFNE key value | NX key | XX key ...]`: runs the queue atomically. Nil if a watched key
/// has changed, or a condition does not hold.
fn exec(call: &mut Call<'_>) -> Answer {
    match exec::prepare(call.node, call.session, call.args) {
        Ok(transaction) => {
            let mut scratch = Scratch::default();
            exec::run(call.node, call.session, &transaction, call.tracked, &mut scratch).into()
        }
        Err(reply) => reply.into(),
    }
}

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[
    ServerCommand::new(
        Command::server("multi", 1, Group::Transactions)
            .flags(Flags::NOSCRIPT)
            .flags(Flags::LOADING)
            .flags(Flags::STALE)
            .flags(Flags::FAST)
            .flags(Flags::ALLOW_BUSY)
            .flags(Flags::NOT_QUEUED)
            .doc("1.2.0", "O(1)", "", "Starts a transaction."),
        At::Here,
        multi,
    ),
    ServerCommand::new(
        Command::server("exec", -1, Group::Transactions)
            .keys(&[KeySpec::scattered(conditions::find_keys, Access::Read)])
            .flags(Flags::NOSCRIPT)
            .flags(Flags::LOADING)
            .flags(Flags::STALE)
            .flags(Flags::SKIP_SLOWLOG)
            .flags(Flags::NOT_QUEUED)
            .doc(
                "1.2.0",
                "Depends on commands in the transaction",
                "[<IFEQ key value | IFNE key value | NX key | XX key> [...]]",
                "Executes all commands in a transaction.",
            )
            .differs("Has conditions, as Valkey 9.2."),
        At::Exec,
        exec,
    ),
    ServerCommand::new(
        Command::server("discard", 1, Group::Transactions)
            .flags(Flags::NOSCRIPT)
            .flags(Flags::LOADING)
            .flags(Flags::STALE)
            .flags(Flags::FAST)
            .flags(Flags::ALLOW_BUSY)
            .flags(Flags::NOT_QUEUED)
            .doc(
                "2.0.0",
                "O(N), when N is the number of queued commands",
                "",
                "Discards a transaction.",
            ),
        At::Here,
        discard,
    ),
    ServerCommand::new(
        Command::server("watch", -2, Group::Transactions)
            .keys(&[KeySpec::range(1, -1, 1, Access::Look)])
            .flags(Flags::NOSCRIPT)
            .flags(Flags::LOADING)
            .flags(Flags::STALE)
            .flags(Flags::FAST)
            .flags(Flags::ALLOW_BUSY)
            .flags(Flags::NOT_QUEUED)
            .doc(
                "2.2.0",
                "O(1) for every key.",
                "key [key ...]",
                "Monitors changes to keys to determine the execution of a transaction.",
            ),
        At::Watch,
        watch,
    ),
    ServerCommand::new(
        Command::server("unwatch", 1, Group::Transactions)
            .flags(Flags::NOSCRIPT)
            .flags(Flags::LOADING)
            .flags(Flags::STALE)
            .flags(Flags::FAST)
            .flags(Flags::ALLOW_BUSY)
            .doc("2.2.0", "O(1)", "", "Forgets about watched keys of a transaction."),
        At::Here,
        unwatch,
    ),
];
