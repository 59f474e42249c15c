//! Outcomes and refusals, as bytes. Frozen: answers between members and the log contain them.
//!
//! Several reasons share a number, because another member does the same after each of them.

use holdfast_engine::effects::Wait;
use holdfast_engine::time::ClockMillis;
use holdfast_engine::transaction::Replies;
use holdfast_raft::wire::{Malformed, Reader};

use crate::entry::codec::Wire;
use crate::entry::outcome::{Outcome, Refusal, RetryReason};

/// A [`Wait`] in a message, where a missing time takes its eight bytes too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PaddedWait(pub Wait);

impl Wire for PaddedWait {
    fn put(&self, out: &mut Vec<u8>) {
        let Wait { timeout_ms, retry_at } = self.0;
        (timeout_ms.is_some(), timeout_ms.unwrap_or(0)).put(out);
        (retry_at.is_some(), retry_at.unwrap_or(ClockMillis(0))).put(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let timeout_ms = bool::read(from)?.then_some(Wire::read(from)?);
        let retry_at = bool::read(from)?.then_some(Wire::read(from)?);
        Ok(Self(Wait { timeout_ms, retry_at }))
    }
}

impl Wire for Refusal {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::NotLeader
            | Self::NotSent
            | Self::SequenceBroken
            | Self::MustRunAlone
            | Self::ReadAgain => out.push(1),
            Self::NoQuorum | Self::Withdrawn => out.push(2),
            Self::Unknown => out.push(3),
            Self::TooLarge => out.push(4),
            Self::Failed(text) => (5u8, text.clone()).put(out),
            Self::Paused => out.push(6),
        }
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(match from.u8("refusal")? {
            1 => Self::NotLeader,
            2 => Self::NoQuorum,
            3 => Self::Unknown,
            4 => Self::TooLarge,
            5 => Self::Failed(Wire::read(from)?),
            6 => Self::Paused,
            _ => return Err(Malformed("refusal")),
        })
    }
}

impl Wire for Outcome {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Reply { reply, hits, misses, took_us } => {
                out.push(1);
                ((*hits, *misses), *took_us).put(out);
                reply.put(out);
            }
            Self::Wait(wait) => (2u8, PaddedWait(*wait)).put(out),
            Self::Transaction(Some((Replies { replies, hits, misses }, took_us))) => {
                out.push(3);
                (*took_us, (*hits, *misses)).put(out);
                replies.put(out);
            }
            Self::Transaction(None) => out.push(4),
            Self::NotExecuted(
                RetryReason::Moved | RetryReason::NotRun | RetryReason::NeedsScript,
            ) => out.push(5),
            Self::NotExecuted(RetryReason::Locked) => out.push(6),
            Self::NotExecuted(RetryReason::Strayed) => out.push(7),
            Self::NotExecuted(RetryReason::Lacks) => out.push(8),
        }
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(match from.u8("outcome")? {
            1 => {
                let ((hits, misses), took_us) = Wire::read(from)?;
                Self::Reply { reply: Wire::read(from)?, hits, misses, took_us }
            }
            2 => Self::Wait(PaddedWait::read(from)?.0),
            3 => {
                let (took_us, (hits, misses)) = Wire::read(from)?;
                let replies = Replies { replies: Wire::read(from)?, hits, misses };
                Self::Transaction(Some((replies, took_us)))
            }
            4 => Self::Transaction(None),
            5 => Self::NotExecuted(RetryReason::Moved),
            6 => Self::NotExecuted(RetryReason::Locked),
            7 => Self::NotExecuted(RetryReason::Strayed),
            8 => Self::NotExecuted(RetryReason::Lacks),
            _ => return Err(Malformed("outcome")),
        })
    }
}
