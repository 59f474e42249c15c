//! The leader runs commands at once, and the log keeps what they changed.
//!
//! A command runs on the worker that has received it, as on one server (`submit`). Its change is queued
//! as a record (`record`) while its shards are locked. So the leader's data is ahead of its log for the
//! time of a commit, and nothing leaves the leader until all that it may have seen is committed
//! (`tenure`). The other members apply the records. A leader that is deposed with records that the log
//! lacks loads its data again (`state_machine::reload`).
//!
//! Entries of commands, which every member runs, remain for a cluster with a member of protocol 1, and
//! for what changes more than data: settings, users, scripts and splits. No command runs ahead while
//! such an entry could change data (`gate`).

pub(crate) mod brake;
pub(crate) mod digest;
pub(crate) mod gate;
pub(crate) mod record;
mod submit;
pub(crate) mod tenure;
