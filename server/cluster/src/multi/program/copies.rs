//! Fetches the copies of keys on which a job is rehearsed.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use holdfast_engine::context::Touch;
use holdfast_engine::time::DbIndex;
use holdfast_engine::watched::watches_of;
use holdfast_raft::runtime::tasks;
use tokio::time::{Instant, sleep};

use super::rehearse::{self, Copied, Rehearsed};
use crate::entry::action::{Action, Answer};
use crate::entry::batch::Items;
use crate::entry::codec::Wire;
use crate::entry::multi::program::Program;
use crate::entry::outcome::{Outcome, RetryReason};
use crate::groups::gossip::Gossip;
use crate::groups::map::Map;
use crate::multi::dispatch::JobResult;
use crate::multi::retry::pause;
use crate::request::job::Job;
use crate::request::session::Access;

/// How long a job waits for a locked key, besides the round trips, before it makes way for others.
const READ_TIME: Duration = Duration::from_millis(100);

/// Why an attempt to overtake has no outcome of its own.
pub(super) enum Stop {
    /// The job can only run as a program. Nothing was done.
    Unfit,
    /// Its values need more room.
    Large,
    /// This key is locked, or its group does not serve.
    Blocked(DbIndex, Vec<u8>),
    Ended(JobResult),
}

/// What the thread of a rehearsal tells its task.
enum Told {
    Needs(DbIndex, Vec<u8>, mpsc::SyncSender<Copied>),
    Finished(Rehearsed),
}

/// Reads keys for one job.
pub(super) struct Copier<'a> {
    pub(super) gossip: &'a Gossip,
    pub(super) job: &'a Job<'a>,
    pub(super) map: &'a Map,
    pub(super) reservation: Option<u64>,
    /// How many bytes further copies may take.
    pub(super) room: usize,
}

pub(super) fn question(db: DbIndex, key: &[u8], copy: &Action) -> Items {
    let mut items = Items::default();
    items.across(Touch::No, &copy.encoded(), &[], &watches_of(db, &[key]));
    items
}

impl Copier<'_> {
    pub(super) async fn rehearse(mut self) -> Result<Rehearsed, Stop> {
        let Self { gossip, job, map, room, .. } = self;
        let (node, layout) =
            (Arc::clone(gossip.groups().home().env()), (map.owners(), job.colocation.clone()));
        let program = Program {
            job: Bytes::copy_from_slice(job.bytes),
            seed: tasks::random(),
            instruction_limit: node.settings.instruction_limit(),
            since: gossip.groups().home().clock(),
            driver: gossip.groups().id(),
            is_adopted: false,
            losses: 0,
        };
        let mut thread = tasks::converse(move |tell| {
            let copy = |db, key: &[u8]| {
                let (answer, answered) = mpsc::sync_channel(1);
                tell(Told::Needs(db, key.to_vec(), answer));
                answered.recv().ok()
            };
            if let Some(rehearsed) = rehearse::run(&node, (&program, room), layout, &copy) {
                tell(Told::Finished(rehearsed));
            }
        });
        loop {
            match thread.next().await.ok_or(Stop::Unfit)? {
                Told::Needs(db, key, answer) => drop(answer.send(self.copy(db, &key).await?)),
                Told::Finished(rehearsed) => return Ok(rehearsed),
            }
        }
    }

    pub(super) async fn copy(&mut self, db: DbIndex, key: &[u8]) -> Result<Copied, Stop> {
        let Self { gossip, job, map, reservation, room } = *self;
        let route = &map.routes()[map.place_of(job.slot_of(key)).ok_or(Stop::Unfit)?];
        let items = question(db, key, &Action::Copy { len_max: room as u64, reservation });
        let (began, patience) =
            (Instant::now(), READ_TIME + 4 * gossip.groups().peers().longest_round_trip());
        let read = async {
            let mut tries = 1;
            loop {
                match route
                    .group
                    .read(route.view.slots, Access::Read.into(), &items)
                    .await
                    .ok()?
                    .pop()?
                {
                    Outcome::NotExecuted(RetryReason::Locked) if began.elapsed() < patience => {
                        tries += 1
                    }
                    outcome => return Answer::of(&outcome),
                }
                pause(tries).await;
            }
        };
        let goes_down = async {
            sleep(patience).await;
            while gossip.is_up(route) {
                sleep(READ_TIME).await;
            }
        };
        let answer = tokio::select! {
            biased;
            answer = read => answer,
            () = goes_down => None,
        };
        match answer {
            Some(Answer::Copied { loan, version, at }) => {
                self.room = room.saturating_sub(loan.record.len());
                Ok((loan, version, at))
            }
            Some(_) => Err(Stop::Large),
            None => Err(Stop::Blocked(db, key.to_vec())),
        }
    }
}
