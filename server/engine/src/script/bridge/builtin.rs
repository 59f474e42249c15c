//! Calls the library functions that are written in Rust, and raises their errors.

#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};
use std::mem::MaybeUninit;
use std::ptr::{self, NonNull};
use std::slice;

use mlua::ffi::{self, lua_State};

use super::maker::{Maker, NO_MEMORY};
use super::shared::{Shared, raise_kill};
use super::value::{Table, Value, top};
use crate::script::LibError;
use crate::script::args::{Args, Builtin, Results};

/// Cost of calling such a function, without its own work.
const CALL_WORK: usize = 60;

/// `lua_HostCall` of `lhost.c`.
#[repr(C)]
struct HostCall {
    args: *const c_void,
    count: c_int,
    hook_count: c_int,
    shared: *const c_void,
    builtin: *const c_void,
    environment: NonNull<c_void>,
    heap_bytes: usize,
}

// Holdfast's additions to Lua: server/lua/lua-5.1.5/lhost.c. Each can raise.
unsafe extern "C-unwind" {
    fn lua_beginhost(state: *mut lua_State, work: usize, call: *mut HostCall);
    fn lua_endhost(state: *mut lua_State, call: *const HostCall, allocations: usize, frames: c_int);
    fn lua_nomemory(state: *mut lua_State) -> !;
}

/// A function that the prelude must pass to [`make_raising`]. It finds `own` in [`Args::own`].
pub(crate) fn function<'a>(
    maker: &Maker<'a>,
    builtin: &'static Builtin,
    own: Option<Table<'a>>,
) -> Result<Value<'a>, LibError> {
    maker.function(ptr::from_ref(builtin).cast(), own)
}

/// Stores such functions in `table`, by their names.
pub(crate) fn set_functions<'a>(
    maker: &Maker<'a>,
    table: Table<'a>,
    builtins: &'static [Builtin],
    own: Option<Table<'a>>,
) -> Result<(), LibError> {
    builtins.iter().try_for_each(|builtin| {
        maker.set_field(table, builtin.name, function(maker, builtin, own)?)
    })
}

/// Makes a library, or one of its functions.
pub(crate) type Make = for<'a> fn(&Maker<'a>) -> Result<Value<'a>, LibError>;

/// Leaves only the result of `make` on the stack. No script may be running.
pub(super) unsafe fn push_made(state: *mut lua_State, make: Make) {
    // SAFETY: without a script nothing is counted, and so nothing raises. The heap has no limit yet.
    unsafe {
        let maker = Maker::new(state);
        let given = make(&maker).and_then(|value| maker.give(&[value]));
        given.expect("Invariant: the sandbox is built before the heap is limited");
    }
}

/// Gives scripts a function of [`function`]: (function) → function.
///
/// One closure could do the work of both. But scripts see the serial numbers of the sandbox's objects, and
/// `cjson.new` is charged for its closures, so every release must have as many.
pub(super) unsafe extern "C-unwind" fn make_raising(state: *mut lua_State) -> c_int {
    // SAFETY: owns no value with a destructor. Only the prelude has this function.
    unsafe {
        ffi::lua_settop(state, 1);
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
        ffi::lua_insert(state, 1);
        ffi::lua_pushcclosure(state, raising, 2);
        1
    }
}

/// Calls a library function, and raises its error with the position of the caller, as a C function would.
unsafe extern "C-unwind" fn raising(state: *mut lua_State) -> c_int {
    // SAFETY: `make_raising` has given it the upvalues that `lua_beginhost` reads. What has a destructor
    // is gone before `lua_endhost`.
    unsafe {
        let mut call = MaybeUninit::uninit();
        lua_beginhost(state, CALL_WORK, call.as_mut_ptr());
        let call = call.assume_init_ref();
        let shared = &*call.shared.cast::<Shared>();
        let maker = Maker::new(state);
        shared.work.in_library.set(true);
        let count = shared.catching(|| run(call, shared, &maker)).flatten();
        shared.work.in_library.set(false);
        let (allocations, frames) = maker.needs();
        lua_endhost(state, call, allocations, frames);
        if shared.is_ending() {
            raise_kill(state);
        }
        if let Some(count) = count {
            return count;
        }
        if let Value::String(text) = top(state) {
            if text.as_bytes() == NO_MEMORY.as_bytes() {
                lua_nomemory(state);
            }
            ffi::luaL_where(state, 1);
            ffi::lua_insert(state, 1);
            ffi::lua_concat(state, 2);
        }
        ffi::lua_error(state)
    }
}

/// Leaves the results on the stack and returns their number, or leaves an error.
#[inline]
unsafe fn run(call: &HostCall, shared: &Shared, maker: &Maker<'_>) -> Option<c_int> {
    // SAFETY: `lua_beginhost` has filled `call`, and the stack is not touched until the function has returned.
    unsafe {
        let builtin = &*call.builtin.cast::<Builtin>();
        let values = slice::from_raw_parts(call.args.cast(), call.count as usize);
        let args = Args::new(builtin, values, Table::new(call.environment), maker, shared);
        let given = match (builtin.run)(&args) {
            Ok(Results::One(value)) => maker.give(&[value]),
            Ok(Results::Any(values)) => maker.give(&values),
            Err(error) => Err(error),
        };
        given.map_err(|error| maker.give_error(error)).ok()
    }
}
