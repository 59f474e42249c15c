//! The values of the directives that take one of several words.

/// Whether TLS, or a certificate, is required.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsMode {
    /// It is not used.
    No,
    /// Connections without it are refused.
    Yes,
    /// It is used if the other side can.
    Optional,
}

/// What a member of a cluster tells its clients that it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientMode {
    /// A node of a Redis Cluster, whose master is the leader.
    Cluster,
    /// One writable Redis.
    Standalone,
}

/// What a client gets if the cluster cannot serve its command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    /// An error that says whether the command may have run.
    Error,
    /// Its connection is closed.
    Disconnect,
}

/// What to evict when `maxmemory` is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EvictionPolicy {
    /// Keys with a TTL, least recently used first.
    VolatileLru,
    /// Keys with a TTL, least frequently used first.
    VolatileLfu,
    /// Keys with a TTL, any.
    VolatileRandom,
    /// Keys with a TTL, the nearest to expiry first.
    VolatileTtl,
    /// Any key, least recently used first.
    AllKeysLru,
    /// Any key, least frequently used first.
    AllKeysLfu,
    /// Any key.
    AllKeysRandom,
    /// Keys with a TTL, least recently changed first.
    VolatileLrm,
    /// Any key, least recently changed first.
    AllKeysLrm,
    /// Nothing: refuse writes.
    NoEviction,
}

impl EvictionPolicy {
    /// All of them.
    pub const ALL: [Self; 10] = [
        Self::VolatileLru,
        Self::VolatileLfu,
        Self::VolatileRandom,
        Self::VolatileTtl,
        Self::AllKeysLru,
        Self::AllKeysLfu,
        Self::AllKeysRandom,
        Self::VolatileLrm,
        Self::AllKeysLrm,
        Self::NoEviction,
    ];

    /// Redis's name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::VolatileLru => "volatile-lru",
            Self::VolatileLfu => "volatile-lfu",
            Self::VolatileRandom => "volatile-random",
            Self::VolatileTtl => "volatile-ttl",
            Self::AllKeysLru => "allkeys-lru",
            Self::AllKeysLfu => "allkeys-lfu",
            Self::AllKeysRandom => "allkeys-random",
            Self::VolatileLrm => "volatile-lrm",
            Self::AllKeysLrm => "allkeys-lrm",
            Self::NoEviction => "noeviction",
        }
    }

    /// Whether the policy evicts by frequency of use instead of by its time.
    #[must_use]
    pub const fn is_lfu(self) -> bool {
        matches!(self, Self::VolatileLfu | Self::AllKeysLfu)
    }

    /// Whether the policy evicts the keys that are used least.
    #[must_use]
    pub const fn is_by_use(self) -> bool {
        self.is_lfu() || self.is_lrm() || matches!(self, Self::VolatileLru | Self::AllKeysLru)
    }

    /// Whether the policy evicts by the time of the last change, so that reads do not count.
    #[must_use]
    pub const fn is_lrm(self) -> bool {
        matches!(self, Self::VolatileLrm | Self::AllKeysLrm)
    }
}

/// How much is logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// Everything.
    Debug,
    /// Rarely useful information.
    Verbose,
    /// Recommended for production.
    Notice,
    /// Only what needs attention.
    Warning,
    /// Nothing at all.
    Nothing,
}

/// The form of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Redis's: `pid:role time mark message`.
    Text,
    /// A JSON object.
    Json,
    /// `name=value` pairs.
    Logfmt,
}

/// Who may use a protected feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exposure {
    /// Nobody.
    No,
    /// Everybody.
    Yes,
    /// Clients of the loopback interface and the Unix socket.
    Local,
}

impl Exposure {
    /// Whether a client may use it.
    #[must_use]
    pub const fn admits(self, client: Origin) -> bool {
        match self {
            Self::No => false,
            Self::Yes => true,
            Self::Local => matches!(client, Origin::Local),
        }
    }
}

/// Where a client connects from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The loopback interface or a Unix socket.
    Local,
    /// Anywhere else.
    Remote,
}

/// When the journal is synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FsyncPolicy {
    /// Before each reply.
    Always,
    /// Once a second.
    EverySecond,
    /// When the operating system does it.
    No,
}

/// Which clients get BUSY while a script runs for too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BusyScope {
    /// Those that need keys of the script.
    Keys,
    /// All clients, as in Redis, where one thread serves them all.
    All,
}

/// How the service manager is notified that the server is ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Supervisor {
    /// Not at all.
    None,
    /// Upstart: the process stops itself with SIGSTOP.
    Upstart,
    /// systemd, through `$NOTIFY_SOCKET`.
    Systemd,
    /// systemd if `$NOTIFY_SOCKET` is set.
    Auto,
}

/// How to shut down on a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ShutdownFlags {
    /// Save even without save points.
    pub save: bool,
    /// Do not save.
    pub nosave: bool,
    /// Do not wait for replicas.
    pub now: bool,
    /// Exit even if saving fails.
    pub force: bool,
}

/// Which clients a buffer limit is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientClass {
    /// Clients that send commands.
    Normal,
    /// Replicas.
    Replica,
    /// Clients with a subscription.
    PubSub,
}
