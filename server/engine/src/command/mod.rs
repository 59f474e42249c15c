//! Types that describe a command: its arguments, flags and keys.
//!
//! A row of the command table consists of these; see [`handler`](crate::handler).

mod flags;
mod group;
mod keys;
mod lease;
mod script_flags;
mod syntax;

pub use flags::Flags;
pub use group::{Args, Group};
pub(crate) use keys::legacy_triple;
pub use keys::{Access, Begin, Find, KeySpec, KeysError, Scope};
pub use lease::LeaseUse;
pub use script_flags::{Reach, ScriptFlags};
pub use syntax::{Argument, ArgumentKind, parse_syntax};
