//! Builds what a script can see: read-only globals, and nothing else.
//!
//! Lua 5.1 has no read-only tables, so scripts get empty proxies whose metatable reads from the
//! real table and refuses writes. Functions that write without metatables (rawset, table.insert,
//! setmetatable) refuse proxies. `prelude.lua` builds all this.

use std::rc::Rc;

use mlua::{Function, Lua, LuaOptions, StdLib, Table};

use super::args::{Builtin, one};
use super::{LibError, bit, cjson, cmsgpack, random, redis_lib, struct_lib};
use crate::script::bridge::builtin::{function, set_functions};
use crate::script::bridge::lua::Bridge;
use crate::script::bridge::maker::Maker;
use crate::script::bridge::shared::Shared;
use crate::script::bridge::value::Value;

/// The part of the sandbox written in Lua: wrappers that raise errors, and the proxies.
const PRELUDE: &str = include_str!("prelude.lua");

/// What decides the names that scripts see.
#[derive(Clone, Copy)]
pub(crate) struct Names {
    pub(crate) has_server: bool,
    pub(crate) has_clock: bool,
    pub(crate) has_first_version: bool,
}

/// Creates an interpreter with its sandbox, and the bridge to it.
pub(crate) fn build(shared: &Rc<Shared>, names: Names) -> mlua::Result<Bridge> {
    // Coroutines come with the base functions. No io, os, package or debug library exists in the
    // interpreter.
    let libraries = StdLib::STRING | StdLib::TABLE | StdLib::MATH;
    // Our own pcall and xpcall replace Lua's.
    let lua = Lua::new_with(libraries, LuaOptions::new().catch_rust_panics(false))?;
    let raw = lua.create_table()?;
    let globals = lua.create_table()?;
    let mut bridge = Bridge::new(&lua, Rc::clone(shared), &raw, &globals)?;

    let standard = lua.globals();
    let math: Table = standard.raw_get("math")?;
    math.raw_set("random", bridge.make(|maker| function(maker, &random::RANDOM, None))?)?;
    math.raw_set("randomseed", bridge.make(|maker| function(maker, &random::RANDOMSEED, None))?)?;
    let ours = lua.create_table()?;
    ours.raw_set("redis", bridge.make(redis_lib::table)?)?;
    if names.has_first_version {
        let redis: Table = ours.raw_get("redis")?;
        redis.raw_set("REDIS_VERSION", "7.2.4")?;
        redis.raw_set("REDIS_VERSION_NUM", 0x0007_0204)?;
    }
    ours.raw_set("bit", bridge.make(bit::table)?)?;
    ours.raw_set("cjson", bridge.make(cjson::table)?)?;
    ours.raw_set("cmsgpack", bridge.make(cmsgpack::table)?)?;
    ours.raw_set("struct", bridge.make(struct_lib::table)?)?;
    if names.has_clock {
        ours.raw_set("os", bridge.make(os_table)?)?;
    }
    let new_cjson = bridge.make(|maker| function(maker, &cjson::NEW, None))?;

    // Valkey's name for `redis`.
    let aliases = if names.has_server { vec!["server"] } else { Vec::new() };
    let prelude: Function = lua.load(PRELUDE).set_name("=prelude").into_function()?;
    let (visible, library_env, load, call): (Table, Table, Function, Function) =
        prelude.call((raw, globals, standard, ours, new_cjson, aliases))?;
    lua.set_globals(visible)?;
    bridge.set_library_entries(&load, &call, &library_env)?;
    Ok(bridge)
}

/// The library `os` of Redis 7.4, which has only `clock`.
fn os_table<'a>(maker: &Maker<'a>) -> Result<Value<'a>, LibError> {
    const FUNCTIONS: &[Builtin] = &[Builtin::new("clock", |args| {
        let now_ns = args.shared.ask(|caller| caller.clock_ns()).unwrap_or(0);
        one(Value::Number(now_ns as f64 / 1e9))
    })];
    let table = maker.table(None)?;
    set_functions(maker, table, FUNCTIONS, None)?;
    Ok(Value::Table(table))
}
