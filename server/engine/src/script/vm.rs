//! One interpreter: compiles scripts once, runs them, and formats their errors.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use holdfast_alloc::block_len;
use holdfast_alloc::buffers::{Buffer, Charge};
use mlua::Lua;

use super::bridge::heap::UNLIMITED;
use super::library::{self, Metadata};
use super::{Caller, Sha, Shebang, sandbox};
use crate::keyspace::{Function, Library};
use crate::script::bridge::lua::{Bridge, ChunkKind, ChunkRef, Entry, Failure};
use crate::script::bridge::shared::Shared;
use crate::{CommandError, CommandResult, Reply};

/// The beginning of the error of a library whose code fails.
pub const REGISTRATION_FAILED: &str = "ERR Error registering functions";

/// Limits of an interpreter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Most bytes that all values of the interpreter may use. A script that needs more gets the
    /// error `not enough memory`.
    pub memory_bytes_max: usize,
    /// Whether `memory_bytes_max` limits the sum of all that one run allocates, instead of the heap.
    /// The size of the heap depends on earlier scripts and the sum does not, so members of a cluster
    /// need this. A script cannot catch the error then.
    pub counts_allocations: bool,
    /// Number of instructions between two calls of [`Caller::interrupt`].
    pub instructions_per_interrupt: u32,
    /// Most compiled scripts to keep. Beyond that, all are dropped and compiled again when needed.
    pub compiled_scripts_max: usize,
    /// Whether scripts see `server`, which is Valkey's name for `redis`.
    pub has_server: bool,
    /// Whether scripts see `os.clock`.
    pub has_clock: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            // A reply of proto-max-bulk-len (512 MiB) does not fit. This is intended, because a
            // script should not be able to hold half a gigabyte per thread.
            memory_bytes_max: 256 << 20,
            counts_allocations: false,
            instructions_per_interrupt: 10_000,
            compiled_scripts_max: 10_000,
            has_server: true,
            has_clock: false,
        }
    }
}

/// The garbage that an interpreter may keep between scripts. Lua collects only while it allocates.
const GARBAGE_BYTES_MAX: usize = 4 << 20;

/// A Lua interpreter for scripts. It belongs to the thread that created it.
///
/// Nothing that a script does outlives its run, except compiled code and garbage.
pub struct Vm {
    lua: Lua,
    bridge: Bridge,
    shared: Rc<Shared>,
    limits: Limits,
    compiled: RefCell<hashbrown::HashMap<Sha, ChunkRef, foldhash::fast::FixedState>>,
    /// By [`Library::id`].
    libraries: RefCell<hashbrown::HashMap<u64, ChunkRef, foldhash::fast::FixedState>>,
    running: Cell<bool>,
    /// The size of the heap after the last collection between scripts.
    live_bytes: Cell<usize>,
    heap_charge: RefCell<Charge>,
    /// For the table of `compiled`.
    table_charge: RefCell<Charge>,
}

