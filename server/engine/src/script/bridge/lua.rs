//! Compiles and runs scripts through Lua's C interface.
//!
//! Invariant: a function that calls a raising Lua function has no value with a destructor on its
//! Rust stack at that moment, because Lua raises errors with `longjmp`, which runs no destructor.
//! Owned data (replies, errors, panics) lives in [`Shared`], which does not move. Functions that
//! own data call only Lua functions that do not raise, such as those of `value.rs` and `maker.rs`.
//!
//! `script::sandbox` builds what scripts see of this.

#![allow(unsafe_code)]

use std::ffi::{CStr, c_char, c_int, c_void};
use std::rc::Rc;

use mlua::Lua;
use mlua::ffi::{self, lua_CFunction, lua_Debug, lua_State};

use super::builtin::{self, Make};
use super::command::{push_bytes, redis_call, redis_pcall};
use super::result::{Fields, Reader, error_text};
use super::shared::{COUNTED, Refs, Shared, is_kill, shared_upvalue};
use super::value::{Text, Value, top};
use super::work::{bounded, identify_all, lua_allocated, lua_heapbytes, lua_slack};
use super::{base, replay};
use crate::{CommandError, Reply};

/// The names of chunks in error messages.
const SCRIPT_SOURCE: &CStr = c"@user_script";
const FUNCTION_SOURCE: &CStr = c"@user_function";

// Holdfast's additions to Lua: server/lua/lua-5.1.5/lhost.c.
unsafe extern "C-unwind" {
    fn lua_setregistered(state: *mut lua_State, table: c_int, name: c_int);
    fn lua_reusetable(state: *mut lua_State, place: c_int, len: c_int);
    fn lua_storestring(state: *mut lua_State, place: c_int, bytes: *const u8, len: usize);
}

/// Why a run ended without a value.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The caller killed the script. The number is the current line, 0 if unknown.
    Killed(CommandError, c_int),
    /// The script did not catch an error.
    Raised {
        /// `ERR user_script:1: …`
        text: Vec<u8>,
        /// 1-based; 0 is unknown.
        line: i32,
        /// Whether statistics have already counted it as an error of a command.
        counted: bool,
    },
}

/// What a chunk is compiled as.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ChunkKind {
    /// A script of EVAL.
    Script,
    /// The code of a library of functions.
    Library,
}

/// How to run a chunk.
#[derive(Debug)]
pub(crate) enum Entry<'a> {
    /// As a script, with KEYS and ARGV in its globals.
    Script {
        /// `KEYS`
        keys: &'a [&'a [u8]],
        /// `ARGV`
        argv: &'a [&'a [u8]],
    },
    /// As a library, to learn which functions it registers.
    Load,
    /// As for a call of one of its functions, but only to the end of its code.
    Rehearsal,
    /// As a library, to call one of its functions.
    Function {
        /// The name of the function as it was registered.
        name: &'a [u8],
        /// Its first argument.
        keys: &'a [&'a [u8]],
        /// Its second.
        argv: &'a [&'a [u8]],
    },
}

/// A compiled script's place in the interpreter's registry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ChunkRef(c_int);

/// What runs in place of a library's code.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replay {
    pub(crate) chunk: ChunkRef,
    /// The work that the code had reported to the caller when it ended.
    pub(crate) work: u64,
}

/// Access to one interpreter through Lua's C interface.
pub(crate) struct Bridge {
    /// Keeps the interpreter, and with it `state`, alive.
    lua: Lua,
    state: *mut lua_State,
    shared: Rc<Shared>,
    refs: Refs,
    /// The registry keeps them alive as long as the interpreter.
    fields: Fields<'static>,
}

struct Setup {
    raw: c_int,
    globals: c_int,
    refs: Refs,
}

