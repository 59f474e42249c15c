//! Bodies of the fuzz targets: functions of the input bytes that panic on a finding.
//!
//! `cargo +nightly fuzz run <target>` searches for new inputs. `server/tests/fuzz_bodies.rs`
//! includes the same files and runs them on a few thousand seeded inputs, so every test run covers
//! them. A body must not depend on libfuzzer, on time or on its own randomness.

#[cfg(feature = "server")]
pub mod admin;
#[cfg(feature = "server")]
pub mod aof;
#[cfg(feature = "server")]
pub mod backup;
pub mod compact;
#[cfg(feature = "server")]
pub mod execute;
#[cfg(feature = "server")]
pub mod frames;
pub mod glob;
pub mod lua;
#[cfg(feature = "server")]
pub mod parser;
#[cfg(feature = "server")]
pub mod records;
#[cfg(feature = "server")]
pub mod replication;
pub mod restore;
