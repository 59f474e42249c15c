//! Which commands of a batch may run, by what only the leader knows. Clients of all nodes pass here.
//!
//! A client's own node has checked its permissions. Invariant: the leader never relies on what another node has
//! seen of the queues.

use holdfast_blocking::{LockQueues, PauseScope};
use holdfast_engine::CommandError;
use holdfast_engine::command::{Access, Flags, Group};
use holdfast_engine::handler::{Command, Handler};
use holdfast_engine::transaction::Step;
use holdfast_raft::wire::Malformed;

use crate::REQUEST_TARGET;
use crate::entry::batch::{DecodedBatch, Proposal};
use crate::entry::outcome::{Outcome, Refusal};
use crate::host::{Environment, Memory, Runner};
use crate::protocol::requests::Origin;

const NO_ROOM: &str = "MISCONF the Raft log cannot be written: No space left on the disks of a majority. Reads and \
    deletions still work, and the cluster goes on by itself once there is room";

/// What the logs of a majority can take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogRoom {
    Enough,
    /// Only deletions, whose number the data limits.
    Reserve,
}

/// The commands of a batch that must not run, each with its place and its error.
#[derive(Debug, Default)]
pub(super) struct Rejections(Vec<(usize, CommandError)>);

impl Rejections {
    pub(super) fn as_slice(&self) -> &[(usize, CommandError)] {
        &self.0
    }

    /// Takes them out of a batch that every member runs.
    pub(super) fn remove_from(&self, batch: &mut DecodedBatch<'_>) {
        let mut places = 0..;
        let mut next = self.0.iter().map(|(nth, _)| *nth).peekable();
        batch.items.retain(|_| places.next().is_some_and(|nth| next.next_if_eq(&nth).is_none()));
    }

    /// The outcomes of the whole batch, from those of its admitted commands.
    pub(super) fn merge(self, mut outcomes: Vec<Outcome>) -> Vec<Outcome> {
        self.0.into_iter().for_each(|(nth, error)| outcomes.insert(nth, error.into()));
        outcomes
    }
}

pub(super) fn malformed(error: Malformed) -> Refusal {
    tracing::warn!("cannot parse a request forwarded by another member: {error}");
    Refusal::Failed(format!("the leader cannot read the request: {error}"))
}

/// Whether a command may change data. A script may, unless it is called as one that only reads.
#[must_use]
pub fn may_write(row: &Command) -> bool {
    row.flags.has(Flags::WRITE)
        || matches!(row.handler, Handler::Script(_)) && !row.flags.has(Flags::READONLY)
}

/// Finds the commands of a batch that must not run, and tells the others whether they must queue for a lock,
/// and whether memory is full.
///
/// # Errors
/// [`Refusal::Paused`] if CLIENT PAUSE holds any of them back.
pub(super) fn admit(
    env: &Environment,
    batch: &mut DecodedBatch<'_>,
    origin: Origin,
    room: LogRoom,
) -> Result<Rejections, Refusal> {
    if origin == Origin::Leader {
        return Ok(Rejections::default());
    }
    let (table, locks, mut memory) = (env.engine.table(), env.waiters.locks(), env.memory());
    let is_paused = env.pause.covers(PauseScope::Writes);
    let keyspace = env.engine.keyspace();
    let is_read_only = (keyspace.refuses_changes() || keyspace.group_rules().asks_for_refusal)
        && env.ask(Runner::ThisNode, |host| host.refusal()) == Some(CommandError::READ_ONLY);
    let (mut rejected, mut is_of_program) = (Vec::new(), false);
    for (nth, item) in batch.items.iter_mut().enumerate() {
        if matches!(
            item.proposal,
            Proposal::NewMember
                | Proposal::Skip(_)
                | Proposal::RaiseTokens(_)
                | Proposal::Ticket(..)
        ) {
            return Err(malformed(Malformed("proposal: members do not pass this on")));
        }
        if is_paused
            && item.steps(table).any(|step| env.pause.holds(&env.engine, step.row, step.args))
        {
            return Err(Refusal::Paused);
        }
        // A program cannot be undone, so none of its steps is rejected.
        is_of_program |= item.proposal.is_of_program();
        if is_read_only
            && !item.proposal.is_of_program()
            && item.steps(table).any(|step| may_write(step.row))
        {
            rejected.push((nth, CommandError::READ_ONLY));
        } else if room == LogRoom::Reserve
            && !is_of_program
            && item.steps(table).any(|step| needs_room(step.row))
        {
            let aborted = match item.proposal {
                Proposal::Transaction { .. } => "EXECABORT Transaction discarded because of: ",
                _ => "",
            };
            rejected.push((nth, CommandError::new(format!("{aborted}{NO_ROOM}"))));
        } else if memory == Memory::Closed && !is_of_program {
            rejected.extend(item.out_of_memory(table).map(|error| (nth, error)));
        }
        item.seen.must_queue = origin != Origin::Turn
            && !locks.is_empty()
            && item.steps(table).any(|step| writes_awaited_lock(locks, &step));
        // The client's own node may be the one that is full.
        item.seen.is_full |= memory >= Memory::Exhausted;
        if memory >= Memory::Exhausted && item.steps(table).any(|step| is_flush(step.row)) {
            // The later commands are judged when they run.
            memory = Memory::Full;
        }
    }
    tracing::debug!(target: REQUEST_TARGET, commands = batch.items.len(), rejected = rejected.len(), ticket = batch.ticket.map(|ticket| ticket.number), "admitted");
    Ok(Rejections(rejected))
}

