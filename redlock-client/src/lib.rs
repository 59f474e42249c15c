//! [protocol]: crate::protocol
//! [recipes]: crate::recipes
//!
// Of two definitions of a link the first one counts, so in this documentation the README links to
// the modules below and not to files.
#![doc = include_str!("../README.md")]

#[cfg(not(any(unix, windows)))]
compile_error!("redlock-client needs Unix or Windows, with whose clocks it measures leases");

mod acquire;
#[path = "redlock/across.rs"]
mod across;
mod attempt;
#[path = "redlock/ballot.rs"]
mod ballot;
#[cfg(feature = "blocking")]
pub mod blocking;
#[path = "client/builder.rs"]
mod builder;
#[path = "redlock/held.rs"]
mod claim;
mod client;
#[path = "base/clock.rs"]
mod clock;
#[path = "locks/election.rs"]
mod election;
#[path = "base/error.rs"]
mod error;
pub mod fence;
#[path = "waiting/gather.rs"]
mod gather;
#[path = "base/guarantee.rs"]
mod guarantee;
#[path = "locks/guard.rs"]
mod guard;
#[path = "locks/holder.rs"]
mod holder;
#[path = "locks/latch.rs"]
mod latch;
#[path = "base/lease.rs"]
mod lease;
#[path = "waiting/local_queue.rs"]
mod local_queue;
#[path = "locks/lock.rs"]
mod lock;
mod locks;
mod net;
#[path = "redlock/nodes.rs"]
mod nodes;
#[path = "waiting/outage.rs"]
mod outage;
#[path = "base/owner.rs"]
mod owner;
#[path = "waiting/presence.rs"]
mod presence;
#[path = "client/ready.rs"]
mod ready;
#[path = "locks/reentrant.rs"]
mod reentrant;
#[path = "waiting/retry.rs"]
mod retry;
#[path = "waiting/rivals.rs"]
mod rivals;
#[path = "redlock/round.rs"]
mod round;
#[path = "locks/run.rs"]
mod run;
#[path = "locks/session.rs"]
mod session;
#[path = "waiting/silence.rs"]
mod silence;
#[path = "base/stats.rs"]
mod stats;
#[path = "locks/term.rs"]
mod term;
#[path = "waiting/ticket.rs"]
mod ticket;
#[path = "redlock/timeout.rs"]
mod timeout;
#[path = "waiting/turn.rs"]
mod turn;
#[path = "redlock/window.rs"]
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
