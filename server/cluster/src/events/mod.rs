//! PUBLISH between nodes, which needs no entry in the log: `outbox` sends messages, and `inbox` delivers them.

pub mod inbox;
pub mod outbox;
mod queue;
