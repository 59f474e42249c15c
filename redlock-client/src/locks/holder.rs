//! Who holds a lock, and how an operator takes it away.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::join_all;

use crate::base::{Error, quorum};
use crate::client::RedLock;
use crate::net::protocol::{Answer, Cause, Sighting, Subject, Verb};
use crate::net::removal::Removal;

/// The holder of a lock, as a majority of the nodes reports it. Returned by [`RedLock::holder`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// The text that the holder gave to [`Lock::describe`](crate::Lock::describe), by default
    /// `host:pid`. Empty on Redis and Valkey, which do not store it.
    pub description: Vec<u8>,
    /// The owner token of the acquisition; see [`Lease::owner`](crate::Lease::owner).
    pub owner: String,
    /// The fencing token, if the nodes give one.
    pub token: Option<u64>,
    /// Since when it holds the lock, by the clocks of the nodes. Redis and Valkey do not know it.
    /// Nor does a Holdfast node that has restarted since or that has very many locks, and it does
    /// not know it of several resources that were locked together.
    pub since: Option<SystemTime>,
    /// How long it holds the lock without another renewal. Only native locks tell it.
    pub remaining: Option<Duration>,
    /// Number of clients that wait for the lock in the nodes' queues. Redis and Valkey have none.
    pub waiters: usize,
}

impl RedLock {
    /// Asks all nodes once who holds the lock on `key`. Returns `None` if no majority names the
    /// same holder.
    ///
    /// Of several readers or holders of permits, returns the one with the greatest token. The
    /// answer may be out of date when it arrives: use it for reports, and never to decide whether
    /// to write.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if fewer than a majority answered. [`Error::Config`] if two nodes are
    /// the same server, or outside a tokio runtime.
    ///
    /// # Cancel safety
    /// Safe to drop: nothing is changed anywhere.
    pub async fn holder(&self, key: impl Into<Vec<u8>>) -> Result<Option<Holder>, Error> {
        self.holder_of(self.nodes.key(key)).await
    }

    /// As [`holder`](Self::holder), for a key that has its prefix.
    pub(crate) async fn holder_of(&self, key: Bytes) -> Result<Option<Holder>, Error> {
        let nodes = &self.nodes;
        nodes.connect(quorum(nodes.count()), None).await?;
        let mut round = nodes.ask(Verb::Look, &Subject::Key(key), nodes.timeout());
        let quorum = round.tally.quorum();
        loop {
            let (mut heard, mut open) = (0, 0);
            let mut seen: Vec<&Sighting> = Vec::new();
            for outcome in round.tally.outcomes() {
                match outcome {
                    None => open += 1,
                    Some(Ok(Answer::Seen(sightings))) => {
                        heard += 1;
                        seen.extend(sightings);
                    }
                    Some(_) => {}
                }
            }
            let (best, votes) = latest_holder(&seen, quorum);
            if let Some(best) = best.filter(|_| votes >= quorum) {
                let of_holder: Vec<&Sighting> =
                    seen.iter().copied().filter(|one| one.owner == best.owner).collect();
                // A node that answered late may not have fenced, and then reports the token of its
                // own grant.
                let (fenced, agreed) = most_frequent(&of_holder, |one| &one.token);
                if agreed >= quorum || open == 0 {
                    let data = of_holder.iter().find_map(|one| one.data.as_ref());
                    let mut since: Vec<_> = of_holder.iter().filter_map(|one| one.since).collect();
                    since.sort_unstable();
                    return Ok(Some(Holder {
                        description: data.map(|data| data.to_vec()).unwrap_or_default(),
                        owner: String::from_utf8_lossy(&best.owner).into_owned(),
                        token: fenced.and_then(|one| one.token),
                        // The median: the clock of one node may be wrong.
                        since: since.get(since.len() / 2).copied(),
                        remaining: of_holder.iter().filter_map(|one| one.remaining).min(),
                        waiters: seen.iter().map(|one| one.waiters).max().unwrap_or(0),
                    }));
                }
            } else if heard >= quorum && votes + open < quorum {
                return Ok(None);
            } else if open == 0 {
                return Err(round.tally.unreachable(&nodes.labels()));
            }
            round.next().await;
        }
    }

