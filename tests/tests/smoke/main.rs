//! The tests of clusters, locks and backups that the first tier runs.
//!
//! They are kept apart from `cluster` and `client`, so that this tier need not compile those.
#![allow(clippy::unwrap_used)]

mod backups;
mod failover;
mod redlock;