impl Bridge {
    /// Wraps `lua`. Stores the functions that the sandbox installs in the table `raw`. `globals` is
    /// the table behind the scripts' globals.
    pub(crate) fn new(
        lua: &Lua,
        shared: Rc<Shared>,
        raw: &mlua::Table,
        globals: &mlua::Table,
    ) -> mlua::Result<Self> {
        let shared_pointer = Rc::as_ptr(&shared);
        let mut refs = Refs::default();
        let out = &raw mut refs;
        let mut fields = None;
        // SAFETY: `exec_raw` runs the closure in protected mode with the two tables on the
        // stack at 1 and 2. The closure owns nothing with a destructor. The light userdata
        // points into `shared`, which the `Bridge` keeps alive as long as the interpreter.
        unsafe {
            lua.exec_raw::<()>((raw, globals), |state| {
                let top = ffi::lua_gettop(state);
                let mut setup = Setup { raw: top - 1, globals: top, refs: Refs::default() };
                install(state, shared_pointer, &mut setup);
                *out = setup.refs;
                fields = Some(make_fields(state));
                ffi::lua_settop(state, 0);
            })?;
        }
        let state = lua.exec_raw_lua(|raw| raw.state());
        let fields = fields.expect("Invariant: exec_raw has run the closure");
        Ok(Self { lua: lua.clone(), state, shared, refs, fields })
    }

    /// Makes a part of the sandbox.
    pub(crate) fn make(&self, make: Make) -> mlua::Result<mlua::Value> {
        // SAFETY: no script runs while the sandbox is built.
        unsafe { self.lua.exec_raw((), |state| builtin::push_made(state, make)) }
    }

    /// Sets the size of the heap beyond which Lua refuses memory. Call it when the sandbox is complete.
    pub(crate) fn limit_heap(&self, bytes: usize) {
        // SAFETY: `self` keeps the interpreter alive.
        unsafe { self.shared.heap_limit.set(self.state, bytes) }
    }

    /// Stores the functions that the prelude created to run libraries, and the libraries'
    /// environment.
    pub(crate) fn set_library_entries(
        &mut self,
        load: &mlua::Function,
        call: &mlua::Function,
        env: &mlua::Table,
    ) -> mlua::Result<()> {
        let out = &raw mut self.refs;
        // SAFETY: `exec_raw` runs the closure in protected mode with the three values on top of
        // the stack; it owns nothing. `refs` outlives the call.
        unsafe {
            self.lua.exec_raw::<()>((load, call, env), |state| {
                (*out).library_env = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
                (*out).call_function = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
                (*out).load_library = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
                ffi::lua_settop(state, 0);
                replay::find_variables(state, &mut *out);
                identify_all(state);
                ffi::lua_createtable(state, 0, 0);
                (*out).keys_table = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
                ffi::lua_createtable(state, 0, 0);
                (*out).argv_table = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
            })
        }
    }

    /// Compiles `body`.
    ///
    /// # Errors
    /// Lua's message, without a code.
    pub(crate) fn compile(&self, body: &[u8], kind: ChunkKind) -> Result<ChunkRef, Vec<u8>> {
        // Precompiled chunks can crash the interpreter, so they are refused here.
        if body.first() == Some(&0x1b) {
            return Err(b"user_script:1: unexpected symbol near 'char(27)'".to_vec());
        }
        let env = match kind {
            ChunkKind::Script => None,
            ChunkKind::Library => Some(self.refs.library_env),
        };
        let mut job = CompileJob { body, env, chunk: 0 };
        // SAFETY: `cpcall` is protected mode; `job` outlives the call and owns nothing. On an
        // error one value is on top of the stack, which is read without raising and popped.
        unsafe {
            let state = self.state;
            let argument = (&raw mut job).cast::<c_void>();
            let status = bounded(state, || ffi::lua_cpcall(state, compile_protected, argument));
            if status != 0 && is_kill(state, -1) {
                ffi::lua_pop(state, 1);
                return Err(b"user_script:1: source too long or too complex".to_vec());
            }
            if status != 0 {
                let text = error_text(top(state)).unwrap_or_else(|| b"not enough memory".to_vec());
                ffi::lua_pop(state, 1);
                return Err(text);
            }
        }
        Ok(ChunkRef(job.chunk))
    }

    /// Forgets a compiled script.
    pub(crate) fn release(&self, chunk: ChunkRef) {
        // SAFETY: `luaL_unref` writes existing registry slots only (the place itself and the head
        // of the free list, which `install` made), so it neither allocates nor raises.
        unsafe { ffi::luaL_unref(self.state, ffi::LUA_REGISTRYINDEX, chunk.0) }
    }

