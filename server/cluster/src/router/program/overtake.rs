//! Runs a job as a transaction while the queue of programs is stalled.
//!
//! Two programs must not run side by side, because each might need a slot that the other has written. A transaction
//! knows its slots and can abort, so it may. A script becomes one by a rehearsal: its calls, with a watch on each key.

use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use holdfast_engine::Reply;
use holdfast_engine::context::Touch;
use holdfast_engine::handler::Handler;
use holdfast_engine::time::DbIndex;
use holdfast_raft::runtime::tasks;
use tokio::time::{sleep, timeout};

use super::queue::{IfStalled, NO_TURN};
use super::rehearse::{self, COPIED_LEN_MAX, Copied, Made, Rehearsed};
use crate::entry::action::{Action, Answer};
use crate::entry::batch::Items;
use crate::entry::codec::Wire;
use crate::entry::outcome::{Bounce, Outcome, Refusal};
use crate::entry::program::Program;
use crate::groups::map::Map;
use crate::groups::table::Cluster;
use crate::router::job::{Form, Job};
use crate::router::query::watches_of;
use crate::router::retry::{End, PATIENCE};
use crate::router::session::Access;
use crate::router::{leases, plan};

/// What the read of a key may take, besides the round trips.
const READ_TIME: Duration = Duration::from_millis(100);

/// Why an attempt has no outcome of its own.
enum Stop {
    /// The job can only run as a program. Nothing was done.
    Unfit,
    Ended(End),
}

/// What the thread of a rehearsal tells its task.
enum Told {
    Needs(DbIndex, Vec<u8>, mpsc::SyncSender<Copied>),
    Finished(Rehearsed),
}

impl Cluster {
    /// Makes one attempt at a job that is best run as a program. A bounce means that nothing was done.
    pub(crate) async fn run_stepwise(self: &Arc<Self>, job: &Job<'_>, map: &Map) -> End {
        if !self.are_programs_stalled() {
            return self.run_program(job.bytes, IfStalled::Leave).await;
        }
        if !map.is_complete() {
            return Ok(Outcome::Bounced(Bounce::Moved));
        }
        let end = match job.calls.iter().any(|call| matches!(call.row.handler, Handler::Script(_)))
        {
            true => Box::pin(self.overtake_with_scripts(job, map)).await,
            false => Box::pin(self.overtake(job, map)).await,
        };
        match end {
            Ok(outcome) => Ok(outcome),
            Err(Stop::Ended(end)) => end,
            Err(Stop::Unfit) => self.run_program(job.bytes, IfStalled::Stay).await,
        }
    }

    /// Commits a job as it is, if its values are small enough to be borrowed whole.
    async fn overtake(self: &Arc<Self>, job: &Job<'_>, map: &Map) -> Result<Outcome, Stop> {
        if job.calls.iter().any(leases::changes_lease) {
            return Err(Stop::Unfit);
        }
        let (databases, mut room) =
            (self.home.surroundings.engine().keyspace().databases(), COPIED_LEN_MAX);
        for call in job.calls.iter().filter(|call| call.row.stepwise.is_some()) {
            for (db, key) in call.keys(databases) {
                self.copy_key(db, key, &mut room).await?;
            }
        }
        Ok(match (self.commit_whole(job, map).await?, &job.calls[..]) {
            (Outcome::Reply { reply: Reply::Nil | Reply::NilArray, .. }, [call])
                if job.form == Form::Command && self.machine.blocks(call.row, &call.args) =>
            {
                self.found_nothing(call)
            }
            (outcome, _) => outcome,
        })
    }

