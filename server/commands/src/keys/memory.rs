//! MEMORY USAGE. The server implements the other subcommands of MEMORY.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::{integer, is};
use holdfast_engine::keyspace::View;
use holdfast_engine::record::memory_len;
use holdfast_engine::reply::{CommandResult, Reply};

/// `MEMORY USAGE key [SAMPLES count]`: the bytes that the key uses, or nil. O(1).
fn usage(view: &View<'_>, args: Args<'_>) -> CommandResult {
    match args[3..] {
        [] => {}
        [option, samples] if is(option, "SAMPLES") => {
            if integer(samples)? < 0 {
                return Err(CommandError::SYNTAX);
            }
        }
        _ => return Err(CommandError::SYNTAX),
    }
    Ok(view.peek(args[2]).map_or(Reply::Nil, |record| Reply::count(memory_len(record))))
}

const SUBCOMMANDS: &[Command] = &[Command::read("usage", -3, Group::Server, usage)
    .of("memory")
    .keys(&[KeySpec::one(2, Access::Look)])
    .flags(Flags::UNORDERED)
    .doc(
        "4.0.0",
        "O(N) where N is the number of samples.",
        "key [SAMPLES count]",
        "Estimates the memory usage of a key.",
    )];

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::container("memory", Group::Server, SUBCOMMANDS).doc(
    "4.0.0",
    "Depends on subcommand.",
    "",
    "A container for memory diagnostics commands.",
)];
