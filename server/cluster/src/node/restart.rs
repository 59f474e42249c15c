//! What a restarted member waits for before it serves: first the cluster's users, then the entries that it has missed.
//!
//! Its files may have a password that was revoked since, and its log has settings that were replaced long ago. Without a
//! majority neither wait lasts, because an operator must be able to log in and recover the cluster.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_raft::runtime::threads::park_while;
use tokio::time::{Instant, sleep, timeout};

use crate::entry::outcome::Refusal;
use crate::groups::local::LocalGroup;
use crate::protocol::requests::GetReadIndex;
use crate::protocol::rpc::{EncodedReply, numbered_requests};
use crate::request::client::IfLost;
use crate::request::retry::RETRY;
use crate::state::shared::Users;

/// Members that run answer the probes of a new process within this time.
const PROBES_TIMEOUT: Duration = Duration::from_secs(1);
/// A majority that answers probes has a leader within this time, unless its members are still loading.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

numbered_requests! {
    /// For the leader: the users that the log has changed.
    31 => GetUsers {} -> Users;
}

impl EncodedReply for Users {}

/// Answers `GetUsers`.
pub(crate) async fn users_of(leader: &LocalGroup) -> Result<Users, Refusal> {
    leader.read_barrier().await?;
    let running = leader.running().ok_or(Refusal::NotLeader)?;
    let users = running.raft.with_state_machine(|machine| {
        Box::pin(std::future::ready(machine.shared.users_below(machine.applied.next_index())))
    });
    users.await.map_err(Refusal::stopped)
}

/// The return of a member whose Raft has just started.
pub struct Restart {
    home: Arc<LocalGroup>,
    began: Instant,
}

impl Restart {
    /// Returns `None` for a node that belongs to no cluster.
    #[must_use]
    pub fn of(home: &Arc<LocalGroup>) -> Option<Self> {
        home.running().map(|_| Self { home: Arc::clone(home), began: Instant::now() })
    }

    /// Puts the leader's users in force, ahead of this node's log. Returns false if it has given up.
    pub fn learn_users(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            let learn = async {
                self.ask_for_users().await
                    || timeout(LEADER_TIMEOUT, self.apply_committed()).await.is_ok()
            };
            self.unless_alone(learn).await == Some(true)
        })
    }

    /// As [`Restart::learn_users`], but it never gives up.
    pub fn wait_for_users(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if !self.ask_for_users().await {
                self.apply_committed().await;
            }
        })
    }

    /// Returns false if only the log can tell, because this node leads.
    async fn ask_for_users(&self) -> bool {
        let home = &self.home;
        loop {
            match home.client.call(&GetUsers {}, IfLost::Retry).await {
                Ok(users) => {
                    home.applied().users.replace(&users, home.env());
                    return true;
                }
                Err(_) if home.leads() => return false,
                Err(_) => sleep(RETRY).await,
            }
        }
    }

    /// Waits until this node has loaded its data, and has applied what was committed by then. Returns false if it has
    /// given up.
    pub fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            park_while(|| self.home.applied().is_restarting()).await;
            self.unless_alone(self.apply_committed()).await.is_some()
        })
    }

    async fn apply_committed(&self) {
        let home = &self.home;
        while !(home.leads() && home.read_barrier().await.is_ok()) {
            if let Ok(index) = home.client.call(&GetReadIndex(), IfLost::Retry).await {
                return home.applied().reaches(index.next).await;
            }
            sleep(RETRY).await;
        }
    }

    async fn unless_alone<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.left_alone() => None,
        }
    }

    /// Ends once no leader can be expected to bring this node up to date without an operator.
    async fn left_alone(&self) {
        let home = &self.home;
        let mut began = self.began;
        let mut followed_at = began;
        while home.held().is_none() && !home.disks().waits_for_room() {
            // Probes begin only once this process is confirmed as its member.
            if home.peers().reach().seat.awaits_answer() {
                began = Instant::now();
                followed_at = began;
            }
            if home.monitor.sees_quorum() && home.election.assurance().is_some() {
                followed_at = Instant::now();
            }
            let reached_at = home.majority_reached().map_or(began, |at| at.max(began));
            if reached_at.elapsed() > PROBES_TIMEOUT || followed_at.elapsed() > LEADER_TIMEOUT {
                return;
            }
            sleep(RETRY).await;
        }
    }
}
