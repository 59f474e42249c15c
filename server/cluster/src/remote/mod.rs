//! Requests between members on behalf of clients, and the connections that carry them.
//!
//! The connections are few, persistent and authenticated. Each request has an id, and answers arrive in any
//! order.

mod forwarded;
mod held_lock;
pub(crate) mod link;
pub(crate) mod links;
pub mod message;
pub(crate) mod parked;
pub(crate) mod read_point;
pub mod turns;

pub use forwarded::Forwarded;
pub use held_lock::HeldLock;
pub use links::Links;
pub use message::{Listeners, Park, Publication, Request, Response};
pub use parked::{Parked, Standing};
pub use read_point::ReadPoint;
