//! [protocol]: crate::protocol
//! [recipes]: crate::recipes
//!
// Of two definitions of a link the first one counts, so in this documentation the README links to
// the modules below and not to files.
#![doc = include_str!("../README.md")]

// Start at `redlock/algorithm.rs`, which is RedLock in one function. Each folder imports only from
// those before it: `base`, `net`, `redlock`, `waiting`, `client`, `locks`.

#[cfg(not(any(unix, windows)))]
compile_error!("redlock-client needs Unix or Windows, with whose clocks it measures leases");

mod base;
#[cfg(feature = "blocking")]
pub mod blocking;
mod client;
pub mod fence;
mod locks;
mod net;
mod redlock;
mod waiting;

pub use base::error::{Error, NodeCause, NodeFailure};
pub use base::events::{LockEvent, LockEventKind};
pub use base::guarantee::{Guarantee, Risk};
pub use base::occupant::Occupant;
pub use base::owner::Owner;
pub use base::stats::Stats;
pub use client::RedLock;
pub use client::builder::Builder;
#[doc(hidden)]
pub use client::mailbox::Mailbox;
pub use client::ready::NodeStatus;
pub use client::simulator::Simulator;
pub use locks::election::{Election, Leader, Leadership, Observer};
pub use locks::guard::{Guard, Lease};
pub use locks::holder::Holder;
pub use locks::latch::{DoubleBarrier, Latch};
pub use locks::lock::Lock;
pub use locks::reentrant::{Entered, Reentrant};
pub use locks::run::Kept;
pub use locks::session::{Session, SessionLock};
pub use locks::traits::{HeldLock, Locks};
pub use net::address::credentials::Credentials;
#[doc(hidden)]
pub use net::protocol::votes::{Attempts, Votes};
#[cfg(unix)]
#[doc(hidden)]
pub use net::transport::socket::take_inherited_sockets;
pub use net::transport::tls::Tls;
pub use waiting::retry::Retry;

#[cfg(doc)]
#[doc = include_str!("../PROTOCOL.md")]
pub mod protocol {}

#[cfg(any(doc, doctest))]
#[doc = include_str!("../RECIPES.md")]
pub mod recipes {}
