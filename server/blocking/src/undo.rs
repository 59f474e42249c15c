//! Gives back what a blocking command has taken for a client that is gone.
//!
//! What a move has taken is in its destination, and the entries of XREADGROUP are pending. Neither is lost, and others
//! may work on them already, so they stay. What a cluster keeps under `redeliver-keys` has a reply of
//! another shape, and is not given back here.

use holdfast_commands::lock::acquire::ACQUIRE;
use holdfast_commands::lock::hold::RELEASE;
use holdfast_commands::table;
use holdfast_engine::Reply;
use holdfast_engine::command::Args;
use holdfast_engine::context::Touch;
use holdfast_engine::handler::Command;
use holdfast_engine::popped::Popped;
use holdfast_engine::time::DbIndex;

use crate::waiter::{BlockingCommand, may_block};

/// The command that gives back what `reply` has granted: elements to their end of the list, members to their sorted
/// set, a lock by its release. `None` if there is nothing to give back, or the command does not block.
#[must_use]
pub fn undoing(
    (row, args): (&Command, Args<'_>),
    db: DbIndex,
    reply: &Reply,
) -> Option<BlockingCommand> {
    let args = match reply {
        _ if !may_block(row, args) => return None,
        Reply::Record(fields) if row.is(&ACQUIRE) => release(args, &fields.first()?.1)?,
        _ => Popped::of(row.name, args, reply)?.into_args(),
    };
    Some(BlockingCommand { row: table().find(&args[0])?, args, db, touch: Touch::No })
}

impl BlockingCommand {
    /// [`undoing`] for this command.
    #[must_use]
    pub fn undoing(&self, reply: &Reply) -> Option<Self> {
        undoing((self.row, &self.arg_slices()), self.db, reply)
    }
}

/// Invariant: it does nothing if the owner has asked again on another connection, and so relies on the lock.
fn release(args: Args<'_>, token: &Reply) -> Option<Vec<Vec<u8>>> {
    let Reply::Integer(token) = token else { return None };
    let token = token.to_string();
    let release = [RELEASE.name.as_bytes(), args[1], args[2], token.as_bytes(), b"UNCONFIRMED"];
    Some(release.map(Vec::from).into())
}

#[cfg(test)]
mod tests {
    use holdfast_engine::context::Context;
    use holdfast_engine::effects::{Effects, EventClass};
    use holdfast_engine::engine::Engine;
    use holdfast_engine::host::Alone;
    use holdfast_engine::time::ClockMillis;

    use super::*;

    #[test]
    fn what_is_given_back_leaves_the_data_as_it_was() {
        let (engine, now) = (Engine::new(table(), 1, 1), ClockMillis(1));
        let run = |args: Args<'_>| {
            let (row, effects) = (table().row_of(args), &mut Effects::new(EventClass::NONE));
            let row = row.expect("a command");
            (row, engine.run(row, args, Context::at(now, 1), &Alone, effects).reply)
        };
        let words = |line: &'static str| line.split(' ').map(str::as_bytes).collect::<Vec<_>>();
        run(&words("rpush l a 7 c d"));
        run(&words("zadd z -inf a 0.1 7 1e300 c"));
        let before = engine.keyspace().digest(now);
        for line in [
            "blpop none l 0",
            "brpop l 0",
            "blmpop 0 2 none l LEFT COUNT 3",
            "blmpop 0 1 l right count 9",
            "bzpopmin z 0",
            "bzpopmax none z 0",
            "bzmpop 0 1 z min count 2",
        ] {
            let args = words(line);
            let (row, reply) = run(&args);
            assert_ne!(engine.keyspace().digest(now), before, "{line}");
            run(&undoing((row, &args), DbIndex(0), &reply).expect(line).arg_slices());
            assert_eq!(engine.keyspace().digest(now), before, "{line}");
        }
        // The digest has the last token, which a release does not take back.
        let args = words("lock.acquire k owner 1000 block 0");
        let (row, grant) = run(&args);
        let release = undoing((row, &args), DbIndex(0), &grant).expect("a release");
        assert_eq!(run(&release.arg_slices()).1, Reply::Integer(1));
        for line in [
            "blpop none 0",
            "blmove l m left left 0",
            "bzmove z y min 0",
            "lock.acquire k owner 1000",
        ] {
            let args = words(line);
            let (row, reply) = run(&args);
            assert!(undoing((row, &args), DbIndex(0), &reply).is_none(), "{line}");
        }
    }
}
