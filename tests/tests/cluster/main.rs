//! Clusters of real processes, one room of tests in each module.
//!
//! They are one program, because a program for each module would take minutes to build.
//! `cargo test --workspace --test cluster disk::` runs one module.

mod agreement;
mod autopilot;
mod backup;
mod balancer;
mod basics;
mod client_mode;
mod clock;
mod disaster;
mod disk;
mod eviction;
mod expiry;
mod failover;
mod feeds;
mod forwarding;
mod given_up;
mod going_back;
mod groups;
mod held;
mod large_files;
mod leading;
mod limits;
mod locks;
mod members;
mod memory;
mod messages;
mod notices;
mod order;
mod outage;
mod peers;
mod pipelines;
mod pollers;
mod power;
mod progress;
mod reads;
mod receivers;
mod records;
mod replicaof;
mod reports;
mod rolling;
mod scripts;
mod secrets;
mod sentinel;
mod sessions;
mod settings;
mod snapshots;
mod stalls;
mod start_and_end;
mod torture;
mod undeclared;
mod upgrade;
mod users;
mod waiters;
