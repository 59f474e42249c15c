//! PUBLISH between nodes, which needs no entry in the log: `outbox` sends messages, and `inbox` delivers them.

pub(crate) mod inbox;
pub mod liveness;
pub(crate) mod outbox;
mod queue;
pub(crate) mod witness;
