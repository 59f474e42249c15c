//! Requests to one node: their encoding, and what the replies mean.
//!
//! There are two dialects. Plain Redis and Valkey get `SET NX PX` and scripts; Holdfast gets its
//! own lock commands, unless the client wants classic keys. `handshake` finds out on each
//! connection which one the node speaks.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::Instant;

use crate::base::{BootInstant, NodeCause};
use crate::net::address::ServerId;
use crate::net::protocol::by_key;
use crate::net::protocol::cause::Cause;
use crate::net::protocol::claim::{Claim, Mode};
use crate::net::protocol::codec::{Reply, encode};
use crate::net::protocol::line::CHANNEL;
use crate::net::protocol::replies::{
    Sighting, granted, is_not_here, quarantine, refusal, sightings,
};
use crate::net::protocol::script::{self, Form};
use crate::net::protocol::subject::Subject;
use crate::net::protocol::tracker::{NodeState, Tracker};
use crate::net::protocol::verb::{
    Across, Lifetime, Verb, write_acquire, write_acquire_one, write_release_one,
};

/// Which lock commands a node understands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Dialect {
    /// Only those of Redis.
    Plain,
    /// Also the LOCK.* commands of Holdfast.
    Native,
}

/// A node's answer to a request that it understood.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Answer {
    Done,
    /// The keys were taken, under this token.
    Granted(u64),
    /// The keys do not exist.
    Missing,
    /// Another owner holds the keys.
    Foreign,
    Quarantined(Duration),
    /// The holders of the key, by token.
    Seen(Vec<Sighting>),
    /// The parties in the set.
    Arrived(Vec<Bytes>),
    /// The TTL of the key, if it exists and has one.
    TimeLeft(Option<Duration>),
}

pub(crate) type Outcome = Result<Answer, Cause>;
/// Sends node number and outcome. The receiver may be gone.
pub(crate) type Outcomes = mpsc::UnboundedSender<(usize, Outcome)>;

/// What the outcome of a request for the keys means to a program that counts votes.
pub(crate) fn vote(outcome: &Outcome) -> Result<(), NodeCause> {
    match outcome {
        Ok(Answer::Done | Answer::Granted(_)) => Ok(()),
        Ok(Answer::Quarantined(left)) => Err(NodeCause::Quarantined(*left)),
        Ok(_) => Err(NodeCause::Held),
        Err(cause) => Err(cause.to_public()),
    }
}

/// One request on its way to one node.
pub(crate) struct Request {
    pub(crate) verb: Verb,
    pub(crate) subject: Subject,
    pub(crate) node: usize,
    /// The request is not written after this time. Releases use `not_after` instead.
    pub(crate) deadline: Instant,
    pub(crate) outcomes: Option<Outcomes>,
    /// A place in the node's bounded queue, kept until the reply arrives or the connection ends.
    pub(crate) permit: Option<OwnedSemaphorePermit>,
}

impl Request {
    /// The state of its lock or session on its node.
    pub(crate) fn state(&self) -> Option<&NodeState> {
        self.subject.tracker().map(|tracker| &tracker[self.node])
    }

    /// Its claim, if the request is written as one command per key.
    pub(crate) fn by_key(&self) -> Option<&Claim> {
        self.subject.claim().map(Arc::as_ref).filter(|claim| by_key::applies(self.verb, claim))
    }

    fn lease(&self) -> Option<u64> {
        self.state()?.lease()
    }

    pub(crate) fn is_release(&self) -> bool {
        matches!(self.verb, Verb::Release { .. })
    }

    /// Whether the node may hold the keys after this request.
    pub(crate) fn takes_keys(&self) -> bool {
        let takes_across = matches!(self.verb, Verb::Across(Across::Take(_) | Across::Retake(_)));
        takes_across
            || matches!(self.verb, Verb::Acquire(_) | Verb::Reserve { .. } | Verb::Tie { .. })
    }

