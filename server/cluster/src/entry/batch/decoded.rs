//! A batch as the leader admits and runs it, decoded once.

use holdfast_engine::CommandError;
use holdfast_engine::command::Flags;
use holdfast_engine::context::Touch;
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::{Command, CommandTable, ScriptName};
use holdfast_engine::keyspace::{LockMode, Plan};
use holdfast_engine::script::Sha;
use holdfast_engine::time::DbIndex;
use holdfast_engine::transaction::{Step, Watch};
use holdfast_raft::runtime::threads::run_copy;
use holdfast_raft::wire::Malformed;
use smallvec::SmallVec;

use super::decode::{ArgList, Decoder, Proposal};
use super::encode::Items;
use super::layout::{Seen, Sender};
use crate::entry::tickets::{SequenceState, Ticket};

/// One proposal. The fields are those of [`Decoder`].
#[derive(Debug)]
pub(crate) struct Item<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) proposal: Proposal<'a>,
    pub(crate) args: ArgList<'a>,
    pub(crate) db: DbIndex,
    pub(crate) touch: Touch,
    /// Admission changes this, and not `bytes`.
    pub(crate) seen: Seen,
    pub(crate) rules: Option<&'a [u8]>,
    pub(crate) sender: Option<Sender>,
    pub(crate) is_of_source: bool,
}

impl<'a> Item<'a> {
    /// Decodes the next proposal; `None` after the last.
    #[inline(always)]
    pub(crate) fn next(decoder: &mut Decoder<'a>) -> Result<Option<Self>, Malformed> {
        let rest = decoder.rest();
        let Some(proposal) = decoder.next()? else { return Ok(None) };
        let Decoder { db, touch, seen, rules, sender, source, .. } = *decoder;
        let bytes = &rest[..rest.len() - decoder.rest().len()];
        let args = SmallVec::from(&decoder.args[..]);
        let is_of_source = source.is_some();
        Ok(Some(Self { bytes, proposal, args, db, touch, seen, rules, sender, is_of_source }))
    }

    /// Whether one of its shards is busy.
    pub(crate) fn would_wait(&self, engine: &Engine) -> bool {
        let keyspace = engine.keyspace();
        let is_busy = |Step { row, args, db }: Step<'_>| {
            db.0 < keyspace.databases() && engine.would_wait(row, args, db)
        };
        let is_watch_busy = |Watch { db, key, .. }: &Watch| {
            db.0 < keyspace.databases()
                && keyspace.is_busy(&Plan::One(engine.place(*db, key)), LockMode::Read)
        };
        self.steps(engine.table()).any(is_busy) || self.proposal.watches().iter().any(is_watch_busy)
    }

    /// The commands that it runs, as far as `table` knows them.
    pub(crate) fn steps<'s>(
        &'s self,
        table: &'s CommandTable,
    ) -> impl Iterator<Item = Step<'s>> + Clone {
        self.proposal.steps(self.db, &self.args, table)
    }

    /// The error of this proposal if memory is full; `None` if it needs none.
    pub(crate) fn out_of_memory(&self, table: &CommandTable) -> Option<CommandError> {
        self.steps(table).any(|step| step.row.flags.has(Flags::DENYOOM)).then_some(
            match self.proposal {
                Proposal::Transaction { .. } => CommandError::EXEC_OUT_OF_MEMORY,
                _ => CommandError::OUT_OF_MEMORY,
            },
        )
    }

    /// The row of its command, if it is a single one.
    pub(crate) fn row(&self, table: &CommandTable) -> Option<&'static Command> {
        matches!(self.proposal, Proposal::Command | Proposal::Once(_))
            .then(|| table.row_of(&self.args))?
    }

    /// The script that it names by its hash, given its [`Self::row`].
    pub(crate) fn script_hash(&self, row: Option<&Command>) -> Option<Sha> {
        let is_by_hash =
            matches!((row?.script, &self.proposal), (ScriptName::Sha { .. }, Proposal::Command));
        Sha::parse(self.args.get(1).filter(|_| is_by_hash)?)
    }
}

/// The proposals of one batch.
#[derive(Debug, Default)]
pub(crate) struct DecodedBatch<'a> {
    pub(crate) items: SmallVec<Item<'a>, 1>,
    pub(crate) len_bytes: usize,
    pub(crate) ticket: Option<Ticket>,
    /// Set if its connection has not waited for the batches before it. It then runs ahead of the log, or not at all.
    pub(crate) sequence: Option<SequenceState>,
}

impl<'a> DecodedBatch<'a> {
    pub(crate) fn new(all: &'a [u8], ticket: Option<Ticket>) -> Result<Self, Malformed> {
        let mut batch = Self { ticket, ..Self::default() };
        batch.decode(all)?;
        Ok(batch)
    }

    /// Appends these proposals. In place, because moving a batch costs as much as decoding a command.
    pub(crate) fn decode(&mut self, all: &'a [u8]) -> Result<(), Malformed> {
        run_copy(all.len(), || self.push_items(all))
    }

    fn push_items(&mut self, all: &'a [u8]) -> Result<(), Malformed> {
        let mut decoder = Decoder::over(all);
        while !decoder.rest().is_empty()
            && let Some(item) = Item::next(&mut decoder)?
        {
            self.items.push(item);
        }
        self.len_bytes += all.len();
        Ok(())
    }

    /// The admitted proposals, for every member to run.
    pub(crate) fn encode(&self) -> Items {
        let mut items = Items::default();
        self.items.iter().for_each(|item| items.append(item.bytes, item.seen));
        self.ticket.into_iter().fold(items, Items::with_ticket)
    }
}