    async fn overtake_with_scripts(
        self: &Arc<Self>,
        job: &Job<'_>,
        map: &Map,
    ) -> Result<Outcome, Stop> {
        let Rehearsed { outcome, calls, watches } = self.rehearse(job, map).await?;
        let args: Vec<Vec<&[u8]>> =
            calls.iter().map(|call| call.args.iter().map(Vec::as_slice).collect()).collect();
        let steps: Vec<_> =
            calls.iter().zip(&args).map(|(call, args)| (call.db, &args[..])).collect();
        let items = job.encode(|items| items.transaction(DbIndex(0), job.touch, &steps, &watches));
        let all = Job::all(items.bytes(), self.home.surroundings.engine());
        let mut transaction = all.ok().and_then(|mut all| all.pop()).ok_or(Stop::Unfit)?;
        if watches.is_empty() {
            // Its messages need some group.
            transaction.needs.slots.push(job.needs.slots.first().copied().unwrap_or(0));
        }
        let differs = |(call, reply): (&Made, &Reply)| {
            call.reply.as_ref().is_some_and(|of| of.encoded() != reply.encoded())
        };
        match self.commit_whole(&transaction, map).await? {
            Outcome::Transaction(None) => Ok(Outcome::Bounced(Bounce::Locked)),
            // A date in the arguments of a call has passed since the rehearsal.
            Outcome::Transaction(Some((done, _)))
                if calls.iter().zip(&done.replies).any(differs) =>
            {
                Err(Stop::Ended(Err(Refusal::Unknown)))
            }
            Outcome::Transaction(Some(_)) => Ok(outcome),
            other => Ok(other),
        }
    }

    async fn commit_whole(&self, job: &Job<'_>, map: &Map) -> Result<Outcome, Stop> {
        let databases = self.home.surroundings.engine().keyspace().databases();
        let parts = plan::parts(job, map, databases).map_err(|_| Stop::Unfit)?;
        // In the order of the slots, so that of several attempts on the same keys one commits.
        match self.commit(job, &parts, (Duration::ZERO, u32::MAX)).await {
            Ok(Outcome::Bounced(Bounce::Lacks)) => Err(Stop::Unfit),
            end => end.map_err(|refusal| Stop::Ended(Err(refusal))),
        }
    }

    async fn rehearse(self: &Arc<Self>, job: &Job<'_>, map: &Map) -> Result<Rehearsed, Stop> {
        let stage = timeout(PATIENCE, self.stages.acquire())
            .await
            .map_err(|_| Stop::Ended(Ok(NO_TURN.into())))?;
        let (node, layout) =
            (Arc::clone(&self.home.surroundings), (map.owners(), job.colocation.clone()));
        let program = Program {
            job: Bytes::copy_from_slice(job.bytes),
            seed: tasks::random(),
            instruction_limit: node.instruction_limit(),
            since: self.home.clock(),
            driver: self.id(),
            is_adopted: false,
            losses: 0,
        };
        let mut thread = tasks::converse(move |tell| {
            let copy = |db, key: &[u8]| {
                let (answer, answered) = mpsc::sync_channel(1);
                tell(Told::Needs(db, key.to_vec(), answer));
                answered.recv().ok()
            };
            if let Some(rehearsed) = rehearse::run(&*node, &program, layout, &copy) {
                tell(Told::Finished(rehearsed));
            }
        });
        let mut room = COPIED_LEN_MAX;
        loop {
            let (db, key, answer) = match thread.next().await.ok_or(Stop::Unfit)? {
                Told::Needs(db, key, answer) => (db, key, answer),
                Told::Finished(rehearsed) => return Ok(rehearsed),
            };
            let mut copy = pin!(self.copy_key(db, &key, &mut room));
            tokio::select! {
                biased;
                copied = &mut copy => drop(answer.send(copied?)),
                () = self.stages_are_scarce() => {
                    // The key may stay out of reach for seconds, and other scripts must not wait for that.
                    drop((answer, stage));
                    copy.await?;
                    return Err(Stop::Ended(Ok(Outcome::Bounced(Bounce::Locked))));
                }
            }
        }
    }

    /// Ends once a read has had its time, and no further script can be rehearsed.
    async fn stages_are_scarce(&self) {
        loop {
            sleep(READ_TIME + 4 * self.home.longest_round_trip()).await;
            if self.stages.available_permits() == 0 {
                return;
            }
        }
    }

    /// Reads a key, and takes its bytes from `room`.
    async fn copy_key(
        self: &Arc<Self>,
        db: DbIndex,
        key: &[u8],
        room: &mut usize,
    ) -> Result<Copied, Stop> {
        let (mut items, copy) = (Items::default(), Action::Copy { len_max: *room as u64 });
        items.across(Touch::No, &copy.encoded(), &[], &watches_of(db, &[key]));
        let end = self.run_one(Access::Read, items).await;
        match end.as_ref().ok().and_then(Answer::of) {
            Some(Answer::Copied { loan, version, at }) => {
                *room = room.saturating_sub(loan.record.len());
                Ok((loan, version, at))
            }
            Some(_) => Err(Stop::Unfit),
            None => Err(Stop::Ended(end)),
        }
    }
}
