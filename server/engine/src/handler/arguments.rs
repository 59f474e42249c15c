//! What a row says about its arguments besides which of them are keys.

use std::ops::Range;

use crate::command::Args;
pub use crate::command::LeaseUse;
use crate::error::CommandError;
use crate::keyspace::{Told, View};
use crate::reply::{CommandResult, Reply};

/// How a command names the script that it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScriptName {
    /// By its text, or by nothing: the command runs no script.
    Text,
    /// By the SHA1 of its text. `with_text` is the command that does the same for the text.
    Sha {
        /// Its name in lower case.
        with_text: &'static str,
    },
    /// By the name of a function in a library.
    Function,
}

/// Which arguments are channels of Pub/Sub.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Channels {
    /// None.
    None,
    /// The first.
    First,
    /// All.
    All,
    /// All, and they are patterns.
    Patterns,
}

impl Channels {
    /// Their places among `count` arguments, including the name.
    #[must_use]
    pub fn places(self, count: usize) -> Range<usize> {
        match self {
            Self::None => 0..0,
            Self::First => 1..2.min(count),
            Self::All | Self::Patterns => 1..count,
        }
    }
}

/// What a command does with the value of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyUse {
    /// Whether the command returns the value or information about it.
    pub reads: bool,
    /// Whether it may change the value.
    pub writes: bool,
}

/// Says what a command with these arguments does with its key.
pub type UseOfKey = fn(Args<'_>) -> KeyUse;

/// Calls the function with the place of each argument that is a password.
pub type Passwords = fn(Args<'_>, &mut dyn FnMut(usize));

/// Returns the arguments with which a blocked command runs again; `None` if they do not change.
pub type Waits = fn(&View<'_>, Args<'_>) -> Option<Vec<Vec<u8>>>;

/// The error for a user who may not read every key, if the command reads keys not named in it.
pub type ReadsUnnamed = fn(Args<'_>) -> Option<CommandError>;

/// How replicas that speak Redis's protocol learn what a command has changed.
#[derive(Debug, Clone, Copy)]
pub enum Retold {
    /// By the new values of its keys. Right for every command on keys, but slow for large values.
    Values,
    /// By the command itself: it does the same there, at any time.
    Same,
    /// As `Same`, and then by the change feeds, which stay here while their databases are emptied or exchanged.
    Databases,
    /// By the new expiry of its key. Nothing else changes.
    Expiry,
    /// Not at all, because Redis has nothing like it; or by the command itself, with
    /// [`View::tell`].
    Never,
    /// By the commands that this function adds. It is called after the command, with its reply.
    With(Retell),
}

/// Adds the commands that repeat a change.
pub type Retell = fn(&View<'_>, Args<'_>, &Reply, &mut Told);

/// How a command runs in a cluster of several Raft groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Spread {
    /// In one group, which borrows the keys that other groups own.
    Together,
    /// Each group runs it for its own keys. All its arguments are keys, and it cannot fail.
    EachKey(Merge),
    /// As `Together`, but each of its keys can serve it alone: see [`narrowed`](super::Command::narrowed).
    AnyKey,
    /// Every group runs it.
    Everywhere(Merge),
}

/// Runs the commands of which one on keys of several Raft groups is made. Nothing comes between them.
pub trait Stepper {
    /// Runs a command where its keys are.
    fn call(&mut self, args: Args<'_>) -> Reply {
        self.call_with(args, &[])
    }

    /// Runs a command that also reads the keys `further`, in one group that borrows those of the others.
    fn call_with(&mut self, args: Args<'_>, further: Args<'_>) -> Reply;

    /// Runs a command as if no key existed. That checks its arguments.
    fn call_on_nothing(&mut self, args: Args<'_>) -> Reply;
}

/// Runs a command on keys of several Raft groups, without moving their whole values.
pub type Stepwise = fn(&mut dyn Stepper, Args<'_>) -> CommandResult;

/// Given the reply of a call, returns one that makes the same change to the same values, whatever the time and the
/// seed. `None` if there is no such call.
pub type Pinned = fn(Args<'_>, &Reply) -> Option<Vec<Vec<u8>>>;

/// How the replies of several Raft groups become one reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merge {
    /// Arrays are concatenated, and the least integer counts. It is nil if any reply is.
    Join,
    /// Integers are added.
    Sum,
    /// There is one element for each key, in the order of the arguments.
    ByKey,
    /// A random reply that is not nil.
    Any,
    /// A cursor in the order of SCAN, and the elements before it. Each begins with its key.
    Cursor,
}
