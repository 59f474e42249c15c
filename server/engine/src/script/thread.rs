//! The interpreter of each thread.

use std::cell::RefCell;

use super::bridge::heap::UNLIMITED;
use super::{Limits as VmLimits, Sha, Vm};
use crate::context::PROTOCOL;
use crate::context::rules::Rules;
use crate::error::CommandError;
use crate::host::Host;
use crate::limits::Limits;

/// Number of instructions after which a running script checks whether it may continue.
const INSTRUCTIONS_PER_INTERRUPT: u32 = 10_000;

thread_local! {
    /// One interpreter per thread. It is replaced when its limits change.
    static VM: RefCell<Option<Vm>> = const { RefCell::new(None) };
    /// The one for the entries of a cluster that is being upgraded, which alternate with reads of the newest version.
    static UPGRADE_VM: RefCell<Option<Vm>> = const { RefCell::new(None) };
    /// The one for scripts that every member of a cluster runs, which alternate with the others.
    static MEMBERS_VM: RefCell<Option<Vm>> = const { RefCell::new(None) };
}

/// Runs `work` with this thread's interpreter.
pub fn with_vm<T>(limits: &Limits, work: impl FnOnce(&Vm) -> T) -> T {
    with_vm_of(limits, PROTOCOL, work)
}

/// Runs `work` with this thread's interpreter for a version of the protocol between members.
pub fn with_vm_of<T>(limits: &Limits, protocol: u8, work: impl FnOnce(&Vm) -> T) -> T {
    with(limits, (protocol, limits.lua_counts_allocations() != 0), work)
}

/// As [`with_vm_of`], for a script of this host. Only where every member runs it, the limit on its
/// memory must not depend on the heap.
pub fn with_vm_for<T>(
    limits: &Limits,
    (host, protocol): (&dyn Host, u8),
    work: impl FnOnce(&Vm) -> T,
) -> T {
    with(
        limits,
        (protocol, limits.lua_counts_allocations() != 0 && host.limits_script_garbage()),
        work,
    )
}

fn with<T>(
    limits: &Limits,
    (protocol, counts_allocations): (u8, bool),
    work: impl FnOnce(&Vm) -> T,
) -> T {
    let rules = Rules::of(protocol);
    let limit = limits.lua_memory_limit();
    let memory_bytes_max = usize::try_from(limit).ok().filter(|limit| *limit > 0);
    let runs_alone = rules.scripts_may_have_clock && !counts_allocations;
    let limits = VmLimits {
        // A clock would make the members differ that all run a script.
        has_clock: runs_alone && (rules.scripts_see_redis_7_4 || limits.compat_version() >= 8),
        has_first_version: !rules.scripts_see_redis_7_4,
        memory_bytes_max: memory_bytes_max.unwrap_or(UNLIMITED),
        counts_allocations,
        instructions_per_interrupt: INSTRUCTIONS_PER_INTERRUPT,
        has_server: rules.scripts_have_server,
        ..VmLimits::default()
    };
    let vm = match (runs_alone, protocol) {
        (true, PROTOCOL) => &VM,
        (true, _) => &UPGRADE_VM,
        (false, _) => &MEMBERS_VM,
    };
    vm.with_borrow_mut(|place| {
        place.take_if(|vm| vm.limits() != limits);
        work(place.get_or_insert_with(|| Vm::new(limits)))
    })
}

/// Checks that a script compiles.
///
/// # Errors
/// `ERR Error compiling script …`
pub fn compile(limits: &Limits, sha: &Sha, body: &[u8]) -> Result<(), CommandError> {
    with_vm(limits, |vm| vm.compile(sha, body))
}
