//! Counts the work of a script, and ends it on SCRIPT KILL or at a limit.
//!
//! Work is counted in instructions of Lua's virtual machine. Functions that take longer than an
//! instruction charge for it: the interpreter's own C functions through `lwork.h` in `server/lua`,
//! library functions in Rust through [`Shared::charge`]. Both charge by bytes and elements, never
//! by time, so that all members of a cluster end a script at the same point. In a cluster,
//! memory is counted in the same way: by what the script allocates.

#![allow(unsafe_code)]

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::ptr;

// Links the interpreter.
use holdfast_lua as _;
use mlua::ffi::lua_State;

use super::shared::{KILL_MARK, Shared};
use crate::CommandError;
use crate::script::{Interrupt, LibError};

type Callback = unsafe extern "C-unwind" fn(*mut c_void, usize) -> *const c_void;

/// Passed to the callback in place of the work when a script has allocated too much.
const OVERDRAWN: usize = usize::MAX;
/// The same when the allocator has refused a block.
const REFUSED: usize = usize::MAX - 1;

const TOO_MUCH_ALLOCATED: &str = "ERR not enough memory: the script exceeded lua-memory-limit, \
    which in a cluster counts all that it allocates, garbage too";

// Holdfast's additions to Lua's interface: server/lua/lua-5.1.5/lua.h.
unsafe extern "C-unwind" {
    fn lua_setinterrupt(state: *mut lua_State, f: Option<Callback>, ud: *mut c_void, every: c_int);
    /// Counts work. It may raise, so the invariant of `lua.rs` applies to its callers.
    pub(super) fn lua_charge(state: *mut lua_State, work: usize);
    fn lua_setallowance(state: *mut lua_State, bytes: usize);
    pub(super) fn lua_allocated(state: *mut lua_State) -> usize;
    pub(super) fn lua_slack(state: *mut lua_State) -> usize;
    pub(super) fn lua_heapbytes(state: *mut lua_State) -> usize;
    fn lua_identifyall(state: *mut lua_State);
}

impl Shared {
    /// Counts work of a library function written in Rust.
    ///
    /// # Errors
    /// If the script must end. The function must then return at once.
    #[inline]
    pub(crate) fn charge(&self, work: usize) -> Result<(), LibError> {
        let counts = &self.work;
        let sum = counts.uncounted.get() + work as u64;
        if sum < counts.per_interrupt.get() {
            counts.uncounted.set(sum);
            return Ok(());
        }
        counts.uncounted.set(0);
        if self.must_end(sum) { Err(LibError::Ended) } else { Ok(()) }
    }

    /// Checks the size of a buffer outside the heap, which many references to one value can make huge.
    ///
    /// # Errors
    /// As [`Shared::charge`].
    #[inline]
    pub(crate) fn check_buffer(&self, len: usize) -> Result<(), LibError> {
        if len <= self.heap_limit.bytes() {
            return Ok(());
        }
        self.end_for_memory();
        Err(LibError::Ended)
    }

    #[cold]
    fn end_for_memory(&self) {
        if !self.is_ending() {
            self.end(CommandError::known("ERR not enough memory"));
            self.ask(|caller| caller.note_memory_exceeded());
        }
    }

    /// Starts to count the work of a run in `state`.
    #[inline]
    pub(super) unsafe fn start_counting(&self, state: *mut lua_State, per_interrupt: u32) {
        self.work.total.set(0);
        self.work.uncounted.set(0);
        self.work.per_interrupt.set(u64::from(per_interrupt));
        let every = c_int::try_from(per_interrupt).unwrap_or(c_int::MAX);
        // SAFETY: `state` is idle; the pointer is used until `stop_counting`, while the `Bridge`
        // keeps `self` alive.
        unsafe {
            let this = ptr::from_ref(self).cast_mut().cast::<c_void>();
            lua_setinterrupt(state, Some(interrupt), this, every);
            lua_setallowance(state, self.allowance.get());
        }
    }

    /// Stops counting in the interpreter. [`Shared::charge`] still counts.
    #[inline]
    pub(super) unsafe fn stop_counting(state: *mut lua_State) {
        // SAFETY: as `start_counting`.
        unsafe { lua_setinterrupt(state, None, ptr::null_mut(), 0) }
    }

    /// Asks the caller whether the script must end. It must also end if the caller panics.
    #[cold]
    fn must_end(&self, work: u64) -> bool {
        if self.is_ending() {
            return true;
        }
        let total = self.work.total.get() + work;
        self.work.total.set(total);
        if let Some(Interrupt::Kill(error)) = self.ask(|caller| caller.interrupt(total)) {
            self.end(error);
        }
        self.is_ending()
    }
}

/// The interpreter calls this with the work since the last call, and raises the returned error. It
/// may be in the middle of anything, so this function must not touch the interpreter.
unsafe extern "C-unwind" fn interrupt(shared: *mut c_void, work: usize) -> *const c_void {
    // SAFETY: this is the pointer that `start_counting` passed.
    let shared = unsafe { &*shared.cast_const().cast::<Shared>() };
    if work == REFUSED {
        // A script that has not written may catch the error, and go on.
        if shared.heap_limit.is_lifted() {
            shared.end_for_memory();
        }
        return ptr::null();
    }
    if work == OVERDRAWN && !shared.is_ending() {
        shared.end(CommandError::known(TOO_MUCH_ALLOCATED));
    }
    if shared.work.in_library.get() {
        // The library function notices it at its next charge.
        shared.must_end(0);
        return ptr::null();
    }
    if shared.must_end(work as u64) { (&raw const KILL_MARK).cast() } else { ptr::null() }
}

/// Numbers the objects of the sandbox when it is complete. Scripts see these numbers instead of
/// addresses, in the order of tables and in `tostring`.
pub(super) unsafe fn identify_all(state: *mut lua_State) {
    // SAFETY: collects garbage and writes to objects; nothing raises.
    unsafe { lua_identifyall(state) }
}

/// Most work for compiling one script: a few seconds, or about ten megabytes of source.
const COMPILING_MAX: u64 = 200_000_000;

/// Counts the work of `compile` in `state`, and ends it at a limit, because a malicious script
/// could take very long to compile. The limit is fixed, so that a script compiles on all nodes or
/// on none.
pub(super) unsafe fn bounded<R>(state: *mut lua_State, compile: impl FnOnce() -> R) -> R {
    unsafe extern "C-unwind" fn count(done: *mut c_void, work: usize) -> *const c_void {
        // SAFETY: this is the pointer to `done` below.
        let done = unsafe { &*done.cast_const().cast::<Cell<u64>>() };
        if work != REFUSED {
            done.set(done.get() + work as u64);
        }
        if done.get() > COMPILING_MAX { (&raw const KILL_MARK).cast() } else { ptr::null() }
    }
    let done = Cell::new(0_u64);
    // SAFETY: `state` is idle; `done` outlives the counting.
    unsafe {
        lua_setinterrupt(state, Some(count), (&raw const done).cast_mut().cast(), 10_000);
        let result = compile();
        lua_setinterrupt(state, None, ptr::null_mut(), 0);
        result
    }
}
