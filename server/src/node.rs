//! The state that all connections of a server share.
//!
//! This module keeps each piece of that state consistent, and must never run a command: `route` does that.
//! [`Node::mode`] says whether the node is in a cluster.

pub mod agreement;
pub mod backlog;
pub mod backup;
pub mod departed;
pub mod eviction;
pub mod group_data;
pub mod groups;
pub mod holders;
pub mod import;
pub mod lost_locks;
pub mod memory_limits;
pub mod mode;
pub mod monitors;
pub mod scripts;
pub mod sentinel;
pub mod source;
pub mod tokens;
pub mod warning;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Instant;

use holdfast_blocking::Pause;
use holdfast_cluster::Cluster;
use holdfast_cluster::autopilot::Presence;
use holdfast_config::settings::ClientMode;
use holdfast_config::{Config, Settings};
use holdfast_engine::CommandError;
use holdfast_engine::effects::EventClass;
use holdfast_engine::time::{ClockMillis, Date, DateOffset, DbIndex};
use holdfast_raft::types::GroupId;
use holdfast_store::Persist;
use holdfast_store::claim::Claims;
use holdfast_store::clock::{Clock, kept};
use holdfast_store::quarantine::Quarantine;
use holdfast_tls::Tls;
use tokio::sync::watch;

use self::backlog::Backlog;
use self::departed::Departed;
use self::eviction::Eviction;
use self::group_data::GroupData;
use self::holders::Holders;
use self::memory_limits::{MemberLimits, MemoryLimit};
use self::mode::Mode;
use self::monitors::Monitors;
use self::scripts::Scripts;
use self::sentinel::Sentinel;
use self::source::Source;
use self::warning::Warning;
use crate::acl::{Catalogue, Users};
use crate::observe::Observed;
use crate::pubsub::Registry as PubSub;
use crate::session::ids::{client_id, provisional_owner};
use crate::session::tracking::Tracking;
use crate::session::{Registry, Sender};

/// Microseconds on the system's monotonic clock, for the times on which locks depend.
/// [`Clock::monotonic_us`] is the CPU's counter, whose rate is measured once at the start, and can be
/// far off if the machine was busy then.
#[must_use]
pub fn steady_us() -> u64 {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    u64::try_from(ORIGIN.elapsed().as_micros()).unwrap_or(u64::MAX)
}

/// All classes of changes. Without `m` and `n`: misses change nothing, and a new key also has the
/// event of the command that created it.
pub const CHANGES: EventClass = EventClass(!(EventClass::KEY_MISS.0 | EventClass::NEW.0));

/// Whether the process is to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shutdown {
    /// It is not to end.
    No,
    /// It hands out no further job, but is ready and serves everything else: see `lifecycle::drain`.
    Preparing,
    /// It ends as soon as replies are sent.
    Requested,
}

/// A round of `activedefrag`, for INFO.
#[derive(Debug, Clone, Copy)]
pub struct DefragRound {
    /// When it began.
    pub began: Instant,
    /// Its share of one processor.
    pub effort_percent: u64,
}

/// Everything that connections share, with the data of one Raft group.
///
/// A process has one of these for each of its groups, so that the code which runs a command need not
/// know of groups. Connections have that of group 0, which is the only one of most servers.
#[derive(Debug)]
pub struct Node {
    /// The data, and what replicates it.
    pub replica: GroupData,
    process: Arc<Process>,
}

impl std::ops::Deref for Node {
    type Target = Process;

    #[inline]
    fn deref(&self) -> &Process {
        &self.process
    }
}

