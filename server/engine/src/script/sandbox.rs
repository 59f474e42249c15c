//! Builds what a script can see: read-only globals, and nothing else.
//!
//! Lua 5.1 has no read-only tables, so scripts get empty proxies whose metatable reads from the
//! real table and refuses writes. Functions that write without metatables (rawset, table.insert,
//! setmetatable) refuse proxies. `prelude.lua` builds all this.

use std::rc::Rc;

use mlua::{Function, Lua, LuaOptions, StdLib, Table, Value};

use super::args::{one, register};
use super::{bit, cjson, cmsgpack, random, redis_lib, struct_lib};
use crate::script::bridge::lua::Bridge;
use crate::script::bridge::shared::Shared;

/// The part of the sandbox written in Lua: wrappers that raise errors, and the proxies.
const PRELUDE: &str = include_str!("prelude.lua");

/// What decides the names that scripts see.
#[derive(Clone, Copy)]
pub(crate) struct Names {
    pub(crate) has_server: bool,
    pub(crate) has_clock: bool,
}

/// Creates an interpreter with its sandbox, and the bridge to it.
pub(crate) fn build(shared: &Rc<Shared>, names: Names) -> mlua::Result<(Lua, Bridge)> {
    // Coroutines come with the base functions. No io, os, package or debug library exists in the
    // interpreter.
    let libraries = StdLib::STRING | StdLib::TABLE | StdLib::MATH;
    // Our own pcall and xpcall replace Lua's.
    let lua = Lua::new_with(libraries, LuaOptions::new().catch_rust_panics(false))?;
    let raw = lua.create_table()?;
    let globals = lua.create_table()?;
    let mut bridge = Bridge::new(&lua, Rc::clone(shared), &raw, &globals)?;

    let standard = lua.globals();
    random::install(&lua, &standard.raw_get::<Table>("math")?, shared)?;
    let ours = lua.create_table()?;
    ours.raw_set("redis", redis_lib::table(&lua, shared)?)?;
    ours.raw_set("bit", bit::table(&lua, shared)?)?;
    ours.raw_set("cjson", cjson::table(&lua, shared)?)?;
    ours.raw_set("cmsgpack", cmsgpack::table(&lua, shared)?)?;
    ours.raw_set("struct", struct_lib::table(&lua, shared)?)?;
    if names.has_clock {
        ours.raw_set("os", os_table(&lua, shared)?)?;
    }
    let this = Rc::clone(shared);
    let new_cjson = lua.create_function(move |lua, ()| Ok((true, cjson::table(lua, &this)?)))?;

    // Valkey's name for `redis`.
    let aliases = if names.has_server { vec!["server"] } else { Vec::new() };
    let prelude: Function = lua.load(PRELUDE).set_name("=prelude").into_function()?;
    let (visible, library_env, load, call): (Table, Table, Function, Function) =
        prelude.call((raw, globals, standard, ours, new_cjson, aliases))?;
    lua.set_globals(visible)?;
    bridge.set_library_entries(&load, &call, &library_env)?;
    Ok((lua, bridge))
}

/// The library `os` of Redis 8, which has only `clock`.
fn os_table(lua: &Lua, shared: &Rc<Shared>) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let this = Rc::clone(shared);
    register(lua, shared, &table, "clock", move |_| {
        let now_ns = this.ask(|caller| caller.clock_ns()).unwrap_or(0);
        one(Value::Number(now_ns as f64 / 1e9))
    })?;
    Ok(table)
}