    /// Runs a compiled script to its end.
    ///
    /// # Panics
    /// Passes on a panic of the caller.
    pub(crate) fn run(
        &self,
        chunk: ChunkRef,
        entry: &Entry<'_>,
        instructions_per_interrupt: u32,
    ) -> Result<Reply, Failure> {
        let shared = &*self.shared;
        shared.resp3.set(false);
        shared.random.set(None);
        if !shared.json_settings.borrow().is_empty() {
            shared.json_settings.take();
        }
        shared.error_line.set(0);
        shared.is_ending.set(false);
        let frame = Frame { chunk, entry, refs: &self.refs, shared, instructions_per_interrupt };
        // SAFETY: `state` is the interpreter's main thread, idle between runs (`Vm` refuses to
        // run while running), with Lua's minimum of 20 free slots. `frame` outlives the call.
        // The pushes before `pcall` allocate nothing. Everything that can raise is inside it.
        let result = unsafe {
            let state = self.state;
            let base = ffi::lua_gettop(state);
            ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, self.refs.handler);
            ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, self.refs.enter);
            ffi::lua_pushlightuserdata(state, (&raw const frame).cast_mut().cast::<c_void>());
            let status = ffi::lua_pcall(state, 1, 1, base + 1);
            Shared::stop_counting(state);
            let value = top(state);
            let reader = Reader { fields: &self.fields, shared, len: 0.into() };
            let reply = (status == 0 && !shared.is_ending())
                .then(|| reader.reply(value, 0))
                // Reading a large result is work too, and may have exceeded the limit.
                .filter(|_| !shared.is_ending());
            let result = reply.ok_or_else(|| self.failure(value));
            ffi::lua_settop(state, base);
            replay::lua_undochanges(state);
            shared.heap_limit.restore(state);
            result
        };
        shared.reply.replace(Reply::Nil);
        if let Some(panic) = shared.panic.take() {
            std::panic::resume_unwind(panic);
        }
        result
    }

    /// Makes the chunk that [`Self::record`] completes after a rehearsal; `None` if memory has run out.
    pub(crate) fn blank_replay(&self) -> Option<ChunkRef> {
        unsafe extern "C-unwind" fn make(state: *mut lua_State) -> c_int {
            // SAFETY: argument 1 is `job` below. This runs in protected mode and owns nothing.
            unsafe {
                let (bridge, chunk) =
                    &mut *ffi::lua_touserdata(state, 1).cast::<(&Bridge, Option<ChunkRef>)>();
                replay::push_blank(state, &bridge.shared, bridge.refs.call_function);
                *chunk = Some(ChunkRef(ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX)));
            }
            0
        }
        let mut job: (&Self, Option<ChunkRef>) = (self, None);
        // SAFETY: the interpreter is idle, and `job` outlives the call. An error leaves one value.
        unsafe {
            if ffi::lua_cpcall(self.state, make, (&raw mut job).cast()) != 0 {
                ffi::lua_pop(self.state, 1);
            }
        }
        job.1
    }

    /// Keeps what the rehearsal after [`Self::blank_replay`] has left; `None` if the library's code has failed.
    pub(crate) fn record(&self, blank: ChunkRef) -> Option<Replay> {
        // SAFETY: the interpreter is idle.
        let work = unsafe { replay::record(self.state, &self.shared, &self.refs, blank.0) }?;
        Some(Replay { chunk: blank, work })
    }

    /// Collects all garbage.
    pub(crate) fn collect(&self) {
        // SAFETY: `Vm` does this only between runs.
        unsafe { self.shared.heap_limit.collect(self.state) }
    }

    /// The size of all values, garbage too.
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        // SAFETY: as `allocated`.
        unsafe { lua_heapbytes(self.state) }
    }

    /// Bytes that the last run has allocated, if they are counted.
    pub(crate) fn allocated(&self) -> usize {
        // SAFETY: reads a counter of the interpreter, which `self` keeps alive.
        unsafe { lua_allocated(self.state) }
    }

    /// Bytes that the heap takes beyond its size: for rounding, and for blocks that await reuse.
    #[inline]
    pub(crate) fn slack(&self) -> usize {
        // SAFETY: as `allocated`.
        unsafe { lua_slack(self.state) }
    }

    #[cold]
    fn failure(&self, error: Value<'_>) -> Failure {
        let line = self.shared.error_line.get();
        if let Some(error) = self.shared.kill.take() {
            return Failure::Killed(error, line);
        }
        if let Value::Table(error) = error {
            let text = match error.field(self.fields.err) {
                Value::String(text) => text.as_bytes().to_vec(),
                _ => b"ERR unknown error".to_vec(),
            };
            return Failure::Raised { text, line, counted: self.fields.is_counted(error) };
        }
        let mut text = b"ERR ".to_vec();
        text.extend(error_text(error).unwrap_or_else(|| b"unknown error".to_vec()));
        Failure::Raised { text, line, counted: false }
    }
}

