//! One connection's life, from finding its server to closing it. [`actor`] is the task that owns a
//! node's main connection. A few more connections, the [`lane`]s, wait in the server's queues.
//!
//! Nothing here may reorder the requests of a claim, or drop a release that is still needed.

pub(crate) mod actor;
pub(crate) mod closing;
pub(crate) mod exit;
pub(crate) mod handshake;
pub(crate) mod lane;
pub(crate) mod link;
pub(crate) mod locate;
pub(crate) mod rescue;
pub(crate) mod retention;
pub(crate) mod round_trip;
pub(crate) mod settings;
