//! Applies what only several groups need. `across` has the entry points: `Run::across` for an action, and
//! `Run::bounce` for a command on slots that are locked or elsewhere.

pub(super) mod across;
mod lease;
mod relocate;
mod split;
mod steps;
