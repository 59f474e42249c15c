//! What a leader does only among several groups. It judges by its own group, and never asks another.

pub(super) mod revocation;
pub(crate) mod write_outcome;
