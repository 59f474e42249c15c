//! What reaches the clients of other nodes beside the log.
//!
//! `outbox` sends messages, and `inbox` delivers them in order. `changes` brings invalidations to nodes
//! without a replica, and `follow` the messages of the log.

mod changes;
mod follow;
mod inbox;
mod outbox;
