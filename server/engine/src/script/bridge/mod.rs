//! The connection between Lua and Rust, on Lua's C interface.
//!
//! This is one of the few modules of this package with `unsafe` code. Each
//! unsafe block states the invariant it relies on. mlua's safe interface only builds the sandbox, because
//! it would make scripts and their libraries several times slower.
//!
//! `scoped` lends a `&mut dyn Caller` to a running script, `lua` runs it, `command` is redis.call,
//! `result` reads what it returns, `base` replaces some of Lua's own functions, and `work` counts
//! what a script does. `value`, `maker` and `builtin` are the safe interface of the libraries. `replay`
//! spares FCALL the code of its library.

mod base;
pub(crate) mod builtin;
mod command;
pub(crate) mod heap;
pub(crate) mod lua;
pub(crate) mod maker;
mod replay;
mod result;
pub(crate) mod scoped;
pub(crate) mod shared;
pub(crate) mod value;
mod work;
