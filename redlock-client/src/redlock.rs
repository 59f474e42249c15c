//! The algorithm: ask all nodes, count a majority, subtract the drift, release everywhere.
//! [`redlock`] has it on one screen.
//!
//! Mutual exclusion is decided here. Nothing here may wait for another owner, or try again.

mod across;
mod algorithm;
mod attempt;
mod ballot;
mod held;
mod nodes;
mod round;
mod standing;
mod timeout;
mod window;

pub(crate) use algorithm::redlock;
pub(crate) use attempt::Terms;
pub(crate) use held::{Grant, Held};
pub(crate) use nodes::Nodes;
pub(crate) use round::{Round, Tally, Verdict};
pub(crate) use standing::is_exclusive;
pub(crate) use timeout::NodeTimeout;
pub(crate) use window::{NoSlot, Slot};
