//! A client's connection in a cluster of several Raft groups.
//!
//! Commands are gathered as in any cluster. [`holdfast_cluster::groups`] then sends each to its group.

use std::sync::Arc;

use futures_util::future::try_join_all;
use holdfast_cluster::entry::batch::{Items, Sender};
use holdfast_cluster::{Outcome, RaftNode, Refusal};
use holdfast_engine::command::Args;
use holdfast_engine::{CommandError, Reply};

use super::super::state::{Connection, End, OwnedCommand};
use super::{RETRY, Slot};
use crate::route::cluster::Scripts;
use crate::route::{self, At, CommandEntry, admit, cluster, deliver, exec, groups};

fn outcome_of(refusal: Refusal, slot: &Slot) -> Outcome {
    match slot {
        Slot::Transaction(..) if refusal != Refusal::Unknown => {
            admit::discarded(&refusal.into()).into()
        }
        _ => CommandError::from(refusal).into(),
    }
}

impl Connection {
    /// Runs the proposals and reads of `slots` in their groups. Returns one outcome for each.
    pub(super) async fn run_in_groups(
        &mut self,
        items: Items,
        slots: &[Slot],
    ) -> Result<Vec<Outcome>, End> {
        let Some(groups) = self.node.groups.get().map(Arc::clone) else { return Ok(Vec::new()) };
        let ends = groups.run(items);
        let ends =
            if self.may_message_itself() { ends.await } else { self.waiting_for(ends).await? };
        if self.session.tracking.is_some() {
            for raft in groups.replicas() {
                self.wait_for_tracked_keys(&raft, raft.applied().answered()).await;
            }
        }
        let slots = slots.iter().filter(|slot| !matches!(slot, Slot::Known(_)));
        let outcomes = ends
            .into_iter()
            .zip(slots)
            .map(|(end, slot)| end.unwrap_or_else(|refusal| outcome_of(refusal, slot)));
        Ok(outcomes.collect())
    }

    /// Runs a command that was bounced: by a leader that lacks its script or has been deposed, or after
    /// the first split.
    pub(super) async fn run_again(&mut self, slot: &Slot) -> Result<Option<Outcome>, End> {
        loop {
            match self.run_once_more(slot).await? {
                Some(Outcome::Bounced(_)) => self.waiting_for(tokio::time::sleep(RETRY)).await?,
                outcome => return Ok(outcome),
            }
        }
    }

    async fn run_once_more(&mut self, slot: &Slot) -> Result<Option<Outcome>, End> {
        let (node, session, mut items) = (&self.node, &self.session, Items::default());
        // Tracking more keys than the client wants does no harm.
        let sender = cluster::sender_of_waiting(node, session.client.id);
        items.sent_by(sender.map(|sender| Sender { reads_tracked: true, ..sender }));
        match slot {
            Slot::Known(_) => return Ok(None),
            Slot::Transaction(_, _, transaction) => {
                exec::propose(node, session, transaction, &mut items)
            }
            Slot::One(entry, command) => {
                let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
                let proposed = match entry.at {
                    At::Once => cluster::propose_once(node, session, &args, &mut items),
                    _ => {
                        cluster::propose(node, session, (entry, &args), Scripts::ByText, &mut items)
                    }
                };
                if let Err(error) = proposed {
                    return Ok(Some(error.into()));
                }
            }
        }
        let Some(raft) = node.replica.raft().filter(|_| node.several_groups().is_none()).cloned()
        else {
            return Ok(self.run_in_groups(items, std::slice::from_ref(slot)).await?.pop());
        };
        Ok(match self.propose(&raft, items).await? {
            Ok(mut outcomes) => outcomes.pop(),
            Err(refusal) => Some(outcome_of(refusal, slot)),
        })
    }

    /// Remembers the lock that a command was granted.
    pub(super) fn note_reply(&self, entry: &CommandEntry, args: Args<'_>, reply: &Reply) {
        if matches!(reply, Reply::Record(_))
            && let Some(raft) = groups::raft_of_keys(&self.node, entry.row, args)
        {
            let (client, db) = (&self.session.client, self.session.db);
            // Without a replica of the group, its leader finds the holder in group 0.
            let node = raft.running().map_or(&self.node, |_| groups::node_of(&raft));
            deliver::note_grant(node, client, (entry.row, args), db, reply);
        }
    }

    /// WATCH. If a group cannot be read, the next EXEC fails.
    pub(super) async fn watch_in_groups(&mut self, command: OwnedCommand) -> Result<(), End> {
        let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let (node, db) = (Arc::clone(&self.node), self.session.db);
        let (Some(groups), Ok(entry)) = (node.groups.get(), route::table().resolve(&args)) else {
            return Err(End::Gone);
        };
        let mut keys = args[1..].to_vec();
        // A key that is already watched keeps the version of its first WATCH.
        keys.retain(|key| !self.session.watches.iter().any(|one| one.db == db && one.key == *key));
        let reply = match self.waiting_for(groups.watch(db, &keys)).await? {
            Ok(watches) => {
                self.session.watches.extend(watches);
                self.session.publish();
                Reply::Ok
            }
            Err(error) => {
                self.session.lose_watches();
                Reply::error(error)
            }
        };
        self.scratch.tally.record(&node, entry.id, 0, reply.is_error());
        if node.monitors.any() {
            node.monitors.show_client(node.now(), &self.session, entry.row, &args);
        }
        self.reply_in_order(&reply);
        Ok(())
    }

    /// The Rafts of all groups, each with the index 0.
    pub(super) fn all_rafts(&self, home: &Arc<RaftNode>) -> Vec<(Arc<RaftNode>, u64)> {
        match self.node.several_groups() {
            Some(groups) => {
                groups.map().routes().iter().map(|route| (Arc::clone(&route.raft), 0)).collect()
            }
            None => vec![(Arc::clone(home), 0)],
        }
    }

    /// The least number of followers that have a group's log up to its index. An index of 0 is
    /// replaced by the last one.
    pub(super) async fn least_acked(
        &mut self,
        rafts: &mut [(Arc<RaftNode>, u64)],
    ) -> Result<u64, End> {
        let asked = rafts.iter_mut().map(|(raft, index)| async move {
            let (at, count) = raft.acked_at(*index).await?;
            *index = at;
            Ok::<_, Refusal>(count)
        });
        // Without a leader the number is unknown, and 0 is assumed.
        Ok(self.waiting_for(try_join_all(asked)).await?.into_iter().flatten().min().unwrap_or(0))
    }
}