/// Whether a command may remove whole databases.
fn is_flush(row: &Command) -> bool {
    row.group == Group::Server && row.keys.is_empty() && row.flags.has(Flags::WRITE)
}

/// Whether a command may do more than read or remove data.
fn needs_room(row: &Command) -> bool {
    let removes = match row.keys {
        [] => row.group == Group::Server,
        keys => keys
            .iter()
            .all(|key| matches!(key.access, Access::Delete | Access::Remove | Access::Take)),
    };
    may_write(row) && (!removes || row.flags.has(Flags::DENYOOM))
}

fn writes_awaited_lock(locks: &LockQueues, &Step { row, args, db }: &Step<'_>) -> bool {
    let mut is_awaited = false;
    let _ = row.each_key(args, |index, _| is_awaited |= locks.is_awaited(db, args[index]));
    is_awaited && matches!(row.handler, Handler::Write(_) | Handler::Script(_))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use holdfast_engine::Reply;
    use holdfast_engine::context::Touch;
    use holdfast_engine::engine::Engine;
    use holdfast_engine::time::DbIndex;

    use super::*;
    use crate::entry::batch::{Decoder, Items, Seen};
    use crate::testing::StubHost;
    use crate::tests::{bare, environment};

    struct Full;

    impl StubHost for Full {
        fn memory(&self) -> Memory {
            Memory::Closed
        }
    }

    fn commands(lines: &[&str]) -> Items {
        let mut items = Items::default();
        for line in lines {
            items.command(
                DbIndex(2),
                Touch::Counts,
                &line.split(' ').map(str::as_bytes).collect::<Vec<_>>(),
            );
        }
        items
    }

    fn admitted(env: &Environment, items: &Items) -> Result<(Items, Rejections), Refusal> {
        let mut batch = DecodedBatch::new(items.bytes(), None).map_err(malformed)?;
        let rejections = admit(env, &mut batch, Origin::Client, LogRoom::Enough)?;
        rejections.remove_from(&mut batch);
        Ok((batch.encode(), rejections))
    }

    #[test]
    fn of_the_flags_of_another_member_only_full_memory_counts() {
        let mut sent = commands(&["set a 1"]);
        sent.note(Seen { must_queue: true, is_full: true });
        sent.script_load(b"return 1");
        let (items, _) = admitted(&bare(), &sent).expect("admitted");
        let mut decoder = Decoder::over(items.bytes());
        assert_eq!(decoder.next(), Ok(Some(Proposal::Command)));
        assert_eq!((decoder.db, decoder.args[1]), (DbIndex(2), &b"a"[..]));
        assert_eq!(decoder.seen, Seen { must_queue: false, is_full: true });
        assert_eq!(decoder.next(), Ok(Some(Proposal::ScriptLoad(b"return 1"))));
        assert_eq!(decoder.next(), Ok(None));
    }

    #[test]
    fn rejected_commands_keep_their_places() {
        let env = environment(Engine::new(holdfast_commands::table(), 16, 1), Arc::new(Full));
        let (items, rejections) =
            admitted(&env, &commands(&["set a 1", "del b", "set c 1", "get d"])).expect("admitted");
        let left = DecodedBatch::new(items.bytes(), None).expect("proposals");
        assert_eq!(left.items.iter().map(|item| item.args[1]).collect::<Vec<_>>(), [b"b", b"d"]);
        let [full, one, nil] =
            [Reply::error(CommandError::OUT_OF_MEMORY), Reply::Integer(1), Reply::Nil]
                .map(Outcome::from);
        assert_eq!(
            rejections.merge(vec![one.clone(), nil.clone()]),
            [full.clone(), one, full, nil]
        );
    }

    #[test]
    fn a_pause_holds_a_batch_by_its_scope() {
        let env = bare();
        for (scope, held) in [
            (PauseScope::NewWrites, [false, false]),
            (PauseScope::Writes, [true, false]),
            (PauseScope::All, [true, true]),
        ] {
            env.pause.begin(Duration::from_secs(3600), scope);
            let is_held =
                |line| admitted(&env, &commands(&["get a", line])).err() == Some(Refusal::Paused);
            assert_eq!(["del a", "get b"].map(is_held), held, "{scope:?}");
        }
    }

    #[test]
    fn members_cannot_forward_what_only_a_leader_proposes() {
        let (mut new_id, mut gap) = (Items::default(), Items::default());
        new_id.new_member();
        gap.raise_tokens(1 << 40);
        assert_eq!(Decoder::over(gap.bytes()).next(), Ok(Some(Proposal::RaiseTokens(1 << 40))));
        for items in [new_id, gap, Items::from_parts(vec![0, 0, 0, 0, 9], 1)] {
            assert!(matches!(admitted(&bare(), &items), Err(Refusal::Failed(_))));
        }
    }
}
