//! The limit on the interpreter's heap, which is higher for a script that has written.

use std::cell::{Cell, OnceCell};

use mlua::{Lua, WeakLua};

/// A memory limit that is never reached. With no limit at all, mlua would not protect its calls.
pub(crate) const UNLIMITED: usize = usize::MAX >> 1;

/// How far a script that has written may exceed the limit. Stopping it is expensive, or leaves it half done.
const RESERVE_BYTES: usize = 256 << 20;

/// Lifts the allocator's limit for the rest of a run. No method touches the interpreter's stack.
#[derive(Default)]
pub(crate) struct HeapLimit {
    /// It is weak, because the interpreter's functions own this value.
    lua: OnceCell<WeakLua>,
    /// The limit while it is not lifted.
    bytes: Cell<usize>,
    is_lifted: Cell<bool>,
}

impl HeapLimit {
    pub(super) fn attach(&self, lua: &Lua) {
        self.lua.get_or_init(|| lua.weak());
    }

    fn lua(&self) -> Lua {
        self.lua.get().expect("Invariant: the bridge attaches it before any run").upgrade()
    }

    /// Sets the limit at which each run begins.
    pub(crate) fn set(&self, bytes: usize) {
        self.bytes.set(bytes);
        self.apply();
    }

    /// The limit that is in force.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.get() + if self.is_lifted() { RESERVE_BYTES } else { 0 }
    }

    pub(super) fn is_lifted(&self) -> bool {
        self.is_lifted.get()
    }

    pub(super) fn lift(&self) {
        if !self.is_lifted.replace(true) {
            self.apply();
        }
    }

    pub(super) fn restore(&self) {
        if self.is_lifted.replace(false) {
            self.apply();
        }
    }

    fn apply(&self) {
        // Cannot fail, because mlua created this interpreter.
        let _ = self.lua().set_memory_limit(self.bytes());
    }
}
