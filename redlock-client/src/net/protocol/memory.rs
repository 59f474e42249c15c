//! A node inside this process, for tests of programs that use locks. It answers at once.

use std::collections::{BTreeSet, HashMap};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;

use crate::base::{BootInstant, Owner, TTL_MAX, locked};
use crate::net::protocol::cause::Cause;
use crate::net::protocol::claim::{Claim, Mode};
use crate::net::protocol::command::{Answer, Outcome, Request};
use crate::net::protocol::replies::Sighting;
use crate::net::protocol::subject::Subject;
use crate::net::protocol::tracker::NodeState;
use crate::net::protocol::verb::Verb;

struct Holder {
    owner: Owner,
    mode: Mode,
    token: u64,
    until: BootInstant,
    /// The session's lease that decides instead of `until`; 0 if there is none.
    lease: u64,
    /// For how long others stay out if it expires.
    delay: Duration,
    data: Option<Bytes>,
    since: SystemTime,
}

#[derive(Default)]
struct Table {
    /// The holders of each lock, in the order of their tokens.
    locks: HashMap<Bytes, Vec<Holder>>,
    /// Until when each lock is closed, because a holder with a delay has expired.
    delayed: HashMap<Bytes, BootInstant>,
    /// When each session's lease ends.
    leases: HashMap<u64, BootInstant>,
    /// The parties that have arrived at each latch.
    latches: HashMap<Bytes, BTreeSet<Bytes>>,
    last_token: u64,
    /// How far a test has moved the clock of this table ahead.
    advanced: Duration,
}

/// The locks of one client.
#[derive(Default)]
pub(crate) struct Memory {
    table: Mutex<Table>,
    /// Whether a test simulates an outage.
    pub(crate) is_unreachable: AtomicBool,
}

impl Memory {
    /// Removes the lock, whoever holds it. Returns whether there was one.
    pub(crate) fn remove(&self, key: &Bytes) -> bool {
        let mut table = locked(&self.table);
        let now = table.now();
        table.expire(now);
        let was_delayed = table.delayed.remove(key).is_some();
        table.locks.remove(key).is_some() || was_delayed
    }

    /// Replaces the holders of the lock by one that never expires.
    pub(crate) fn occupy(&self, key: Bytes) {
        let mut table = locked(&self.table);
        table.last_token += 1;
        let holder = Holder {
            owner: Owner::stand_in(),
            mode: Mode::Exclusive,
            token: table.last_token,
            until: table.now().after(Duration::MAX),
            lease: 0,
            delay: Duration::ZERO,
            data: Some(Bytes::from_static(b"simulator")),
            since: SystemTime::now(),
        };
        table.locks.insert(key, vec![holder]);
    }

    pub(crate) fn is_occupied(&self, key: &Bytes) -> bool {
        locked(&self.table).holders(key).iter().any(|holder| holder.owner == Owner::stand_in())
    }

    /// Moves the clock ahead, for all locks, delays and sessions.
    pub(crate) fn advance(&self, time: Duration) {
        let mut table = locked(&self.table);
        // Nothing lasts that long, and the clock must not reach its end.
        table.advanced = table.advanced.saturating_add(time.min(4 * TTL_MAX));
    }

    /// Lets the locks of a claim last for `ttl` from now.
    pub(crate) fn renew(&self, claim: &Claim, ttl: Duration) {
        let mut table = locked(&self.table);
        let until = table.now().after(ttl);
        table.extend(claim, until);
    }

    /// Carries out the request, which must be live, unless there is an outage.
    pub(crate) fn answer(&self, request: &Request) -> Outcome {
        if !self.is_unreachable.load(Ordering::SeqCst) {
            return self.execute(request);
        }
        if request.is_release() {
            // A real client repeats it, so it arrives before any request after the outage.
            self.execute(request)?;
        }
        Err(Cause::Connect("the simulator has disconnected it".into()))
    }

