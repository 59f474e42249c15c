//! The log and the snapshots on disk.

mod disk;
pub(crate) mod large_files;
mod large_values;
pub(crate) mod power;
pub(crate) mod records;
mod same_data;
mod snapshots;
