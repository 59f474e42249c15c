//! CLIENT TRACKING for the groups of which this node holds no replica.
//!
//! While a client tracks, the node has the other nodes *record* the keys that their replicas change. These come
//! with the group's other events, from whichever replica leads.
//!
//! Invariant: all keys are invalidated between the beginning of a recording and its first use. So a value that
//! stays cached was read during that recording, which brings its next change. A new replica takes over in the
//! same way, because its first snapshot invalidates all keys.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::NodeId;
use tokio::time::{Instant, sleep, timeout};

use super::{RecordChanges, Streams};
use crate::groups::map::Route;
use crate::host::Changes;
use crate::replica::Replica;

/// How often a node asks the others to go on recording.
const RENEW_EVERY: Duration = Duration::from_secs(1);

/// A recording lasts this long after the last request, and requests this long after CLIENT TRACKING.
const UNUSED_MAX: Duration = Duration::from_secs(5);

/// Caches are dropped if the leader of a group has not answered for this long.
const SILENCE_MAX: Duration = Duration::from_millis(2500);

/// How often a node looks for such groups.
const LOOK_EVERY: Duration = Duration::from_millis(100);

impl Streams {
    /// Begins or renews this node's recording. Returns its number, which is not 0.
    pub(crate) fn record_changes(&self) -> u64 {
        let mut recording = self.tracking.recording.lock();
        let id = recording.map_or_else(|| tasks::random() | 1, |(id, _)| id);
        *recording = Some((id, Instant::now()));
        self.tracking.is_recording.store(true, SeqCst);
        id
    }

    pub(super) fn end_unused_recording(&self) {
        let mut recording = self.tracking.recording.lock();
        if recording.take_if(|(_, at)| at.elapsed() > UNUSED_MAX).is_some() {
            self.tracking.is_recording.store(false, SeqCst);
        }
    }

    /// Whether the changes of all groups but 0, which every node holds, must go to [`Self::keep_changes`].
    #[inline]
    #[must_use]
    pub fn records_changes(&self) -> bool {
        self.tracking.is_recording.load(SeqCst)
    }

    /// Keeps changes of the entry that `raft` is applying for the nodes without a replica.
    pub fn keep_changes(&self, raft: &Replica, changes: Changes) {
        let stream = self.stream(raft.group());
        stream.kept.lock().push_changes(raft.applied().delivered(), changes);
        stream.grown.notify_waiters();
    }

    /// Notes that a client begins to track.
    pub fn note_tracking(&self) {
        self.tracking.asked_at.send_replace(Some(Instant::now()));
    }

    /// Waits until changes arrive, before a client begins to track. That only spares it the invalidations of all keys.
    pub fn prepare_tracking(&self) -> BoxFuture<'_, ()> {
        self.note_tracking();
        let routes = self.lacked().into_iter();
        let arriving = routes.map(|route| async move {
            let mut tracked_at = self.stream(route.view.id).tracked_at.subscribe();
            while timeout(LOOK_EVERY, tracked_at.wait_for(is_recent)).await.is_err()
                && self.gossip.is_up(&route)
            {}
        });
        let arriving = timeout(SILENCE_MAX, join_all(arriving));
        Box::pin(async { _ = arriving.await })
    }

    fn lacked(&self) -> Vec<Route> {
        self.groups
            .map()
            .routes()
            .iter()
            .filter(|route| route.group.local().is_none())
            .cloned()
            .collect()
    }

    /// Has the streams bring changes while clients track, until the process ends.
    pub(crate) async fn track(self: Arc<Self>) {
        let tracking = &self.tracking;
        let mut asked = tracking.asked_at.subscribe();
        // Clients may have begun to track while there was one group.
        if asked.borrow().is_some() || self.groups.home().env().has_tracking_clients() {
            asked.mark_changed();
        }
        while asked.changed().await.is_ok() {
            self.renew_recordings().await;
            tracking.is_on.send_replace(true);
            let renew = async {
                loop {
                    sleep(RENEW_EVERY).await;
                    self.renew_recordings().await;
                }
            };
            let is_wanted = || {
                let is_asked =
                    asked.borrow_and_update().is_some_and(|at| at.elapsed() < UNUSED_MAX);
                is_asked || self.groups.home().env().has_tracking_clients()
            };
            tokio::select! {
                biased;
                () = self.watch_silent_groups(is_wanted) => {}
                () = renew => {}
            }
            tracking.is_on.send_replace(false);
            self.streams.lock().values().for_each(|of| _ = of.tracked_at.send_replace(None));
        }
    }

    async fn renew_recordings(&self) {
        let nodes: BTreeSet<NodeId> =
            self.lacked().into_iter().flat_map(|of| of.view.voters).collect();
        let asked = nodes.into_iter().map(|node| async move {
            if let Ok(id) = self
                .groups
                .peers()
                .call_or(node, RecordChanges {}, async { Ok(self.record_changes()) })
                .await
            {
                self.is_older_than_caches(node, id);
            }
        });
        // A node that is late begins its recording once it leads.
        let _ = timeout(RENEW_EVERY, join_all(asked)).await;
    }

    async fn watch_silent_groups(&self, mut is_wanted: impl FnMut() -> bool) {
        while is_wanted() {
            sleep(LOOK_EVERY).await;
            let is_stale = |route: &Route| {
                let tracked_at = &self.stream(route.view.id).tracked_at;
                let is_silent = !is_recent(&tracked_at.borrow());
                // As long as the group serves, clients may fill their caches again.
                is_silent && (tracked_at.send_replace(None).is_some() || self.gossip.is_up(route))
            };
            if self.lacked().iter().any(is_stale) {
                self.drop_caches();
            }
        }
    }

    /// Notes the recording of a node. Returns whether all keys were invalidated since it began.
    fn is_older_than_caches(&self, node: NodeId, id: u64) -> bool {
        let mut recordings = self.tracking.recordings.lock();
        let known = recordings.entry(node).or_default();
        *known = (id, *known == (id, true));
        known.1
    }

    pub(super) fn drop_caches(&self) {
        let mut recordings = self.tracking.recordings.lock();
        self.groups.home().env().invalidate(Changes { is_flush: true, ..Changes::default() });
        recordings.values_mut().for_each(|(_, is_older)| *is_older = true);
    }

    /// Invalidates by the changes of a page from `node`. `last` is the recording of the page before it, or 0 if
    /// that had none. Returns the same for this one.
    pub(super) fn invalidate(
        &self,
        node: NodeId,
        changes: Option<(u64, Vec<Changes>)>,
        last: u64,
    ) -> u64 {
        let (id, all) = changes.unwrap_or_default();
        if id != 0 && self.is_older_than_caches(node, id) && last != 0 {
            all.into_iter().for_each(|changes| self.groups.home().env().invalidate(changes));
        } else {
            self.drop_caches();
        }
        id
    }
}

fn is_recent(at: &Option<Instant>) -> bool {
    at.is_some_and(|at| at.elapsed() < SILENCE_MAX)
}
