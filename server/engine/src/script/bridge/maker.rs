//! Makes Lua's values for the library functions that are written in Rust.
//!
//! Invariant: the interpreter raises no error and collects no garbage while a [`Maker`] is in use. So its user
//! may own anything, and the invariant of `value.rs` holds. A lack of memory is an ordinary result.

#![allow(unsafe_code)]

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::marker::PhantomData;
use std::ptr::{self, NonNull};

use mlua::ffi::lua_State;

use super::value::{Function, Slot, Table, Text, Value};
use crate::script::LibError;

/// Lua's `LUAI_MAXNUMBER2STR`.
const NUMBER_LEN_MAX: usize = 32;
/// The interpreter always has this string, so making it cannot fail.
pub(super) const NO_MEMORY: &str = "not enough memory";

type Object = Option<NonNull<c_void>>;

// Holdfast's additions to Lua: server/lua/lua-5.1.5/lhost.c. None of these raises.
unsafe extern "C-unwind" {
    fn lua_hostresults(state: *mut lua_State, count: c_int) -> Object;
    fn lua_makestring(state: *mut lua_State, bytes: *const u8, len: usize) -> Object;
    fn lua_maketable(state: *mut lua_State, metatable: *mut c_void) -> Object;
    fn lua_makefunction(state: *mut lua_State, builtin: *const c_void, env: *mut c_void) -> Object;
    fn lua_setentry(state: *mut lua_State, table: *mut c_void, entry: *const c_void) -> c_int;
    fn lua_getborder(state: *mut lua_State, table: *mut c_void) -> c_int;
    fn lua_writenumber(room: *mut u8, number: f64) -> c_int;
}

/// Makes values in an interpreter, which counts their memory.
pub(crate) struct Maker<'a> {
    state: *mut lua_State,
    allocations: Cell<usize>,
    /// The nested calls that must be possible for its allocations: see `lua_endhost`.
    frames: Cell<c_int>,
    lifetime: PhantomData<Value<'a>>,
}

impl<'a> Maker<'a> {
    /// The invariant of this module must hold for `'a`.
    #[inline]
    pub(super) unsafe fn new(state: *mut lua_State) -> Self {
        Self { state, allocations: Cell::new(0), frames: Cell::new(2), lifetime: PhantomData }
    }

    #[inline]
    fn made(&self, object: Object) -> Result<NonNull<c_void>, LibError> {
        self.allocations.set(self.allocations.get() + 1);
        object.ok_or_else(no_memory)
    }

    #[inline]
    pub(crate) fn text(&self, bytes: &[u8]) -> Result<Text<'a>, LibError> {
        // SAFETY: the bytes are copied into a string, which nothing collects during `'a`.
        unsafe {
            Ok(Text::new(self.made(lua_makestring(self.state, bytes.as_ptr(), bytes.len()))?))
        }
    }

    #[inline]
    pub(crate) fn string(&self, bytes: &[u8]) -> Result<Value<'a>, LibError> {
        self.text(bytes).map(Value::String)
    }

    /// A number as `tostring` writes it.
    pub(crate) fn text_of_number(&self, number: f64) -> Result<Text<'a>, LibError> {
        let mut room = [0; NUMBER_LEN_MAX];
        // SAFETY: that is room enough for any number.
        let len = unsafe { lua_writenumber(room.as_mut_ptr(), number) };
        self.text(&room[..len as usize])
    }

    /// An empty table.
    #[inline]
    pub(crate) fn table(&self, metatable: Option<Table<'a>>) -> Result<Table<'a>, LibError> {
        let metatable = metatable.map_or(ptr::null_mut(), Table::as_ptr);
        // SAFETY: as `text`.
        unsafe { Ok(Table::new(self.made(lua_maketable(self.state, metatable))?)) }
    }

    /// A closure that only holds `builtin` and `own`: see `builtin::function`.
    pub(super) fn function(
        &self,
        builtin: *const c_void,
        own: Option<Table<'a>>,
    ) -> Result<Value<'a>, LibError> {
        let own = own.map_or(ptr::null_mut(), Table::as_ptr);
        // SAFETY: as `text`.
        unsafe {
            let object = lua_makefunction(self.state, builtin, own);
            Ok(Value::Function(Function::new(self.made(object)?)))
        }
    }

    /// `table[key] = value`, without metamethods.
    #[inline]
    pub(crate) fn set(
        &self,
        table: Table<'a>,
        key: Value<'a>,
        value: Value<'a>,
    ) -> Result<(), LibError> {
        match key {
            Value::Nil | Value::Thread | Value::Userdata => {
                return Err(LibError::text("table index is nil"));
            }
            Value::Number(n) if n.is_nan() => return Err(LibError::text("table index is NaN")),
            _ => {}
        }
        let entry = [Slot::new(key), Slot::new(value)];
        self.allocations.set(self.allocations.get() + 1);
        // SAFETY: all three are alive, and Lua accepts the key.
        let is_stored = unsafe { lua_setentry(self.state, table.as_ptr(), entry.as_ptr().cast()) };
        if is_stored == 0 { Err(no_memory()) } else { Ok(()) }
    }

    /// `table.name = value`
    pub(crate) fn set_field(
        &self,
        table: Table<'a>,
        name: &str,
        value: Value<'a>,
    ) -> Result<(), LibError> {
        self.set(table, self.string(name.as_bytes())?, value)
    }

    /// A table with one string.
    pub(crate) fn record(&self, name: &str, text: &[u8]) -> Result<Value<'a>, LibError> {
        let table = self.table(None)?;
        self.set_field(table, name, self.string(text)?)?;
        Ok(Value::Table(table))
    }

    /// `#table`
    pub(crate) fn border(&self, table: Table<'a>) -> i64 {
        // SAFETY: it only reads the table.
        unsafe { lua_getborder(self.state, table.as_ptr()) }.into()
    }

    /// The number of its allocations, and the nested calls that must be possible for them.
    #[inline]
    pub(super) fn needs(&self) -> (usize, c_int) {
        (self.allocations.get(), self.frames.get())
    }

    /// Lets the call succeed where only one more call could be nested, as `cjson.decode` does in every release.
    pub(crate) fn need_no_frame(&self) {
        self.frames.set(1);
    }

    /// Puts `values` on the stack in place of the arguments, which must not be read afterwards.
    #[inline]
    pub(super) unsafe fn give(&self, values: &[Value<'a>]) -> Result<c_int, LibError> {
        let count = values.len() as c_int;
        // SAFETY: there are that many slots, and all are filled before the interpreter looks at them.
        unsafe {
            let slots =
                lua_hostresults(self.state, count).ok_or_else(no_memory)?.cast::<Slot<'a>>();
            for (place, value) in values.iter().enumerate() {
                slots.add(place).write(Slot::new(*value));
            }
        }
        Ok(count)
    }

    /// Puts the value of an error on the stack, as [`Self::give`] does.
    #[cold]
    pub(super) unsafe fn give_error(&self, error: LibError) {
        self.frames.set(2);
        let value = match error {
            LibError::Ended => Ok(Value::Nil),
            LibError::Text(text) => self.string(text.as_bytes()),
            LibError::Reply(text) => self.record("err", text.as_bytes()),
        };
        let value = value.or_else(|_| self.string(NO_MEMORY.as_bytes())).unwrap_or(Value::Nil);
        // SAFETY: the caller's promise. There is always room for one value.
        let _ = unsafe { self.give(&[value]) };
    }
}

#[cold]
fn no_memory() -> LibError {
    LibError::text(NO_MEMORY)
}
