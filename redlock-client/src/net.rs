//! Everything between a request and a socket. Start at [`node`], the handle that the rest of the
//! crate uses.
//!
//! This module knows what requests and answers look like. It must never decide whether a lock is held.

pub(crate) mod address;
pub(crate) mod connection;
pub(crate) mod denial;
pub(crate) mod node;
pub(crate) mod protocol;
pub(crate) mod removal;
pub(crate) mod transport;
