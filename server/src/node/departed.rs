//! Lets a new client take the place of one that has left while its reply waits for a disk that stalls.
//!
//! Clients that time out and reconnect would otherwise fill `maxclients`. A close does not tell whether its client still
//! reads, so such a connection ends only when its place is needed.
//!
//! Invariant: no command is dropped. A connection offers its place only once its writes need it no more.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::{Cluster, WAITING_LEN_MAX};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::session::{Client, Kill};

/// Only a fault makes a reply take longer than this, and it may have delayed the command too.
pub const REPLY_TIME_MAX: Duration = Duration::from_secs(1);

/// Since when a client has waited, and its id.
type Key = (Instant, u64);

#[derive(Debug, Default)]
struct State {
    /// Each client has the bytes of the commands that another member keeps for it.
    clients: BTreeMap<Key, (Arc<Client>, usize)>,
    /// The sum of those bytes for the clients that were ended since the last commit.
    forwarded_len: usize,
    /// The log index after that commit.
    next_index: u64,
}

/// The clients of a node that have offered their places.
#[derive(Debug, Default)]
pub struct Departed(Arc<Mutex<State>>);

/// Dropping it takes the offer back.
pub struct Offer {
    state: Arc<Mutex<State>>,
    key: Key,
}

impl Drop for Offer {
    fn drop(&mut self) {
        self.state.lock().clients.remove(&self.key);
    }
}

impl Departed {
    /// Offers the place of a client that has waited `since`, and for which the leader keeps `forwarded_len` bytes.
    #[must_use]
    pub fn offer(&self, client: &Arc<Client>, since: Instant, forwarded_len: usize) -> Offer {
        let key = (since, client.id);
        self.0.lock().clients.insert(key, (Arc::clone(client), forwarded_len));
        Offer { state: Arc::clone(&self.0), key }
    }

    /// Disconnects the client that has waited longest, if a stall is the cause. Returns whether it has.
    pub(super) fn end_oldest(&self, cluster: Option<&Cluster>) -> bool {
        let state = &mut *self.0.lock();
        let Some(oldest) = state.clients.first_entry() else { return false };
        let may_end = match cluster.map(Cluster::home) {
            None => oldest.key().0.elapsed() > REPLY_TIME_MAX,
            Some(home) => {
                let next_index = home.applied().next_index();
                if std::mem::replace(&mut state.next_index, next_index) != next_index {
                    state.forwarded_len = 0;
                }
                // The leader keeps a forwarded command even if it has no room to run it.
                home.peers().have_disks_stalled() && state.forwarded_len < WAITING_LEN_MAX
            }
        };
        if may_end {
            let (client, forwarded_len) = oldest.remove();
            state.forwarded_len += forwarded_len;
            client.kill(Kill::Now);
        }
        may_end
    }
}
