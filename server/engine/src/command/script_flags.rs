//! The flags of scripts and functions, and whether they access undeclared keys.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize};

use crate::slots::Colocation;

/// The flags of a script or function, which decide when it may run. Source:
/// <https://redis.io/docs/latest/develop/interact/programmability/lua-api/#script-flags>
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScriptFlags {
    /// It writes nothing, so it may run where writes are refused.
    pub no_writes: bool,
    /// It may run while memory use exceeds `maxmemory`.
    pub allow_oom: bool,
    /// It may run on a node with stale data.
    pub allow_stale: bool,
    /// It refuses to run in cluster mode.
    pub no_cluster: bool,
    /// Its keys may be in several slots.
    pub allow_cross_slot_keys: bool,
}

impl ScriptFlags {
    /// Sets the flag with this name; `false` if there is none.
    pub fn set(&mut self, name: &str) -> bool {
        let flag = match name {
            "no-writes" => &mut self.no_writes,
            "allow-oom" => &mut self.allow_oom,
            "allow-stale" => &mut self.allow_stale,
            "no-cluster" => &mut self.no_cluster,
            "allow-cross-slot-keys" => &mut self.allow_cross_slot_keys,
            _ => return false,
        };
        *flag = true;
        true
    }

    /// Whether the script may not start while memory is full.
    #[must_use]
    pub fn needs_memory(self) -> bool {
        !self.allow_oom && !self.no_writes
    }

    /// The names of the flags that are set, in the order of FUNCTION LIST.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        [
            (self.no_writes, "no-writes"),
            (self.allow_oom, "allow-oom"),
            (self.allow_stale, "allow-stale"),
            (self.no_cluster, "no-cluster"),
            (self.allow_cross_slot_keys, "allow-cross-slot-keys"),
        ]
        .into_iter()
        .filter_map(|(set, name)| set.then_some(name))
    }
}

/// What this process knows of the keys that a script accesses without declaring them.
#[derive(Debug, Default)]
pub struct Reach {
    is_undeclared: AtomicBool,
    /// One more than the number of colocated prefixes when it has strayed; 0 if it has not.
    strayed_under: AtomicUsize,
    confined_writes: AtomicU8,
}

impl Reach {
    /// Records an access to an undeclared key. From then on the script runs with every shard locked.
    pub fn note_undeclared(&self) {
        self.is_undeclared.store(true, Relaxed);
    }

    /// Whether there was one.
    #[must_use]
    pub fn is_undeclared(&self) -> bool {
        self.is_undeclared.load(Relaxed)
    }

    /// Records that it has needed an undeclared slot. It runs across Raft groups until there is a new rule.
    pub fn note_strayed(&self, rules: &Colocation) {
        self.strayed_under.store(rules.prefixes().len() + 1, Relaxed);
    }

    /// Whether it has.
    #[must_use]
    pub fn has_strayed(&self, rules: &Colocation) -> bool {
        self.strayed_under.load(Relaxed) > rules.prefixes().len()
    }

    /// Records a run that has written within the slots of its declared keys.
    pub fn note_confined_write(&self) {
        if !self.is_trusted() {
            self.confined_writes.fetch_add(1, Relaxed);
        }
    }

    /// Whether it is so unlikely to stray that large values are not worth copying. A key is in a declared
    /// slot by chance only once in thousands of runs, so few runs tell.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        const RUNS: u8 = 4;
        self.confined_writes.load(Relaxed) >= RUNS
    }
}