    /// Takes the lock on `key` away from all its holders, on every node. Returns whether there were
    /// any. A key that is neither a native lock nor a string with a TTL stays.
    ///
    /// For operators, when a holder hangs and cannot be stopped. The holder finds out at its next
    /// renewal, and may go on until then. **Only a resource that checks
    /// [fencing tokens](crate::fence) is safe from it.**
    ///
    /// A request that arrives late spares later holders, provided that the user may either run WATCH,
    /// MULTI and EXEC, or release the lock. The user must be allowed to see it, which
    /// for a string takes GET and PTTL.
    /// The call opens one more connection to each node.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if fewer than a majority answered: the lock may still be held.
    /// [`Error::Config`] as for [`holder`](Self::holder).
    ///
    /// # Cancel safety
    /// If the future is dropped, some nodes may have deleted the lock and others not.
    pub async fn break_lock(&self, key: impl Into<Vec<u8>>) -> Result<bool, Error> {
        let nodes = &self.nodes;
        let key = nodes.key(key);
        nodes.connect(nodes.count(), None).await?;
        if let Some(memory) = &nodes.node(0).config().memory {
            // Looking fails during a simulated outage.
            return self.holder_of(key.clone()).await.map(|_| memory.remove(&key));
        }
        // Asking over the main connections shows which nodes are silent, and outlasts a failover.
        let mut round = nodes.ask(Verb::Look, &Subject::Key(key.clone()), nodes.timeout());
        round.complete().await;
        let mut tally = round.tally;
        let mut targets: Vec<_> = (0..nodes.count())
            .filter(|node| matches!(tally.outcomes()[*node], Some(Ok(_) | Err(Cause::Refused(_)))))
            .collect();
        if targets.len() < tally.quorum() {
            // The silent nodes are needed, and may answer on a new connection.
            targets = (0..nodes.count()).collect();
        }
        // Every node is looked at before any is changed, or a slow one could show the next holder.
        let prepare = |&node| Removal::prepare(nodes.node(node).config(), &key, nodes.timeout());
        let removals = join_all(targets.iter().map(prepare)).await;
        let executions = removals.into_iter().map(|removal| async { removal?.execute().await });
        for (node, outcome) in targets.into_iter().zip(join_all(executions).await) {
            tally.record(node, outcome);
        }
        let answers = tally.outcomes().iter().flatten().filter(|outcome| outcome.is_ok());
        if answers.count() < tally.quorum() {
            return Err(tally.unreachable(&nodes.labels()));
        }
        Ok(tally.done() > 0)
    }
}

/// Finds the holder with the greatest token among those that `quorum` nodes name, or else the one
/// that most nodes name. Returns one sighting of it, and how many there are.
///
/// Every holder counts, because readers that arrive together have another order on each node.
fn latest_holder<'a>(seen: &[&'a Sighting], quorum: usize) -> (Option<&'a Sighting>, usize) {
    let mut votes: HashMap<&[u8], usize> = HashMap::new();
    for one in seen {
        *votes.entry(&one.owner).or_default() += 1;
    }
    let count = |one: &Sighting| votes[&one.owner[..]];
    let best = seen.iter().copied().max_by_key(|one| (count(one).min(quorum), one.token));
    (best, best.map_or(0, count))
}

/// Finds the most frequent value of `of`. Returns one sighting that has it, and how many do.
fn most_frequent<'a, T: PartialEq + 'a>(
    seen: &[&'a Sighting],
    of: impl Fn(&'a Sighting) -> &'a T,
) -> (Option<&'a Sighting>, usize) {
    let count = |one: &&'a Sighting| seen.iter().filter(|other| of(other) == of(one)).count();
    let best = seen.iter().copied().max_by_key(count);
    (best, best.as_ref().map_or(0, count))
}
