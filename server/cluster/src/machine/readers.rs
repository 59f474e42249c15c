//! Serves the reads that wait for a stream from a replica's own data, while that has only what is committed.
//!
//! That is linearizable, because the write that made the key ready was applied after the read began to wait.

use holdfast_blocking::{Attempt, Key, Served};
use holdfast_engine::context::Context;
use holdfast_engine::effects::{Effects, EventClass};

use crate::host::{Environment, Runner};
use crate::state::applied::Applied;

/// Runs the reads of this node's clients that wait for these keys.
pub(crate) fn serve_readers(env: &Environment, applied: &Applied, ready: Vec<Key>) {
    env.waiters.serve_readers(ready, (&env.engine, &|| applied.now()), |command| {
        let effects = &mut Effects::new(EventClass::NONE);
        let context =
            Context { touch: command.touch, ..Context::in_db(command.db, applied.settled_time()) };
        let began_us = env.monotonic_us();
        let read = env.ask(Runner::ThisNode, |host| {
            env.engine.run(command.row, &command.arg_slices(), context, host, effects)
        });
        let took_us = env.monotonic_us().saturating_sub(began_us);
        effects.wait.map_or(Attempt::Served(Served { reply: read.reply, took_us }), Attempt::Waits)
    });
}
