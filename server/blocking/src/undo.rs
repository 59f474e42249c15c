//! Gives back what a blocking command has taken for a client that is gone.
//!
//! What a move has taken is in its destination, and the entries of XREADGROUP are pending. Neither is lost, and others
//! may work on them already, so they stay.

use holdfast_commands::lock::acquire::ACQUIRE;
use holdfast_commands::lock::hold::RELEASE;
use holdfast_commands::table;
use holdfast_engine::Reply;
use holdfast_engine::command::Args;
use holdfast_engine::context::Touch;
use holdfast_engine::handler::Command;
use holdfast_engine::time::DbIndex;
use holdfast_engine::value::integer_text;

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
        Reply::Array(parts) => put_back(row, args, parts)?,
        _ => return None,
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

fn put_back(row: &Command, args: Args<'_>, parts: &[Reply]) -> Option<Vec<Vec<u8>>> {
    let (Reply::Bulk(key), taken) = parts.split_first()? else { return None };
    let begin = |name: &str| vec![name.into(), key.to_vec()];
    let (mut undo, rest) = match (row.name, taken) {
        ("blpop", [Reply::Bulk(element)]) => (begin("lpush"), vec![element.to_vec()]),
        ("brpop", [Reply::Bulk(element)]) => (begin("rpush"), vec![element.to_vec()]),
        ("blmpop", [Reply::Bulks(elements)]) => {
            let end = args.get(3 + usize::try_from(integer_text(args[2])?).ok()?)?;
            let mut elements: Vec<_> = elements.iter().flatten().map(Vec::from).collect();
            elements.reverse();
            (begin(if end.eq_ignore_ascii_case(b"left") { "lpush" } else { "rpush" }), elements)
        }
        ("bzpopmin" | "bzpopmax", pair) => (begin("zadd"), members([pair].into_iter())?),
        ("bzmpop", [Reply::Array(pairs)]) => {
            let pairs = pairs
                .iter()
                .map(|pair| if let Reply::Array(pair) = pair { &pair[..] } else { &[] });
            (begin("zadd"), members(pairs)?)
        }
        _ => return None,
    };
    undo.extend(rest);
    Some(undo)
}

/// The arguments of ZADD for pairs of member and score. A member that was added again keeps its new score.
fn members<'a>(pairs: impl Iterator<Item = &'a [Reply]>) -> Option<Vec<Vec<u8>>> {
    let mut args = vec![b"NX".to_vec()];
    for pair in pairs {
        let [Reply::Bulk(member), Reply::Double(score)] = pair else { return None };
        args.extend([format!("{score:e}").into_bytes(), member.to_vec()]);
    }
    Some(args)
}

#[cfg(test)]
mod tests {
    use holdfast_engine::context::Context;
    use holdfast_engine::effects::{Effects, EventClass};
    use holdfast_engine::engine::Engine;
    use holdfast_engine::host::Alone;
    use holdfast_engine::time::UnixMillis;

    use super::*;

    #[test]
    fn what_is_given_back_leaves_the_data_as_it_was() {
        let (engine, now) = (Engine::new(table(), 1, 1), UnixMillis(1));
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
        for line in ["blpop none 0", "blmove l m left left 0", "lock.acquire k owner 1000"] {
            let args = words(line);
            let (row, reply) = run(&args);
            assert!(undoing((row, &args), DbIndex(0), &reply).is_none(), "{line}");
        }
    }
}
