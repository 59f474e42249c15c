//! Starts and discards this node's replicas of all groups but 0.
//!
//! A replica comes from a split, from a leader that has made this node a learner, or from the map,
//! if this node has missed the split. It is discarded once a committed membership lacks this node,
//! or its group has retired.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use holdfast_engine::context::Context;
use holdfast_engine::slots::SlotRange;
use holdfast_raft::peers::identity::Identity;
use holdfast_raft::peers::vitals::Reading;
use holdfast_raft::runtime::threads::run_long;
use holdfast_raft::runtime::{notices, tasks, workers};
use holdfast_raft::types::{GroupId, HOME_GROUP, LogId, Vote};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use super::maintenance::Maintenance;
use super::waiters::turns::Turns;
use crate::error::{OperationError, StartError, refused};
use crate::groups::local::LocalGroup;
use crate::groups::map::{GroupView, Route};
use crate::groups::table::Groups;
use crate::host::Environment;
use crate::machine::held::Guard;
use crate::node::rollback::RollbackRepair;
use crate::replica::Replica;
use crate::replica::running::Running;
use crate::state::applied::Applied;
use crate::state::multi::directory::{FIRST_ENTRY, Half, Place, Places, Stage};
use crate::state::multi::ledger::Ledger;
use crate::state::snapshot::Store;

/// A removed replica stays this long, so that the commands on their way through it can end.
const LINGER: Duration = Duration::from_secs(2);

/// How often an old replica checks whether it may go.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// How often the files of a replica are tried again while the disk is full.
const FULL_DISK_RETRY: Duration = Duration::from_millis(200);

/// Repeats `write` until the disk has room for it. A restart would only meet the same error.
async fn with_room<T>(mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    loop {
        match write() {
            Err(error) if matches!(error.kind(), StorageFull | QuotaExceeded) => {
                notices::warn(format!(
                    "a Raft group waits for room on this node's disk: {error}. It goes on by itself"
                ));
                tokio::time::sleep(FULL_DISK_RETRY).await;
            }
            written => return written,
        }
    }
}

/// Puts a replica together from its position and its environment.
pub type BuildReplica<'a> = &'a dyn Fn(Arc<Applied>, Arc<Environment>) -> Arc<LocalGroup>;

/// The server, when a node gets a replica of a further group.
pub trait ReplicaFactory: Send + Sync {
    /// Gives `build` an environment with an empty engine, and returns its result.
    fn create(&self, build: BuildReplica<'_>) -> Arc<LocalGroup>;
}

/// Keeps the replicas of this node as the map wants them.
pub(crate) struct Placement {
    groups: Arc<Groups>,
    rollback: Arc<RollbackRepair>,
    maintenance: Arc<Maintenance>,
    factory: Box<dyn ReplicaFactory>,
    failed: OnceLock<String>,
}

impl Placement {
    pub(crate) fn new(
        groups: &Arc<Groups>,
        rollback: &Arc<RollbackRepair>,
        maintenance: &Arc<Maintenance>,
        factory: Box<dyn ReplicaFactory>,
    ) -> Self {
        Self {
            groups: Arc::clone(groups),
            rollback: Arc::clone(rollback),
            maintenance: Arc::clone(maintenance),
            factory,
            failed: OnceLock::default(),
        }
    }

    /// Why a replica could not start, if one could not.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failed.get().cloned()
    }

    fn with_places<T>(&self, work: impl FnOnce(&Places) -> T) -> T {
        run_long(|| work(&self.groups.home().directory.lock()))
    }

    /// Starts the replicas that are on disk, and removes what is left of discarded ones.
    pub(crate) async fn open_replicas(self: &Arc<Self>) -> Result<(), StartError> {
        let Some(running) = self.groups.home().running() else { return Ok(()) };
        let places = self.groups.home().directory.lock().all()?;
        for log in running.log.others() {
            let Some(place) = places.iter().find(|place| place.has_had(log)) else {
                return Err(self.incomplete("the Raft log has a group that is not in 'groups'"));
            };
            if place.stage == Stage::Gone || place.log() != log {
                running.log.beside(log).discard()?;
            }
        }
        for place in places {
            match place.stage {
                Stage::Gone => self.remove_files(&place),
                Stage::New | Stage::Started => self.start_replica(place).await?,
            }
        }
        Ok(())
    }

