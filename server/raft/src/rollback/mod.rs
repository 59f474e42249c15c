//! A member that was started with an older copy of its directory.
//!
//! It has forgotten votes and entries that the others count on. It notices that because its files are
//! copies, because another node remembers that it had synced more, or because it is a voter of a group
//! that it believes to have left (`doubt`). Until it is repaired:
//!
//! 1. Each replica takes no entry and gives no vote, until it knows a term and an entry that cover all
//!    it may have forgotten. It learns them from a leader that a majority confirms without this node,
//!    or else from all other voters (`repair`).
//! 2. It then follows as usual, and helps only candidates that have that entry.
//!
//! The doubt is kept on disk until every replica has that entry itself.

mod doubt;
mod repair;

pub(crate) use doubt::Doubt;
