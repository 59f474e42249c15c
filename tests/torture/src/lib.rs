//! Runs real servers under faults, and judges what their clients see.
//!
//! `machines` starts the servers and imposes `conditions` on their processes, disks, clocks and links.
//! Three workloads run on them: [`application`] for stock clients on the set-up that we ship, [`cluster`]
//! for the commands of a Raft cluster, and [`locks`] for the lock library.
//!
//! A seed decides the faults, but real processes never repeat a run exactly. So a run that
//! fails leaves its timeline and the logs of its nodes.
#![allow(clippy::print_stdout)]

pub mod application;
pub mod cluster;
mod conditions;
mod faults;
pub mod history;
pub mod locks;
mod machines;
mod timeline;

/// A seed that differs from run to run.
#[must_use]
pub fn fresh_seed() -> u64 {
    timeline::wall_time().as_secs() % 1_000_000 * 100
}
