//! Tasks, threads and warnings.

pub mod liveness;
pub mod notices;
pub mod reserves;
pub mod tasks;
pub mod threads;
pub mod turns;
pub mod workers;
