//! Checks fenced RedLock and its restart quarantine by visiting every state of small models.
//! `--nocapture` prints the number of states and the counterexamples.
//!
//! `fenced` has no clocks: locks expire at any time, messages are delayed, repeated or lost,
//! servers crash, and clients pause between any two steps. Its tokens must be unique and in
//! real-time order. `timed` has clocks of equal speed. No two clients may rely on the lock at
//! once, crashes included. Then each part of the protocol is left out in turn, and the search must
//! find a counterexample. `groups` does the same for several Raft groups in one cluster, and
//! `tenure` for a leader that runs commands ahead of its log, and `founding` for nodes that form a cluster.
//!
//! [`serializable`] judges histories of real and of simulated clusters.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::print_stdout))]

pub mod feed;
#[cfg(test)]
mod fenced;
#[cfg(test)]
mod founding;
#[cfg(test)]
mod groups;
#[cfg(test)]
mod pipeline;
#[cfg(test)]
mod reads;
#[cfg(test)]
mod redelivery;
#[cfg(test)]
mod search;
pub mod serializable;
#[cfg(test)]
mod tenure;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod timed;
#[cfg(test)]
mod unchanged;
#[cfg(test)]
mod waiters;
