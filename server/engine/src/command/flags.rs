//! The flags of COMMAND INFO.

/// A set of command flags; names and meaning are Redis's.
///
/// Source: <https://redis.io/docs/latest/commands/command/>
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flags(u64);

macro_rules! flags {
    ($($(#[$doc:meta])* $constant:ident = $bit:literal, $name:literal;)*) => {
        impl Flags {
            $($(#[$doc])* pub const $constant: Self = Self(1 << $bit);)*

            /// The names of the flags that are set, in Redis's order; Holdfast's own are left out.
            #[must_use]
            pub fn names(self) -> Vec<&'static str> {
                let mut names = Vec::new();
                $(if self.has(Self::$constant) && !$name.is_empty() { names.push($name); })*
                names
            }
        }
    };
}

flags! {
    /// May change keys.
    WRITE = 0, "write";
    /// Only reads keys.
    READONLY = 1, "readonly";
    /// May grow memory: refused above `maxmemory`.
    DENYOOM = 2, "denyoom";
    /// Administration.
    ADMIN = 3, "admin";
    /// Publish and subscribe.
    PUBSUB = 4, "pubsub";
    /// Refused inside scripts.
    NOSCRIPT = 5, "noscript";
    /// May wait for data.
    BLOCKING = 6, "blocking";
    /// Allowed while data is being loaded.
    LOADING = 7, "loading";
    /// Allowed on a replica whose data may be stale.
    STALE = 8, "stale";
    /// Not shown to MONITOR.
    SKIP_MONITOR = 9, "skip_monitor";
    /// Not entered in the slow log.
    SKIP_SLOWLOG = 10, "skip_slowlog";
    /// Runs in a cluster as if ASKING came before it.
    ASKING = 11, "asking";
    /// Takes constant or logarithmic time.
    FAST = 12, "fast";
    /// Allowed before authentication.
    NO_AUTH = 13, "no_auth";
    /// May cause replication although it is not a write command (scripts, PFCOUNT).
    MAY_REPLICATE = 14, "may_replicate";
    /// Refused during async loading.
    NO_ASYNC_LOADING = 15, "no_async_loading";
    /// Refused inside MULTI.
    NO_MULTI = 16, "no_multi";
    /// Its keys have no fixed positions among the arguments.
    MOVABLE_KEYS = 17, "movablekeys";
    /// Runs even while a script keeps the server busy.
    ALLOW_BUSY = 18, "allow_busy";
    /// Runs at once inside MULTI instead of being queued (MULTI, EXEC, WATCH, …); Holdfast only.
    NOT_QUEUED = 19, "";
    /// Locks shards by itself, so a script, which already holds some, may not call it, unlike in
    /// Redis; Holdfast only.
    LOCKS_KEYS = 20, "";
    /// Allowed in RESP2 subscriber mode; Holdfast only.
    IN_SUBSCRIBER_MODE = 21, "";
    /// Belongs to `@dangerous`; Holdfast only.
    DANGEROUS = 22, "";
    /// Belongs to `@keyspace` although its group is another; Holdfast only.
    KEYSPACE = 23, "";
    /// Its reply may differ between nodes, because it depends on the order of unordered data or on
    /// memory allocation. In a cluster, a script may not write after it.
    UNORDERED = 24, "";
    /// Belongs to `@set`, `@sortedset` and `@list` although its group is another; Holdfast only.
    COLLECTIONS = 25, "";
    /// A condition of a transaction: it is checked before anything runs, and if it fails, nothing
    /// runs; Holdfast only.
    CONDITION = 26, "";
    /// In a cluster only the leader can run it, because it changes the cluster or lists the clients
    /// that wait for a lock; Holdfast only.
    LEADER = 27, "";
    /// Accesses no data, so any node of a cluster answers it; Holdfast only.
    NO_DATA = 28, "";
    /// Does not use up CLIENT CACHING, which then applies to the next command; Holdfast only.
    KEEPS_CACHING = 29, "";
    /// A client blocked in it must be woken when the key is deleted or replaced; Holdfast only.
    ENDS_WITH_KEY = 30, "";
    /// Lists keys that it does not name, and leaves out those that its user may not read; Holdfast
    /// only.
    FILTERS_KEYS = 31, "";
    /// Belongs to `@connection` although its group is another; Holdfast only.
    CONNECTION = 32, "";
    /// Belongs to `@admin` and `@dangerous` although it lacks the flag `admin`; Holdfast only.
    FOR_ADMINS = 33, "";
}

impl Flags {
    /// No flag.
    pub const NONE: Self = Self(0);

    /// Both sets together.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether every flag of `other` is set.
    #[inline]
    #[must_use]
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}
