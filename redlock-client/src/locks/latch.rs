//! Latches and barriers: processes that wait for one another.
//!
//! Each node has a set of the parties that have arrived. A party adds its name on a majority of the
//! nodes, and every client that asks a majority sees it. Sets only grow, so it does no harm to
//! repeat a request, or to add names that another node has reported.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use crate::base::{Error, Ttl, quorum, random_fraction};
use crate::client::RedLock;
use crate::net::protocol::{Answer, Arrivals, Subject, Verb};
use crate::waiting::outage::Outage;

/// Most parties of a latch. A node reports all of them in one reply.
const PARTIES_MAX: usize = 1000;
/// Longest name of a party in bytes.
const PARTY_LEN_MAX: usize = 200;
/// Mean time between two questions of a waiting party. Messages of the nodes wake it earlier.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// The same where there are no messages: in memory.
const MEMORY_INTERVAL: Duration = Duration::from_millis(5);

impl RedLock {
    /// Describes a latch. It opens when `count` parties, at most 1000, have arrived. Sends nothing
    /// yet.
    ///
    /// The nodes forget the latch `ttl` after the last request for it, so `ttl` must be longer than
    /// any party takes. A latch is used once: choose a new name for each occasion. Works with all
    /// servers.
    pub fn latch(&self, name: impl Into<Vec<u8>>, count: usize, ttl: Duration) -> Latch {
        Latch { client: self.clone(), key: self.nodes.key(name), count, ttl }
    }

    /// Describes a double barrier: `count` parties begin together and end together. As
    /// [`latch`](Self::latch), it is used once.
    pub fn double_barrier(
        &self,
        name: impl Into<Vec<u8>>,
        count: usize,
        ttl: Duration,
    ) -> DoubleBarrier {
        let name = name.into();
        let latch = |end: &[u8]| self.latch([&name, end].concat(), count, ttl);
        DoubleBarrier { begin: latch(b":begin"), end: latch(b":end") }
    }
}

/// Opens when a number of parties have arrived, and stays open. Made by [`RedLock::latch`].
///
/// A party that waits for the others calls [`meet`](Self::meet), which makes this a barrier. To
/// open a door for any number of processes, use a count of one.
///
/// A node that restarts without its data forgets who has arrived there. If a majority does, parties
/// may wait for ever; arriving again helps.
#[derive(Clone, Debug)]
#[must_use = "a latch does nothing until a party arrives or waits"]
pub struct Latch {
    client: RedLock,
    key: Bytes,
    count: usize,
    ttl: Duration,
}

/// Two latches: all parties have begun, all parties have ended. Made by
/// [`RedLock::double_barrier`].
#[derive(Clone, Debug)]
#[must_use = "a barrier does nothing until a party enters"]
pub struct DoubleBarrier {
    begin: Latch,
    end: Latch,
}

impl Latch {
    /// Records that `party` has arrived. Returns how many are missing, zero if the latch is open.
    ///
    /// `party` is a name of at most 200 bytes. One that arrives twice counts once, so this can be
    /// repeated after an error.
    ///
    /// # Errors
    /// [`Error::Unreachable`] after the retries of the client's policy. [`Error::InvalidTtl`] or
    /// [`Error::Config`] if the call or the settings are wrong.
    ///
    /// # Cancel safety
    /// If the future is dropped, the party may have arrived or not.
    pub async fn arrive(&self, party: impl Into<Vec<u8>>) -> Result<usize, Error> {
        let party = party.into();
        if party.is_empty() || party.len() > PARTY_LEN_MAX {
            return Err(Error::Config(format!(
                "a party's name has {} bytes: use 1 to {PARTY_LEN_MAX}",
                party.len()
            )));
        }
        self.tell(&BTreeSet::from([party.into()])).await.map(|arrived| self.missing(&arrived))
    }