    /// Whether it may be sent again although the first copy can still arrive. A late copy of an
    /// acquisition could untie its lock from a session, whereas a spare lease just expires.
    pub(crate) fn is_repeatable(&self) -> bool {
        self.is_release()
            || self.subject.is_session()
            || matches!(
                self.verb,
                Verb::Extend(_)
                    | Verb::Look
                    | Verb::LookAgain
                    | Verb::TimeLeft
                    | Verb::Meet(_)
                    | Verb::Ping
            )
    }

    /// Records that the node may have run this request, or may still run it.
    pub(crate) fn mark_unanswered(&self) {
        let Some(state) = self.state() else { return };
        if self.is_release() {
            state.mark_freed();
        }
        if self.takes_keys() {
            state.mark_stray(self.verb.ttl());
        }
        if let Some(ttl) = self.verb.ttl() {
            state.mark_stray_extend(ttl);
        }
    }

    /// Whether writing the request now could still have a useful effect.
    pub(crate) fn is_live(&self) -> bool {
        match self.verb {
            Verb::Release { not_after } => self.state().is_some_and(|state| {
                state.is_sent() && (BootInstant::now() < not_after || state.has_stray())
            }),
            // This is what follows when a claim is abandoned.
            Verb::Unblock { .. } => Instant::now() < self.deadline,
            _ => {
                !self.subject.tracker().is_some_and(Tracker::is_abandoned)
                    && Instant::now() < self.deadline
            }
        }
    }

    /// Reports the outcome, if anyone still listens.
    pub(crate) fn report(&mut self, outcome: Outcome) {
        if let Subject::Lock(claim) = &self.subject {
            if matches!((&self.verb, &outcome), (Verb::Acquire(_), Ok(Answer::Foreign))) {
                claim.mark_refused();
            }
            if let (Verb::Tie { asked_at }, Ok(Answer::Granted(_))) = (self.verb, &outcome) {
                // Here, because the session does not wait for every answer.
                claim.tracker[self.node].mark_tied(asked_at);
            }
            if self.takes_keys() {
                claim.record_vote(self.node, || vote(&outcome));
            }
        }
        if let Some(outcomes) = self.outcomes.take() {
            // Without a receiver the round was decided or cancelled, and the release is on its way.
            let _ = outcomes.send((self.node, outcome));
        }
        self.permit = None;
    }

    /// Why this node cannot serve the request at all. `server` is the process at the other end.
    pub(crate) fn unsupported(&self, dialect: Dialect, server: Option<ServerId>) -> Option<Cause> {
        if let Verb::Unblock { server: meant, .. } = self.verb
            && server != Some(meant)
        {
            // The id belongs to some other client there.
            return Some(Cause::Unsupported("is another server process".to_owned()));
        }
        if matches!(self.verb, Verb::Tie { .. }) && self.lease().is_none() {
            return Some(Cause::Refused("the session has no lease there now".to_owned()));
        }
        let is_special = match (&self.subject, self.verb) {
            (Subject::Lock(claim), Verb::Acquire(_) | Verb::Reserve { .. }) => {
                claim.mode != Mode::Exclusive || claim.delay.is_some()
            }
            (Subject::Session(_), Verb::Acquire(_) | Verb::Extend(_)) | (_, Verb::Tie { .. }) => {
                true
            }
            _ => false,
        };
        (is_special && dialect == Dialect::Plain).then(|| {
            Cause::Unsupported(
                "shared locks, semaphores, delays and sessions need a Holdfast server, and a client \
                 without the setting `classic`"
.to_owned(),
            )
        })
    }

    /// Appends the request in this dialect. `tag` comes before each key; native nodes use no tag.
    /// Returns the number of replies that it gets.
    pub(crate) fn write(
        &self,
        out: &mut BytesMut,
        form: Form,
        dialect: Dialect,
        tag: &str,
    ) -> usize {
        if let Some(claim) = self.by_key() {
            return by_key::write(out, self.verb, claim);
        }
        let keys = self.subject.keys();
        match dialect {
            Dialect::Native => self.write_native(out, form),
            Dialect::Plain if tag.is_empty() => self.write_plain(out, form, keys),
            Dialect::Plain => {
                let tagged = |key: &Bytes| [tag.as_bytes(), key].concat().into();
                self.write_plain(out, form, &keys.iter().map(tagged).collect::<Vec<Bytes>>());
            }
        }
        1
    }

