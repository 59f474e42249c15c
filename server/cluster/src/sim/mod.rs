//! Deterministic simulation in virtual time. One seed determines everything.

pub(crate) mod nodes;
pub(crate) mod replies;
mod seeds;

use seeds::play_seeds;
