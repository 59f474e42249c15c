//! `redis.call` and `redis.pcall`: pass the arguments to the caller and convert its reply for Lua.
//!
//! The invariant of `lua.rs` applies: no value with a destructor on the stack while Lua may raise.

#![allow(unsafe_code)]

use std::ffi::{CStr, c_char, c_int};

use mlua::ffi::{self, lua_State};
use smallvec::SmallVec;

use super::shared::{COUNTED, Shared, raise_kill, shared_upvalue};
use super::value::{Slot, Value, frame};
use super::work::lua_charge;
use crate::script::number;
use crate::{CommandError, Reply};

/// `redis.call`: errors are raised.
pub(super) unsafe extern "C-unwind" fn redis_call(state: *mut lua_State) -> c_int {
    // SAFETY: as `command`.
    unsafe {
        if command(state) {
            ffi::lua_error(state);
        }
        1
    }
}

/// `redis.pcall`: errors are returned.
pub(super) unsafe extern "C-unwind" fn redis_pcall(state: *mut lua_State) -> c_int {
    // SAFETY: as `command`.
    unsafe {
        command(state);
        1
    }
}

/// Executes the command on the stack and pushes its reply. Returns whether that is an error.
unsafe fn command(state: *mut lua_State) -> bool {
    // SAFETY: `perform` returns before anything raises. The reply lives in `shared` and stays there
    // if a push raises. The values stay valid, because the caller cannot touch this interpreter (`Vm` is busy).
    unsafe {
        let shared = shared_upvalue(state);
        let values = frame(state);
        lua_charge(state, work_of_call(values));
        if !perform(state, shared, values) {
            raise_kill(state);
        }
        // Remove the arguments to make room for the reply, because they may fill the whole stack.
        ffi::lua_settop(state, 0);
        let reply = &*shared.reply.as_ptr().cast_const();
        push_reply(state, reply, shared.resp3.get());
        let is_error = matches!(reply, Reply::Error(_));
        // Frees a long reply now rather than at the next command.
        if !matches!(reply, Reply::Nil | Reply::Integer(_) | Reply::Ok) {
            shared.reply.replace(Reply::Nil);
        }
        is_error
    }
}

/// The cost of a call: a fixed part, and one that depends on the arguments.
fn work_of_call(values: &[Slot<'_>]) -> usize {
    const CALL: usize = 100;
    const BYTES_PER_INSTRUCTION: usize = 16;
    let len = |slot: &Slot<'_>| match slot.value() {
        Value::String(text) => text.as_bytes().len(),
        _ => 0,
    };
    CALL + 4 * values.len() + values.iter().map(len).sum::<usize>() / BYTES_PER_INSTRUCTION
}

