//! Replacements for Lua's base functions that would break the sandbox: those that catch errors,
//! because a killed script must end, and those that write without metatables, because shared tables
//! must not change.

#![allow(unsafe_code)]

use std::ffi::c_int;

use mlua::ffi::{self, lua_State};

use super::command::push_bytes;
use super::shared::{is_kill, raise_kill};
use super::work::lua_charge;

/// Cost of a protected call in instructions.
const PROTECTION: usize = 10;

/// `pcall` as in Redis: if the error is a table with a text in `err`, it returns the text.
pub(super) unsafe extern "C-unwind" fn pcall(state: *mut lua_State) -> c_int {
    // SAFETY: runs inside the script's protected call, and owns no value with a destructor.
    unsafe {
        ffi::luaL_checkany(state, 1);
        lua_charge(state, PROTECTION);
        let status = ffi::lua_pcall(state, ffi::lua_gettop(state) - 1, ffi::LUA_MULTRET, 0);
        ffi::luaL_checkstack(state, 3, std::ptr::null());
        if status != 0 {
            if is_kill(state, -1) {
                ffi::lua_error(state);
            }
            if ffi::lua_type(state, -1) == ffi::LUA_TTABLE {
                ffi::lua_pushlstring(state, c"err".as_ptr(), 3);
                ffi::lua_rawget(state, -2);
                if ffi::lua_type(state, -1) == ffi::LUA_TSTRING {
                    ffi::lua_replace(state, -2);
                } else {
                    ffi::lua_pop(state, 1);
                }
            }
        }
        ffi::lua_pushboolean(state, c_int::from(status == 0));
        ffi::lua_insert(state, 1);
        ffi::lua_gettop(state)
    }
}

/// `xpcall`, but it calls the handler after unwinding. Lua calls the handler with hooks disabled if
/// a hook raised the error, so a handler that loops could never be interrupted.
pub(super) unsafe extern "C-unwind" fn xpcall(state: *mut lua_State) -> c_int {
    // SAFETY: runs inside the script's protected call, and owns no value with a destructor.
    unsafe {
        ffi::luaL_checkany(state, 2);
        lua_charge(state, PROTECTION);
        ffi::lua_settop(state, 2);
        ffi::lua_pushvalue(state, 1);
        let status = ffi::lua_pcall(state, 0, ffi::LUA_MULTRET, 0);
        if status != 0 {
            if is_kill(state, -1) {
                ffi::lua_error(state);
            }
            ffi::lua_pushvalue(state, 2);
            ffi::lua_insert(state, 3);
            if ffi::lua_pcall(state, 1, 1, 0) != 0 && is_kill(state, -1) {
                ffi::lua_error(state);
            }
        }
        ffi::lua_pushboolean(state, c_int::from(status == 0));
        ffi::lua_replace(state, 1);
        ffi::lua_remove(state, 2);
        ffi::lua_gettop(state)
    }
}

/// Raises the error that kills the script again, if `coroutine.resume` has caught it.
pub(super) unsafe extern "C-unwind" fn rethrow_kill(state: *mut lua_State) -> c_int {
    // SAFETY: owns no value with a destructor.
    unsafe {
        if is_kill(state, 1) {
            raise_kill(state);
        }
        0
    }
}

/// `__newindex` of every read-only table.
pub(super) unsafe extern "C-unwind" fn readonly(state: *mut lua_State) -> c_int {
    // SAFETY: owns no value with a destructor.
    unsafe { ffi::luaL_error(state, c"Attempt to modify a readonly table".as_ptr()) }
}

/// `__index` of the globals, for names that do not exist.
pub(super) unsafe extern "C-unwind" fn no_global(state: *mut lua_State) -> c_int {
    // SAFETY: `luaL_checkstring` raises, or returns a string that stays on the stack.
    unsafe {
        let name = if ffi::lua_isstring(state, 2) != 0 {
            ffi::luaL_checkstring(state, 2)
        } else {
            ffi::luaL_typename(state, 2)
        };
        ffi::luaL_error(
            state,
            c"Script attempted to access nonexistent global variable '%s'".as_ptr(),
            name,
        )
    }
}

/// Creates a closure of `guarded`: (proxies, function) → function.
pub(super) unsafe extern "C-unwind" fn make_guarded(state: *mut lua_State) -> c_int {
    // SAFETY: owns no value with a destructor. The sandbox passes exactly two values.
    unsafe {
        ffi::lua_settop(state, 2);
        ffi::lua_pushcclosure(state, guarded, 2);
        1
    }
}

/// Calls a standard function that writes to its first argument, but refuses read-only tables.
unsafe extern "C-unwind" fn guarded(state: *mut lua_State) -> c_int {
    // SAFETY: upvalue 2 is a C function of the standard library that uses no upvalue of its own
    // (rawset, setmetatable, table.insert), so it may run in this frame.
    unsafe {
        if is_proxy(state) {
            ffi::lua_settop(state, 0);
            push_bytes(state, b"Attempt to modify a readonly table");
            ffi::lua_error(state);
        }
        forward(state, ffi::lua_upvalueindex(2))
    }
}

/// Runs a C function in the current frame.
unsafe fn forward(state: *mut lua_State, upvalue: c_int) -> c_int {
    // SAFETY: the callers guarantee that the function may run in this frame.
    unsafe {
        match ffi::lua_tocfunction(state, upvalue) {
            Some(function) => function(state),
            None => 0,
        }
    }
}

/// Creates the `pairs` of scripts: (proxies, next) → function.
pub(super) unsafe extern "C-unwind" fn make_pairs(state: *mut lua_State) -> c_int {
    // SAFETY: owns no value with a destructor.
    unsafe {
        ffi::lua_settop(state, 2);
        ffi::lua_pushcclosure(state, pairs, 2);
        1
    }
}

/// `pairs`. For a read-only table it iterates over a copy, because the proxy itself is empty.
unsafe extern "C-unwind" fn pairs(state: *mut lua_State) -> c_int {
    // SAFETY: owns no value with a destructor. `lua_next` gets only keys that it returned.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
        ffi::lua_settop(state, 1);
        ffi::lua_pushvalue(state, 1);
        ffi::lua_rawget(state, ffi::lua_upvalueindex(1));
        if ffi::lua_type(state, 2) == ffi::LUA_TTABLE {
            ffi::lua_createtable(state, 0, 0);
            ffi::lua_pushnil(state);
            while ffi::lua_next(state, 2) != 0 {
                ffi::lua_pushvalue(state, -2);
                ffi::lua_insert(state, -2);
                ffi::lua_rawset(state, 3);
            }
            ffi::lua_replace(state, 1);
        }
        ffi::lua_settop(state, 1);
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(2));
        ffi::lua_insert(state, 1);
        ffi::lua_pushnil(state);
        3
    }
}

/// Whether argument 1 is a key of the table in upvalue 1.
unsafe fn is_proxy(state: *mut lua_State) -> bool {
    // SAFETY: the reads call no metamethods, and a callback has room for two values.
    unsafe {
        if ffi::lua_type(state, 1) != ffi::LUA_TTABLE {
            return false;
        }
        ffi::lua_pushvalue(state, 1);
        ffi::lua_rawget(state, ffi::lua_upvalueindex(1));
        let found = ffi::lua_type(state, -1) != ffi::LUA_TNIL;
        ffi::lua_pop(state, 1);
        found
    }
}
