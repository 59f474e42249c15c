//! Links Lua 5.1.5 with our patches, which README.md lists. `mlua` has the bindings.
//!
//! This is an ordinary dependency, so no build can get another interpreter: Cargo may ignore a
//! `[patch]`, but not a path.

// Only its feature `external` is needed.
use mlua_sys as _;