/// What all groups of a node share.
#[derive(Debug)]
pub struct Process {
    /// The configuration directives.
    pub config: Config,
    /// Their values, for the hot path.
    pub settings: Arc<Settings>,
    /// The Raft groups, once Raft has started.
    pub groups: OnceLock<Arc<Cluster>>,
    /// The node with the latest replica of each group that this process has held.
    pub replica_nodes: parking_lot::Mutex<BTreeMap<GroupId, Arc<Node>>>,
    /// What this node tells those that have it in `raft-peers`.
    pub presence: Presence,
    /// The state of the continuous backup.
    pub backup: backup::Backup,
    /// Determines the order in which keys and members are kept.
    pub hash_seed: u64,
    /// The server that this node replicates, if any (REPLICAOF).
    pub source: Source,
    /// The servers that replicate this one by Redis's protocol, and what they are fed.
    pub backlog: Arc<Backlog>,
    /// The server's clock.
    pub clock: Arc<Clock>,
    /// Whether eviction keeps up with `maxmemory`.
    pub eviction: Eviction,
    /// The `maxmemory` of the other members.
    pub member_limits: MemberLimits,
    /// Where the settings of the members differ.
    pub agreement: agreement::Agreement,
    /// Whether the cluster is still being restored.
    pub import: import::Import,
    /// The defragmentation that is running.
    pub defrag: parking_lot::Mutex<Option<DefragRound>>,
    /// ACL users.
    pub acl: Users,
    /// Connected clients.
    pub clients: Registry,
    /// Files: snapshots and the journal.
    pub persist: Persist,
    /// That somebody has deleted files which the next start needs.
    pub deleted_files: Warning,
    /// That the clock by which keys expire is far from the system clock.
    pub wrong_clock: Warning,
    /// Subscriptions.
    pub pubsub: Arc<PubSub>,
    /// The statistics in INFO, SLOWLOG and LATENCY.
    pub observe: Observed,
    /// Delays grants of locks after a restart, if locks of the last run may still be held.
    pub quarantine: Quarantine,
    /// Clients in MONITOR mode.
    pub monitors: Monitors,
    /// CLIENT TRACKING.
    pub tracking: Tracking,
    /// Which clients hold locks.
    pub holders: Holders,
    /// Certificates and keys.
    pub tls: Arc<Tls>,
    /// The classes of keyspace events to record. They follow from `notify-keyspace-events`, from
    /// whether any client uses tracking, and from `admin-port`. Each command reads them, so they
    /// are one word.
    events: AtomicU32,
    refreshing: parking_lot::Mutex<()>,
    /// CLIENT PAUSE.
    pub pause: Arc<Pause>,
    /// What this node tells clients of Redis Sentinel.
    pub sentinel: Sentinel,
    /// Scripts that run for long.
    pub scripts: Scripts,
    /// Whether expired keys are removed before a command meets them (DEBUG SET-ACTIVE-EXPIRE).
    pub active_expire: std::sync::atomic::AtomicBool,
    /// Whether scripts may call DEBUG (DEBUG SET-DISABLE-DENY-SCRIPTS).
    pub debug_in_scripts: std::sync::atomic::AtomicBool,
    /// When it started, Unix seconds.
    pub started_unix_s: u64,
    /// The unique id of this run: 40 hex digits.
    pub run_id: String,
    /// Changes of the data set since the last save.
    pub changes: AtomicU64,
    /// The time of all calls that have changed data since the start, unless a Raft log has them.
    pub replay_ns: AtomicU64,
    /// Stands for the id of this node in the ids of its clients, until it belongs to a cluster.
    provisional_id: u64,
    /// How many workers the load does not need.
    pub spare_workers: AtomicUsize,
    connected: AtomicUsize,
    /// The clients that have left while their replies wait for the disk.
    pub departed: Departed,
    shutdown: watch::Sender<Shutdown>,
}

impl Node {
    /// Creates a node without clients and data. `hash_seed` determines the order in which keys and
    /// members are kept. `commands` is the number of commands in the statistics.
    #[must_use]
    pub fn new(
        config: Config,
        claims: Claims,
        hash_seed: u64,
        (catalogue, commands): (Catalogue, usize),
    ) -> Self {
        let settings = Arc::clone(config.settings());
        let databases = u16::try_from(settings.databases()).unwrap_or(u16::MAX);
        // A cluster takes its time from the log.
        let state_dir = claims.tenant().state_dir(&settings.dir());
        let last = if settings.raft() { None } else { kept::read(&state_dir) };
        let clock = Clock::resumed_from(last);
        let log_time = settings.raft().then(Arc::default);
        let holders = Holders::new(settings.admin_port() != 0);
        let started_unix_s = clock.date().unix_s();
        holdfast_engine::value::seed_members(hash_seed);
        let replica = GroupData::new(databases, hash_seed, log_time);
        replica.engine.keyspace().set_date_offset(clock.date_offset());
        let process = Process {
            started_unix_s,
            groups: OnceLock::new(),
            presence: Presence::new(&settings.raft_peers(), settings.raft_expect()),
            backup: backup::Backup::default(),
            hash_seed,
            source: Source::default(),
            backlog: Arc::new(Backlog::new(Arc::clone(&settings))),
            clock: Arc::new(clock),
            eviction: Eviction::default(),
            defrag: parking_lot::Mutex::new(None),
            member_limits: MemberLimits::default(),
            import: import::Import::default(),
            agreement: agreement::Agreement::new(&config),
            acl: Users::new(catalogue, Arc::clone(&settings)),
            clients: Registry::default(),
            persist: Persist::new(Arc::clone(&settings), claims, started_unix_s),
            deleted_files: Warning::default(),
            wrong_clock: Warning::default(),
            pubsub: Arc::new(PubSub::new()),
            observe: Observed::new(commands),
            quarantine: Quarantine::default(),
            monitors: Monitors::default(),
            tracking: Tracking::default(),
            holders,
            tls: Arc::default(),
            events: AtomicU32::new(0),
            refreshing: parking_lot::Mutex::new(()),
            pause: Arc::default(),
            replica_nodes: Default::default(),
            sentinel: Sentinel::default(),
            scripts: Scripts::new(Arc::clone(&settings)),
            active_expire: std::sync::atomic::AtomicBool::new(true),
            debug_in_scripts: std::sync::atomic::AtomicBool::new(false),
            run_id: random_hex(40),
            changes: AtomicU64::new(0),
            replay_ns: AtomicU64::new(0),
            spare_workers: AtomicUsize::new(0),
            provisional_id: provisional_owner(random_u64()),
            connected: AtomicUsize::new(0),
            departed: Departed::default(),
            shutdown: watch::channel(Shutdown::No).0,
            config,
            settings,
        };
        Self { replica, process: Arc::new(process) }
    }

