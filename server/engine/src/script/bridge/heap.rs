//! The limit on the interpreter's heap, which is higher for a script that has written.

#![allow(unsafe_code)]

use std::cell::Cell;

use mlua::ffi::{self, lua_State};

/// A memory limit that is never reached.
pub(crate) const UNLIMITED: usize = usize::MAX >> 1;

/// How far a script that has written may exceed the limit. Stopping it is expensive, or leaves it half done.
const RESERVE_BYTES: usize = 256 << 20;

// Holdfast's addition to Lua's interface: server/lua/lua-5.1.5/lua.h. It only sets a field.
unsafe extern "C" {
    fn lua_setheaplimit(state: *mut lua_State, bytes: usize);
}

/// Lifts the limit for the rest of a run. `state` is always a thread of the interpreter that it limits.
#[derive(Default)]
pub(super) struct HeapLimit {
    /// The limit while it is not lifted.
    bytes: Cell<usize>,
    is_lifted: Cell<bool>,
}

impl HeapLimit {
    /// Sets the limit at which each run begins.
    pub(super) unsafe fn set(&self, state: *mut lua_State, bytes: usize) {
        self.bytes.set(bytes);
        // SAFETY: the caller passes a live interpreter.
        unsafe { lua_setheaplimit(state, self.bytes()) }
    }

    /// The limit that is in force.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.bytes.get() + if self.is_lifted() { RESERVE_BYTES } else { 0 }
    }

    #[inline]
    pub(super) fn is_lifted(&self) -> bool {
        self.is_lifted.get()
    }

    #[inline]
    pub(super) unsafe fn lift(&self, state: *mut lua_State) {
        if !self.is_lifted.replace(true) {
            // SAFETY: as `set`.
            unsafe { lua_setheaplimit(state, self.bytes()) }
        }
    }

    #[inline]
    pub(super) unsafe fn restore(&self, state: *mut lua_State) {
        if self.is_lifted.replace(false) {
            // SAFETY: as `set`.
            unsafe { lua_setheaplimit(state, self.bytes()) }
        }
    }

    /// Collects all garbage of an idle interpreter.
    pub(super) unsafe fn collect(&self, state: *mut lua_State) {
        // SAFETY: the collector allocates when it shrinks a table of its own. Without a limit that cannot
        // raise, and no script can set a finalizer.
        unsafe {
            lua_setheaplimit(state, UNLIMITED);
            ffi::lua_gc(state, ffi::LUA_GCCOLLECT, 0);
            lua_setheaplimit(state, self.bytes());
        }
    }
}
