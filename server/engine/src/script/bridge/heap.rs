//! The limit on the interpreter's heap, which must not stop a script that has written.

use std::cell::{Cell, OnceCell};

use mlua::{Lua, WeakLua};

use crate::script::vm::UNLIMITED;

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

    /// Whether the heap has grown beyond the lifted limit.
    pub(super) fn is_exceeded(&self) -> bool {
        self.lifted_bytes.get().is_some_and(|bytes| self.lua().used_memory() > bytes)
    }

    pub(super) fn restore(&self) {
        if let Some(bytes) = self.lifted_bytes.take() {
            // Cannot fail, because mlua created this interpreter.
            let _ = self.lua().set_memory_limit(bytes);
        }
    }
}
