//! The actions that only several groups log. Their bytes must never change.

pub mod layout;
pub(crate) mod lease;
pub(crate) mod program;
