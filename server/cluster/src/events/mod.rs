//! What reaches the clients of other nodes beside the log.
//!
//! `outbox` sends messages, and `inbox` delivers them in order. `follow` brings the events of a log to the nodes
//! without a replica, and `changes` makes invalidations of them.

mod changes;
mod delivered;
mod follow;
mod inbox;
mod outbox;
