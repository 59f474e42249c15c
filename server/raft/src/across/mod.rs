//! The replicated state and the log entries that only a cluster of several groups has.
//!
//! `state_machine/across.rs` applies the [`action`]s to the [`ledger`]. `groups/commit.rs` proposes
//! them, and describes the protocol.

pub(crate) mod action;
pub(crate) mod codec;
pub(crate) mod ledger;
