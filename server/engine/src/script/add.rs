//! Adds a library of functions to the data.

use super::library::{LOAD_INSTRUCTIONS_MAX, Metadata};
use super::{Caller, Interrupt, with_vm_of};
use crate::error::CommandError;
use crate::host::Host;
use crate::keyspace::{Function, Libraries, Library};
use crate::limits::Limits;
use crate::reply::Reply;

/// Whether a library may replace one with the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Collision {
    /// No: it is refused.
    Refused,
    /// Yes.
    Replaces,
}

/// The host functions that a library may call while its code registers functions.
struct Loader<'a> {
    host: &'a dyn Host,
}

impl Caller for Loader<'_> {
    fn call(&mut self, _args: &[&[u8]]) -> Reply {
        Reply::error(CommandError::known("ERR This Redis command is not allowed from script"))
    }

    fn log(&mut self, level: i64, text: &[u8]) {
        self.host.script_log(level, text);
    }

    fn seed(&self) -> u64 {
        0
    }

    fn interrupt(&mut self, instructions: u64) -> Interrupt {
        if instructions > LOAD_INSTRUCTIONS_MAX {
            return Interrupt::Kill(CommandError::known("ERR FUNCTION LOAD timeout"));
        }
        Interrupt::Continue
    }
}

/// Compiles this code, adds its library to `libraries` and returns the library's name. `protocol`
/// is the version of the protocol between members by which the code runs.
///
/// # Errors
/// Redis's errors. `libraries` is then unchanged.
pub fn add_library(
    (limits, protocol): (&Limits, u8),
    libraries: &mut Libraries,
    code: &[u8],
    collision: Collision,
    host: &dyn Host,
) -> Result<String, CommandError> {
    let metadata = Metadata::parse(code)?;
    let name = metadata.name.clone();
    if collision == Collision::Refused && libraries.get(name.as_bytes()).is_some() {
        return Err(CommandError::new(format!("ERR Library '{name}' already exists")));
    }
    let functions: Vec<Function> =
        with_vm_of(limits, protocol, |vm| vm.load(&metadata, &mut Loader { host }))?;
    if functions.is_empty() {
        return Err(CommandError::known("ERR No functions registered"));
    }
    libraries.put(&Library::new(name.clone(), code, functions))?;
    Ok(name)
}