    fn execute(&self, request: &Request) -> Outcome {
        let mut table = locked(&self.table);
        let now = table.now();
        table.expire(now);
        match (&request.subject, request.verb) {
            (Subject::Session(leases), verb) => Ok(table.lease(&leases[request.node], verb, now)),
            (Subject::Lock(claim), Verb::Acquire(ttl)) => {
                claim.tracker[request.node].mark_sent();
                table.acquire(claim, now.after(ttl.as_duration()))
            }
            (Subject::Lock(claim), Verb::Tie { .. }) => {
                Ok(table.tie(claim, claim.tracker[request.node].lease().unwrap_or(0)))
            }
            (Subject::Lock(claim), Verb::Extend(ttl) | Verb::Fence { ttl, .. }) => {
                Ok(table.extend(claim, now.after(ttl.as_duration())))
            }
            (Subject::Lock(claim), Verb::Release { .. }) => Ok(match claim.kept_for() {
                Some(left) => table.extend(claim, now.after(left)),
                None => table.release(claim),
            }),
            (Subject::Latch(arrivals), _) => {
                let parties = table.latches.entry(arrivals.key.clone()).or_default();
                parties.extend(arrivals.parties.iter().cloned());
                Ok(Answer::Arrived(parties.iter().cloned().collect()))
            }
            (Subject::Key(key), Verb::Look | Verb::LookAgain) => {
                let holders = table.holders(key).iter();
                let seen = holders.map(|holder| Sighting {
                    owner: Bytes::copy_from_slice(holder.owner.as_str().as_bytes()),
                    token: Some(holder.token),
                    data: holder.data.clone(),
                    since: Some(holder.since),
                    remaining: table.remaining(holder, now),
                    waiters: 0,
                });
                Ok(Answer::Seen(seen.collect()))
            }
            (Subject::Key(key), Verb::TimeLeft) => {
                let holders = table.holders(key).iter();
                Ok(Answer::TimeLeft(holders.filter_map(|one| table.remaining(one, now)).max()))
            }
            (_, Verb::Ping | Verb::Announce(_) | Verb::Unblock { .. }) => Ok(Answer::Done),
            (_, verb) => {
                unreachable!("{verb:?}: a node in memory has no queues, and is no cluster")
            }
        }
    }
}

impl Table {
    fn now(&self) -> BootInstant {
        BootInstant::now().after(self.advanced)
    }

    fn remaining(&self, holder: &Holder, now: BootInstant) -> Option<Duration> {
        match holder.lease {
            _ if holder.owner == Owner::stand_in() => None,
            0 => Some(holder.until.since(now)),
            lease => self.leases.get(&lease).map(|until| until.since(now)),
        }
    }

    fn expire(&mut self, now: BootInstant) {
        self.locks.retain(|key, holders| {
            holders.retain(|holder| {
                let end = match holder.lease {
                    0 => Some(holder.until),
                    lease => self.leases.get(&lease).copied(),
                };
                // A lease that is revoked releases its locks, so no delay follows.
                let Some(end) = end else { return false };
                if end <= now {
                    let closed_until = self.delayed.entry(key.clone()).or_insert(end);
                    *closed_until = end.after(holder.delay).max(*closed_until);
                }
                end > now
            });
            !holders.is_empty()
        });
        self.leases.retain(|_, until| *until > now);
        self.delayed.retain(|_, until| *until > now);
    }

    /// Gives, renews or ends a session's lease.
    fn lease(&mut self, state: &NodeState, verb: Verb, now: BootInstant) -> Answer {
        let present = state.lease().filter(|lease| self.leases.contains_key(lease));
        match (verb, present) {
            (Verb::Acquire(ttl), _) => {
                state.mark_sent();
                self.last_token += 1;
                self.leases.insert(self.last_token, now.after(ttl.as_duration()));
                state.set_lease(Some(self.last_token));
                Answer::Granted(self.last_token)
            }
            (Verb::Extend(ttl), Some(lease)) => {
                self.leases.insert(lease, now.after(ttl.as_duration()));
                Answer::Done
            }
            (Verb::Release { .. }, Some(lease)) => {
                self.leases.remove(&lease);
                Answer::Done
            }
            _ => {
                state.set_lease(None);
                Answer::Missing
            }
        }
    }

