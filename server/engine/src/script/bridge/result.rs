//! Converts what a script returns into a reply. All reads here are raw: they call no metamethod,
//! convert nothing in place and allocate nothing in the interpreter, so nothing can raise.

#![allow(unsafe_code)]

use std::cell::Cell;
use std::ffi::c_int;
use std::slice;

use mlua::ffi::{self, lua_State};

use super::shared::{Refs, Shared};
use crate::script::number;
use crate::{Blob, CommandError, Reply};

/// Deepest nesting of a script's result. Each level needs a stack frame here and in the encoder.
const RESULT_DEPTH_MAX: usize = 1_000;

/// The bytes of the string at `index`. The value must be a string, because a number would be
/// converted in place, which allocates. The slice is valid while the string stays on the stack.
pub(super) unsafe fn string_at<'a>(state: *mut lua_State, index: c_int) -> &'a [u8] {
    // SAFETY: Lua strings are immutable and do not move; the caller keeps it on the stack.
    unsafe {
        let mut len = 0;
        let start = ffi::lua_tolstring(state, index, &raw mut len);
        if start.is_null() { b"" } else { slice::from_raw_parts(start.cast::<u8>(), len) }
    }
}

/// The text of an error value, as `tostring` gives it; `None` for tables, functions and the like.
pub(super) unsafe fn error_text(state: *mut lua_State, index: c_int) -> Option<Vec<u8>> {
    // SAFETY: plain reads.
    unsafe {
        match ffi::lua_type(state, index) {
            ffi::LUA_TSTRING => Some(string_at(state, index).to_vec()),
            ffi::LUA_TNUMBER => {
                Some(number::format_g(ffi::lua_tonumber(state, index), 14).into_bytes())
            }
            ffi::LUA_TNIL => Some(b"nil".to_vec()),
            ffi::LUA_TBOOLEAN if ffi::lua_toboolean(state, index) != 0 => Some(b"true".to_vec()),
            ffi::LUA_TBOOLEAN => Some(b"false".to_vec()),
            _ => None,
        }
    }
}

/// Pushes `table[field]` without metamethods.
pub(super) unsafe fn raw_field(state: *mut lua_State, table: c_int, field: c_int) {
    // SAFETY: `table` is absolute; the key is an interned string, so nothing allocates or raises.
    unsafe {
        ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, field.into());
        ffi::lua_rawget(state, table);
    }
}

/// Whether statistics have already counted the error whose table is at the absolute `index`.
pub(super) unsafe fn is_counted(state: *mut lua_State, index: c_int, refs: &Refs) -> bool {
    // SAFETY: raw reads; the caller has a free slot on the stack.
    unsafe {
        raw_field(state, index, refs.counted);
        let counted = ffi::lua_toboolean(state, -1) != 0;
        ffi::lua_pop(state, 1);
        counted
    }
}

/// Reads what a script returned.
pub(super) struct Reader<'a> {
    pub(super) state: *mut lua_State,
    pub(super) refs: &'a Refs,
    pub(super) shared: &'a Shared,
    /// The bytes of the reply so far.
    pub(super) len: Cell<usize>,
}