    fn incomplete(&self, what: &str) -> StartError {
        StartError::Damaged(format!(
            "{what}: remove this node on another member (RAFT.NODE REMOVE {}), delete {} and let it \
             join anew",
            self.groups.id(),
            self.groups.peers().options().dir.display()
        ))
    }

    fn remove_files(&self, place: &Place) {
        // If this fails, the next start tries again.
        let _ = self.with_places(|places| std::fs::remove_dir_all(places.dir(place)));
    }

    async fn start_replica(self: &Arc<Self>, place: Place) -> Result<(), StartError> {
        let identity = Identity::load(&self.groups.peers().options().dir)?;
        let (Some(home), Some(identity)) = (self.groups.home().running(), identity) else {
            return Ok(());
        };
        let log = home.log.beside(place.log());
        match place.stage {
            _ if !log.is_empty() => {}
            Stage::New => {
                log.begin_with(Vote { leader_id: place.floor.leader_id, committed: false }).await?;
            }
            _ => return Err(self.incomplete(&format!("the Raft log lacks group {}", place.group))),
        }
        let dir = self.with_places(|places| places.dir(&place));
        let snapshots = with_room(|| Store::open(&dir.join("snapshot"))).await?;
        // Its file is created now, because a half that was taken cannot be given back.
        with_room(|| Guard::open(&dir, log.clone()).map(drop)).await?;
        // A split that is applied again after a restart is needed only if its snapshot was not written.
        let needs_half = place.generation == 0 && snapshots.current_len() == 0;
        let half = needs_half
            .then(|| self.groups.home().directory.halves().remove(&place.group))
            .flatten();
        let after = half.as_ref().and_then(|half| half.after);
        let (half, old_snapshots) = half.map(|half| (half.content, half.old_snapshots)).unzip();
        if half.is_none() && snapshots.current_len() == 0 && log.end().1.is_some() {
            return Err(self.incomplete(&format!("the snapshot of group {} is gone", place.group)));
        }
        if half.is_none() {
            with_room(|| self.mark_started(place.group)).await?;
        } else if place.floor != FIRST_ENTRY {
            // A leader has made this place, just before this node got to the split.
            self.sync_splits().await?;
        }
        let raft = self.factory.create(&|applied, env| {
            env.engine.keyspace().set_slots(SlotRange::NONE);
            LocalGroup::new(
                Replica::new(
                    place.group,
                    dir.clone(),
                    Arc::clone(self.groups.peers()),
                    env,
                    applied,
                ),
                Some(self.groups.home()),
            )
        });
        raft.leader.set_turns(Arc::new(Turns::new(&raft.leader)));
        raft.election.set_floor(place.floor);
        self.groups.peers().trunks().begin_use();
        // Not by its slots, because it may have been split again.
        let is_old = |of: &Running| {
            old_snapshots.as_ref().is_some_and(|old| Arc::ptr_eq(old, &of.snapshots))
        };
        let old = self.groups.replicas().into_iter().find(|old| old.running().is_some_and(is_old));
        if let Some(reading) = old.as_ref().and_then(|old| old.reading()) {
            // The new group's clock goes on from that of the old one, before it can have a leader.
            raft.note_hearsay(Some(Reading { leader: FIRST_ENTRY.leader_id, ..reading }));
        }
        if self.rollback.is_new_to_this_run(&place) {
            raft.election.note_new();
        } else if let Some(old) = &old {
            raft.election.inherit_assurance(&old.election, after);
        }
        workers::of_group(raft.group(), raft.start(&identity, log, snapshots, half)).await?;
        self.groups.insert(&raft);
        if let Some(old) = old_snapshots {
            tasks::spawn(Arc::clone(self).unpin_once_saved(Arc::clone(&raft), old));
        }
        raft.spawn(Arc::clone(&self.maintenance).maintain(Arc::clone(&raft)));

        if place == Place::first(place.group) && old.is_some_and(|old| old.leads()) {
            raft.spawn(Arc::clone(&raft.election).campaign_at_once());
        }
        self.groups.look();
        self.groups.home().directory.announce();
        Ok(())
    }

    fn mark_started(&self, group: GroupId) -> io::Result<()> {
        self.with_places(|places| match places.read(group)? {
            Some(place) if place.stage == Stage::New => {
                places.write(&Place { stage: Stage::Started, ..place })
            }
            _ => Ok(()),
        })
    }

