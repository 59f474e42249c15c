//! The conditions of EXEC: `IFEQ key value`, `IFNE key value`, `NX key` and `XX key`.
//!
//! Each becomes a step at the head of the transaction, as LOCK.CHECK is one. So it is checked under the locks of the
//! other steps, in whichever Raft group has its key.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::context::rules;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::is;
use holdfast_engine::keyspace::View;
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::transaction::UNMET;

use crate::string::basic::string_bytes;

/// The step that checks one condition, whose words are its arguments. Clients cannot send it.
pub const CHECK: Command = Command::read("exec.if", -3, Group::Transactions, check)
    .keys(&[KeySpec::one(2, Access::Read)])
    .flags(Flags::CONDITION.with(Flags::NOSCRIPT))
    .since_protocol(rules::REDIS_8_12);

/// Valkey's error for a comparison with a key that is no string.
const NO_STRING: CommandError = CommandError::known(
    "EXECABORT Transaction discarded because of: WRONGTYPE Operation against a key holding the wrong kind of value",
);

/// The number of words in a condition that begins with this one.
fn len_of(word: &[u8]) -> Option<usize> {
    let forms = [("IFEQ", 3), ("IFNE", 3), ("NX", 2), ("XX", 2)];
    forms.into_iter().find_map(|(name, len)| is(word, name).then_some(len))
}

/// Splits the arguments of EXEC into the words of each condition.
///
/// # Errors
/// Redis's error if no condition follows the name, and Valkey's if a later word is wrong.
pub fn parse(exec: Args<'_>) -> Result<Vec<Args<'_>>, CommandError> {
    if exec.get(1).is_some_and(|word| len_of(word).is_none()) {
        return Err(CommandError::wrong_arity("exec"));
    }
    let (mut rest, mut conditions) = (&exec[1..], Vec::new());
    while let [word, ..] = rest {
        let (condition, after) = len_of(word)
            .and_then(|len| rest.split_at_checked(len))
            .ok_or(CommandError::known("ERR invalid check condition syntax"))?;
        conditions.push(condition);
        rest = after;
    }
    Ok(conditions)
}

/// Calls `found` with the place of each key among the arguments of EXEC.
pub fn find_keys(exec: Args<'_>, found: &mut dyn FnMut(usize)) {
    let mut begin = 1;
    for condition in parse(exec).unwrap_or_default() {
        found(begin + 1);
        begin += condition.len();
    }
}

/// Looks at the key without counting as a use of it. A key that does not exist differs from every value.
fn check(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let record = view.peek(args[2]).filter(|record| !record.is_emptied(view.now()));
    let holds = match args {
        [_, word, _, value] => {
            let digits = &mut itoa::Buffer::new();
            let text = record.map(|record| string_bytes(record, digits)).transpose();
            (text.map_err(|_| NO_STRING)? == Some(*value)) == is(word, "IFEQ")
        }
        _ => record.is_some() == is(args[1], "XX"),
    };
    if holds { Ok(Reply::Ok) } else { Err(UNMET) }
}
