//! Lua scripts: EVAL's interpreter, its sandbox and its libraries.
//!
//! Each thread has one [`Vm`], a Lua 5.1 interpreter. [`Vm::run`] runs a script with a [`Caller`],
//! which is its only access to the engine: commands, the log, a seed, and an interrupt with which
//! the engine limits the running time. This module stores no scripts, only compiled code. It reads
//! no clock and draws no randomness.
//!
//! `vm` compiles and runs scripts. `sandbox` and `prelude.lua` decide what a script may see.
//! `redis_lib`, `cjson`, `cmsgpack`, `struct_lib`, `bit` and `random` are the libraries. `bridge`
//! has the unsafe code between Lua and Rust. Error texts and results are those of Redis 7.2.

mod add;
mod args;
mod bit;
mod bridge;
mod cjson;
mod cmsgpack;
#[cfg(test)]
mod cve_tests;
mod lib_error;
pub mod library;
pub(crate) mod number;
#[cfg(test)]
mod oracle_tests;
mod random;
mod redis_lib;
#[cfg(test)]
mod replay_tests;
mod sandbox;
mod sha;
mod shebang;
mod struct_lib;
#[cfg(test)]
mod tests;
mod thread;
mod vm;
#[cfg(test)]
mod work_tests;

pub use add::{Collision, add_library};
pub(crate) use lib_error::LibError;
pub use redis_lib::REDIS_VERSION;
pub use sha::Sha;
pub use shebang::Shebang;
pub use thread::{compile, with_vm, with_vm_for, with_vm_of};
pub use vm::{Limits, REGISTRATION_FAILED, Vm};

use crate::context::PROTOCOL;
use crate::context::rules::Rules;
use crate::{CommandError, Reply};

/// What the engine gives a running script.
pub trait Caller {
    /// Executes one command inside the script. An error comes back as [`Reply::Error`];
    /// `redis.call` raises it and `redis.pcall` returns it. `args` is never empty.
    fn call(&mut self, args: &[&[u8]]) -> Reply;

    /// `redis.log(level, text)`; level 0 (debug) to 3 (warning).
    fn log(&mut self, level: i64, text: &[u8]);

    /// The seed of `math.random`, which a run asks for at most once. The same seed gives the same numbers.
    fn seed(&self) -> u64;

    /// The rules by which the script runs.
    fn rules(&self) -> Rules {
        Rules::of(PROTOCOL)
    }

    /// The monotonic time of `os.clock`.
    fn clock_ns(&self) -> u64 {
        0
    }

    /// Called at least every [`Limits::instructions_per_interrupt`] instructions, with the number
    /// executed so far. SCRIPT KILL, BUSY and the instruction limit end a script here. Library
    /// functions count as several instructions, depending on the bytes and elements they touch, and
    /// long ones are interrupted too.
    fn interrupt(&mut self, instructions: u64) -> Interrupt;

    /// Whether the script must not stop half done. It may then exceed
    /// [`Limits::memory_bytes_max`] by 256 MiB.
    fn must_end_whole(&self) -> bool {
        false
    }

    /// Called when the script is being ended, because it needs more memory than it may have.
    fn note_memory_exceeded(&mut self) {}

    /// `redis.setresp(version)`: the form in which the script reads replies. The bridge converts
    /// them. A caller needs this only if its commands reply differently.
    fn set_resp(&mut self, _version: RespVersion) {}

    /// `redis.acl_check_cmd(…)`; `None` means that there is no such command.
    fn acl_check(&mut self, _args: &[&[u8]]) -> Option<bool> {
        Some(true)
    }
}

/// The result of [`Caller::interrupt`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Interrupt {
    /// The script goes on.
    Continue,
    /// The script ends at once and cannot catch this error. Its run returns it.
    Kill(CommandError),
}

/// The form of replies inside a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RespVersion {
    /// Maps are flat arrays, nil is `false`.
    Resp2,
    /// Maps, sets, doubles are tables with one field; nil is `nil`.
    Resp3,
}