    /// Makes sure that a restart applies the splits so far again, before any election. Invariant: this
    /// comes before a new replica leaves anything on disk. It would start empty otherwise.
    async fn sync_splits(&self) -> io::Result<()> {
        for replica in self.groups.replicas() {
            if let Some(running) = replica.running().filter(|of| of.snapshots.is_pinned()) {
                running.log.sync_commit().await?;
            }
        }
        Ok(())
    }

    /// Unpins the old group's snapshots once a new group has one, or has left this node.
    async fn unpin_once_saved(self: Arc<Self>, new: Arc<LocalGroup>, old: Arc<Store>) {
        let is_here =
            || self.groups.replica(new.group()).is_some_and(|own| Arc::ptr_eq(&own, &new));
        while is_here() && new.running().is_some_and(|of| of.snapshots.current_len() == 0) {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        old.unpin();
        if is_here() {
            // If this fails, the next start does it.
            let _ = self.mark_started(new.group());
        }
    }

    /// Starts the replicas that splits have made, unless this node has had them before.
    async fn start_halves(self: &Arc<Self>) -> Result<(), StartError> {
        let next = || self.groups.home().directory.halves().keys().next().copied();
        while let Some(group) = next() {
            if self.with_places(|places| places.read(group))?.is_none() {
                self.sync_splits().await?;
                with_room(|| self.with_places(|places| places.begin(&Place::first(group)))).await?;
                self.start_replica(Place::first(group)).await?;
            }
            let unused = self.groups.home().directory.halves().remove(&group);
            if let Some(Half { content, old_snapshots, .. }) = unused {
                old_snapshots.unpin();
                run_long(|| drop(content));
            }
        }
        Ok(())
    }

    /// Makes the replicas match the map, until one cannot be started.
    pub(crate) async fn keep_replicas(self: Arc<Self>) {
        let mut changes = self.groups.home().directory.changes();
        let mut removed_at = BTreeMap::new();
        while self.groups.map().routes().iter().all(|route| route.view.slots == SlotRange::ALL)
            && !self.groups.home().is_partial()
            && self.groups.replicas().len() == 1
        {
            let _ = changes.changed().await;
        }
        if let Err(error) = with_room(|| self.with_places(Places::create)).await {
            return drop(self.failed.set(error.to_string()));
        }
        loop {
            if let Err(error) = self.place_replicas(&mut removed_at).await {
                let _ = self.failed.set(error.to_string());
                return;
            }
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = tokio::time::sleep(LINGER), if !removed_at.is_empty() => {}
            }
        }
    }

    async fn place_replicas(
        self: &Arc<Self>,
        removed_at: &mut BTreeMap<GroupId, Instant>,
    ) -> Result<(), StartError> {
        let _placing = self.groups.placing().lock().await;
        self.start_halves().await?;
        let is_missing = |route: &Route| self.lacks(&route.view);
        if self.groups.map().all().any(is_missing) {
            for place in self.with_places(|places| self.missing_places(places))? {
                let doubt = self.groups.peers().doubt();
                if place.generation > 0
                    || doubt.was_raised() && !self.rollback.is_new_to_this_run(&place)
                {
                    with_room(|| run_long(|| doubt.raise_for(place.group))).await?;
                }
                with_room(|| self.with_places(|places| places.begin(&place))).await?;
                self.start_replica(place).await?;
            }
        }
        let map = self.groups.map();
        removed_at.retain(|group, _| self.groups.replica(*group).is_some());
        for replica in self.groups.replicas() {
            let view = map
                .group(replica.group())
                .map(|route| &route.view)
                .filter(|view| is_removed_in(&replica, view));
            let retired =
                || replica.election.floor().filter(|_| self.groups.is_retired(replica.group()));
            let Some(floor) = view.map(|view| view.members_at).or_else(retired) else {
                removed_at.remove(&replica.group());
                continue;
            };
            if removed_at.entry(replica.group()).or_insert_with(Instant::now).elapsed() >= LINGER
                && replica.running().is_some_and(|of| !of.snapshots.is_pinned())
            {
                self.discard(&replica, floor).await?;
            }
        }
        Ok(())
    }

    /// Whether this node is a voter of a group, and has no replica of it.
    fn lacks(&self, view: &GroupView) -> bool {
        view.voters.contains(&self.groups.id()) && self.groups.replica(view.id).is_none()
    }

