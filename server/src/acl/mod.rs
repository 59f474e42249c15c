//! Users and their permissions: the rules of ACL as pure data. It must never know a connection.
//!
//! - [`Catalogue`]: the commands that rules can name, by number.
//! - [`Selector`] and [`User`]: the result of applying rules. Neither changes once it is in use.
//! - [`Users`]: all users by name, with a version that grows with every change. A connection keeps
//!   its user and looks it up again only when the version has changed.
//! - [`Log`]: ACL LOG. `file` reads and writes users as lines of text, `precedence` decides between such a
//!   line and `requirepass`, and `edits` tells whether somebody has changed the files of a member.
//!
//! Users are not journaled. In a cluster all members share them through the Raft log, see
//! `settings::shared`. `route::rights` checks the permissions of commands; the ACL commands are in
//! `commands::acl`.

mod catalogue;
mod databases;
pub mod edits;
mod facts;
pub mod file;
mod leased;
mod log;
mod login;
mod password;
mod precedence;
mod rules;
mod selector;
#[cfg(test)]
mod tests;
mod user;
mod users;

pub use catalogue::Catalogue;
pub use log::{Context, Entry, Event, Log, Reason};
pub use login::Login;
pub use rules::{RuleError, has_spaces, merge_selectors};
pub use selector::Selector;
pub use user::{Denied, User};
pub use users::{InFiles, Users};

/// The context in which rules are parsed.
#[derive(Debug, Clone, Copy)]
pub struct Reading<'a> {
    /// The commands that rules can name.
    pub catalogue: &'a Catalogue,
    /// Whether a new selector allows all channels (`acl-pubsub-default`).
    pub all_channels: bool,
}
