//! Requests between members. `message` has their bytes, `rpc` gives each a type of reply, and `requests` has those
//! that concern one group. The others stand beside the parts that answer them.

pub mod delegate;
pub mod held_lock;
pub mod message;
mod outcomes;
pub(crate) mod read_point;
pub mod requests;
pub mod rpc;