    /// Places for empty replicas of the groups in which this node votes. It has missed their splits,
    /// because it got a later snapshot of the old group. Or its directory is an older copy, from
    /// before a replica came back to it.
    fn missing_places(&self, places: &Places) -> io::Result<Vec<Place>> {
        let (mut new, replicas) = (Vec::new(), self.groups.replicas());
        if !self.groups.home().directory.halves().is_empty() {
            return Ok(new);
        }
        for view in self.groups.map().all().map(|route| &route.view) {
            if !self.lacks(view) {
                continue;
            }
            let will_split = !view.slots.is_empty()
                && replicas.iter().any(|old| old.slots().contains(view.slots.first));
            match places.read(view.id)? {
                None if !will_split => new.push(Place::first(view.id)),
                Some(gone) if gone.stage == Stage::Gone && gone.floor < view.members_at => {
                    let (generation, floor) = (gone.generation + 1, view.members_at);
                    new.push(Place { group: view.id, generation, stage: Stage::New, floor });
                }
                _ => {}
            }
        }
        Ok(new)
    }

    /// Holds a replica of a group, whose committed entry `since` names this node as a learner.
    pub(crate) async fn hold(
        self: &Arc<Self>,
        group: GroupId,
        since: LogId,
    ) -> Result<(), OperationError> {
        if self.groups.home().env().is_full() {
            return Err(refused(format!("node {} has reached its maxmemory", self.groups.id())));
        }
        let _placing = self.groups.placing().lock().await;
        let place = self.with_places(|places| {
            let mut place = places.read(group)?.unwrap_or(Place::first(group));
            if group == HOME_GROUP || since < place.floor {
                return Err(io::Error::other("the members of the group have changed meanwhile"));
            }
            if since > place.floor {
                if place.stage == Stage::Gone {
                    (place.generation, place.stage) = (place.generation + 1, Stage::New);
                }
                place.floor = since;
                places.begin(&place)?;
            }
            Ok(place)
        });
        let failed = |error: StartError| refused(format!("node {}: {error}", self.groups.id()));
        let place = place.map_err(|error| failed(error.into()))?;
        match self.groups.replica(group) {
            Some(replica) => replica.election.set_floor(place.floor),
            None => self.start_replica(place).await.map_err(failed)?,
        }
        Ok(())
    }

    /// Discards a replica that the committed entry `floor` does not name.
    async fn discard(
        self: &Arc<Self>,
        replica: &LocalGroup,
        floor: LogId,
    ) -> Result<(), StartError> {
        let place = self.with_places(|places| places.read(replica.group()))?;
        let (Some(place), Some(running)) = (place, replica.running()) else { return Ok(()) };
        replica.retire();
        // Waits for the entry that is being applied. Both fail only if Raft has stopped already.
        let stop = async {
            drop(replica.snapshots.pause().await);
            let _ = running.raft.shutdown().await;
        };
        // A split among its last entries needs this log, until the new group is on disk.
        let (mut stop, mut has_stopped) = (std::pin::pin!(stop), false);
        while !has_stopped || running.snapshots.is_pinned() {
            self.start_halves().await?;
            tokio::select! {
                biased;
                () = &mut stop, if !has_stopped => has_stopped = true,
                () = tokio::time::sleep(LOOK_EVERY) => {}
            }
        }
        running.end();
        let gone = Place { stage: Stage::Gone, floor, ..place };
        with_room(|| self.with_places(|places| places.write(&gone))).await?;
        self.groups.remove(replica.group());
        running.log.discard()?;
        self.remove_files(&place);
        let engine = replica.engine();
        engine.keyspace().set_slots(SlotRange::NONE);
        *replica.applied().ledger() = Ledger::default();
        if let Ok(mut effects) =
            engine.take_over(engine.stage(), Context::at(replica.applied().now(), 0))
        {
            replica.env().deliver(&mut effects);
        }
        tracing::info!("group {} has left this node", replica.group());
        self.groups.home().directory.announce();
        Ok(())
    }
}

/// Whether a view proves that a replica is no member. Invariant: a learner has raised its
/// floor before it becomes a voter, so no older view makes a voter forget its log.
fn is_removed_in(replica: &LocalGroup, view: &GroupView) -> bool {
    let Some(running) = replica.running() else { return false };
    let own = *running.raft.metrics().borrow_watched().membership_config.log_id();
    let at = Some(view.members_at);
    !replica.is_home() && !view.has(running.id) && at > replica.election.floor() && at >= own
}
