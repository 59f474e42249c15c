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
use crate::job_keys::JobKeys;
use crate::keyspace::{DeliveryId, Jobs, LockMode, Lookups, View};
use crate::popped::Popped;
use crate::record::Record;
use crate::reply::Reply;

impl Engine {
    /// As [`Engine::run`], for a pop at a leader. If it takes from one of `job_keys`, that is kept under the returned id.
    pub fn pop_jobs(
        &self,
        (row, args): (&'static Command, Args<'_>),
        job_keys: &JobKeys,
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
        // A key that the pop empties has no expiry afterwards.
        let mut deadlines = Vec::new();
        row.each_named_key(args, |key| {
            deadlines
                .extend(view.peek(key).and_then(Record::own_expiry).map(|at| (key.to_vec(), at)));
        });
        let reply = self.call_in_view(row, args, &mut view, effects).unwrap_or_else(Reply::error);
        let id = Popped::of(row.name, args, &reply)
            .filter(|popped| job_keys.covers(args, popped.key()))
            .map(|popped| {
                let deadline = deadlines.iter().find(|(key, _)| key == popped.key());
                view.keep_jobs(popped, deadline.map(|(_, at)| *at))
            });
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

    /// Puts the jobs of a delivery back, however full the memory is. Returns whether they were still unconfirmed,
    /// and have not expired with their key.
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
        let Some(Jobs { db, popped, .. }) = unconfirmed.get(id) else { return Ok(false) };
        let args = popped.args();
        let row = self.row_of_return(&args);
        let mut view =
            self.lock_for(row, &args, Context { db, touch: Touch::No, ..context }, host)?;
        // A flush, SWAPDB or a confirmation may have come while the shard was not locked.
        let Some(jobs) = unconfirmed.get(id).filter(|jobs| jobs.db == db) else { return Ok(false) };
        let returned = self.push_back(&jobs, &mut view, effects);
        if let Ok(count) = returned {
            view.settle_jobs(&[id], count);
        }
        view.finish(effects);
        returned.map(|count| count > 0)
    }

    /// As [`Engine::run`], for the command that undoes a blocking command whose client has gone. Popped elements follow
    /// the expiry and the deletion of their key, as unconfirmed jobs do. In a cluster, only a leader may call this.
    pub fn give_back(
        &self,
        (row, args): (&'static Command, Args<'_>),
        context: Context,
        host: &dyn Host,
        effects: &mut Effects,
    ) -> CommandOutcome {
        let Some(popped) = Popped::from_args(args.iter().map(|arg| arg.to_vec()).collect()) else {
            return self.run(row, args, context, host, effects);
        };
        let returned = self.lock_for(row, args, context, host).and_then(|mut view| {
            let hash = self.keyspace.hash(popped.key());
            let deadline = self.keyspace.recent_pops.deadline(context.db, hash);
            let jobs = Jobs { db: context.db, popped: popped.into(), deadline };
            let returned = self.push_back(&jobs, &mut view, effects);
            view.finish(effects);
            returned
        });
        let reply = returned.map_or_else(Reply::error, |count| Reply::Integer(count as i64));
        CommandOutcome { reply, lookups: Lookups::default() }
    }

    /// Returns how many jobs are back. A key that exists keeps its own expiry, because it may hold newer jobs.
    fn push_back(
        &self,
        jobs: &Jobs,
        view: &mut View<'_>,
        effects: &mut Effects,
    ) -> Result<u64, CommandError> {
        if jobs.has_expired(view.now()) {
            return Ok(0);
        }
        let key = jobs.popped.key();
        let deadline = jobs.deadline.filter(|_| view.peek(key).is_none());
        let push = jobs.popped.args();
        self.call_in_view(self.row_of_return(&push), &push, view, effects)?;
        if let Some(at) = deadline {
            let at = view.date_of(at).0.to_string();
            let expire = [b"pexpireat", key, at.as_bytes()];
            self.call_in_view(self.row_of_return(&expire), &expire, view, effects)?;
        }
        Ok(jobs.popped.count())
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
        for jobs in self.keyspace.unconfirmed().take_all().into_iter().rev() {
            let args = jobs.popped.args();
            let context = Context { db: jobs.db, ..context };
            let locked = self.lock_for(self.row_of_return(&args), &args, context, host);
            let returned = locked.and_then(|mut view| {
                let returned = self.push_back(&jobs, &mut view, effects);
                view.finish(effects);
                returned
            });
            if let Err(error) = returned {
                let key = jobs.popped.key().escape_ascii();
                lost.push(format!("{} unconfirmed jobs of '{key}': {error}", jobs.popped.count()));
            }
        }
        lost
    }

    fn row_of_return(&self, args: Args<'_>) -> &'static Command {
        self.table
            .row_of(args)
            .expect("Invariant: an engine with jobs has lists, sorted sets and expiries")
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