struct CompileJob<'a> {
    body: &'a [u8],
    /// The environment of a library's code.
    env: Option<c_int>,
    chunk: c_int,
}

unsafe extern "C-unwind" fn compile_protected(state: *mut lua_State) -> c_int {
    // SAFETY: argument 1 is the job that `compile` passed. This runs in protected mode and owns no
    // value with a destructor.
    unsafe {
        let job = &mut *ffi::lua_touserdata(state, 1).cast::<CompileJob<'_>>();
        let (text, len) = (job.body.as_ptr().cast::<c_char>(), job.body.len());
        let source = if job.env.is_some() { FUNCTION_SOURCE } else { SCRIPT_SOURCE };
        if ffi::luaL_loadbuffer(state, text, len, source.as_ptr()) != 0 {
            ffi::lua_error(state);
        }
        if let Some(env) = job.env {
            ffi::lua_rawgeti(state, ffi::LUA_REGISTRYINDEX, env.into());
            ffi::lua_setfenv(state, -2);
        }
        job.chunk = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
        0
    }
}

struct Frame<'a> {
    shared: &'a Shared,
    instructions_per_interrupt: u32,
    chunk: ChunkRef,
    entry: &'a Entry<'a>,
    refs: &'a Refs,
}

/// Runs the chunk as `frame.entry` says. Must run in protected mode.
unsafe extern "C-unwind" fn enter(state: *mut lua_State) -> c_int {
    // SAFETY: argument 1 is the frame `run` passed; only borrowed data is live.
    unsafe {
        let frame = &*ffi::lua_touserdata(state, 1).cast::<Frame<'_>>();
        let place = |place: c_int| {
            ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, place);
        };
        // Counting starts only now, because the work before depends on what the last run left in
        // the globals.
        let start = || frame.shared.start_counting(state, frame.instructions_per_interrupt);
        let refs = frame.refs;
        match *frame.entry {
            Entry::Script { keys, argv } => {
                // It is not used, but the depth of the stack is counted.
                ffi::lua_pushnil(state);
                push_strings(state, refs.keys_table, keys);
                lua_setregistered(state, refs.globals, refs.keys);
                push_strings(state, refs.argv_table, argv);
                lua_setregistered(state, refs.globals, refs.argv);
                place(frame.chunk.0);
                start();
                ffi::lua_call(state, 0, 1);
            }
            Entry::Load => {
                place(refs.load_library);
                place(frame.chunk.0);
                replay::choose_runner(state, refs, refs.load_library_runner);
                start();
                ffi::lua_call(state, 1, 1);
            }
            Entry::Rehearsal => {
                push_call_function(state, refs, frame.chunk);
                // The depth of the stack is counted, so it needs as many arguments as a call.
                (0..3).for_each(|_| ffi::lua_pushnil(state));
                start();
                replay::stop_after_library(state);
                ffi::lua_call(state, 4, 1);
            }
            Entry::Function { name, keys, argv } => {
                push_call_function(state, refs, frame.chunk);
                push_bytes(state, name);
                push_strings(state, refs.keys_table, keys);
                push_strings(state, refs.argv_table, argv);
                start();
                ffi::lua_call(state, 4, 1);
            }
        }
        1
    }
}

/// Pushes the prelude's `call_function` and its first argument.
unsafe fn push_call_function(state: *mut lua_State, refs: &Refs, chunk: ChunkRef) {
    // SAFETY: the caller is in protected mode and owns nothing.
    unsafe {
        // The call removes KEYS and ARGV, and Lua adds a missing name before it removes it. Both are set here, so that
        // no call is charged for enlarging the globals.
        for name in [refs.keys, refs.argv] {
            ffi::lua_pushboolean(state, 0);
            lua_setregistered(state, refs.globals, name);
        }
        ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, refs.call_function);
        ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, chunk.0);
        replay::choose_runner(state, refs, refs.call_function_runner);
    }
}

