//! Locks the keys of a job before its rehearsal, so that no writer makes it start again.
//!
//! A reservation is a prepared attempt that never commits. The job's own attempt takes its locks over, and has the same
//! coordinator and epoch. Invariant: a group gives up on a reservation only after it has asked the coordinator, which
//! ends that epoch. So the job commits only if its keys have stayed locked.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use holdfast_engine::context::Touch;
use holdfast_engine::time::DbIndex;
use holdfast_raft::types::GroupId;

use crate::entry::action::{Action, Answer, Attempt};
use crate::entry::batch::Items;
use crate::entry::codec::Wire;
use crate::groups::gossip::Gossip;
use crate::groups::map::Map;
use crate::multi::dispatch::Dispatcher;
use crate::multi::transactions::{PREPARED_PATIENCE, Transactions};
use crate::request::job::Job;

/// The locks of one job.
pub(super) struct Reservation<'a> {
    gossip: &'a Gossip,
    dispatcher: &'a Dispatcher,
    transactions: &'a Transactions,
    pub(super) attempt: Option<Attempt>,
    /// One key of each slot, by which that is locked.
    pub(super) keys: BTreeMap<u16, Vec<u8>>,
    groups: BTreeSet<GroupId>,
}

impl<'a> Reservation<'a> {
    pub(super) fn new(
        gossip: &'a Gossip,
        dispatcher: &'a Dispatcher,
        transactions: &'a Transactions,
    ) -> Self {
        Self {
            gossip,
            dispatcher,
            transactions,
            attempt: None,
            keys: BTreeMap::new(),
            groups: BTreeSet::new(),
        }
    }

    /// Locks the slots of a reservation anew, with those of further keys, for work that takes about `time`. `None` if
    /// one is not free. It must be released either way.
    pub(super) async fn reserve(
        &mut self,
        (job, map): (&Job<'_>, &Map),

        (further, time): (Vec<Vec<u8>>, Duration),
    ) -> Option<()> {
        self.release().await;
        self.keys.extend(further.into_iter().map(|key| (job.slot_of(&key), key)));
        let mut reads: BTreeMap<usize, Vec<&[u8]>> = BTreeMap::new();
        for (slot, key) in &self.keys {
            reads.entry(map.place_of(*slot)?).or_insert_with(|| vec![b"EXISTS"]).push(key);
        }
        let coordinator = map.routes()[*reads.keys().last()?].view.id;
        let attempt = *self
            .attempt
            .insert(self.transactions.attempt(coordinator, PREPARED_PATIENCE + 4 * time));
        for (place, read) in reads {
            let (route, mut items) = (&map.routes()[place], Items::default());
            let prepare = Action::Prepare { attempt, slots: route.view.slots, lends: Vec::new() };
            items.across(Touch::No, &prepare.encoded(), &[(DbIndex(0), &read[..])], &[]);
            self.groups.insert(route.view.id);
            Answer::of(self.dispatcher.propose(route, &items).await.ok()?.first()?)?;
        }
        Some(())
    }

    /// Unlocks what the job has not taken over. A group that is down does that by itself.
    pub(super) async fn release(&mut self) {
        let Some(Attempt { id, .. }) = self.attempt.take() else { return };
        let (release, map) = (&Action::Finish { id, commit: None }, self.gossip.groups().map());
        let groups = std::mem::take(&mut self.groups).into_iter();
        let serving =
            groups.filter(|group| map.group(*group).is_some_and(|route| self.gossip.is_up(route)));
        join_all(serving.map(|group| self.dispatcher.act(group, release))).await;
    }
}
