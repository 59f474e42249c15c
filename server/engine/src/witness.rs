//! Shows a tool that replays records what each call has changed. An engine that serves clients has no witness.

use crate::command::Args;
use crate::effects::Notice;
use crate::handler::Command;
use crate::keyspace::View;

/// What has changed keys.
#[derive(Debug, Clone, Copy)]
pub enum Cause<'a> {
    /// A command, with its arguments. A script counts as the commands that it calls.
    Command(&'static Command, Args<'a>),
    /// An expiry, an eviction or a change feed.
    Server,
}

/// Is told of each call that may have changed keys.
pub trait Witness: std::fmt::Debug + Send + Sync {
    /// `notices` have the keyspace events of the call. The view still holds its shards.
    fn called(&self, cause: Cause<'_>, view: &View<'_>, notices: &[Notice]);
}
