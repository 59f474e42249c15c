//! The limit on the interpreter's heap, which must not stop a script that has written.

use std::cell::{Cell, OnceCell};

use mlua::{Lua, WeakLua};

/// A memory limit that is never reached. With no limit at all, mlua would not protect its calls.
pub(crate) const UNLIMITED: usize = usize::MAX >> 1;

/// Lifts the allocator's limit for the rest of a run. No method touches the interpreter's stack.
#[derive(Default)]
pub(super) struct HeapLimit {
    /// It is weak, because the interpreter's functions own this value.
    lua: OnceCell<WeakLua>,
    /// The limit, while it is lifted.
    lifted_bytes: Cell<Option<usize>>,
}

impl HeapLimit {
    pub(super) fn attach(&self, lua: &Lua) {
        self.lua.get_or_init(|| lua.weak());
    }

    fn lua(&self) -> Lua {
        self.lua.get().expect("Invariant: the bridge attaches it before any run").upgrade()
    }

    pub(super) fn lift(&self) {
        if self.lifted_bytes.get().is_none() {
            self.lifted_bytes.set(self.lua().set_memory_limit(UNLIMITED).ok());
        }
    }

    pub(super) fn restore(&self) {
        if let Some(bytes) = self.lifted_bytes.take() {
            // Cannot fail, because mlua created this interpreter.
            let _ = self.lua().set_memory_limit(bytes);
        }
    }
}
