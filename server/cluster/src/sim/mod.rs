//! Deterministic simulation in virtual time. One seed determines everything.

pub(crate) mod nodes;
mod seeds;

use seeds::play_seeds;
