//! Tasks, threads and warnings.

pub mod liveness;
pub mod notices;
pub mod tasks;
pub mod threads;
pub mod turns;
pub mod workers;
