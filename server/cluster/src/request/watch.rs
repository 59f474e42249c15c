//! WATCH in a cluster.
//!
//! EXEC brings the versions of its keys to the leader, which compares them. The version of an absent key is a deletion
//! mark that other keys share, so the leader may find it changed although the key is untouched.
//!
//! The client's own node can tell, because it gives the key a mark of its own and applies every record. After such a
//! failure it gets new versions from the leader, which now watches the keys too, and sends the transaction again.
//!
//! Invariant: a version is replaced only if this node has applied every record from before the new one was read, and
//! none of them has touched the key since WATCH.

use futures_util::future::BoxFuture;
use holdfast_engine::CommandError;
use holdfast_engine::transaction::Watch;
use holdfast_engine::watched::{WATCH_LOST, WatchedKeys};
use tokio::time::{Instant, sleep};

use super::read::{ask_for_versions, with_versions};
use super::result::CommandResult;
use super::retry::{Attempts, RETRY};
use super::router::{Router, Routing};
use super::session::{Access, Position};
use crate::settings::PipelineOrder;

impl Router {
    /// Begins to watch keys.
    ///
    /// # Errors
    /// When the group of a key cannot be read.
    pub fn watch(&self, keys: Vec<Watch>) -> BoxFuture<'_, Result<WatchedKeys, CommandError>> {
        Box::pin(async move {
            if self.several().is_some() || keys.is_empty() {
                return Ok(self.read_versions(keys, Access::Read).await?.into());
            }
            if let Some(watched) = self.reader.try_watch(&keys).await? {
                return Ok(watched);
            }
            let watches = self.read_versions(keys, Access::LeaderRead).await?;
            if watches.iter().any(Watch::is_absent)
                && let Ok(watched) = self.catch_up_and_watch(&watches).await
            {
                return Ok(watched);
            }
            Ok(watches.into())
        })
    }

    /// Looks into a transaction that has failed. Returns whether other keys have caused that. It must then be sent again,
    /// with the versions that `watched` now has.
    ///
    /// # Errors
    /// When the cause is unknown, because no leader answers or this node has not followed an absent key since WATCH.
    pub fn renew_watches<'a>(
        &'a self,
        watched: &'a mut WatchedKeys,
    ) -> BoxFuture<'a, Result<bool, CommandError>> {
        Box::pin(async move {
            // Several groups keep no own marks. An error would break the retry loops of programs on a healthy cluster.
            if self.several().is_some() {
                return Ok(false);
            }
            // Most failures are real conflicts. A read here shows them, and leaves no watches at the leader.
            let now = self.reader.try_watch(watched.watches()).await?;
            if now.is_some_and(|now| watched.has_conflict(&now)) {
                return Ok(false);
            }
            let later = self.read_versions(watched.watches().to_vec(), Access::LeaderRead).await?;
            if later == watched.watches() {
                // The leader has changed, and the new one has kept own marks of these keys since WATCH.
                return Ok(true);
            }
            let later = WatchedKeys::from(later);
            if watched.has_conflict(&later) {
                return Ok(false);
            }
            let now = self.catch_up_and_watch(watched.watches()).await?;
            watched.renew(later, &now)
        })
    }

    async fn catch_up_and_watch(&self, keys: &[Watch]) -> Result<WatchedKeys, CommandError> {
        let deadline = Instant::now() + self.replica.peers().wait_timeout();
        loop {
            if let Some(now) = self.reader.watch_committed(keys).await? {
                return Ok(now);
            }
            if self.replica.is_stuck() || self.several().is_some() || Instant::now() >= deadline {
                return Err(WATCH_LOST);
            }
            sleep(RETRY).await;
        }
    }

    async fn read_versions(
        &self,
        keys: Vec<Watch>,
        access: Access,
    ) -> Result<Vec<Watch>, CommandError> {
        let routing = Routing {
            order: PipelineOrder::PerGroup,
            access,
            position: &mut Position::default(),
            attempts: Attempts::default(),
        };
        let results = Box::pin(self.run_in(routing, &ask_for_versions(&keys))).await;
        with_versions(keys, results.into_iter().map(CommandResult::into_outcome).collect())
    }
}
