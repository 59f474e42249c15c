//! The process in its operating system: its arguments, its open files, its service manager, and its restart.
//!
//! It must never read or change data.

pub mod bind_error;
pub(crate) mod command_line;
pub mod daemon;
pub mod descriptors;
pub mod restart;
pub mod supervise;