    /// Waits until the latch is open, however long that takes. Failing nodes do not end the wait;
    /// bound it with `tokio::time::timeout`.
    ///
    /// # Errors
    /// [`Error::InvalidTtl`], [`Error::Config`] or [`Error::Randomness`]. [`Error::Unreachable`]
    /// only if it is not [transient](Error::is_transient).
    ///
    /// # Cancel safety
    /// Safe to drop.
    pub async fn wait(&self) -> Result<(), Error> {
        let RedLock { nodes, waiters, .. } = &self.client;
        let mut known = BTreeSet::new();
        // Kept between the waits, so that no ring is missed.
        let mut bell = None;
        let mut outage = Outage::default();
        loop {
            match self.tell(&known).await {
                // A majority knows all of them, so every later call finds the latch open too.
                Ok(_) if self.missing(&known) == 0 => {
                    // A message wakes one task, which passes that on.
                    waiters.bells.ring(&self.key);
                    return Ok(());
                }
                Ok(arrived) => {
                    outage.end();
                    known = arrived;
                    if self.missing(&known) == 0 {
                        continue;
                    }
                }
                Err(error) if error.is_transient() => {
                    tracing::debug!(%error, "no majority tells who has arrived");
                    outage.note(&waiters.warnings, &self.key, &error);
                }
                Err(error) => return Err(error),
            }
            match nodes.messenger() {
                Some(node) => {
                    let bell = bell.insert(waiters.bells.of(&self.key, node));
                    let interval = ASK_INTERVAL.mul_f64(0.5 + random_fraction());
                    let _ = timeout(interval, bell.notified()).await;
                }
                None => sleep(MEMORY_INTERVAL).await,
            }
        }
    }

    /// Arrives and waits for the others.
    ///
    /// # Errors
    /// Those of [`arrive`](Self::arrive).
    ///
    /// # Cancel safety
    /// If the future is dropped, the party may have arrived or not.
    pub async fn meet(&self, party: impl Into<Vec<u8>>) -> Result<(), Error> {
        self.arrive(party).await?;
        self.wait().await
    }

    /// Number of parties that are missing if these have arrived.
    fn missing(&self, arrived: &BTreeSet<Bytes>) -> usize {
        self.count.saturating_sub(arrived.len())
    }

    /// Adds `parties` on a majority of the nodes, and returns all that these nodes know.
    async fn tell(&self, parties: &BTreeSet<Bytes>) -> Result<BTreeSet<Bytes>, Error> {
        if self.count == 0 || self.count > PARTIES_MAX {
            return Err(Error::Config(format!(
                "a latch for {} parties: use 1 to {PARTIES_MAX}",
                self.count
            )));
        }
        let ttl = Ttl::new(self.ttl)?;
        let RedLock { nodes, waiters, .. } = &self.client;
        let retry = waiters.retry.unwrap_or_default();
        let mut retries = 0;
        loop {
            nodes.connect(quorum(nodes.count()), None).await?;
            let arrivals =
                Arrivals { key: self.key.clone(), parties: parties.iter().cloned().collect() };
            let mut round = nodes.ask(
                Verb::Meet(ttl),
                &Subject::Latch(Arc::new(arrivals)),
                nodes.timeout_for(ttl),
            );
            let heard = loop {
                let answers = round.tally.outcomes().iter().flatten();
                let heard: Vec<&Vec<Bytes>> = answers
                    .filter_map(|outcome| match outcome {
                        Ok(Answer::Arrived(parties)) => Some(parties),
                        _ => None,
                    })
                    .collect();
                if heard.len() >= round.tally.quorum() {
                    break Some(heard.into_iter().flatten().cloned().collect());
                }
                if heard.len() + round.tally.open() < round.tally.quorum() {
                    break None;
                }
                round.next().await;
            };
            match heard {
                Some(arrived) => return Ok(arrived),
                None if retry.allows(retries) => {}
                None => return Err(round.tally.unreachable(&nodes.labels())),
            }
            retries += 1;
            sleep(retry.next_delay()).await;
        }
    }
}

impl DoubleBarrier {
    /// Waits until all parties have entered.
    ///
    /// # Errors
    /// As [`Latch::arrive`].
    ///
    /// # Cancel safety
    /// As [`Latch::meet`].
    pub async fn enter(&self, party: impl Into<Vec<u8>>) -> Result<(), Error> {
        self.begin.meet(party).await
    }

    /// Waits until all parties have left.
    ///
    /// # Errors
    /// As [`Latch::arrive`].
    ///
    /// # Cancel safety
    /// As [`Latch::meet`].
    pub async fn leave(&self, party: impl Into<Vec<u8>>) -> Result<(), Error> {
        self.end.meet(party).await
    }
}