    /// The same node with the data of another group.
    #[must_use]
    pub fn with_replica(&self, replica: GroupData) -> Self {
        Self { replica, process: Arc::clone(&self.process) }
    }

    /// Whether this node is in a cluster, at this moment.
    #[inline]
    #[must_use]
    pub fn mode(&self) -> Mode<'_> {
        self.replica.mode()
    }

    /// The cluster, once this node knows who owns its slots.
    #[must_use]
    pub fn cluster(&self) -> Option<&Arc<Cluster>> {
        self.groups.get().filter(|cluster| !cluster.groups.map().routes().is_empty())
    }

    /// Whether Raft has not started on this member yet.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        !self.mode().is_single() && self.groups.get().is_none()
    }

    /// Whether this member has not learned the cluster's users yet, and knows only those of its own files.
    #[must_use]
    pub fn lacks_users(&self) -> bool {
        !self.mode().is_single() && !self.replica.has_users.load(Acquire)
    }

    /// Whether this node tells its clients that it is a node of a Redis Cluster.
    #[must_use]
    pub fn shows_cluster(&self) -> bool {
        !self.mode().is_single() && self.settings.raft_client_mode() == ClientMode::Cluster
    }

    /// An id for a new client, which no client of another member has.
    #[must_use]
    pub fn next_client_id(&self) -> u64 {
        let owner = match self.mode() {
            Mode::Single => 0,
            Mode::Opening(_) | Mode::Unformed(_) => self.provisional_id,
            Mode::Member(_, running) => running.id,
        };
        client_id(owner, self.clients.next_id())
    }

    /// The error for something that works only with one group, if there are several.
    #[must_use]
    pub fn needs_one_group(&self, what: &str) -> Option<CommandError> {
        self.replica.engine.keyspace().is_partial().then(|| {
            CommandError::new(format!("ERR {what} is not supported with several Raft groups"))
        })
    }

    /// The classes of keyspace events to record.
    #[inline]
    #[must_use]
    pub fn wanted_events(&self) -> EventClass {
        EventClass(self.events.load(Relaxed))
    }

    /// Updates [`Node::wanted_events`] from the configuration and the tracking clients.
    pub fn refresh_events(&self) {
        // Without this lock, the older of two concurrent calls could store its value last.
        let _one_at_a_time = self.refreshing.lock();
        let flags = self.settings.notify_keyspace_events().bits();
        // Without K or E nothing is published, whatever the classes.
        let published = flags & (EventClass::KEYSPACE.0 | EventClass::KEYEVENT.0) != 0;
        let tracked = if self.tracking.any() { CHANGES.0 } else { 0 };
        // The console shows the last events of locks.
        let shown = if self.settings.admin_port() != 0 { EventClass::LOCK.0 } else { 0 };
        self.events.store(if published { flags } else { 0 } | tracked | shown, Release);
    }

    /// The time by which keys expire.
    #[inline]
    #[must_use]
    pub fn now(&self) -> ClockMillis {
        match &self.replica.log_time {
            None => ClockMillis(self.clock.now_ms() as i64),
            Some(applied) => applied.now(),
        }
    }

    /// What converts between dates and the times of this node's data.
    #[inline]
    #[must_use]
    pub fn date_offset(&self) -> DateOffset {
        self.replica.engine.keyspace().date_offset()
    }

    /// The date of this server, or that of its cluster.
    #[must_use]
    pub fn date(&self) -> Date {
        self.date_offset().date(self.running_time())
    }

    /// The time by which keys should expire if this machine's date is right. It is for files that are read while
    /// there may be no cluster to tell the time.
    #[must_use]
    pub fn wall_time(&self) -> ClockMillis {
        self.date_offset().time(self.clock.date())
    }

    /// The time that a proposal made now would get. On a leader without writes it is ahead of
    /// [`Node::now`].
    #[must_use]
    pub fn proposal_time(&self) -> ClockMillis {
        match self.mode().raft() {
            Some(raft) if raft.leads() => raft.clock(),
            _ => self.now(),
        }
    }

    /// Whether more memory is in use than `maxmemory` allows.
    #[inline]
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.memory_limit().is_some_and(MemoryLimit::is_exceeded)
    }

    /// The limit that this node enforces: its own or, while it leads the only group, the lowest of any member.
    #[inline]
    #[must_use]
    pub fn memory_limit(&self) -> Option<MemoryLimit> {
        let own = MemoryLimit::of(&self.settings);
        let applies = |other: &MemoryLimit| {
            own.is_none_or(|own| other.bytes < own.bytes)
                && self.replica.engine.keyspace().group_rules().members_share_maxmemory
                && self.mode().leads()
        };
        self.member_limits.lowest().filter(applies).or(own)
    }

    /// The clock of this server, or that of its cluster.
    #[must_use]
    pub fn running_time(&self) -> ClockMillis {
        self.mode().raft().map_or_else(|| self.now(), |raft| raft.clock())
    }

    /// What has happened to the data of this node's replicas.
    #[must_use]
    pub fn data_counts(&self) -> holdfast_cluster::membership::status::DataCounts {
        self.groups.get().map(|cluster| cluster.groups.data_counts()).unwrap_or_default()
    }

    /// Whether memory is full and no key can be evicted. Scripts check this, because they evict
    /// nothing themselves.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        let is_hopeless =
            |limit: &MemoryLimit| !limit.evicts() || self.eviction.exhausted.load(Relaxed);
        self.memory_limit().filter(is_hopeless).is_some_and(MemoryLimit::is_exceeded)
    }

    /// The error for commands that change keys; `None` if their sender may change them now.
    #[must_use]
    pub fn refusal(&self, sender: Sender) -> Option<CommandError> {
        if sender == Sender::Client && self.persist.is_read_only() {
            return Some(CommandError::READ_ONLY);
        }
        self.persist.refusal()
    }

    /// Counts a new client as connected. Returns `false` if there are `maxclients` already, and none gives way.
    #[must_use]
    pub fn admit(&self) -> bool {
        let max = self.settings.maxclients() as usize;
        let before = self.connected.fetch_add(1, Release);
        if before >= max && !self.departed.end_oldest(self.groups.get().map(Arc::as_ref)) {
            self.connected.fetch_sub(1, Release);
            return false;
        }
        true
    }

    /// Counts a client as disconnected.
    pub fn dismiss(&self) {
        self.connected.fetch_sub(1, Release);
    }

    /// How many clients are connected.
    #[must_use]
    pub fn connected(&self) -> usize {
        self.connected.load(Acquire)
    }

    /// The database that `SELECT` with this argument chooses, if there is one.
    #[must_use]
    pub fn database(&self, text: &[u8]) -> Option<DbIndex> {
        let index = holdfast_engine::value::integer_text(text)?;
        let index = u16::try_from(index).ok()?;
        (u32::from(index) < self.settings.databases()).then_some(DbIndex(index))
    }

    /// Asks the process to end.
    pub fn request_shutdown(&self) {
        self.shutdown.send_replace(Shutdown::Requested);
    }

    /// Like [`Self::request_shutdown`], but a member first lets its workers begin their jobs.
    pub fn begin_shutdown(&self) {
        let is_member = self.groups.get().is_some();
        self.shutdown.send_if_modified(|state| {
            let is_first = *state == Shutdown::No;
            if is_first {
                *state = if is_member { Shutdown::Preparing } else { Shutdown::Requested };
            }
            is_first
        });
    }

    /// Whether the process is to end.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        *self.shutdown.borrow() != Shutdown::No
    }

    /// Returns a receiver that changes when the process is to end.
    #[must_use]
    pub fn shutdown_signal(&self) -> watch::Receiver<Shutdown> {
        self.shutdown.subscribe()
    }
}

/// A random number that cannot be guessed.
#[must_use]
pub fn random_u64() -> u64 {
    let mut bytes = [0; 8];
    fill_random(&mut bytes);
    u64::from_ne_bytes(bytes)
}

/// Random hex digits that cannot be guessed.
#[must_use]
pub fn random_hex(len: usize) -> String {
    let mut bytes = vec![0; len.div_ceil(2)];
    fill_random(&mut bytes);
    let mut text = data_encoding::HEXLOWER.encode(&bytes);
    text.truncate(len);
    text
}

fn fill_random(bytes: &mut [u8]) {
    if let Err(error) = getrandom::fill(bytes) {
        // The server must not run, because clients could then force hash collisions.
        panic!("the system has no source of random numbers: {error}");
    }
}
