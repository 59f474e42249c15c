//! Leader election: the office is a lock, and its holder is the leader.

use std::ops::Deref;
use std::time::Duration;

use tokio::time::sleep;

use crate::base::{Error, random_fraction};
use crate::client::RedLock;
use crate::locks::guard::Lease;
use crate::locks::holder::Holder;
use crate::locks::lock::Lock;
use crate::locks::run::Kept;
use crate::waiting::retry::Retry;

/// How often an observer asks the nodes per TTL.
const LOOKS_PER_TTL: u32 = 4;
/// Minimum interval between two questions of an observer. Asking more often would only add load.
const LOOK_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// A candidate loses its place in a cluster's queue when a member dies. It would not notice a
/// resignation until it is back.
const REJOIN_DELAY_MAX: Duration = Duration::from_millis(500);

impl RedLock {
    /// Describes an election. A leader that does not renew its lease loses office after `ttl`.
    /// Sends nothing yet.
    pub fn election(&self, name: impl Into<Vec<u8>>, ttl: Duration) -> Election {
        Election::new(self.clone(), name.into(), ttl)
    }
}

/// An election for one office. Made by [`RedLock::election`].
#[derive(Clone, Debug)]
pub struct Election {
    client: RedLock,
    name: Vec<u8>,
    ttl: Duration,
    lock: Lock,
}

/// The leader, as a majority of the nodes reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The value that the leader campaigned with. Empty on Redis and Valkey, which do not store it.
    pub value: Vec<u8>,
    /// The owner token of the leader's acquisition. It changes with each term in office.
    pub owner: String,
    /// The fencing token, if the nodes give one.
    pub token: Option<u64>,
}

impl Election {
    pub(crate) fn new(client: RedLock, name: Vec<u8>, ttl: Duration) -> Self {
        // Where nodes have no queue, a candidate tries about four times per TTL.
        let mut delay = look_interval(ttl);
        if client.nodes.is_cluster() {
            delay = delay.min(REJOIN_DELAY_MAX);
        }
        let lock = client.lock(name.clone(), ttl).retry(Retry::forever(delay));
        Self { client, name, ttl, lock }
    }

    /// Waits until this candidate leads, however long that takes. Holdfast servers queue the
    /// candidates. Failing nodes do not end the wait; bound it with `tokio::time::timeout`.
    ///
    /// Observers see `value`, for example an address. At most 4096 bytes.
    ///
    /// # Errors
    /// [`Error::InvalidTtl`], [`Error::Config`] or [`Error::Randomness`].
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the candidate.
    pub async fn campaign(&self, value: impl Into<Vec<u8>>) -> Result<Leadership, Error> {
        self.lock.clone().describe(value).hold().await.map(Leadership)
    }

    /// Asks all nodes once for the leader. Returns `None` if no majority names the same one.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if fewer than a majority answered. [`Error::Config`] if two nodes are
    /// the same server, or outside a tokio runtime.
    ///
    /// # Cancel safety
    /// Safe to drop: nothing is changed anywhere.
    pub async fn leader(&self) -> Result<Option<Leader>, Error> {
        let holder = self.client.holder(self.name.clone()).await?;
        Ok(holder.map(|Holder { description, owner, token, .. }| Leader {
            value: description,
            owner,
            token,
        }))
    }

    /// Watches the election by asking the nodes about four times per TTL.
    pub fn observe(&self) -> Observer {
        Observer { election: self.clone(), last: None }
    }
}

/// Watches an election. Made by [`Election::observe`].
#[derive(Debug)]
pub struct Observer {
    election: Election,
    last: Option<Option<Leader>>,
}

impl Observer {
    /// Waits for the next change and returns the new leader, or `None` if there is none. The first
    /// call returns the present state.
    ///
    /// Nothing is reported while no majority answers. A term in office that is shorter than the
    /// interval between two questions may be missed.
    ///
    /// # Cancel safety
    /// Safe to drop: no change is lost.
    pub async fn changed(&mut self) -> Option<Leader> {
        loop {
            match self.election.leader().await {
                Ok(leader) if self.last.as_ref() != Some(&leader) => {
                    self.last = Some(leader.clone());
                    return leader;
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "no majority names the leader"),
            }
            sleep(look_interval(self.election.ttl).mul_f64(0.75 + random_fraction() / 2.0)).await;
        }
    }
}

fn look_interval(ttl: Duration) -> Duration {
    (ttl / LOOKS_PER_TTL).max(LOOK_INTERVAL_MIN)
}

/// A term in office. It lasts until resigned, dropped or lost, and is renewed in the background.
///
/// A leader should send [`Lease::token`] with every write: after a pause it does not know that it
/// has been replaced.
#[derive(Debug)]
#[must_use = "a leader that is dropped resigns at once"]
pub struct Leadership(Kept);

impl Leadership {
    /// Returns a view that can be handed to other tasks.
    pub fn lease(&self) -> Lease {
        self.0.lease()
    }

    /// Shows observers another value than the one that the leader campaigned with. At most 4096
    /// bytes.
    ///
    /// # Errors
    /// As [`Guard::describe`](crate::Guard::describe).
    ///
    /// # Cancel safety
    /// Whenever the future is dropped, the change may or may not be made.
    pub async fn proclaim(&self, value: impl Into<Vec<u8>>) -> Result<(), Error> {
        self.0.describe(value).await
    }

    /// Resigns. The next candidate in the queue takes over.
    ///
    /// # Errors
    /// As [`Guard::release`](crate::Guard::release).
    ///
    /// # Cancel safety
    /// Whenever the future is dropped, the resignation goes on in the background.
    pub async fn resign(self) -> Result<(), Error> {
        self.0.release().await
    }
}

impl Deref for Leadership {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.0
    }
}
