//! The state for several groups: work across them, and the files of further replicas. It never asks another group.
//! A single group uses only the signal of `directory`, which says that a replica has changed.

pub(crate) mod directory;
pub(crate) mod ledger;
pub(crate) mod programs;
