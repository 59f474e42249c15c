//! Thresholds that CONFIG SET may change while commands run.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

macro_rules! limits {
    ($($(#[$doc:meta])* $name:ident: $default:literal;)*) => {
        /// Thresholds of encodings and sizes. Each has its directive's name, with underscores.
        #[derive(Debug)]
        pub struct Limits {
            $($name: AtomicI64,)*
            /// Number of changes, so that a cached copy can detect that it is out of date.
            generation: AtomicU64,
        }

        impl Default for Limits {
            fn default() -> Self {
                Self { $($name: AtomicI64::new($default),)* generation: AtomicU64::new(0) }
            }
        }

        impl Limits {
            $($(#[$doc])*
            #[inline]
            #[must_use]
            pub fn $name(&self) -> i64 {
                self.$name.load(Ordering::Relaxed)
            }
            )*

            /// Calls `found` with every limit and its value.
            pub fn each(&self, mut found: impl FnMut(&'static str, i64)) {
                $(found(stringify!($name), self.$name());)*
            }

            /// Sets the limit for a directive (with hyphens in its name). Returns whether there is
            /// one.
            pub fn set(&self, directive: &str, value: i64) -> bool {
                match directive.replace('-', "_").as_str() {
                    $(stringify!($name) => self.$name.store(value, Ordering::Relaxed),)*
                    _ => return false,
                }
                self.generation.fetch_add(1, Ordering::Relaxed);
                true
            }
        }
    };
}

limits! {
    /// Longest string, bytes.
    proto_max_bulk_len: 536_870_912;
    /// Maximum number of fields of a hash in a listpack.
    hash_max_listpack_entries: 128;
    /// Longest field or value of a hash in a listpack, bytes.
    hash_max_listpack_value: 64;
    /// Size of a list's nodes: entries if positive, else -1 to -5 for 4 to 64 KiB.
    list_max_listpack_size: -2;
    /// Nodes at each end of a list that are not compressed.
    list_compress_depth: 0;
    /// Maximum number of members of a set in an intset.
    set_max_intset_entries: 512;
    /// Maximum number of members of a set in a listpack.
    set_max_listpack_entries: 128;
    /// Longest member of a set in a listpack, bytes.
    set_max_listpack_value: 64;
    /// Maximum number of members of a sorted set in a listpack.
    zset_max_listpack_entries: 128;
    /// Longest member of a sorted set in a listpack, bytes.
    zset_max_listpack_value: 64;
    /// Maximum size of a block of a stream, in bytes; 0 for no limit.
    stream_node_max_bytes: 4096;
    /// Maximum number of entries in a block of a stream; 0 for no limit.
    stream_node_max_entries: 100;
    /// Longest sparse HyperLogLog, bytes.
    hll_sparse_max_bytes: 3000;
    /// Maximum size of all values of a script together, in bytes; 0 for no limit.
    lua_memory_limit: 268_435_456;
    /// 1 if `lua_memory_limit` limits what a script allocates instead of the heap, where every member
    /// of a cluster runs it.
    lua_counts_allocations: 0;
    /// What records store about their use: see `access`.
    use_recorded: 0;
    /// The major version of Redis whose replies are given where later ones changed them: 7 or 8.
    compat_version: 7;
    /// How slowly the access frequency of a key grows.
    lfu_log_factor: 10;
    /// Minutes without a use after which the access frequency decreases by one; 0 for never.
    lfu_decay_time: 1;
}