/// Fills and pushes the table at this place of the registry. Nothing that the last run has left can reach it.
unsafe fn push_strings(state: *mut lua_State, table: c_int, values: &[&[u8]]) {
    let len = c_int::try_from(values.len()).unwrap_or(c_int::MAX);
    // SAFETY: the caller is in protected mode and owns nothing. The table has room for `len` strings.
    unsafe {
        lua_reusetable(state, table, len);
        for (place, value) in (0..len).zip(values) {
            lua_storestring(state, place, value.as_ptr(), value.len());
        }
    }
}

/// Records the line of the script that an uncaught error comes from, and returns the error.
unsafe extern "C-unwind" fn handler(state: *mut lua_State) -> c_int {
    // SAFETY: `lua_getstack` and `lua_getinfo("Sl")` fill a plain struct and do not raise.
    unsafe {
        let shared = shared_upvalue(state);
        let mut info: lua_Debug = std::mem::zeroed();
        // Skip C functions and the sandbox's wrappers. A few levels are enough to find the script.
        for level in 1..16 {
            if ffi::lua_getstack(state, level, &raw mut info) == 0 {
                break;
            }
            if ffi::lua_getinfo(state, c"Sl".as_ptr(), &raw mut info) != 0
                && info.currentline > 0
                && [SCRIPT_SOURCE, FUNCTION_SOURCE].contains(&CStr::from_ptr(info.source))
            {
                shared.error_line.set(info.currentline);
                break;
            }
        }
        1
    }
}

/// Registers the functions of the bridge. Must run in protected mode.
unsafe fn install(state: *mut lua_State, shared: *const Shared, setup: &mut Setup) {
    // SAFETY: runs in protected mode and owns no value with a destructor. All indices are absolute.
    unsafe {
        let pointer = shared.cast_mut().cast::<c_void>();
        ffi::luaL_checkstack(state, 8, std::ptr::null());
        let functions: [(&CStr, lua_CFunction); 10] = [
            (c"call", redis_call),
            (c"protected_call", redis_pcall),
            (c"pcall", base::pcall),
            (c"xpcall", base::xpcall),
            (c"rethrow_kill", base::rethrow_kill),
            (c"readonly", base::readonly),
            (c"no_global", base::no_global),
            (c"make_guarded", base::make_guarded),
            (c"make_pairs", base::make_pairs),
            (c"make_raising", builtin::make_raising),
        ];
        for (name, function) in functions {
            ffi::lua_pushlightuserdata(state, pointer);
            ffi::lua_pushcclosure(state, function, 1);
            ffi::lua_setfield(state, setup.raw, name.as_ptr());
        }
        // Create the registry's list of free slots, on which `release` relies.
        ffi::lua_pushboolean(state, 1);
        let place = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
        ffi::luaL_unref(state, ffi::LUA_REGISTRYINDEX, place);
        let refs = &mut setup.refs;
        ffi::lua_pushlightuserdata(state, pointer);
        ffi::lua_pushcclosure(state, handler, 1);
        refs.handler = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
        ffi::lua_pushcclosure(state, enter, 0);
        refs.enter = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
        ffi::lua_pushvalue(state, setup.globals);
        refs.globals = ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
        refs.keys = string_ref(state, c"KEYS");
        refs.argv = string_ref(state, c"ARGV");
    }
}

/// Must run in protected mode.
unsafe fn make_fields(state: *mut lua_State) -> Fields<'static> {
    let name = |name: &CStr| -> Text<'static> {
        // SAFETY: as `install`. The registry never lets go of these strings.
        unsafe {
            push_bytes(state, name.to_bytes());
            let Value::String(text) = top(state) else { unreachable!("a string was pushed") };
            ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
            text
        }
    };
    Fields {
        err: name(c"err"),
        ok: name(c"ok"),
        big_number: name(c"big_number"),
        double: name(c"double"),
        map: name(c"map"),
        set: name(c"set"),
        verbatim_string: name(c"verbatim_string"),
        string: name(c"string"),
        counted: name(COUNTED),
    }
}

unsafe fn string_ref(state: *mut lua_State, text: &'static CStr) -> c_int {
    // SAFETY: as `install`.
    unsafe {
        push_bytes(state, text.to_bytes());
        ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX)
    }
}

#[cfg(test)]
impl Bridge {
    /// Leaves garbage with a finalizer.
    pub(crate) fn leave_finalizer(&self) {
        self.collect();
        drop(self.lua.create_any_userdata(String::new()).expect("memory"));
    }
}