impl Vm {
    /// A fresh interpreter.
    ///
    /// # Panics
    /// If there is not enough memory for an empty interpreter.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        let shared = Rc::new(Shared::default());
        let names = sandbox::Names { has_server: limits.has_server, has_clock: limits.has_clock };
        let (lua, bridge) = match sandbox::build(&shared, names) {
            Ok(built) => built,
            // All inputs are constants of this module, so only a lack of memory can cause this.
            Err(error) => panic!("the Lua sandbox cannot be built: {error}"),
        };
        let (heap_max, allowance) = match limits.counts_allocations {
            true => (UNLIMITED, limits.memory_bytes_max),
            false => (limits.memory_bytes_max, 0),
        };
        shared.allowance.set(allowance);
        shared.heap_limit.set(heap_max);
        Self {
            compiled: RefCell::default(),
            libraries: RefCell::default(),
            running: Cell::new(false),
            live_bytes: Cell::new(lua.used_memory()),
            heap_charge: RefCell::new(Buffer::Lua.charge(lua.used_memory() + bridge.slack())),
            table_charge: RefCell::default(),
            lua,
            bridge,
            shared,
            limits,
        }
    }

    /// The limits that it was created with.
    #[must_use]
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// Bytes that the last run has allocated; 0 without [`Limits::counts_allocations`].
    #[must_use]
    pub fn allocated_bytes(&self) -> usize {
        self.bridge.allocated()
    }

    /// Checks that `body` compiles, and keeps the result for [`Vm::run`] (SCRIPT LOAD).
    ///
    /// # Errors
    /// `ERR Error compiling script (new function): …`, or an error in the `#!` line.
    pub fn compile(&self, sha: &Sha, body: &[u8]) -> Result<(), CommandError> {
        let compiled = self.chunk(sha, body);
        // A follower compiles scripts, but may never run one.
        self.settle_heap();
        compiled.map(drop)
    }

    /// Forgets every compiled script (SCRIPT FLUSH).
    pub fn forget_compiled(&self) {
        for (_, chunk) in self.compiled.borrow_mut().drain() {
            self.bridge.release(chunk);
        }
        for (_, chunk) in self.libraries.borrow_mut().drain() {
            self.bridge.release(chunk);
        }
    }

    /// Runs the script `body`, whose name is `sha`.
    ///
    /// If the script returns a table `{err = …}`, the result is `Ok(Reply::Error)`. After any
    /// error, what the script wrote before stays written.
    ///
    /// # Errors
    /// If the script does not compile, does not catch an error, or is killed by the caller.
    ///
    /// # Panics
    /// Passes on a panic of the caller.
    pub fn run(
        &self,
        sha: &Sha,
        body: &[u8],
        keys: &[&[u8]],
        argv: &[&[u8]],
        caller: &mut dyn Caller,
    ) -> CommandResult {
        self.make_room();
        let chunk = self.chunk(sha, body)?;
        self.enter(chunk, Entry::Script { keys, argv }, caller)?
            .map_err(|failure| worded(failure, sha.as_bytes(), "user_script"))
    }

    /// Runs the code of a library, to learn which functions it registers (FUNCTION LOAD).
    ///
    /// # Errors
    /// If the code does not compile or fails to register its functions.
    ///
    /// # Panics
    /// Passes on a panic of the caller.
    pub(crate) fn load(
        &self,
        metadata: &Metadata<'_>,
        caller: &mut dyn Caller,
    ) -> Result<Vec<Function>, CommandError> {
        self.make_room();
        let chunk = self.bridge.compile(metadata.code, ChunkKind::Library).map_err(uncompiled)?;
        let result = self.enter(chunk, Entry::Load, caller);
        self.bridge.release(chunk);
        match result? {
            Ok(reply) => Ok(library::registered(reply)),
            Err(Failure::Killed(error, _)) => {
                Err(CommandError::new(format!("{REGISTRATION_FAILED}: {error}")))
            }
            Err(Failure::Raised { text, .. }) => {
                let text = String::from_utf8_lossy(&text);
                Err(CommandError::new(format!("{REGISTRATION_FAILED}: {text}")))
            }
        }
    }

    /// Calls a function of a library.
    ///
    /// The library's code runs again before each call. So no call sees variables that an earlier
    /// call has changed, and the result is the same on every thread and node.
    ///
    /// # Errors
    /// As [`Vm::run`].
    ///
    /// # Panics
    /// Passes on a panic of the caller.
    pub fn call(
        &self,
        (library, function): (&Library, &Function),
        keys: &[&[u8]],
        argv: &[&[u8]],
        caller: &mut dyn Caller,
    ) -> CommandResult {
        self.make_room();
        let chunk = self.library_chunk(library)?;
        let name = function.name.as_bytes();
        self.enter(chunk, Entry::Function { name, keys, argv }, caller)?
            .map_err(|failure| worded(failure, name, "user_function"))
    }

    /// Runs a compiled chunk to its end.
    fn enter(
        &self,
        chunk: ChunkRef,
        entry: Entry<'_>,
        caller: &mut dyn Caller,
    ) -> Result<Result<Reply, Failure>, CommandError> {
        if self.running.get() {
            return Err(CommandError::known("ERR This Redis command is not allowed from script"));
        }
        self.running.set(true);
        let _idle_again = ResetOnDrop(&self.running);
        let interval = self.limits.instructions_per_interrupt;
        let _growing = Buffer::RunningScripts.growing();
        let ended = self.shared.caller.enter(caller, || self.bridge.run(chunk, &entry, interval));
        self.settle_heap();
        Ok(ended)
    }

    /// Collects excess garbage, and keeps the rest of the heap from counting toward `maxmemory`.
    #[inline]
    fn settle_heap(&self) {
        let mut used = self.lua.used_memory();
        if used > 2 * self.live_bytes.get() + GARBAGE_BYTES_MAX {
            used = self.collect_all();
            self.live_bytes.set(used);
        }
        self.heap_charge.borrow_mut().set_roughly(Buffer::Lua, used + self.bridge.slack());
    }

    /// Returns the size of the heap. One collection only halves Lua's table of strings and its buffer.
    #[cold]
    fn collect_all(&self) -> usize {
        loop {
            let before = self.lua.used_memory();
            // Only a finalizer could cause an error, and there are none.
            let _ = self.lua.gc_collect();
            if self.lua.used_memory() + GARBAGE_BYTES_MAX / 16 > before {
                return self.lua.used_memory();
            }
        }
    }

    fn chunk(&self, sha: &Sha, body: &[u8]) -> Result<ChunkRef, CommandError> {
        if let Some(chunk) = self.compiled.borrow().get(sha) {
            return Ok(*chunk);
        }
        let code = Shebang::parse(body)?.code;
        let chunk = self.bridge.compile(code, ChunkKind::Script).map_err(|message| {
            let message = String::from_utf8_lossy(&message);
            CommandError::new(format!("ERR Error compiling script (new function): {message}"))
        })?;
        if self.compiled.borrow().len() >= self.limits.compiled_scripts_max {
            self.forget_compiled();
        }
        let mut compiled = self.compiled.borrow_mut();
        compiled.insert(*sha, chunk);
        let (_, table) = compiled.raw_table().allocation_info();
        self.table_charge.borrow_mut().set(Buffer::Lua, block_len(table.size()));
        Ok(chunk)
    }

    fn library_chunk(&self, library: &Library) -> Result<ChunkRef, CommandError> {
        if let Some(chunk) = self.libraries.borrow().get(&library.id) {
            return Ok(*chunk);
        }
        let code = Metadata::parse(&library.code)?.code;
        let chunk = self.bridge.compile(code, ChunkKind::Library).map_err(uncompiled)?;
        if self.libraries.borrow().len() >= self.limits.compiled_scripts_max {
            self.forget_compiled();
        }
        self.libraries.borrow_mut().insert(library.id, chunk);
        Ok(chunk)
    }

    /// Collects garbage if the interpreter uses much memory, because Lua 5.1 does not do so before
    /// it fails an allocation beyond the limit.
    fn make_room(&self) {
        let much = self.limits.memory_bytes_max / 4;
        if self.lua.used_memory() > much {
            // Only a finalizer could cause an error, and there are none.
            let _ = self.lua.gc_collect();
            if self.lua.used_memory() > much {
                self.forget_compiled();
                let _ = self.lua.gc_collect();
            }
        }
    }
}

