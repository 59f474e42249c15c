//! Deletes a key only if it has a certain value, which releases a lock in one command.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::keyspace::View;
use holdfast_engine::reply::{CommandResult, Reply};

use super::basic::string_bytes;
use super::digest::Comparison;

/// Deletes the key if `yes`. Replies whether it was deleted.
fn remove_if(yes: bool, view: &mut View<'_>, key: &[u8], effects: &mut Effects) -> Reply {
    let removed = yes && view.remove(key, effects);
    if removed {
        effects.changed(1);
        effects.event(EventClass::GENERIC, "del", view.db(), key);
    }
    Reply::flag(removed)
}

/// `DELIFEQ key value`: 1 if the key had exactly this string and was deleted, else 0. O(1).
fn delifeq(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let equal = match view.get(args[1]) {
        Some(record) => string_bytes(record, &mut itoa::Buffer::new())? == args[2],
        None => false,
    };
    Ok(remove_if(equal, view, args[1], effects))
}

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`: 1 if the key was deleted,
/// else 0. O(1), with a digest O(N) in the length of the string.
///
/// Without a condition it deletes any type, as DEL does.
fn delex(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let key = args[1];
    let (condition, value) = match args {
        [_, _] => {
            view.drop_jobs(key);
            return Ok(remove_if(true, view, key, effects));
        }
        [_, _, condition, value] => (*condition, *value),
        _ => return Err(CommandError::wrong_arity("delex")),
    };
    let Some(record) = view.get(key) else { return Ok(Reply::Integer(0)) };
    let mut digits = itoa::Buffer::new();
    let bytes = string_bytes(record, &mut digits).map_err(|_| {
        CommandError::known("ERR Key should be of string type if conditions are specified")
    })?;
    let comparison = Comparison::read(condition, || Ok(value))?
        .ok_or(CommandError::known("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"))?;
    let holds = comparison.holds(bytes)?;
    Ok(remove_if(holds, view, key, effects))
}

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("delifeq", 3, Group::String, delifeq)
        .keys(&[KeySpec::one(1, Access::Take)])
        .flags(Flags::FAST)
        .doc("9.0.0", "O(1)", "key value", "Deletes a key if its value matches the given string.")
        .differs("Not in Redis; as Valkey 9."),
    Command::write("delex", -2, Group::String, delex)
        .keys(&[KeySpec::one(1, Access::Take)])
        .flags(Flags::FAST)
        .doc(
            "8.4.0",
            "O(1) for IFEQ/IFNE, O(N) for IFDEQ/IFDNE where N is the length of the string value.",
            "key [IFEQ ifeq-value | IFNE ifne-value | IFDEQ ifdeq-digest | IFDNE ifdne-digest]",
            "Conditionally removes the specified key based on value or digest comparison.",
        )
        .differs("Not in Redis 7.2; as Redis 8.4."),
];

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn only_the_right_value_is_deleted() {
        Bench::new().check(&[
            ("DELIFEQ k v", "0"),
            ("SET k 12", "OK"),
            ("DELIFEQ k 012", "0"),
            ("DELIFEQ k 12", "1"),
            ("EXISTS k", "0"),
            ("DELEX k", "0"),
            ("SET k v", "OK"),
            ("DELEX k IFEQ w", "0"),
            ("DELEX k ifne v", "0"),
            ("DELEX k IFNE w", "1"),
            ("DELEX k IFNE w", "0"),
            ("SET k v", "OK"),
            ("DELEX k IFEQ v", "1"),
            ("SET k v", "OK"),
            ("DELEX k", "1"),
        ]);
    }

    #[test]
    fn bad_conditions_are_told() {
        Bench::new().check(&[
            ("SET k v", "OK"),
            ("DELEX k IFEQ", "-ERR wrong number of arguments for 'delex' command"),
            ("DELEX k FOO v", "-ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"),
            ("DELEX k IFDEQ 00", "-ERR must be exactly 16 hexadecimal characters"),
            ("GET k", "\"v\""),
        ]);
    }

    #[test]
    fn deletion_is_told() {
        Bench::new().check_events(&[
            ("SET k v", "0:new k, 0:set k", 1),
            ("DELIFEQ k w", "", 0),
            ("DELIFEQ k v", "0:del k", 1),
            ("SET k v", "0:new k, 0:set k", 1),
            ("DELEX k IFEQ v", "0:del k", 1),
        ]);
    }
}
