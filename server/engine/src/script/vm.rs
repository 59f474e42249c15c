//! One interpreter: compiles scripts once, runs them, and formats their errors.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, Weak};

use holdfast_alloc::block_len;
use holdfast_alloc::buffers::{Buffer, Charge};

use super::bridge::heap::UNLIMITED;
use super::library::{self, Metadata};
use super::{Caller, Interrupt, Sha, Shebang, sandbox};
use crate::keyspace::{Function, Library};
use crate::script::bridge::lua::{Bridge, ChunkKind, ChunkRef, Entry, Failure, Replay};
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
    /// Whether `redis.REDIS_VERSION` is 7.2.4, which the scripts of old entries must see again in a replay.
    pub has_first_version: bool,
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
            has_first_version: false,
        }
    }
}

/// The garbage that an interpreter may keep between scripts. Lua collects only while it allocates.
const GARBAGE_BYTES_MAX: usize = 4 << 20;

/// The size of the heap up to which libraries stay loaded, unless a quarter of the memory limit is less.
const LOADED_BYTES_MAX: usize = 64 << 20;

struct CompiledLibrary {
    /// Tells when the library has been replaced or deleted.
    source: Weak<Library>,
    code: ChunkRef,
    state: LibraryState,
}

#[derive(Clone, Copy)]
enum LibraryState {
    Unloaded,
    Loaded(Replay),
    /// What its code makes would take the memory that scripts need, so the code runs before each call.
    TooLarge,
}

