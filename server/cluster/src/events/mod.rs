//! What reaches the clients of other nodes beside the log.
//!
//! `outbox` sends messages, and `inbox` delivers them in order. `changes` brings invalidations to nodes
//! without a replica.

mod changes;
mod inbox;
mod outbox;
