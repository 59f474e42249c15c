//! The leader runs commands at once, and the log keeps what they changed.
//!
//! A command runs on the worker that has received it, as on one server (`submit`). Its change is queued
//! as a record (`entry::record`) while its shards are locked. So the leader's data is ahead of its log for the
//! time of a commit, and nothing leaves the leader until all that it may have seen is committed
//! (`state::tenure`). The other members apply the records. A leader that is deposed with records that the log
//! lacks loads its data again (`machine::reload`).
//!
//! Entries of commands, which every member runs, remain for a cluster with a member of protocol 1, and
//! for what changes more than data: settings, users, scripts and splits. No command runs ahead while
//! such an entry could change data (`state::gate`).

pub(crate) mod braking;
pub(crate) mod digests;
pub(crate) mod expiry;
mod parking;
mod submit;
