//! What a connection remembers between commands. It must never touch the socket.
//!
//! Only its connection's task uses a [`Session`]. Other tasks use the shared [`Client`], for CLIENT
//! LIST, CLIENT KILL and messages.

pub mod client;
pub mod counts;
pub mod ids;
pub mod outbox;
mod packed;
pub mod registry;
pub mod relay;
pub mod tracking;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

pub use client::{Client, Kill};
use holdfast_cluster::Position;
use holdfast_engine::context::Touch;
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::transaction::Watch;
use holdfast_engine::watched::{WatchedKeys, watches_of};
use holdfast_resp::Protocol;
pub use packed::PackedCommand;
pub use registry::Registry;

use crate::acl::{Login, User, Users};
use crate::pubsub::{Confirmations, PushSink, Registry as PubSub, Subscriptions};

/// Whether replies are sent (CLIENT REPLY).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReplyMode {
    /// All replies are sent.
    #[default]
    On,
    /// No replies until CLIENT REPLY ON.
    Off,
    /// No reply to the next command.
    SkipNext,
    /// No reply to this command.
    Skip,
}

/// Who sends a session's commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Sender {
    /// A client.
    #[default]
    Client,
    /// Another server, whose changes are repeated here. It may write to a replica, and no user
    /// limits it.
    Source,
}

/// How a session's client has reached the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// Through a port or socket for clients.
    ClientPort,
    /// Through the admin port, which passes on the commands of a request.
    Console,
    /// The admin port sends its own commands, for an action that it has checked against the user's
    /// permissions. Those do not limit the commands.
    CheckedAction,
}

/// What a replica or a tool says about itself before it asks for a copy of the data (REPLCONF).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Copier {
    /// Whether it asks SYNC for a snapshot only, and for no changes after it.
    pub rdb_only: bool,
    /// What that snapshot holds.
    pub content: SnapshotContent,
    /// Its host; empty for the one from which it connects.
    pub host: String,
    /// The port at which it serves clients; 0 if it has not told any.
    pub port: u16,
}

/// What a client wants in its snapshot (`REPLCONF rdb-filter-only`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SnapshotContent {
    /// Keys and functions.
    #[default]
    Everything,
    /// The libraries of functions.
    Functions,
    /// An empty file.
    Nothing,
}

/// A user, and the client that runs a command for it.
pub type Caller = (Arc<User>, Arc<Client>);

/// A queue of commands between MULTI and EXEC.
#[derive(Debug, Default)]
pub struct Queue {
    /// The commands, in order.
    pub commands: Vec<PackedCommand>,
    /// Bytes that they take.
    pub len_bytes: usize,
    /// A command was refused while queueing: EXEC will answer EXECABORT.
    pub failed: bool,
}

