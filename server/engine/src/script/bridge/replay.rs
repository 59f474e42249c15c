//! Stands in for the code of a library, so that FCALL costs the same in a library of any size.
//!
//! Invariant: a call cannot tell whether the library's code has run again before it. Its result, its work and
//! its allocations are the same on every thread, and in the old releases, which ran the code each time.
//!
//! The code runs once, in a *rehearsal*: a call that stops where the code ends. The interpreter then keeps all
//! that it has made, and undoes each later run's changes to it (`lkeep.h` in `server/lua`). Calls run a
//! *replay* in place of the prelude's `run_library`. It installs the same functions and sets all counters to where they stood.

#![allow(unsafe_code)]

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_uint};
use std::ptr;

use mlua::ffi::{self, lua_Debug, lua_State};

use super::shared::{Refs, Shared, raise_kill, shared_upvalue};

/// The depth of the prelude's `run_library`, below `enter` and `call_function`.
const RUN_LIBRARY_DEPTH: c_int = 3;

/// The upvalues of a replay, after `Shared`: its [`Recording`], the prelude's `call_function`, and the functions.
const RECORDING: c_int = 2;
const CALL_FUNCTION: c_int = 3;
const FUNCTIONS: c_int = 4;

/// `lua_Counts` of `lkeep.c`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Counts {
    allocated: usize,
    deepest: usize,
    hook_count: c_int,
    last_id: c_uint,
}

// Holdfast's additions to Lua: server/lua/lua-5.1.5/lkeep.c. None of these raises.
unsafe extern "C" {
    fn lua_getcounts(state: *mut lua_State, counts: *mut Counts);
    fn lua_setcounts(state: *mut lua_State, counts: *const Counts);
    fn lua_hookreturns(state: *mut lua_State, hook: ffi::lua_Hook);
    fn lua_calldepth(state: *mut lua_State) -> c_int;
    fn lua_keepnewer(state: *mut lua_State);
    pub(super) fn lua_undochanges(state: *mut lua_State);
}

thread_local! {
    /// The counters at the end of a rehearsal. A hook has no upvalue through which it could report them.
    static REHEARSED: Cell<Option<Counts>> = const { Cell::new(None) };
}

/// What a replay restores.
#[derive(Clone, Copy)]
struct Recording {
    counts: Counts,
    /// The work that was last reported to the caller.
    work: u64,
    /// See [`Refs::registered`].
    upvalue: c_int,
}

/// Notes where the prelude has the variables that a replay needs. Must run in protected mode.
pub(super) unsafe fn find_variables(state: *mut lua_State, refs: &mut Refs) {
    // Leaves the variable's value on the stack.
    let find = |function: c_int, wanted: &CStr| {
        // SAFETY: owns no value with a destructor, and needs six of the 20 free slots in all.
        unsafe {
            ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, function);
            let mut upvalue = 1;
            loop {
                let name = ffi::lua_getupvalue(state, -1, upvalue);
                assert!(!name.is_null(), "Invariant: the prelude's function uses {wanted:?}");
                if CStr::from_ptr(name) == wanted {
                    return upvalue;
                }
                ffi::lua_pop(state, 1);
                upvalue += 1;
            }
        }
    };
    refs.registered = find(refs.call_function, c"registered");
    refs.load_library_runner = find(refs.load_library, c"run_library");
    refs.call_function_runner = find(refs.call_function, c"run_library");
    // SAFETY: as above.
    unsafe {
        refs.run_library = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
        ffi::lua_pop(state, 5);
    }
}

/// The stack ends with a function of the prelude and a chunk. Sets that function's `upvalue`, through which it
/// runs the chunk: to the chunk itself if that is a replay, and otherwise to `run_library`.
pub(super) unsafe fn choose_runner(state: *mut lua_State, refs: &Refs, upvalue: c_int) {
    // SAFETY: needs one free slot, and does not raise.
    unsafe {
        if ffi::lua_iscfunction(state, -1) == 0 {
            ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, refs.run_library);
        } else {
            ffi::lua_pushvalue(state, -1);
        }
        ffi::lua_setupvalue(state, -3, upvalue);
    }
}

/// Pushes a replay that has recorded nothing yet. Must run in protected mode, before its rehearsal.
pub(super) unsafe fn push_blank(state: *mut lua_State, shared: &Shared, call_function: c_int) {
    // SAFETY: owns no value with a destructor. The `Bridge` keeps `shared` alive as long as the interpreter.
    unsafe {
        ffi::lua_pushlightuserdata(state, ptr::from_ref(shared).cast_mut().cast());
        ffi::lua_newuserdata(state, size_of::<Recording>());
        ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, call_function.into());
        ffi::lua_pushnil(state);
        ffi::lua_pushcclosure(state, replay, FUNCTIONS);
    }
}

/// Makes the run that has just begun to count a rehearsal.
pub(super) unsafe fn stop_after_library(state: *mut lua_State) {
    unsafe extern "C-unwind" fn on_return(state: *mut lua_State, _: *mut lua_Debug) {
        // SAFETY: a hook may raise, and this one owns nothing.
        unsafe {
            if lua_calldepth(state) == RUN_LIBRARY_DEPTH {
                let mut counts = Counts::default();
                lua_getcounts(state, &raw mut counts);
                REHEARSED.set(Some(counts));
                Shared::stop_counting(state);
                raise_kill(state);
            }
        }
    }
    // SAFETY: it sets two fields of the interpreter.
    unsafe { lua_hookreturns(state, on_return) }
}

/// Records the rehearsal that has just ended in the blank replay at this place of the registry.
/// Returns the work that was reported to the caller, or `None` if the library's code has failed.
pub(super) unsafe fn record(
    state: *mut lua_State,
    shared: &Shared,
    refs: &Refs,
    place: c_int,
) -> Option<u64> {
    let counts = REHEARSED.take()?;
    let work = shared.work.total.get();
    // SAFETY: an idle interpreter has free slots, and nothing here allocates. Lua aligns userdata for any number.
    unsafe {
        ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, place.into());
        let replay = ffi::lua_gettop(state);
        lua_keepnewer(state);
        ffi::lua_getupvalue(state, replay, CALL_FUNCTION);
        let upvalue = refs.registered;
        ffi::lua_getupvalue(state, replay + 1, upvalue);
        ffi::lua_setupvalue(state, replay, FUNCTIONS);
        // Otherwise the prelude would keep the functions alive after the replay is released.
        ffi::lua_pushnil(state);
        ffi::lua_setupvalue(state, replay + 1, upvalue);
        ffi::lua_getupvalue(state, replay, RECORDING);
        let recording = ffi::lua_touserdata(state, -1).cast::<Recording>();
        recording.write(Recording { counts, work, upvalue });
        ffi::lua_settop(state, replay - 1);
    }
    Some(work)
}

unsafe extern "C-unwind" fn replay(state: *mut lua_State) -> c_int {
    // SAFETY: only a replay that `record` has completed is run. Nothing here raises.
    unsafe {
        let recording = ffi::lua_touserdata(state, ffi::lua_upvalueindex(RECORDING));
        let Recording { counts, work, upvalue } = *recording.cast::<Recording>();
        ffi::lua_pushvalue(state, ffi::lua_upvalueindex(FUNCTIONS));
        ffi::lua_setupvalue(state, ffi::lua_upvalueindex(CALL_FUNCTION), upvalue);
        shared_upvalue(state).work.total.set(work);
        lua_setcounts(state, &raw const counts);
    }
    0
}
