//! What EVAL and FCALL ask for: the script's keys and arguments, and the conditions under which it runs.

use holdfast_engine::command::{Args, Reach, ScriptFlags};
use holdfast_engine::error::CommandError;
use holdfast_engine::host::ScriptKind;
use holdfast_engine::value::integer_text;

pub(super) const OTHER_SLOT: CommandError = CommandError::known(
    "CROSSSLOT With several Raft groups a script can access only the slots of its declared keys: \
     declare the key, or give it the hash tag of a declared one",
);

/// Splits a script call into keys and arguments. Fails with `not_a_count` if the number of keys is
/// not an integer.
pub(crate) fn split(
    args: Args<'_>,
    not_a_count: CommandError,
) -> Result<(Args<'_>, Args<'_>), CommandError> {
    let Some(count) = integer_text(args[2]) else { return Err(not_a_count) };
    let rest = &args[3..];
    if count > rest.len() as i64 {
        return Err(CommandError::known("ERR Number of keys can't be greater than number of args"));
    }
    let Ok(count) = usize::try_from(count) else {
        return Err(CommandError::known("ERR Number of keys can't be negative"));
    };
    Ok(rest.split_at(count))
}

/// Whether a script may write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Any,
    ReadOnly,
}

/// A script or function that is about to run.
pub(crate) struct Run<'a> {
    /// The whole command.
    pub(crate) args: Args<'a>,
    pub(crate) flags: Option<ScriptFlags>,
    pub(crate) reach: &'a Reach,
    pub(crate) kind: ScriptKind,
}
