//! Pops whose jobs stay in the replicated state until they are confirmed or put back.
//!
//! Invariant: a pop and the keeping of its jobs are one record, and so are their return and the end of the keeping.

use super::{CommandOutcome, Engine, feeds};
use crate::command::Args;
use crate::context::{Context, Touch};
use crate::dump::journal::Changes;
use crate::effects::Effects;
use crate::error::CommandError;
use crate::handler::Command;
use crate::host::Host;
use crate::keyspace::{DeliveryId, Jobs, LockMode, Lookups, View};
use crate::popped::Popped;
use crate::reply::Reply;
use crate::value::glob::Glob;

impl Engine {
    /// As [`Engine::run`], for a pop at a leader. If it takes from one of `job_keys`, that is kept under the returned id.
    pub fn pop_jobs(
        &self,
        (row, args): (&'static Command, Args<'_>),
        job_keys: &[Glob],
        context: Context,
        host: &dyn Host,
        effects: &mut Effects,
    ) -> (CommandOutcome, Option<DeliveryId>) {
        let mut view = match self.lock_for(row, args, context, host) {
            Ok(view) => view,
            Err(error) => {
                return (
                    CommandOutcome { reply: Reply::error(error), lookups: Lookups::default() },
                    None,
                );
            }
        };
        let reply = self.call_in_view(row, args, &mut view, effects).unwrap_or_else(Reply::error);
        let id = Popped::of(row.name, args, &reply)
            .filter(|popped| job_keys.iter().any(|pattern| pattern.matches(popped.key())))
            .map(|popped| view.keep_jobs(popped));
        view.finish(effects);
        (CommandOutcome { reply, lookups: view.lookups() }, id)
    }

    /// Forgets jobs that have reached their clients. Returns the record for the other members.
    #[must_use]
    pub fn confirm_jobs(&self, ids: &[DeliveryId]) -> Changes {
        self.keyspace.unconfirmed().settle(ids, 0);
        let mut record = Changes::default();
        record.push_settlement(ids, 0);
        record
    }

    /// Puts the jobs of a delivery back, however full the memory is. Returns whether they were still unconfirmed.
    ///
    /// # Errors
    /// That of the push, as when the key has another type by now. The jobs stay unconfirmed then.
    pub fn return_jobs(
        &self,
        id: DeliveryId,
        context: Context,
        host: &dyn Host,
        effects: &mut Effects,
    ) -> Result<bool, CommandError> {
        let unconfirmed = self.keyspace.unconfirmed();
        let Some(Jobs { db, popped }) = unconfirmed.get(id) else { return Ok(false) };
        let args = popped.args();
        let row = self.row_of_push(&args);
        let mut view =
            self.lock_for(row, &args, Context { db, touch: Touch::No, ..context }, host)?;
        // A flush, SWAPDB or a confirmation may have come while the shard was not locked.
        if unconfirmed.get(id).is_none_or(|jobs| jobs.db != db) {
            return Ok(false);
        }
        let pushed = self.call_in_view(row, &args, &mut view, effects);
        if pushed.is_ok() {
            view.settle_jobs(&[id], popped.count());
        }
        view.finish(effects);
        pushed.map(|_| true)
    }

    /// Puts all jobs back, because nobody will confirm them: the data has left its cluster, or its only group. No other
    /// command may run meanwhile. Returns a description of those that their keys have refused.
    #[must_use]
    pub fn return_all_jobs(
        &self,
        context: Context,
        host: &dyn Host,
        effects: &mut Effects,
    ) -> Vec<String> {
        let mut lost = Vec::new();
        for Jobs { db, popped } in self.keyspace.unconfirmed().take_all().rev() {
            let args = popped.args();
            let pushed =
                self.run(self.row_of_push(&args), &args, Context { db, ..context }, host, effects);
            if let Reply::Error(error) = pushed.reply {
                let key = popped.key().escape_ascii();
                lost.push(format!("{} unconfirmed jobs of '{key}': {error}", popped.count()));
            }
        }
        lost
    }

    fn row_of_push(&self, args: Args<'_>) -> &'static Command {
        self.table.row_of(args).expect("Invariant: an engine with jobs has lists and sorted sets")
    }

    fn lock_for<'a>(
        &'a self,
        row: &Command,
        args: Args<'_>,
        context: Context,
        host: &'a dyn Host,
    ) -> Result<View<'a>, CommandError> {
        let plan = self.plan(row, args, context.db);
        let mut view = View::lock(&self.keyspace, &plan, LockMode::Write, context, host)?;
        feeds::hold(row, args, &mut view)?;
        Ok(view)
    }
}
