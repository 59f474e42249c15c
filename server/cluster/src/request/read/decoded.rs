//! One read of a batch, while its decoder still has the arguments. Copying them would cost as much as decoding them.

use holdfast_engine::handler::{Command, CommandTable};
use holdfast_engine::transaction::{Step, Watch};

use crate::entry::batch::{Decoder, Proposal};
use crate::request::job::runs_without_log;

/// The proposal that `decoder` has returned last.
#[derive(Clone, Copy)]
pub(super) struct Read<'a, 'b> {
    pub(super) proposal: &'a Proposal<'b>,
    pub(super) decoder: &'a Decoder<'b>,
}

impl<'a> Read<'a, '_> {
    /// Its row, if it is a single command that needs no log.
    #[inline]
    pub(super) fn command(self, table: &CommandTable) -> Option<&'static Command> {
        let Decoder { args, sender, .. } = self.decoder;
        let row = matches!(self.proposal, Proposal::Command).then(|| table.row_of(args))??;
        (row.accepts(args.len()) && runs_without_log(row, *sender)).then_some(row)
    }

    pub(super) fn steps(self, table: &'a CommandTable) -> impl Iterator<Item = Step<'a>> {
        self.proposal.steps(self.decoder.db, &self.decoder.args, table)
    }

    pub(super) fn watches(self) -> &'a [Watch] {
        self.proposal.watches()
    }
}
