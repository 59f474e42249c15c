//! Connections between nodes: framed TCP, with or without TLS ([`socket`]), one per purpose.
//!
//! A connection begins with a handshake in which both sides prove that they know the cluster's
//! secret ([`handshake`]), or else run as the same user ([`local`]). Nothing else is read from a peer
//! before that. Frames of a bounded length follow ([`frame`]). Heartbeats, votes, replication and
//! snapshots use separate connections, so that none waits for another. Several groups share theirs
//! (`trunks`).

pub mod acknowledged;
pub mod appends;
pub mod channel;
pub mod client;
pub mod confirmations;
pub mod frame;
pub mod gauge;
pub mod handshake;
pub mod links;
pub mod local;
pub mod message;
mod names;
pub mod peer;
pub mod relay;
pub mod socket;
pub mod transfer;
pub mod trunks;
pub mod watch;