/// A Lua interpreter for scripts. It belongs to the thread that created it.
///
/// Nothing that a script does outlives its run, except garbage.
pub struct Vm {
    bridge: Bridge,
    shared: Rc<Shared>,
    limits: Limits,
    compiled: RefCell<hashbrown::HashMap<Sha, ChunkRef, foldhash::fast::FixedState>>,
    /// By [`Library::id`].
    libraries: RefCell<hashbrown::HashMap<u64, CompiledLibrary, foldhash::fast::FixedState>>,
    running: Cell<bool>,
    /// Whether a failure may have left the prelude in the middle of a library's code. A rehearsal ends that state,
    /// and a replay would not.
    may_be_loading: Cell<bool>,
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
        let names = sandbox::Names {
            has_server: limits.has_server,
            has_clock: limits.has_clock,
            has_first_version: limits.has_first_version,
        };
        let bridge = match sandbox::build(&shared, names) {
            Ok(built) => built,
            // All inputs are constants of this module, so only a lack of memory can cause this.
            Err(error) => panic!("the Lua sandbox cannot be built: {error}"),
        };
        let (heap_max, allowance) = match limits.counts_allocations {
            true => (UNLIMITED, limits.memory_bytes_max),
            false => (limits.memory_bytes_max, 0),
        };
        shared.allowance.set(allowance);
        bridge.limit_heap(heap_max);
        Self {
            compiled: RefCell::default(),
            libraries: RefCell::default(),
            running: Cell::new(false),
            may_be_loading: Cell::new(false),
            live_bytes: Cell::new(bridge.heap_bytes()),
            heap_charge: RefCell::new(Buffer::Lua.charge(bridge.heap_bytes() + bridge.slack())),
            table_charge: RefCell::default(),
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
        self.unload_libraries();
        for (_, library) in self.libraries.borrow_mut().drain() {
            self.bridge.release(library.code);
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
        let result = self.enter_library(chunk, Entry::Load, caller);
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
    /// Each call finds the library as its code has left it. So no call sees variables that an earlier
    /// call has changed, and the result is the same on every thread and node.
    ///
    /// # Errors
    /// As [`Vm::run`].
    ///
    /// # Panics
    /// Passes on a panic of the caller.
    pub fn call(
        &self,
        (library, function): (&Arc<Library>, &Function),
        keys: &[&[u8]],
        argv: &[&[u8]],
        caller: &mut dyn Caller,
    ) -> CommandResult {
        self.make_room();
        let name = function.name.as_bytes();
        let worded = |failure| worded(failure, name, "user_function");
        if self.may_be_loading.get() {
            self.unload_libraries();
        }
        let (code, mut state) = self.compiled_library(library)?;
        if let LibraryState::Unloaded = state {
            state = self.rehearse(code, caller)?.map_err(worded)?;
            self.remember(library, code, state);
        }
        let entry = Entry::Function { name, keys, argv };
        let ended = match state {
            // The caller hears of the work that is skipped. If that ends the call, only the code can tell at which line.
            LibraryState::Loaded(Replay { chunk, work })
                if work == 0 || caller.interrupt(work) == Interrupt::Continue =>
            {
                self.enter(chunk, entry, caller)
            }
            _ => self.enter_library(code, entry, caller),
        };
        ended?.map_err(worded)
    }

    /// Runs the code of a library itself.
    fn enter_library(
        &self,
        code: ChunkRef,
        entry: Entry<'_>,
        caller: &mut dyn Caller,
    ) -> Result<Result<Reply, Failure>, CommandError> {
        self.may_be_loading.set(true);
        let ended = self.enter(code, entry, caller);
        self.may_be_loading.set(!matches!(ended, Ok(Ok(_))));
        ended
    }

    /// Runs the code of a library, and keeps what it makes if there is room. If the code fails, the call
    /// would have failed in the same way.
    #[cold]
    fn rehearse(
        &self,
        code: ChunkRef,
        caller: &mut dyn Caller,
    ) -> Result<Result<LibraryState, Failure>, CommandError> {
        let Some(blank) = self.bridge.blank_replay() else { return Ok(Ok(LibraryState::Unloaded)) };
        let ended = self.enter_library(code, Entry::Rehearsal, caller);
        let Some(replay) = self.bridge.record(blank) else {
            self.bridge.release(blank);
            return Ok(ended?.map(|_| LibraryState::Unloaded));
        };
        self.may_be_loading.set(false);
        let bytes_max = LOADED_BYTES_MAX.min(self.limits.memory_bytes_max / 4);
        let is_crowded = || self.bridge.heap_bytes() > bytes_max && self.collect_all() > bytes_max;
        if is_crowded() {
            self.unload_libraries();
            if is_crowded() {
                self.bridge.release(blank);
                self.bridge.collect();
                return Ok(Ok(LibraryState::TooLarge));
            }
        }
        Ok(Ok(LibraryState::Loaded(replay)))
    }

    fn unload_libraries(&self) {
        for library in self.libraries.borrow_mut().values_mut() {
            if let LibraryState::Loaded(replay) = library.state {
                self.bridge.release(replay.chunk);
                library.state = LibraryState::Unloaded;
            }
        }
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
        let mut used = self.bridge.heap_bytes();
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
            let before = self.bridge.heap_bytes();
            self.bridge.collect();
            if self.bridge.heap_bytes() + GARBAGE_BYTES_MAX / 16 > before {
                return self.bridge.heap_bytes();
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

    fn compiled_library(
        &self,
        library: &Arc<Library>,
    ) -> Result<(ChunkRef, LibraryState), CommandError> {
        if let Some(compiled) = self.libraries.borrow().get(&library.id) {
            return Ok((compiled.code, compiled.state));
        }
        self.forget_removed_libraries();
        let code = Metadata::parse(&library.code)?.code;
        let chunk = self.bridge.compile(code, ChunkKind::Library).map_err(uncompiled)?;
        if self.libraries.borrow().len() >= self.limits.compiled_scripts_max {
            self.forget_compiled();
        }
        self.remember(library, chunk, LibraryState::Unloaded);
        Ok((chunk, LibraryState::Unloaded))
    }

    fn remember(&self, library: &Arc<Library>, code: ChunkRef, state: LibraryState) {
        let compiled = CompiledLibrary { source: Arc::downgrade(library), code, state };
        self.libraries.borrow_mut().insert(library.id, compiled);
    }

    /// Otherwise each FUNCTION LOAD REPLACE would leave the old variables in the heap of every thread.
    fn forget_removed_libraries(&self) {
        self.libraries.borrow_mut().retain(|_, library| {
            if library.source.strong_count() > 0 {
                return true;
            }
            if let LibraryState::Loaded(replay) = library.state {
                self.bridge.release(replay.chunk);
            }
            self.bridge.release(library.code);
            false
        });
    }

    /// Collects garbage if the interpreter uses much memory, because Lua 5.1 does not do so before
    /// it fails an allocation beyond the limit.
    fn make_room(&self) {
        let much = self.limits.memory_bytes_max / 4;
        if self.bridge.heap_bytes() > much {
            self.bridge.collect();
            if self.bridge.heap_bytes() > much {
                self.forget_compiled();
                self.bridge.collect();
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
        self.bridge.heap_bytes()
    }

    /// Leaves garbage with a finalizer.
    pub(super) fn leave_finalizer(&self) {
        self.bridge.leave_finalizer();
    }
}