    /// As [`write`](Self::write), with one command per key. A proxy sends a script to the server of
    /// its first key, where locks on the other keys would exclude nobody.
    pub(crate) fn write_for_proxy(&self, out: &mut BytesMut, form: Form) -> usize {
        let keys = self.subject.keys();
        if keys.len() <= 1 || !self.verb.is_for_all_keys() {
            return self.write(out, form, Dialect::Plain, "");
        }
        // The source, because some of the servers might know the digest and others not.
        keys.chunks(1).for_each(|key| self.write_plain(out, Form::Source, key));
        keys.len()
    }

    fn write_plain(&self, out: &mut BytesMut, form: Form, keys: &[Bytes]) {
        let Subject::Lock(claim) = &self.subject else {
            return self.write_common(out, form, Dialect::Plain, keys);
        };
        let owner = claim.owner.as_str().as_bytes();
        match self.verb {
            Verb::Acquire(ttl) => {
                let ttl = ttl.as_millis().to_string();
                if let ([key], 1) = (keys, claim.keys.len()) {
                    encode(out, &[b"SET", key, owner, b"NX", b"PX", ttl.as_bytes()]);
                } else {
                    script::TAKE.write(out, form, keys, &[owner, ttl.as_bytes()]);
                }
            }
            Verb::Reserve { ttl, key } => {
                let ttl = ttl.as_millis().to_string();
                script::TAKE.write(out, form, &keys[key..=key], &[owner, ttl.as_bytes()]);
            }
            // A node without tokens cannot fence, but can say whether it still has the lock.
            Verb::Extend(ttl) | Verb::Fence { ttl, .. } => {
                let ttl = ttl.as_millis().to_string();
                script::EXTEND.write(out, form, keys, &[owner, ttl.as_bytes()]);
            }
            Verb::Release { .. } => match claim.kept_ms() {
                Some(ttl) => script::KEEP.write(out, form, keys, &[owner, ttl.as_bytes()]),
                None => script::RELEASE.write(out, form, keys, &[owner]),
            },
            _ => self.write_common(out, form, Dialect::Plain, keys),
        }
    }

    fn write_native(&self, out: &mut BytesMut, form: Form) {
        let claim = match &self.subject {
            Subject::Lock(claim) => claim,
            Subject::Session(_) => return self.write_lease(out),
            other => return self.write_common(out, form, Dialect::Native, other.keys()),
        };
        let owner = claim.owner.as_str().as_bytes();
        let single = claim.keys.len() == 1;
        let key = claim.keys.first().map_or(&[][..], |key| &key[..]);
        match self.verb {
            Verb::Acquire(ttl) => write_acquire(out, form, claim, Lifetime::Ttl(ttl)),
            Verb::Reserve { ttl, key } => write_acquire_one(out, claim, key, ttl, &[]),
            Verb::Tie { .. } => {
                write_acquire(out, form, claim, Lifetime::Lease(self.lease().unwrap_or(0)));
            }
            Verb::Fence { ttl, token } => {
                let (ttl, token) = (ttl.as_millis().to_string(), token.to_string());
                let tail: [&[u8]; 4] = [owner, ttl.as_bytes(), b"FENCE", token.as_bytes()];
                if single {
                    encode(out, &[b"LOCK.RENEW", key, tail[0], tail[1], tail[2], tail[3]]);
                } else {
                    script::LOCK_RENEW.write(out, form, &claim.keys, &tail);
                }
            }
            Verb::Extend(ttl) => {
                let ttl = ttl.as_millis().to_string();
                if single {
                    encode(out, &[b"LOCK.RENEW", key, owner, ttl.as_bytes()]);
                } else {
                    script::LOCK_RENEW.write(out, form, &claim.keys, &[owner, ttl.as_bytes()]);
                }
            }
            Verb::Release { .. } if single => write_release_one(out, claim, key),
            Verb::Release { .. } => match claim.kept_ms() {
                Some(ttl) => {
                    script::LOCK_KEEP.write(out, form, &claim.keys, &[owner, ttl.as_bytes()])
                }
                None => script::LOCK_RELEASE.write(out, form, &claim.keys, &[owner]),
            },
            _ => self.write_common(out, form, Dialect::Native, &claim.keys),
        }
    }

