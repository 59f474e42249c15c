//! [protocol]: crate::protocol
//! [recipes]: crate::recipes
//!
// Of two definitions of a link the first one counts, so in this documentation the README links to
// the modules below and not to files.
#![doc = include_str!("../README.md")]

#[cfg(not(any(unix, windows)))]
compile_error!("redlock-client needs Unix or Windows, with whose clocks it measures leases");

mod acquire;
mod across;
mod attempt;
mod ballot;
#[cfg(feature = "blocking")]
pub mod blocking;
mod builder;
mod claim;
mod client;
mod clock;
mod election;
mod error;
pub mod fence;
mod gather;
mod guarantee;
mod guard;
mod holder;
mod latch;
mod lease;
mod local_queue;
mod lock;
mod locks;
mod net;
mod nodes;
mod outage;
mod owner;
mod presence;
mod ready;
mod reentrant;
mod retry;
mod rivals;
mod round;
mod run;
mod session;
mod silence;
mod stats;
mod term;
mod ticket;
mod timeout;
mod turn;
mod window;

pub use builder::Builder;
pub use client::RedLock;
pub use election::{Election, Leader, Leadership, Observer};
pub use error::{Error, NodeCause, NodeFailure};
pub use guarantee::Guarantee;
pub use guard::{Guard, Lease};
pub use holder::Holder;
pub use latch::{DoubleBarrier, Latch};
pub use lock::Lock;
pub use locks::{HeldLock, Locks};
#[cfg(unix)]
#[doc(hidden)]
pub use net::socket::take_inherited_sockets;
pub use net::tls::Tls;
pub use owner::Owner;
pub use ready::NodeStatus;
pub use reentrant::{Entered, Reentrant};
pub use retry::Retry;
pub use run::Kept;
pub use session::{Session, SessionLock};
pub use stats::Stats;

#[cfg(doc)]
#[doc = include_str!("../PROTOCOL.md")]
pub mod protocol {}

#[cfg(any(doc, doctest))]
#[doc = include_str!("../RECIPES.md")]
pub mod recipes {}