impl Reader<'_> {
    /// Converts the value at the absolute `index` by Redis's rules. If the script must end
    /// meanwhile, the reply is incomplete and must not be used.
    pub(super) unsafe fn reply(&self, index: c_int, depth: usize) -> Reply {
        /// Cost of a value in instructions, besides its bytes.
        const VALUE: usize = 10;
        const BYTES_PER_INSTRUCTION: usize = 16;
        let (state, resp3) = (self.state, self.shared.resp3.get());
        // SAFETY: the reads of the value itself are plain. For tables see `table`.
        unsafe {
            let kind = ffi::lua_type(state, index);
            let text = if kind == ffi::LUA_TSTRING { string_at(state, index) } else { b"" };
            let before = self.len.replace(self.len.get() + size_of::<Reply>() + text.len());
            if self.shared.charge(VALUE + text.len() / BYTES_PER_INSTRUCTION).is_err()
                || self.shared.check_buffer(before).is_err()
            {
                return Reply::Nil;
            }
            match kind {
                ffi::LUA_TSTRING => Reply::bulk(text),
                ffi::LUA_TNUMBER => {
                    Reply::Integer(number::truncate(ffi::lua_tonumber(state, index)))
                }
                ffi::LUA_TBOOLEAN => match (ffi::lua_toboolean(state, index) != 0, resp3) {
                    (yes, true) => Reply::Bool(yes),
                    (true, false) => Reply::Integer(1),
                    (false, false) => Reply::Nil,
                },
                ffi::LUA_TTABLE if depth >= RESULT_DEPTH_MAX => stack_limit(),
                ffi::LUA_TTABLE => self.table(index, depth + 1),
                _ => Reply::Nil,
            }
        }
    }

    unsafe fn table(&self, table: c_int, depth: usize) -> Reply {
        let state = self.state;
        // SAFETY: the memory limit is off (see `Bridge::result`), so `lua_checkstack` cannot fail
        // for lack of memory. It returns 0 at Lua's own limit. Raw reads do not raise. `lua_next`
        // raises only on a key that is not in the table, and the key here always is.
        unsafe {
            if ffi::lua_checkstack(state, 6) == 0 {
                return stack_limit();
            }
            let base = ffi::lua_gettop(state);
            let [err, ok, double, map, set, big_number, verbatim, string, _format] =
                self.refs.fields;
            let reply = 'found: {
                for field in [err, ok, big_number] {
                    raw_field(state, table, field);
                    if ffi::lua_type(state, -1) == ffi::LUA_TSTRING {
                        let text = string_at(state, -1);
                        break 'found if field == err {
                            let error = CommandError::new(String::from_utf8_lossy(text));
                            let counted = is_counted(state, table, self.refs);
                            Reply::error(if counted { error.counted() } else { error })
                        } else if field == ok {
                            status(text)
                        } else {
                            Reply::BigNumber(Blob::from(one_line(text)))
                        };
                    }
                    ffi::lua_pop(state, 1);
                }
                raw_field(state, table, double);
                if ffi::lua_type(state, -1) == ffi::LUA_TNUMBER {
                    break 'found Reply::Double(ffi::lua_tonumber(state, -1));
                }
                raw_field(state, table, map);
                if ffi::lua_type(state, -1) == ffi::LUA_TTABLE {
                    break 'found Reply::Map(self.pairs(depth));
                }
                raw_field(state, table, set);
                if ffi::lua_type(state, -1) == ffi::LUA_TTABLE {
                    let pairs = self.pairs(depth);
                    break 'found Reply::Set(pairs.into_iter().map(|(member, _)| member).collect());
                }
                raw_field(state, table, verbatim);
                if ffi::lua_type(state, -1) == ffi::LUA_TTABLE {
                    let inner = ffi::lua_gettop(state);
                    raw_field(state, inner, string);
                    if ffi::lua_type(state, -1) == ffi::LUA_TSTRING {
                        break 'found Reply::Verbatim(Blob::copy_from(string_at(state, -1)));
                    }
                }
                ffi::lua_settop(state, base);
                let mut items = Vec::new();
                for i in 1.. {
                    ffi::lua_rawgeti(state, table, i);
                    if ffi::lua_type(state, -1) == ffi::LUA_TNIL || self.shared.is_ending() {
                        break;
                    }
                    items.push(self.reply(base + 1, depth));
                    ffi::lua_pop(state, 1);
                }
                Reply::Array(items)
            };
            ffi::lua_settop(state, base);
            reply
        }
    }

    /// The entries of the table on top of the stack.
    unsafe fn pairs(&self, depth: usize) -> Vec<(Reply, Reply)> {
        let state = self.state;
        // SAFETY: as `table`; `reply` leaves the key on the stack unchanged, in
        // particular it never turns a number into a string.
        unsafe {
            let table = ffi::lua_gettop(state);
            if ffi::lua_checkstack(state, 6) == 0 {
                return Vec::new();
            }
            let mut pairs = Vec::new();
            ffi::lua_pushnil(state);
            while !self.shared.is_ending() && ffi::lua_next(state, table) != 0 {
                let key = self.reply(table + 1, depth);
                pairs.push((key, self.reply(table + 2, depth)));
                ffi::lua_settop(state, table + 1);
            }
            pairs
        }
    }
}

fn stack_limit() -> Reply {
    Reply::error(CommandError::known("ERR reached lua stack limit"))
}

fn status(text: &[u8]) -> Reply {
    if text == b"OK" { Reply::Ok } else { Reply::Simple(one_line(text).into()) }
}

/// `text` on one line, as the protocol requires.
fn one_line(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(['\r', '\n'], " ")
}