/// A connection's state.
#[derive(Debug)]
pub struct Session {
    /// The part that other tasks see.
    pub client: Arc<Client>,
    /// Who sends its commands.
    pub sender: Sender,
    /// How its client has reached the server.
    pub origin: Origin,
    /// The time at which its commands run; `None` for the node's clock, as for all clients.
    pub at: Option<ClockMillis>,
    /// The selected database.
    pub db: DbIndex,
    /// RESP2 or RESP3.
    pub protocol: Protocol,
    /// Whether it has logged in, or need not.
    pub authenticated: bool,
    /// Its user, as of `users_version`.
    pub user: Arc<User>,
    users_version: u64,
    /// Whether its user may run everything. Commands check nothing else then.
    pub unrestricted: bool,
    /// Between MULTI and EXEC.
    pub queue: Option<Queue>,
    /// The keys of WATCH and their versions.
    pub watched: WatchedKeys,
    /// Whether a WATCH was refused because of the cluster's state. The next EXEC must then fail,
    /// because it is unknown whether the watched keys have changed.
    pub watch_lost: bool,
    /// Whether replies are sent.
    pub reply_mode: ReplyMode,
    /// Whether it asked for the Lua debugger. There is none, so its scripts are refused: a debugged
    /// script must not change anything.
    pub wants_debugger: bool,
    /// Whether its reads count as uses of a key (CLIENT NO-TOUCH).
    pub touch: Touch,
    /// The options of CLIENT TRACKING, if it is on.
    pub tracking: Option<Box<tracking::Choice>>,
    /// Its channels and patterns.
    pub subscriptions: Subscriptions,
    /// In a cluster: the confirmations in its output that wait for the other nodes.
    pub confirmations: Confirmations,
    /// Whether it is in MONITOR mode.
    pub monitor: bool,
    /// What it has said about itself before it asks for a copy of the data.
    pub copier: Copier,
    /// Whether it may read from this node although another one leads (READONLY).
    pub readonly: bool,
    /// Whether it speaks the protocol of Redis Cluster. It is then redirected to the leader
    /// (`MOVED`) instead of being served through it.
    pub moves: bool,
    /// In a cluster: how far it has written.
    pub position: Position,
    /// On one server: the journal's position after all that the reply of the running server command may show.
    pub seen: u64,
    /// Whether the connection closes once all replies are sent.
    pub closing: bool,
}

impl Session {
    /// A new connection's session.
    #[must_use]
    pub fn new(pubsub: &Arc<PubSub>, client: Arc<Client>, users: &Users) -> Self {
        let sink: Arc<dyn PushSink> = Arc::clone(&client) as _;
        let subscriptions = Subscriptions::new(Arc::clone(pubsub), client.id, sink);
        let mut session = Self {
            client,
            sender: Sender::Client,
            origin: Origin::ClientPort,
            at: None,
            db: DbIndex(0),
            protocol: Protocol::Resp2,
            authenticated: false,
            user: users.default_user(),
            users_version: 0,
            unrestricted: false,
            queue: None,
            watched: WatchedKeys::default(),
            watch_lost: false,
            reply_mode: ReplyMode::On,
            wants_debugger: false,
            touch: Touch::Counts,
            tracking: None,
            subscriptions,
            confirmations: Confirmations::default(),
            monitor: false,
            copier: Copier::default(),
            readonly: false,
            moves: false,
            position: Position::default(),
            seen: 0,
            closing: false,
        };
        session.log_out(users);
        session
    }

    /// The session in which commands of another server run again.
    #[must_use]
    pub fn of_source(pubsub: &Arc<PubSub>, client: Arc<Client>, users: &Users) -> Self {
        let mut session = Self::new(pubsub, client, users);
        session.client.set_user(session.user.name(), Login::None);
        session.sender = Sender::Source;
        session.authenticated = true;
        session.unrestricted = true;
        session
    }

    /// Switches to the user `default`, as at the start of each connection.
    pub fn log_out(&mut self, users: &Users) {
        self.authenticated = !users.asks_password();
        let login = if self.authenticated { Login::Open } else { Login::None };
        self.become_user(users.default_user(), login, users);
    }

    /// Switches to a user that has authenticated.
    pub fn log_in(&mut self, user: Arc<User>, login: Login, users: &Users) {
        self.authenticated = true;
        self.become_user(user, login, users);
    }

    fn become_user(&mut self, user: Arc<User>, login: Login, users: &Users) {
        self.client.set_user(user.name(), login);
        // A review of all logins may have passed since this one was checked.
        self.closing |= !self.client.has_valid_login(users);
        self.user = user;
        self.renew_user(users);
    }

    /// Updates its user if users have changed. Called before commands run, so that a change applies
    /// to all later commands.
    #[inline]
    pub fn refresh_user(&mut self, users: &Users) {
        if users.version() != self.users_version {
            self.renew_user(users);
        }
    }

