//! What a run shares with the callbacks in its interpreter, and the error that kills a script.

#![allow(unsafe_code)]

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::ffi::{CStr, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};

use mlua::ffi::{self, lua_State};

use super::heap::HeapLimit;
use super::scoped::CallerSlot;
use crate::collections::FixedMap;
use crate::context::rules::Rules;
use crate::random::Generator;
use crate::script::Caller;
use crate::script::cjson::Settings as JsonSettings;
use crate::{CommandError, Reply};

/// Its address is the error value that means "this script is being killed".
pub(super) static KILL_MARK: u8 = 0;

/// What a run shares with the callbacks registered in its interpreter.
pub(crate) struct Shared {
    /// The caller of the script that runs now.
    pub(crate) caller: CallerSlot,
    /// Whether the script chose RESP3 for the replies it reads.
    pub(crate) resp3: Cell<bool>,
    /// The state of `math.random`; `None` until a run first draws.
    pub(crate) random: Cell<Option<Generator>>,
    /// The settings that this run has changed, for each instance of `cjson` by the address of its own table.
    pub(crate) json_settings: RefCell<FixedMap<usize, JsonSettings>>,
    /// Most bytes that a run may allocate; 0 if they are not counted.
    pub(crate) allowance: Cell<usize>,
    /// Why the script is being killed; set once per run.
    pub(super) kill: Cell<Option<CommandError>>,
    /// Whether `kill` was set in this run.
    pub(super) is_ending: Cell<bool>,
    /// A panic of the caller, to be resumed when Lua's frames are gone.
    pub(super) panic: RefCell<Option<Box<dyn Any + Send>>>,
    /// The reply being turned into Lua values. It lives here, not on the stack, because the
    /// pushes may raise.
    pub(super) reply: RefCell<Reply>,
    /// The line of the script where the last unprotected error arose, 0 if unknown.
    pub(super) error_line: Cell<c_int>,
    pub(super) work: Work,
    pub(super) heap_limit: HeapLimit,
}

impl Default for Shared {
    fn default() -> Self {
        Self {
            caller: CallerSlot::default(),
            resp3: Cell::new(false),
            random: Cell::new(None),
            json_settings: RefCell::default(),
            allowance: Cell::new(0),
            kill: Cell::new(None),
            is_ending: Cell::new(false),
            panic: RefCell::new(None),
            reply: RefCell::new(Reply::Nil),
            error_line: Cell::new(0),
            work: Work::default(),
            heap_limit: HeapLimit::default(),
        }
    }
}

impl Shared {
    /// Lends the caller to a library function; `None` if there is no caller or it panicked. A panic
    /// is resumed after the run, because Lua's `pcall` must not catch it.
    #[inline]
    pub(crate) fn ask<R>(&self, question: impl FnOnce(&mut dyn Caller) -> R) -> Option<R> {
        self.catching(|| self.caller.with(question)).flatten()
    }

    /// Whether the script runs by this rule.
    pub(crate) fn follows(&self, rule: fn(Rules) -> bool) -> bool {
        self.ask(|caller| rule(caller.rules())).unwrap_or(true)
    }

    /// Runs code that Lua has called; `None` if it panicked.
    #[inline]
    pub(super) fn catching<R>(&self, work: impl FnOnce() -> R) -> Option<R> {
        match catch_unwind(AssertUnwindSafe(work)) {
            Ok(answer) => Some(answer),
            Err(panic) => {
                // It must not unwind through Lua's frames, so it is resumed when they are gone.
                self.panic.replace(Some(panic));
                self.end(CommandError::known("ERR script aborted"));
                None
            }
        }
    }

    /// Ends the script with this error, which the script cannot catch.
    pub(super) fn end(&self, error: CommandError) {
        self.kill.set(Some(error));
        self.is_ending.set(true);
    }

    #[inline]
    pub(super) fn is_ending(&self) -> bool {
        self.is_ending.get()
    }
}

/// Registry slots of values that a run needs without allocating.
#[derive(Default, Clone, Copy)]
pub(super) struct Refs {
    pub(super) handler: c_int,
    pub(super) enter: c_int,
    pub(super) globals: c_int,
    pub(super) keys: c_int,
    pub(super) argv: c_int,
    /// The prelude's functions that run a library, and the environment of its code.
    pub(super) load_library: c_int,
    pub(super) call_function: c_int,
    pub(super) library_env: c_int,
    /// The prelude's `run_library`.
    pub(super) run_library: c_int,
    /// These three are numbers of upvalues: that function's in the two others, and `registered` in `call_function`.
    pub(super) load_library_runner: c_int,
    pub(super) call_function_runner: c_int,
    pub(super) registered: c_int,
    /// The tables that hold the keys and the arguments of each run in turn.
    pub(super) keys_table: c_int,
    pub(super) argv_table: c_int,
}

/// The field that marks an error as one that statistics have counted.
pub(super) const COUNTED: &CStr = c"ignore_error_stats_update";

pub(super) unsafe fn raise_kill(state: *mut lua_State) -> ! {
    // SAFETY: pushing a light userdata does not allocate; the caller owns nothing.
    unsafe {
        ffi::lua_pushlightuserdata(state, (&raw const KILL_MARK).cast_mut().cast::<c_void>());
        ffi::lua_error(state)
    }
}

pub(super) unsafe fn is_kill(state: *mut lua_State, index: c_int) -> bool {
    // SAFETY: plain reads.
    unsafe {
        ffi::lua_type(state, index) == ffi::LUA_TLIGHTUSERDATA
            && ffi::lua_touserdata(state, index).cast_const() == (&raw const KILL_MARK).cast()
    }
}

#[inline]
pub(super) unsafe fn shared_upvalue<'a>(state: *mut lua_State) -> &'a Shared {
    // SAFETY: `install` gives every function that uses this a first upvalue that points to the
    // `Shared` which the `Bridge` keeps alive longer than any run.
    unsafe { &*ffi::lua_touserdata(state, ffi::lua_upvalueindex(1)).cast::<Shared>() }
}

/// The work of a run.
#[derive(Default)]
pub(super) struct Work {
    /// The total that was last reported to the caller.
    pub(super) total: Cell<u64>,
    /// The work that Rust functions have charged since then.
    pub(super) uncounted: Cell<u64>,
    pub(super) per_interrupt: Cell<u64>,
    /// Whether a library function in Rust is running, which no error of the interpreter may unwind.
    pub(super) in_library: Cell<bool>,
}