impl std::fmt::Debug for Vm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Vm").field("limits", &self.limits).finish_non_exhaustive()
    }
}

/// The error of a library that does not compile.
fn uncompiled(message: Vec<u8>) -> CommandError {
    let message = String::from_utf8_lossy(&message);
    CommandError::new(format!("ERR Error compiling function: {message}"))
}

/// The error of a run that ended early; `name` is the script's SHA1 or the function's name.
fn worded(failure: Failure, name: &[u8], source: &str) -> CommandError {
    match failure {
        Failure::Killed(error, line) => located(error.text(), name, source, line),
        Failure::Raised { text, line, counted } => {
            let error = located(&String::from_utf8_lossy(&text), name, source, line);
            if counted { error.counted() } else { error }
        }
    }
}

/// Adds the origin to the text of an error, in Redis's format.
fn located(text: &str, name: &[u8], source: &str, line: i32) -> CommandError {
    let name = String::from_utf8_lossy(name);
    CommandError::new(if line > 0 {
        format!("{text} script: {name}, on @{source}:{line}.")
    } else {
        format!("{text} script: {name}.")
    })
}

struct ResetOnDrop<'a>(&'a Cell<bool>);

impl Drop for ResetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

#[cfg(test)]
impl Vm {
    /// Bytes that the interpreter really uses.
    pub(super) fn heap_bytes(&self) -> usize {
        self.lua.used_memory()
    }

    /// Leaves garbage with a finalizer, as mlua does after some errors.
    pub(super) fn leave_finalizer(&self) {
        self.lua.gc_collect().expect("a collection");
        drop(self.lua.create_any_userdata(String::new()).expect("memory"));
    }
}