    /// Writes the request for a session's lease.
    fn write_lease(&self, out: &mut BytesMut) {
        let lease = self.lease().unwrap_or(0).to_string();
        match self.verb {
            Verb::Acquire(ttl) => {
                encode(out, &[b"LEASE.GRANT", ttl.as_millis().to_string().as_bytes()]);
            }
            Verb::Extend(_) => encode(out, &[b"LEASE.RENEW", lease.as_bytes()]),
            _ => encode(out, &[b"LEASE.REVOKE", lease.as_bytes()]),
        }
    }

    /// Writes the commands that need no owner.
    fn write_common(&self, out: &mut BytesMut, form: Form, dialect: Dialect, keys: &[Bytes]) {
        match (self.verb, dialect) {
            (Verb::Meet(ttl), _) if let Subject::Latch(arrivals) = &self.subject => {
                let ttl = ttl.as_millis().to_string();
                let parties = arrivals.parties.iter().map(AsRef::as_ref);
                let values: Vec<&[u8]> = std::iter::once(ttl.as_bytes()).chain(parties).collect();
                script::MEET.write(out, form, keys, &values);
            }
            (Verb::Announce(notice), _) => {
                encode(
                    out,
                    &[b"PUBLISH", &[CHANNEL, &keys[0]].concat(), notice.encode().as_bytes()],
                );
            }
            (Verb::Unblock { client_id, .. }, _) => {
                encode(out, &[b"CLIENT", b"UNBLOCK", client_id.to_string().as_bytes()]);
            }
            (Verb::Look, Dialect::Native) | (Verb::LookAgain, Dialect::Plain) => {
                encode(out, &[b"LOCK.INFO", &keys[0]]);
            }
            (Verb::Look | Verb::LookAgain, _) => encode(out, &[b"GET", &keys[0]]),
            (Verb::TimeLeft, _) => encode(out, &[b"PTTL", &keys[0]]),
            _ => encode(out, &[b"PING"]),
        }
    }