    #[cold]
    fn renew_user(&mut self, users: &Users) {
        // The version is read first, so that a change meanwhile is noticed next time.
        self.users_version = users.version();
        match users.get(self.user.name()) {
            Some(user) if self.client.killed() != Kill::Now => self.user = user,
            // The user was deleted or the client was killed.
            _ => self.closing = true,
        }
        let known = self.authenticated || !users.asks_password();
        self.unrestricted = self.sender == Sender::Source
            || self.origin == Origin::CheckedAction
            || known && self.user.is_unrestricted();
    }

    /// The caller whose permissions limit its scripts. `None` if its user may run everything.
    #[must_use]
    pub fn caller(&self) -> Option<Caller> {
        let caller = || (Arc::clone(&self.user), Arc::clone(&self.client));
        (!self.unrestricted).then(caller)
    }

    /// Whether it has any subscription.
    #[must_use]
    pub fn is_subscriber(&self) -> bool {
        !self.subscriptions.is_empty()
    }

    /// To be called before a subscription begins. What this node has missed before the first one is no gap for the client.
    pub fn note_listening(&self, now_us: u64) {
        if !self.is_subscriber() && !self.subscriptions.listens_early() {
            self.client.shown.listens_since_us.store(now_us, Relaxed);
        }
    }

    /// Whether it gets messages, invalidations or the lines of MONITOR.
    #[inline]
    #[must_use]
    pub fn is_listener(&self) -> bool {
        self.is_subscriber() || self.tracking.is_some() || self.monitor
    }

    /// Whether only the subscriber commands are allowed: with a subscription in RESP2.
    #[must_use]
    pub fn in_subscriber_mode(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.is_subscriber()
    }

    /// Those of these keys that it does not watch yet. The others keep the version of their first WATCH.
    #[must_use]
    pub fn unwatched(&self, keys: &[&[u8]]) -> Vec<Watch> {
        let mut watches = watches_of(self.db, keys);
        watches.retain(|watch| !self.watched.contains(watch.db, &watch.key));
        watches
    }

    /// Drops the queue and the watches.
    pub fn discard(&mut self) {
        self.queue = None;
        self.watched = WatchedKeys::default();
        self.watch_lost = false;
        self.publish();
    }

    /// Drops the watches and makes the next EXEC fail.
    pub fn lose_watches(&mut self) {
        self.watched = WatchedKeys::default();
        self.watch_lost = true;
        self.publish();
    }

    /// Updates what CLIENT LIST shows.
    pub fn publish(&self) {
        let shown = &self.client.shown;
        shown.db.store(u32::from(self.db.0), Relaxed);
        shown.resp.store(if self.protocol == Protocol::Resp3 { 3 } else { 2 }, Relaxed);
        let queued = self.queue.as_ref().map_or(-1, |queue| queue.commands.len() as i64);
        shown.multi.store(queued, Relaxed);
        shown.multi_mem.store(self.queue.as_ref().map_or(0, |queue| queue.len_bytes), Relaxed);
        let counted = || (shown.watches.load(Relaxed), shown.subscriptions());
        let before = counted();
        shown.watches.store(self.watched.watches().len(), Relaxed);
        shown.sub.store(self.subscriptions.channels().len(), Relaxed);
        shown.psub.store(self.subscriptions.patterns().len(), Relaxed);
        shown.ssub.store(self.subscriptions.shard_count(), Relaxed);
        if counted() != before {
            self.client.recount();
        }
        shown.monitor.store(self.monitor, Relaxed);
        shown.closing.store(self.closing, Relaxed);
        let tracking = self.tracking.as_deref();
        shown.tracking.store(tracking.is_some(), Relaxed);
        let broadcast = tracking.is_some_and(|choice| choice.mode == tracking::Mode::Broadcast);
        shown.broadcast.store(broadcast, Relaxed);
        shown.redir.store(tracking::Choice::redirection(tracking), Relaxed);
        shown.no_touch.store(self.touch == Touch::No, Relaxed);
    }
}
