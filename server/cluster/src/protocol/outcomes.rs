//! Outcomes and refusals, as bytes. Frozen: answers between members and the log contain them.

use holdfast_engine::effects::Wait;
use holdfast_engine::time::UnixMillis;
use holdfast_engine::transaction::Replies;
use holdfast_raft::wire::{self, Malformed, Reader};

use crate::entry::outcome::{Bounce, Outcome, Refusal};
use crate::entry::reply::{put_reply, reply};

pub(super) fn put_bool(out: &mut Vec<u8>, yes: bool) {
    out.push(u8::from(yes));
}

pub(super) fn bool(from: &mut Reader<'_>) -> Result<bool, Malformed> {
    match from.u8("yes or no")? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(Malformed("yes or no")),
    }
}

pub(super) fn put_wait(out: &mut Vec<u8>, wait: Wait) {
    put_bool(out, wait.timeout_ms.is_some());
    wire::put_u64(out, wait.timeout_ms.unwrap_or(0));
    put_bool(out, wait.retry_at.is_some());
    wire::put_u64(out, wait.retry_at.map_or(0, |at| at.0 as u64));
}

pub(super) fn wait(from: &mut Reader<'_>) -> Result<Wait, Malformed> {
    let (ends, timeout_ms) = (bool(from)?, from.u64("timeout")?);
    let (again, retry_at) = (bool(from)?, from.u64("time")?);
    Ok(Wait {
        timeout_ms: ends.then_some(timeout_ms),
        retry_at: again.then_some(UnixMillis(retry_at as i64)),
    })
}

pub(crate) const NOT_LEADER: u8 = 1;
const NO_QUORUM: u8 = 2;
const UNKNOWN: u8 = 3;
const TOO_LARGE: u8 = 4;
const FAILED: u8 = 5;
const PAUSED: u8 = 6;

pub(super) fn put_refusal(out: &mut Vec<u8>, refusal: &Refusal) {
    out.push(match refusal {
        Refusal::NotLeader => NOT_LEADER,
        Refusal::NoQuorum | Refusal::Withdrawn => NO_QUORUM,
        Refusal::Unknown => UNKNOWN,
        Refusal::TooLarge => TOO_LARGE,
        Refusal::Failed(_) => FAILED,
        Refusal::Paused => PAUSED,
    });
    if let Refusal::Failed(text) = refusal {
        wire::put_bytes(out, text.as_bytes());
    }
}

pub(super) fn refusal(from: &mut Reader<'_>) -> Result<Refusal, Malformed> {
    Ok(match from.u8("refusal")? {
        NOT_LEADER => Refusal::NotLeader,
        NO_QUORUM => Refusal::NoQuorum,
        UNKNOWN => Refusal::Unknown,
        TOO_LARGE => Refusal::TooLarge,
        FAILED => Refusal::Failed(from.text("text")?),
        PAUSED => Refusal::Paused,
        _ => return Err(Malformed("refusal")),
    })
}

const OUTCOME_REPLY: u8 = 1;
const OUTCOME_WAIT: u8 = 2;
const OUTCOME_TRANSACTION: u8 = 3;
const OUTCOME_CHANGED: u8 = 4;
const OUTCOME_MOVED: u8 = 5;
const OUTCOME_LOCKED: u8 = 6;
const OUTCOME_STRAYED: u8 = 7;
const OUTCOME_LACKS: u8 = 8;

pub(crate) fn put_outcome(out: &mut Vec<u8>, outcome: &Outcome) {
    match outcome {
        Outcome::Reply { reply, hits, misses, took_us } => {
            out.push(OUTCOME_REPLY);
            wire::put_u32(out, *hits);
            wire::put_u32(out, *misses);
            wire::put_u64(out, *took_us);
            put_reply(out, reply);
        }
        Outcome::Wait(wait) => {
            out.push(OUTCOME_WAIT);
            put_wait(out, *wait);
        }
        Outcome::Transaction(Some((replies, took_us))) => {
            out.push(OUTCOME_TRANSACTION);
            wire::put_u64(out, *took_us);
            wire::put_u32(out, replies.hits);
            wire::put_u32(out, replies.misses);
            wire::put_u32(out, replies.replies.len() as u32);
            replies.replies.iter().for_each(|reply| put_reply(out, reply));
        }
        Outcome::Transaction(None) => out.push(OUTCOME_CHANGED),
        Outcome::Bounced(Bounce::Moved) => out.push(OUTCOME_MOVED),
        Outcome::Bounced(Bounce::Locked) => out.push(OUTCOME_LOCKED),
        Outcome::Bounced(Bounce::Strayed) => out.push(OUTCOME_STRAYED),
        Outcome::Bounced(Bounce::Lacks) => out.push(OUTCOME_LACKS),
    }
}

pub(crate) fn outcome(from: &mut Reader<'_>) -> Result<Outcome, Malformed> {
    Ok(match from.u8("outcome")? {
        OUTCOME_REPLY => {
            let (hits, misses) = (from.u32("hits")?, from.u32("misses")?);
            let took_us = from.u64("time")?;
            Outcome::Reply { reply: reply(from, 0)?, hits, misses, took_us }
        }
        OUTCOME_WAIT => Outcome::Wait(wait(from)?),
        OUTCOME_TRANSACTION => {
            let took_us = from.u64("time")?;
            let (hits, misses) = (from.u32("hits")?, from.u32("misses")?);
            let count = from.count(1, "replies")?;
            let replies = (0..count).map(|_| reply(from, 0)).collect::<Result<_, _>>()?;
            Outcome::Transaction(Some((Replies { replies, hits, misses }, took_us)))
        }
        OUTCOME_CHANGED => Outcome::Transaction(None),
        OUTCOME_MOVED => Outcome::Bounced(Bounce::Moved),
        OUTCOME_LOCKED => Outcome::Bounced(Bounce::Locked),
        OUTCOME_LACKS => Outcome::Bounced(Bounce::Lacks),
        OUTCOME_STRAYED => Outcome::Bounced(Bounce::Strayed),
        _ => return Err(Malformed("outcome")),
    })
}
