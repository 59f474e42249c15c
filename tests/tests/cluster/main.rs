//! Clusters of real processes, with a folder for each subject.
//!
//! They are one program, because a program for each module would take minutes to build.
//! `cargo test --workspace --test cluster disk::` runs one module.

mod autopilot;
mod backup;
mod balancer;
mod blocking;
mod capacity;
mod discovery;
mod events;
mod faults;
mod groups;
mod migration;
mod neighbours;
mod operations;
mod progress;
mod requests;
mod scripting;
mod storage;
mod tokens;
