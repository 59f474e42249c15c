//! Everything between a request and a socket: addresses, TLS, framing, connections.
//!
//! This module knows what requests and answers look like, but not what a quorum is. Start at
//! [`node`], the handle that the rest of the crate uses. [`actor`] is the task behind it that owns
//! the main connection. A few more connections, the [`lane`]s, wait in the server's queues.

pub(crate) mod actor;
pub(crate) mod address;
pub(crate) mod bell;
mod by_key;
pub(crate) mod cause;
pub(crate) mod claim;
mod closing;
pub(crate) mod codec;
pub(crate) mod command;
pub(crate) mod denial;
mod duplex;
mod exit;
pub(crate) mod handshake;
pub(crate) mod kind;
pub(crate) mod lane;
pub(crate) mod line;
pub(crate) mod link;
pub(crate) mod locate;
pub(crate) mod membership;
pub(crate) mod memory;
pub(crate) mod names;
pub(crate) mod node;
pub(crate) mod peers;
pub(crate) mod race;
pub(crate) mod removal;
pub(crate) mod replies;
pub(crate) mod rescue;
pub(crate) mod round_trip;
pub(crate) mod route;
pub(crate) mod script;
pub(crate) mod settings;
#[cfg_attr(windows, path = "net/windows_socket.rs")]
pub(crate) mod socket;
pub(crate) mod stream;
pub(crate) mod target;
#[cfg(feature = "tls")]
pub(crate) mod tls;
#[cfg(not(feature = "tls"))]
#[path = "net/no_tls.rs"]
pub(crate) mod tls;
pub(crate) mod verb;
pub(crate) mod wait;
