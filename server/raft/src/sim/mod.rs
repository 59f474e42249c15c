//! Tasks, disks and sockets in virtual time, for the simulation of whole nodes.

pub mod executor;
pub mod fingerprint;
pub mod network;
mod temp_dir;

pub use temp_dir::TempDir;
