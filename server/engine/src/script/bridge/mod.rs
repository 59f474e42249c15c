//! The connection between Lua and Rust, on Lua's C interface.
//!
//! This is one of the few modules of this package with `unsafe` code. Each
//! unsafe block states the invariant it relies on. Scripts cost half as much as through mlua's safe
//! interface.
//!
//! `scoped` lends a `&mut dyn Caller` to a running script, `lua` runs it, `command` is redis.call,
//! `result` reads what it returns, `base` replaces some of Lua's own functions, and `work` counts
//! what a script does.

mod base;
mod command;
pub(crate) mod heap;
pub(crate) mod lua;
mod result;
pub(crate) mod scoped;
pub(crate) mod shared;
mod work;