/// Collects the arguments and passes them to the caller. Stores the reply in `shared.reply`.
/// Returns false if the script must be killed.
#[inline(never)]
unsafe fn perform(state: *mut lua_State, shared: &Shared, values: &[Slot<'_>]) -> bool {
    if values.is_empty() {
        shared.reply.replace(Reply::error(CommandError::known(
            "ERR Please specify at least one argument for this redis.call() call",
        )));
        return true;
    }
    let mut numbers: SmallVec<number::Text, 4> = SmallVec::new();
    for slot in values {
        match slot.value() {
            Value::String(_) => {}
            Value::Number(n) => numbers.push(number::Text::new(n)),
            _ => {
                shared.reply.replace(Reply::error(CommandError::known(
                    "ERR Lua redis lib command arguments must be strings or integers",
                )));
                return true;
            }
        }
    }
    let mut next_number = numbers.iter();
    let mut args: SmallVec<&[u8], 16> = SmallVec::new();
    for slot in values {
        args.push(match slot.value() {
            Value::String(text) => text.as_bytes(),
            _ => next_number.next().map_or(&b""[..], number::Text::as_bytes),
        });
    }
    match shared.ask(|caller| (caller.call(&args), caller.must_end_whole())) {
        Some((reply, must_end_whole)) => {
            if must_end_whole {
                // SAFETY: `state` is the running thread.
                unsafe { shared.heap_limit.lift(state) };
            }
            shared.reply.replace(reply);
            true
        }
        // The caller panicked. It cannot be missing, because scripts run only inside `enter`.
        None => false,
    }
}

/// Pushes the Lua value of `reply`.
/// Source: <https://redis.io/docs/latest/develop/interact/programmability/lua-api/#data-type-conversion>
unsafe fn push_reply(state: *mut lua_State, reply: &Reply, resp3: bool) {
    // SAFETY: the caller is in protected mode, `reply` is borrowed from `Shared`, and nothing
    // here has a destructor (iterators of slices have none).
    unsafe {
        // Whoever pushes the enclosing value has made room for these.
        if !matches!(reply, Reply::Bulk(_) | Reply::Integer(_) | Reply::Nil | Reply::Ok) {
            ffi::luaL_checkstack(state, 6, c"reply nests too deep".as_ptr());
        }
        match reply {
            Reply::Bulk(bytes) => push_bytes(state, bytes),
            Reply::Integer(n) => ffi::lua_pushnumber(state, *n as f64),
            Reply::Nil | Reply::NilArray => push_nil(state, resp3),
            Reply::Ok => push_field(state, c"ok", b"OK"),
            Reply::Constant(constant) => push_reply(state, constant.reply(), resp3),
            Reply::Simple(text) => push_field(state, c"ok", text.as_bytes()),
            Reply::Error(error) => {
                push_field(state, c"err", error.text().as_bytes());
                if error.is_counted() {
                    ffi::lua_pushboolean(state, 1);
                    ffi::lua_setfield(state, -2, COUNTED.as_ptr());
                }
            }
            Reply::Double(n) if resp3 => {
                ffi::lua_createtable(state, 0, 1);
                ffi::lua_pushnumber(state, *n);
                ffi::lua_setfield(state, -2, c"double".as_ptr());
            }
            Reply::Double(n) => push_bytes(state, number::Text::new(*n).as_bytes()),
            Reply::Bool(yes) if resp3 => ffi::lua_pushboolean(state, c_int::from(*yes)),
            Reply::Bool(yes) => ffi::lua_pushnumber(state, f64::from(u8::from(*yes))),
            Reply::Verbatim(bytes) if resp3 => {
                ffi::lua_createtable(state, 0, 1);
                push_field(state, c"string", bytes);
                push_bytes(state, b"txt");
                ffi::lua_setfield(state, -2, c"format".as_ptr());
                ffi::lua_setfield(state, -2, c"verbatim_string".as_ptr());
            }
            Reply::BigNumber(bytes) if resp3 => push_field(state, c"big_number", bytes),
            Reply::Decimal(text) if resp3 => {
                ffi::lua_createtable(state, 0, 1);
                ffi::lua_pushnumber(state, crate::value::number::parse_f64(text).unwrap_or(0.0));
                ffi::lua_setfield(state, -2, c"double".as_ptr());
            }
            Reply::Verbatim(bytes) | Reply::BigNumber(bytes) | Reply::Decimal(bytes) => {
                push_bytes(state, bytes);
            }
            Reply::Array(items) | Reply::Push(items) => push_array(state, items, resp3),
            Reply::Set(items) if !resp3 => push_array(state, items, resp3),
            Reply::Bulks(list) => push_list(state, list, resp3),
            Reply::BulkSet(list) | Reply::BulkMap(list) if !resp3 => {
                push_list(state, list, resp3);
            }
            Reply::Set(items) => {
                open(state);
                for item in items {
                    push_reply(state, item, resp3);
                    ffi::lua_pushboolean(state, 1);
                    set_entry(state);
                }
                ffi::lua_setfield(state, -2, c"set".as_ptr());
            }
            Reply::BulkSet(list) => {
                open(state);
                for item in list.iter() {
                    push_optional(state, item, resp3);
                    ffi::lua_pushboolean(state, 1);
                    set_entry(state);
                }
                ffi::lua_setfield(state, -2, c"set".as_ptr());
            }
            Reply::BulkMap(list) => {
                open(state);
                let mut items = list.iter();
                while let (Some(key), Some(value)) = (items.next(), items.next()) {
                    push_optional(state, key, resp3);
                    push_optional(state, value, resp3);
                    set_entry(state);
                }
                ffi::lua_setfield(state, -2, c"map".as_ptr());
            }
            Reply::Map(entries) | Reply::PairMap(entries) if resp3 => {
                open(state);
                for (key, value) in entries {
                    push_reply(state, key, resp3);
                    push_reply(state, value, resp3);
                    set_entry(state);
                }
                ffi::lua_setfield(state, -2, c"map".as_ptr());
            }
            Reply::Record(fields) if resp3 => {
                open(state);
                for (name, value) in fields {
                    push_bytes(state, name.as_bytes());
                    push_reply(state, value, resp3);
                    set_entry(state);
                }
                ffi::lua_setfield(state, -2, c"map".as_ptr());
            }
            Reply::Record(fields) => {
                open_array(state, fields.len());
                for (i, (_, value)) in fields.iter().enumerate() {
                    push_reply(state, value, resp3);
                    ffi::lua_rawseti(state, -2, (i + 1) as ffi::lua_Integer);
                }
            }
            Reply::Pairs(entries) if resp3 => push_pairs(state, entries, resp3),
            Reply::PairMap(entries) => push_pairs(state, entries, resp3),
            Reply::Map(entries) | Reply::Pairs(entries) => {
                open_array(state, entries.len() * 2);
                for (i, (first, second)) in entries.iter().enumerate() {
                    push_reply(state, first, resp3);
                    ffi::lua_rawseti(state, -2, (2 * i + 1) as ffi::lua_Integer);
                    push_reply(state, second, resp3);
                    ffi::lua_rawseti(state, -2, (2 * i + 2) as ffi::lua_Integer);
                }
            }
        }
    }
}

/// Pushes an array of two-element arrays.
unsafe fn push_pairs(state: *mut lua_State, pairs: &[(Reply, Reply)], resp3: bool) {
    // SAFETY: as `push_reply`.
    unsafe {
        open_array(state, pairs.len());
        for (i, (first, second)) in pairs.iter().enumerate() {
            ffi::lua_createtable(state, 2, 0);
            push_reply(state, first, resp3);
            ffi::lua_rawseti(state, -2, 1);
            push_reply(state, second, resp3);
            ffi::lua_rawseti(state, -2, 2);
            ffi::lua_rawseti(state, -2, (i + 1) as ffi::lua_Integer);
        }
    }
}

/// Pushes the outer table of a map or set and the inner one to be filled.
unsafe fn open(state: *mut lua_State) {
    // SAFETY: as `push_reply`.
    unsafe {
        ffi::lua_createtable(state, 0, 1);
        ffi::lua_createtable(state, 0, 0);
    }
}

/// Stores the pair on top of the stack, unless the key is nil or NaN, which Lua does not allow.
unsafe fn set_entry(state: *mut lua_State) {
    // SAFETY: as `push_reply`.
    unsafe {
        let bad = match ffi::lua_type(state, -2) {
            ffi::LUA_TNIL => true,
            ffi::LUA_TNUMBER => ffi::lua_tonumber(state, -2).is_nan(),
            _ => false,
        };
        if bad {
            ffi::lua_pop(state, 2);
        } else {
            ffi::lua_rawset(state, -3);
        }
    }
}

unsafe fn push_array(state: *mut lua_State, items: &[Reply], resp3: bool) {
    // SAFETY: as `push_reply`.
    unsafe {
        open_array(state, items.len());
        for (i, item) in items.iter().enumerate() {
            push_reply(state, item, resp3);
            ffi::lua_rawseti(state, -2, (i + 1) as ffi::lua_Integer);
        }
    }
}

unsafe fn push_list(state: *mut lua_State, list: &crate::BulkList, resp3: bool) {
    // SAFETY: as `push_reply`.
    unsafe {
        open_array(state, list.len());
        for (i, item) in list.iter().enumerate() {
            push_optional(state, item, resp3);
            ffi::lua_rawseti(state, -2, (i + 1) as ffi::lua_Integer);
        }
    }
}

unsafe fn push_optional(state: *mut lua_State, bytes: Option<&[u8]>, resp3: bool) {
    // SAFETY: as `push_reply`.
    unsafe {
        match bytes {
            Some(bytes) => push_bytes(state, bytes),
            None => push_nil(state, resp3),
        }
    }
}

unsafe fn push_nil(state: *mut lua_State, resp3: bool) {
    // SAFETY: plain pushes.
    unsafe {
        if resp3 {
            ffi::lua_pushnil(state);
        } else {
            ffi::lua_pushboolean(state, 0);
        }
    }
}

unsafe fn push_field(state: *mut lua_State, name: &'static CStr, value: &[u8]) {
    // SAFETY: as `push_reply`.
    unsafe {
        ffi::lua_createtable(state, 0, 1);
        push_bytes(state, value);
        ffi::lua_setfield(state, -2, name.as_ptr());
    }
}

/// Pushes a table with room for `len` elements, and charges for filling it.
unsafe fn open_array(state: *mut lua_State, len: usize) {
    // SAFETY: as `push_reply`.
    unsafe {
        lua_charge(state, 2 * len);
        ffi::lua_createtable(state, c_int::try_from(len).unwrap_or(0), 0);
    }
}

#[inline]
pub(super) unsafe fn push_bytes(state: *mut lua_State, bytes: &[u8]) {
    // SAFETY: as `push_reply`; the bytes are copied.
    unsafe {
        ffi::lua_pushlstring_(state, bytes.as_ptr().cast::<c_char>(), bytes.len());
    }
}
