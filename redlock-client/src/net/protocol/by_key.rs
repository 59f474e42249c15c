//! Requests that consist of one command per key, for several resources on a Raft cluster.
//!
//! A script needs keys of one Raft group, and a split can separate keys while they are locked. The
//! replies of such a request are merged into one, shaped like that of the script.

use bytes::BytesMut;

use crate::base::Ttl;
use crate::net::protocol::claim::{Claim, Mode};
use crate::net::protocol::codec::{Reply, encode};
use crate::net::protocol::replies::granted;
use crate::net::protocol::verb::{Across, Lifetime, Verb, with_acquire_args, write_release_one};

/// Whether the request is written by this module.
pub(crate) fn applies(verb: Verb, claim: &Claim) -> bool {
    claim.by_key && verb.is_for_all_keys() && !matches!(verb, Verb::Acquire(_))
}

/// Appends the commands, and returns their number.
pub(crate) fn write(out: &mut BytesMut, verb: Verb, claim: &Claim) -> usize {
    let owner = claim.owner.as_str().as_bytes();
    let keys: Vec<&[u8]> = claim.keys.iter().map(AsRef::as_ref).collect();
    let each = |out: &mut BytesMut, name: &[u8], args: &[&[u8]]| {
        keys.iter().for_each(|key| encode(out, &[&[name, key], args].concat()));
        keys.len()
    };
    let acquire = |out: &mut BytesMut, ttl| {
        with_acquire_args(claim, Lifetime::Ttl(ttl), |args| each(out, b"LOCK.ACQUIRE", args))
    };
    let millis = |ttl: Ttl| ttl.as_millis().to_string().into_bytes();
    match verb {
        Verb::Across(Across::Watch) => {
            encode(out, &[b"UNWATCH"]);
            if claim.mode != Mode::Exclusive {
                // Other holders may share the keys.
                return 1;
            }
            for name in [&b"WATCH"[..], b"EXISTS"] {
                encode(out, &[&[name], &keys[..]].concat());
            }
            3
        }
        Verb::Across(Across::Take(ttl)) => {
            encode(out, &[b"MULTI"]);
            let queued = acquire(out, ttl);
            encode(out, &[b"EXEC"]);
            queued + 2
        }
        Verb::Across(Across::Retake(ttl)) => acquire(out, ttl),
        Verb::Fence { ttl, token } => {
            each(out, b"LOCK.RENEW", &[owner, &millis(ttl), b"FENCE", token.to_string().as_bytes()])
        }
        Verb::Extend(ttl) => each(out, b"LOCK.RENEW", &[owner, &millis(ttl)]),
        Verb::Release { .. } => {
            keys.iter().for_each(|key| write_release_one(out, claim, key));
            keys.len()
        }
        other => unreachable!("{other:?} is for claims on one key"),
    }
}

/// Merges the replies to the commands of one request. It has succeeded only if all of them have.
pub(crate) fn merge(verb: Verb, mut replies: Vec<Reply>) -> Reply {
    // UNKNOWN comes first, because every other error says that nothing was done.
    let errors = replies.iter().filter_map(|reply| match reply {
        Reply::Error(text) => Some(text),
        _ => None,
    });
    // WRONGTYPE comes last, because a release is not repeated after it.
    let rank = |text: &&String| (!text.starts_with("UNKNOWN"), text.starts_with("WRONGTYPE"));
    if let Some(text) = errors.min_by_key(rank) {
        return Reply::Error(text.clone());
    }
    let merged = match verb {
        Verb::Across(Across::Watch) => {
            Some(Reply::Int(i64::from(!matches!(replies.last(), Some(Reply::Int(1..))))))
        }
        Verb::Across(Across::Take(ttl)) => match replies.pop() {
            Some(Reply::List(grants)) => Some(merge(Verb::Across(Across::Retake(ttl)), grants)),
            aborted => aborted,
        },
        Verb::Across(_) if replies.iter().all(|reply| granted(reply).is_some()) => {
            replies.into_iter().max_by_key(granted)
        }
        Verb::Across(_) => Some(Reply::Int(0)),
        _ => replies.into_iter().min_by_key(|reply| matches!(reply, Reply::Int(1..))),
    };
    merged.unwrap_or(Reply::Nil)
}
