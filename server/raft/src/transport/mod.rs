//! Connections between nodes: framed TCP, with or without TLS ([`socket`]), one per purpose.
//!
//! A connection begins with a handshake in which both sides prove that they know the cluster's
//! secret ([`handshake`]). Nothing else is read from a peer before that. Frames of a bounded length
//! follow ([`frame`]). Heartbeats, votes, replication and snapshots use separate connections, so
//! that none waits for another (`client`, [`server`]). Several groups share theirs (`trunks`).

pub(crate) mod acknowledged;
mod answers;
pub(crate) mod appends;
mod channel;
pub(crate) mod client;
pub mod frame;
pub mod handshake;
pub mod links;
pub mod message;
mod names;
pub(crate) mod peer;
mod receiving;
pub mod server;
pub mod socket;
pub(crate) mod transfer;
pub(crate) mod trunks;
