//! Everything between a request and a socket: addresses, TLS, framing, connections.
//!
//! This module knows what requests and answers look like, but not what a quorum is. Start at
//! [`node`], the handle that the rest of the crate uses. [`actor`] is the task behind it that owns
//! the main connection. A few more connections, the [`lane`]s, wait in the server's queues.

#[path = "net/connection/actor.rs"]
pub(crate) mod actor;
pub(crate) mod address;
#[path = "waiting/bell.rs"]
pub(crate) mod bell;
#[path = "net/protocol/by_key.rs"]
mod by_key;
#[path = "net/protocol/cause.rs"]
pub(crate) mod cause;
#[path = "net/protocol/claim.rs"]
pub(crate) mod claim;
#[path = "net/connection/closing.rs"]
mod closing;
#[path = "net/protocol/codec.rs"]
pub(crate) mod codec;
#[path = "net/protocol/command.rs"]
pub(crate) mod command;
pub(crate) mod denial;
#[path = "net/transport/duplex.rs"]
mod duplex;
#[path = "net/connection/exit.rs"]
mod exit;
#[path = "net/connection/handshake.rs"]
pub(crate) mod handshake;
#[path = "net/address/kind.rs"]
pub(crate) mod kind;
#[path = "net/connection/lane.rs"]
pub(crate) mod lane;
#[path = "net/protocol/line.rs"]
pub(crate) mod line;
#[path = "net/connection/link.rs"]
pub(crate) mod link;
#[path = "net/connection/locate.rs"]
pub(crate) mod locate;
#[path = "net/address/membership.rs"]
pub(crate) mod membership;
#[path = "net/protocol/memory.rs"]
pub(crate) mod memory;
#[path = "net/address/names.rs"]
pub(crate) mod names;
pub(crate) mod node;
#[path = "net/address/peers.rs"]
pub(crate) mod peers;
#[path = "net/address/race.rs"]
pub(crate) mod race;
pub(crate) mod removal;
#[path = "net/protocol/replies.rs"]
pub(crate) mod replies;
#[path = "net/connection/rescue.rs"]
pub(crate) mod rescue;
#[path = "net/connection/round_trip.rs"]
pub(crate) mod round_trip;
#[path = "net/address/route.rs"]
pub(crate) mod route;
#[path = "net/protocol/script.rs"]
pub(crate) mod script;
#[path = "net/connection/settings.rs"]
pub(crate) mod settings;
#[cfg_attr(windows, path = "net/transport/windows_socket.rs")]
#[cfg_attr(not(windows), path = "net/transport/socket.rs")]
pub(crate) mod socket;
#[path = "net/transport/stream.rs"]
pub(crate) mod stream;
#[path = "net/address/target.rs"]
pub(crate) mod target;
#[cfg(feature = "tls")]
#[path = "net/transport/tls.rs"]
pub(crate) mod tls;
#[cfg(not(feature = "tls"))]
#[path = "net/transport/no_tls.rs"]
pub(crate) mod tls;
#[path = "net/protocol/verb.rs"]
pub(crate) mod verb;
#[path = "waiting/wait.rs"]
pub(crate) mod wait;
