//! Tasks, threads and warnings.

pub mod notices;
pub mod tasks;
pub mod threads;
