//! What a node does once, however many groups it has. Nothing here may depend on there being several.
//!
//! `enrollment` makes it a member, and `restart` and `rollback` bring it back safely. `pulse`, `probe` and `stuck` watch
//! over its links to the other nodes.

pub(crate) mod enrollment;
pub(crate) mod probe;
pub(crate) mod pulse;
pub(crate) mod restart;
pub(crate) mod rollback;
pub(crate) mod stuck;
