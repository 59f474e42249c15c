//! The state machine as openraft sees it: entries come in, and snapshots go out and come in.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures_util::{Stream, TryStreamExt};
use holdfast_engine::context::Context;
use holdfast_engine::time::ClockMillis;
use holdfast_raft::log::ReadAhead;
use holdfast_raft::runtime::threads::LongWork;
use holdfast_raft::snapshot::SnapshotFile;
use holdfast_raft::types::{LeaderId, LogId, Membership, SnapshotMeta, StoredMembership, Types};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, OptionalSend};

use super::StateMachine;
use super::survey::{Survey, index_after};
use crate::entry::batch;
use crate::entry::outcome::Outcome;
use crate::host::Missed;
use crate::state::multi::ledger::Saved;
use crate::state::snapshot::{Builder, Loaded};

/// How often to look whether a snapshot has been written.
const BUILD_POLL: Duration = Duration::from_millis(10);

impl StateMachine {
    /// Gives a new group what a split has cut off.
    pub(crate) fn begin_with(&mut self, half: Loaded) -> io::Result<()> {
        self.first_snapshot = Some(self.snapshots.promise(&half.position));
        self.install(half)
    }

    /// Begins a snapshot of what is applied.
    fn capture(&self) -> Builder {
        // Called between two entries, so that engine and position match.
        let position = self.applied.position();
        self.applied.replay_us.store(0, Relaxed);
        let mut shared = self.shared.clone();
        shared.group = Saved::of(self.node.engine().keyspace(), &self.applied.ledger());
        self.snapshots.capture(Arc::clone(&self.node), position, (&self.applied.once(), &shared))
    }

    /// Begins the snapshot that openraft will ask for, and returns whether it has. No command may run ahead meanwhile.
    pub(crate) fn prepare_snapshot(&mut self) -> bool {
        let is_ahead = self.applied.access.tenure().is_some_and(|tenure| tenure.is_ahead());
        let may_begin = !is_ahead
            && !self.snapshots.is_pinned()
            && !self.snapshots.is_building()
            && !self.applied.comparisons.differs();
        if may_begin {
            self.prepared = Some(self.capture());
        }
        may_begin
    }

    fn install(&mut self, loaded: Loaded) -> io::Result<()> {
        let Loaded { position, once, mut shared, data } = loaded;
        let ledger = shared.group.take().map(|saved| saved.restore(self.node.engine().keyspace()));
        // The snapshot of a restart is older than all clients, and its log follows.
        let is_news = !self.applied.is_restarting();
        if is_news {
            self.tickets.lose();
        }
        let context = Context::at(ClockMillis(position.now_ms), position.sequence);
        let began = Instant::now();
        let replaced = self.node.engine().take_over(data, context);
        self.snapshots.pauses.note(began.elapsed());
        let mut effects = replaced.map_err(|error| io::Error::other(error.to_string()))?;
        (*self.applied.once(), self.shared, self.prepared) = (once, shared, None);
        self.limit_changes.clear();
        self.applied.replay_us.store(0, Relaxed);
        self.applied.comparisons.note_replaced();
        *self.applied.ledger() = ledger.unwrap_or_default();
        self.shared.apply_settings_to(&self.node);
        self.applied
            .users
            .replace(&self.shared.users_below(index_after(position.last)), &self.node);
        self.applied.move_on(self.node.monotonic_us(), |place| *place = position);
        if is_news {
            self.applied.disturbances.end_replacement();
        }
        // Any key may have changed: caches are invalidated, and blocked clients look again.
        self.node.deliver(&mut effects);
        self.applied.note_delivered();
        self.note_snapshot_installed();
        self.announce();
        Ok(())
    }
}

impl<C: Types<R = Vec<Outcome>>> RaftStateMachine<C> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let position = self.applied.position();
        Ok(self.survey.as_ref().map_or((position.last, position.membership), Survey::promise))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = Result<EntryResponder<C>, io::Error>> + Unpin + OptionalSend,
    {
        self.work = LongWork::new(self.node.stopwatch_us());
        let mut ahead = ReadAhead::default();
        while let Some((entry, responder)) = entries.try_next().await? {
            let entry = match &self.log {
                Some(log) => log.loaded(entry, &mut ahead)?,
                None => entry,
            };
            // This node has made it as the leader, and it was removed from its log and has come back.
            let awaited = match (&responder, &entry.payload) {
                (None, EntryPayload::Normal(batch)) => batch::seed_of(&batch.0),
                _ => None,
            };
            let awaited = awaited.filter(|seed| self.tickets.is_open(*seed));
            let term = entry.log_id.leader_id.term;
            if self.end_tenure(Some(entry.log_id.leader_id)).await {
                self.undo_tenure().await?;
            }
            let outcomes = self.take(entry, responder.is_some() || awaited.is_some())?;
            self.applied.note_delivered();
            match (outcomes, responder, awaited) {
                (Some(outcomes), Some(responder), _) => responder.send(outcomes),
                (Some(outcomes), None, Some(seed)) => self.tickets.note(seed, term, outcomes),
                // This node is held, and may apply it later.
                (None, _, Some(_)) => self.tickets.lose(),
                _ => {}
            }
        }
        self.rest();
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        if let Some(prepared) = self.prepared.take() {
            return prepared;
        }
        self.snapshots.wait_until_unpinned().await;
        // Invariant: a snapshot holds no change that is not committed.
        match self.applied.access.try_share() {
            Some(_no_tenure_begins)
                if self.applied.access.tenure().is_none()
                    && !self.applied.comparisons.differs() =>
            {
                self.capture()
            }
            _ => self.snapshots.decline(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> io::Result<()> {
        self.snapshots.wait_until_unpinned().await;
        self.end_tenure(None).await;
        // A snapshot that is being written would keep the old data in memory beside the new.
        self.prepared = None;
        while self.snapshots.is_building() {
            tokio::time::sleep(BUILD_POLL).await;
        }
        let make_room = self.dropping_data();
        let loaded = self.snapshots.load(meta, snapshot, Arc::clone(&self.node), make_room).await?;
        let engine = self.node.engine();
        if engine.keyspace().group_rules().keeps_own_scripts {
            for (script, _) in engine.scripts().all().iter().filter(|(_, loaded)| !loaded) {
                loaded.data.remember_script(&script.body);
            }
        }
        meta.last_log_id.inspect(|last| self.applied.note_installed(last.index));
        // Until this node was a voter, it got the messages from the leader. Nobody follows group 0 in that way.
        let is_of_home = loaded.shared.group.as_ref().is_none_or(Saved::has_slot_0);
        let members = loaded.position.membership.membership();
        let is_served_by_log = self.directory.as_ref().is_some_and(|(_, id)| {
            members.voter_ids().any(|voter| voter == *id)
                || is_of_home && members.get_node(id).is_some()
        });
        if is_served_by_log && !self.applied.is_restarting() {
            self.node.disconnect(Missed::Messages(Duration::ZERO));
        }
        self.install(loaded)
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<Snapshot<LeaderId, Membership, SnapshotFile>>> {
        let first = self.first_snapshot.clone();
        let first = first.map(|(meta, snapshot)| Snapshot { meta, snapshot });
        Ok(self.snapshots.current()?.or(first))
    }
}
