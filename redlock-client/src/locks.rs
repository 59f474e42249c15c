//! What a program holds: locks and their guards, renewals, sessions, elections and latches.
//!
//! Nothing here may report a lock as held after its local deadline.

pub(crate) mod election;
pub(crate) mod guard;
pub(crate) mod holder;
pub(crate) mod latch;
pub(crate) mod lock;
mod occupant;
pub(crate) mod reentrant;
pub(crate) mod run;
pub(crate) mod session;
pub(crate) mod traits;
