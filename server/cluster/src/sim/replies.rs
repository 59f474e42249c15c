//! Adds what clients are told to the fingerprint of a simulation.

use holdfast_engine::Reply;
use holdfast_raft::sim::fingerprint;

use crate::CommandResult;
use crate::entry::codec::Wire;
use crate::entry::outcome::Outcome;

pub(crate) fn note_reply(reply: &Reply) {
    fingerprint::note(reply.encoded());
}

pub(crate) fn note_result(result: &CommandResult) {
    match &result.clone().into_outcome() {
        Ok(Outcome::Reply { reply, .. }) => note_reply(reply),
        Ok(outcome) => fingerprint::note(outcome.encoded()),
        Err(refusal) => note_reply(&Reply::error(refusal.clone().into())),
    }
}