    /// Interprets `reply` as the answer to this request, which was written in `dialect`.
    pub(crate) fn read(&self, reply: &Reply, dialect: Dialect) -> Outcome {
        if let Reply::Error(text) = reply {
            if let Some(left) = quarantine(text) {
                return Ok(Answer::Quarantined(left));
            }
            if self.verb == Verb::Ping && text.starts_with("NOPERM") {
                // A refusal is an answer too.
                return Ok(Answer::Done);
            }
            // WRONGTYPE: the key holds something other than a lock.
            return match self.verb {
                Verb::Extend(_) | Verb::Fence { .. } if text.starts_with("WRONGTYPE") => {
                    Ok(Answer::Foreign)
                }
                Verb::Release { .. } if text.starts_with("WRONGTYPE") => Ok(Answer::Missing),
                Verb::Look if text.starts_with("WRONGTYPE") => Ok(Answer::Seen(Vec::new())),
                // The server may lack the command, or the user the permission.
                Verb::LookAgain if !is_not_here(text) => Ok(Answer::Seen(Vec::new())),
                _ => Err(refusal(text)),
            };
        }
        let found_nothing = matches!(reply, Reply::Int(0) | Reply::Nil);
        if self.is_release() && found_nothing && self.state().is_some_and(NodeState::may_be_freed) {
            return Ok(Answer::Done);
        }
        if let Subject::Session(leases) = &self.subject {
            return self.read_lease(&leases[self.node], reply);
        }
        match (self.verb, reply) {
            (Verb::Ping | Verb::Announce(_) | Verb::Unblock { .. }, _) => Ok(Answer::Done),
            (Verb::TimeLeft, Reply::Int(left_ms)) => {
                Ok(Answer::TimeLeft(u64::try_from(*left_ms).ok().map(Duration::from_millis)))
            }
            (Verb::Meet(_), Reply::List(parties)) => {
                let names = parties.iter().filter_map(|party| match party {
                    Reply::Text(name) => Some(name.clone()),
                    _ => None,
                });
                Ok(Answer::Arrived(names.collect()))
            }
            (Verb::Acquire(_), Reply::Text(ok)) if ok.as_ref() == b"OK" => Ok(Answer::Done),
            (Verb::Across(_), Reply::Int(1)) => Ok(Answer::Done),
            (Verb::Across(_), Reply::Int(0)) => Ok(Answer::Foreign),
            (Verb::Across(_), Reply::Nil) => Ok(Answer::Missing),
            (_, reply) if self.takes_keys() && granted(reply).is_some() => {
                Ok(Answer::Granted(granted(reply).unwrap_or_default()))
            }
            (Verb::Acquire(_) | Verb::Reserve { .. }, Reply::Int(1))
            | (Verb::Release { .. }, Reply::Int(1..)) => Ok(Answer::Done),
            (
                Verb::Acquire(_) | Verb::Reserve { .. } | Verb::Tie { .. },
                Reply::Nil | Reply::Int(0),
            ) => Ok(Answer::Foreign),
            (Verb::Extend(ttl) | Verb::Fence { ttl, .. }, Reply::Int(1..)) => {
                if dialect == Dialect::Native
                    && self.state().is_some_and(|state| state.may_be_cut_short(ttl))
                {
                    return Err(Cause::Disconnected(
                        "an earlier and shorter extension may still arrive there".to_owned(),
                    ));
                }
                Ok(Answer::Done)
            }
            (Verb::Extend(_) | Verb::Fence { .. }, Reply::Int(-1)) => Ok(Answer::Foreign),
            (Verb::Extend(_) | Verb::Fence { .. } | Verb::Release { .. }, _) if found_nothing => {
                Ok(Answer::Missing)
            }
            (Verb::Look | Verb::LookAgain, Reply::Nil) => Ok(Answer::Seen(Vec::new())),
            (Verb::Look | Verb::LookAgain, Reply::Text(owner)) => {
                let owner = owner.clone();
                let (token, data, since) = (None, None, None);
                Ok(Answer::Seen(vec![Sighting {
                    owner,
                    token,
                    data,
                    since,
                    remaining: None,
                    waiters: 0,
                }]))
            }
            (Verb::Look | Verb::LookAgain, Reply::List(fields)) => {
                Ok(Answer::Seen(sightings(fields)))
            }
            (_, other) => Err(Cause::Protocol(format!("{other:?}"))),
        }
    }

    /// Interprets `reply` as the answer to a request for a session's lease, and remembers the
    /// lease.
    fn read_lease(&self, state: &NodeState, reply: &Reply) -> Outcome {
        match (self.verb, reply) {
            (Verb::Acquire(_), Reply::Int(lease)) => {
                let lease = u64::try_from(*lease).unwrap_or(0);
                state.set_lease(Some(lease));
                Ok(Answer::Granted(lease))
            }
            (Verb::Extend(_), Reply::Nil) => {
                state.set_lease(None);
                Ok(Answer::Missing)
            }
            (Verb::Release { .. }, Reply::Int(0)) => Ok(Answer::Missing),
            // A server without leases has nothing to release, and gets a PING instead.
            (Verb::Release { .. }, Reply::Text(_)) => Ok(Answer::Done),
            (_, Reply::Int(_)) => Ok(Answer::Done),
            (_, other) => Err(Cause::Protocol(format!("{other:?}"))),
        }
    }
}

#[cfg(test)]
mod tests;
