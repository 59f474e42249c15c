//! The proposals of one log entry, as bytes.
//!
//! `version u8 | stamp ms i64 | seed u64 | instruction limit u64 | records? | item*`. For the records see
//! `record`. An item is one proposal:
//! `kind u8 | db u16 | flags u8 | …`, where `flags` holds flags. Lengths inside items are LEB128.
//! Connections encode their items themselves, so that the proposer only concatenates them. Frozen:
//! logs on disk contain these numbers. What a later release adds needs a new version of the
//! protocol ([`versions`](holdfast_raft::peers::versions)), and is not proposed before entries have that version.

pub(crate) mod decode;
mod decoded;
pub(crate) mod encode;
mod layout;

pub(crate) use decode::seed_of;
pub use decode::{ArgList, Decoder, Proposal, calls_in, protocol_of};
pub(crate) use decoded::{DecodedBatch, Item};
pub(crate) use encode::encode_with;
pub use encode::{Items, encode};
pub use layout::{Header, Seen, Sender, StepArgs, Tag};

#[cfg(test)]
mod tests;
