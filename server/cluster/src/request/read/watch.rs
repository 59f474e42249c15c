//! Watches keys in the data of this replica. `request::watch` says when, and why.

use holdfast_engine::context::Context;
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::Lookups;
use holdfast_engine::time::ClockMillis;
use holdfast_engine::transaction::Watch;
use holdfast_engine::watched::WatchedKeys;
use holdfast_raft::runtime::tasks;
use tokio::time::sleep;

use super::index::{Lease, ReadLocation, ReadState};
use super::{Reader, ask_for_versions};
use crate::entry::batch::Decoder;
use crate::entry::outcome::Refusal;
use crate::request::session::Access;

impl Reader {
    /// Watches keys from a moment at which a read could run here. Returns `None` where a read would need the leader.
    pub(crate) async fn try_watch(&self, keys: &[Watch]) -> Result<Option<WatchedKeys>, Refusal> {
        let ReadState { point, lease, .. } = self.locate(Access::Read.into()).await?;
        let ReadLocation::Here(now) = point else { return Ok(None) };
        let Some((watched, lookups)) = self.watch_at(keys, now).await? else { return Ok(None) };
        let is_confirmed = lease != Lease::Own || self.replica.has_lease();
        Ok((is_confirmed && !lookups.overdue).then_some(watched))
    }

    /// Watches keys once this replica has all that is committed now. Returns `None` if it does not catch up in time.
    ///
    /// It goes by the time of the log. So the leader must have read the keys just before, and committed their expiry.
    pub(crate) async fn watch_committed(
        &self,
        keys: &[Watch],
    ) -> Result<Option<WatchedKeys>, Refusal> {
        if self.barrier().await? == ReadLocation::AtLeader {
            return Ok(None);
        }
        Ok(self.watch_at(keys, self.replica.applied().now()).await?.map(|(watched, _)| watched))
    }

    /// Returns `None` if the data was replaced or split meanwhile.
    async fn watch_at(
        &self,
        keys: &[Watch],
        now: ClockMillis,
    ) -> Result<Option<(WatchedKeys, Lookups)>, Refusal> {
        let applied = self.replica.applied();
        self.wait_for_shards(ask_for_versions(keys).bytes()).await;
        let mark = applied.disturbances.mark();
        let Some((mut watched, lookups)) = self.begin_watch(keys.to_vec(), now) else {
            return Ok(None);
        };
        // A shared mark may name another key's deletion that is never committed.
        if applied.access.tenure().is_some_and(|tenure| tenure.is_ahead()) {
            watched.use_local_versions();
        }
        if self.replica.is_uncommitted(lookups.last_record) {
            applied.count_unchanged_waits(1);
        }
        match self.replica.settle_reads(mark, lookups.last_record).await {
            Err(Refusal::ReadAgain) => Ok(None),
            settled => settled.map(|()| Some((watched, lookups))),
        }
    }

    fn begin_watch(&self, keys: Vec<Watch>, now: ClockMillis) -> Option<(WatchedKeys, Lookups)> {
        let now = now.max(self.replica.applied().now());
        let context = Context { seed: tasks::random(), ..Context::at(now, 0) };
        let watched = WatchedKeys::new(&self.replica.env().engine, keys, context, &Alone).ok()?;
        self.replica.group_rules().marks_absent_keys.then_some(watched)
    }

    /// Watches the keys whose versions another member asks for, so that these still hold when its EXEC arrives.
    pub(super) fn watch_for_member(&self, reads: &[u8], now: ClockMillis) {
        let mut decoder = Decoder::over(reads);
        let mut keys = Vec::new();
        while let Ok(Some(read)) = decoder.next()
            && !read.watches().is_empty()
            && self.replica.group_rules().marks_absent_keys
        {
            keys.extend_from_slice(read.watches());
        }
        if !keys.is_empty()
            && let Some((watched, _)) = self.begin_watch(keys, now)
            && watched.has_own_marks()
        {
            // The member may take one timeout to catch up, and another to send the transaction.
            let lifetime = 2 * self.replica.peers().wait_timeout();
            tasks::spawn(async move {
                sleep(lifetime).await;
                drop(watched);
            });
        }
    }
}