    /// Ties the locks of a claim to a lease.
    fn tie(&mut self, claim: &Claim, lease: u64) -> Answer {
        let mut token = None;
        for key in &claim.keys {
            let holders = self.locks.get_mut(key).into_iter().flatten();
            for holder in holders.filter(|holder| holder.owner == claim.owner) {
                holder.lease = lease;
                token = Some(holder.token);
            }
        }
        token.map_or(Answer::Missing, Answer::Granted)
    }

    fn holders(&self, key: &Bytes) -> &[Holder] {
        self.locks.get(key).map_or(&[], Vec::as_slice)
    }

    /// Grants all keys of the claim under one token, or none.
    fn acquire(&mut self, claim: &Claim, until: BootInstant) -> Outcome {
        for key in &claim.keys {
            let is_holder = self.holders(key).iter().any(|holder| holder.owner == claim.owner);
            let is_closed = self.delayed.contains_key(key) && !is_holder;
            if is_closed || !is_free(self.holders(key), claim)? {
                return Ok(Answer::Foreign);
            }
        }
        let mut held = claim.keys.iter().flat_map(|key| self.holders(key));
        let ours = held.find(|holder| holder.owner == claim.owner);
        // As on a server, an owner that repeats the request keeps its token.
        let (token, since) = match ours.map(|holder| (holder.token, holder.since)) {
            Some(before) => before,
            None => {
                self.last_token += 1;
                (self.last_token, SystemTime::now())
            }
        };
        for key in &claim.keys {
            let holders = self.locks.entry(key.clone()).or_default();
            let (owner, mode, data) = (claim.owner.clone(), claim.mode, claim.data());
            let delay = claim.delay.unwrap_or_default();
            let holder = Holder { owner, mode, token, until, lease: 0, delay, data, since };
            match holders.iter_mut().find(|holder| holder.owner == claim.owner) {
                Some(before) => *before = holder,
                None => holders.push(holder),
            }
        }
        Ok(Answer::Granted(token))
    }

    fn extend(&mut self, claim: &Claim, until: BootInstant) -> Answer {
        let is_ours = |holder: &Holder| holder.owner == claim.owner;
        if !claim.keys.iter().all(|key| self.holders(key).iter().any(is_ours)) {
            return Answer::Missing;
        }
        for key in &claim.keys {
            let holders = self.locks.get_mut(key).into_iter().flatten();
            holders.filter(|holder| is_ours(holder)).for_each(|holder| holder.until = until);
        }
        Answer::Done
    }

    fn release(&mut self, claim: &Claim) -> Answer {
        let mut released = 0;
        for key in &claim.keys {
            let Some(holders) = self.locks.get_mut(key) else { continue };
            let before = holders.len();
            holders.retain(|holder| holder.owner != claim.owner);
            released += usize::from(holders.len() < before);
            if holders.is_empty() {
                self.locks.remove(key);
            }
        }
        if released == claim.keys.len() { Answer::Done } else { Answer::Missing }
    }
}

/// Whether the claim can have a lock that these have.
fn is_free(holders: &[Holder], claim: &Claim) -> Result<bool, Cause> {
    let is_other = |holder: &&Holder| holder.owner != claim.owner;
    let others: Vec<&Holder> = holders.iter().filter(is_other).collect();
    let Some(other) = others.first() else { return Ok(true) };
    match (other.mode, claim.mode) {
        (Mode::Shared, Mode::Shared) => Ok(true),
        (Mode::Permits { limit: used, .. }, Mode::Permits { limit, .. }) if used != limit => {
            Err(Cause::Unsupported(format!(
                "the semaphore is in use with a limit of {used}: every client must name the same limit"
            )))
        }
        (Mode::Permits { .. }, Mode::Permits { count, limit }) => {
            let taken = others.iter().map(|holder| match holder.mode {
                Mode::Permits { count, .. } => u64::from(count),
                _ => 0,
            });
            Ok(taken.sum::<u64>() + u64::from(count) <= u64::from(limit))
        }
        _ => Ok(false),
    }
}
