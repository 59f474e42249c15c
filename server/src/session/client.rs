//! What other tasks see of a client and do to it.

use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64, AtomicUsize};
use std::task::Context;
use std::time::Instant;

use atomic_waker::AtomicWaker;
use bytes::Bytes;
use holdfast_engine::Reply;
use holdfast_resp::{Output, Protocol};
use holdfast_store::journal::Journal;
use parking_lot::Mutex;

use super::counts::Counts;
use super::outbox::{Outbox, Overflow};
use crate::acl::{Login, Users};
use crate::pubsub::{PushMessage, PushSink, encode_push};

/// How a client is to be disconnected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Kill {
    /// Not at all.
    No = 0,
    /// At once.
    Now = 1,
    /// Once its replies are sent (CLIENT KILL of the caller itself).
    AfterReply = 2,
}

/// What CLIENT LIST shows. The client's own task updates it once per batch.
#[derive(Debug, Default)]
#[expect(missing_docs, reason = "each bears the name of CLIENT LIST's field")]
pub struct Shown {
    pub db: AtomicU32,
    pub resp: AtomicU8,
    /// -1 outside MULTI.
    pub multi: AtomicI64,
    pub multi_mem: AtomicUsize,
    pub watches: AtomicUsize,
    pub sub: AtomicUsize,
    pub psub: AtomicUsize,
    pub ssub: AtomicUsize,
    pub monitor: AtomicBool,
    /// It is a replica that is being fed.
    pub replica: AtomicBool,
    pub closing: AtomicBool,
    /// It has sent CLIENT CAPA redirect.
    pub capa_redirect: AtomicBool,
    pub no_touch: AtomicBool,
    pub no_evict: AtomicBool,
    pub tracking: AtomicBool,
    pub broadcast: AtomicBool,
    pub broken_redirect: AtomicBool,
    /// The client that gets its invalidations; 0 for none, -1 without tracking.
    pub redir: AtomicI64,
    pub blocked: AtomicBool,
    /// Whether its block has a timeout.
    pub timed: AtomicBool,
    /// Held back by CLIENT PAUSE, which CLIENT UNBLOCK does not end.
    pub paused: AtomicBool,
    /// In a cluster: it has commands that may be in the log, and are not answered yet.
    pub in_flight: AtomicBool,
    pub query_buffer_len: AtomicUsize,
    pub query_buffer_free: AtomicUsize,
    pub output_len: AtomicUsize,
    pub output_free: AtomicUsize,
    /// Time of the last command, monotonic microseconds.
    pub last_used_us: AtomicU64,
    /// In a cluster: no message from before this time, in monotonic microseconds, is owed to its subscriptions.
    pub listens_since_us: AtomicU64,
    /// Id of the last command's row, plus one.
    pub last_command: AtomicU32,
    pub traffic: Traffic,
}

/// What a client has caused since it connected. Only its own task writes these, so they need no atomic addition.
#[derive(Debug, Default)]
pub struct Traffic {
    commands: AtomicU64,
    received_len: AtomicU64,
    sent_len: AtomicU64,
}

impl Traffic {
    /// Counts the commands of a batch.
    #[inline]
    pub fn add_commands(&self, count: u64) {
        self.commands.store(self.commands() + count, Relaxed);
    }

    /// Counts a read from its socket.
    #[inline]
    pub fn add_received(&self, len: usize) {
        self.received_len.store(self.received_len() + len as u64, Relaxed);
    }

    /// Notes how many bytes its socket has taken in all.
    #[inline]
    pub fn set_sent(&self, len: u64) {
        self.sent_len.store(len, Relaxed);
    }

    /// CLIENT LIST's `tot-cmds`.
    #[must_use]
    pub fn commands(&self) -> u64 {
        self.commands.load(Relaxed)
    }

    /// CLIENT LIST's `tot-net-in`.
    #[must_use]
    pub fn received_len(&self) -> u64 {
        self.received_len.load(Relaxed)
    }

    /// CLIENT LIST's `tot-net-out`.
    #[must_use]
    pub fn sent_len(&self) -> u64 {
        self.sent_len.load(Relaxed)
    }
}

impl Shown {
    /// The number of its subscriptions of all kinds.
    #[must_use]
    pub fn subscriptions(&self) -> usize {
        self.sub.load(Relaxed) + self.psub.load(Relaxed) + self.ssub.load(Relaxed)
    }
}

/// What a client adds to the totals of its registry.
#[derive(Debug)]
struct Share {
    totals: Arc<Counts<AtomicUsize>>,
    counted: Counts,
}

/// The names a client gives itself.
#[derive(Debug, Default, Clone)]
pub struct Names {
    /// CLIENT SETNAME.
    pub name: Vec<u8>,
    /// CLIENT SETINFO LIB-NAME.
    pub lib_name: Vec<u8>,
    /// CLIENT SETINFO LIB-VER.
    pub lib_ver: Vec<u8>,
}

/// As whom a client has logged in, how, and when.
#[derive(Debug, Clone, Default)]
struct LoggedIn {
    /// `None` for `default`.
    name: Option<Arc<[u8]>>,
    login: Login,
    at: Option<Instant>,
}

/// A connected client, shared with other tasks.
#[derive(Debug)]
pub struct Client {
    /// Its number, never used twice.
    pub id: u64,
    /// Its address as CLIENT LIST shows it.
    pub addr: String,
    /// The server's end of the connection.
    pub local_addr: String,
    /// The file descriptor.
    pub fd: i32,
    /// Whether it came by the Unix socket.
    pub is_unix: bool,
    /// When it connected, monotonic microseconds.
    pub connected_us: u64,
    /// What CLIENT LIST shows of its session.
    pub shown: Shown,
    names: Mutex<Names>,
    user: Mutex<LoggedIn>,
    /// The messages that wait to be sent to it.
    pub outbox: Outbox,
    /// Whether its messages must wait for the reply of the command that is being run for it.
    holds_pushes: AtomicBool,
    killed: AtomicU8,
    to_release: AtomicBool,
    /// The worker that serves it, and the one that is to serve it from its next command on.
    worker: AtomicUsize,
    next_worker: AtomicUsize,
    /// Whether it is changing users. If that disconnects it, it gets its reply first.
    changes_users: AtomicBool,
    unblock: Mutex<Option<Unblock>>,
    protocol_is_3: AtomicBool,
    waker: AtomicWaker,
    /// `None` unless it is in a registry.
    share: Mutex<Option<Share>>,
}

/// How the block of a client ended.
#[derive(Debug, Clone, PartialEq)]
pub enum Unblock {
    /// The client was served. Its place in the queues has the reply.
    Served,
    /// CLIENT UNBLOCK id TIMEOUT.
    Timeout,
    /// CLIENT UNBLOCK id ERROR.
    Error,
}

impl Client {
    /// A client that has just connected.
    #[must_use]
    pub fn new(
        id: u64,
        (addr, local_addr): (String, String),
        fd: i32,
        is_unix: bool,
        connected_us: u64,
    ) -> Self {
        let client = Self {
            id,
            addr,
            local_addr,
            fd,
            is_unix,
            connected_us,
            shown: Shown::default(),
            names: Mutex::default(),
            user: Mutex::default(),
            outbox: Outbox::default(),
            holds_pushes: AtomicBool::new(false),
            killed: AtomicU8::new(0),
            to_release: AtomicBool::new(false),
            worker: AtomicUsize::new(0),
            next_worker: AtomicUsize::new(0),
            changes_users: AtomicBool::new(false),
            unblock: Mutex::new(None),
            protocol_is_3: AtomicBool::new(false),
            waker: AtomicWaker::new(),
            share: Mutex::new(None),
        };
        client.shown.multi.store(-1, Relaxed);
        client.shown.redir.store(-1, Relaxed);
        client.shown.resp.store(2, Relaxed);
        client.shown.last_used_us.store(connected_us, Relaxed);
        client.shown.listens_since_us.store(connected_us, Relaxed);
        client
    }

    pub(super) fn join_counts(&self, totals: &Arc<Counts<AtomicUsize>>) {
        *self.share.lock() = Some(Share { totals: Arc::clone(totals), counted: Counts::default() });
        self.recount();
    }

    pub(super) fn leave_counts(&self) {
        if let Some(Share { totals, counted }) = self.share.lock().take() {
            totals.replace(&counted, &Counts::default());
        }
    }

    /// Must follow each change of a state that is counted.
    pub(crate) fn recount(&self) {
        let mut share = self.share.lock();
        let Some(Share { totals, counted }) = &mut *share else { return };
        let (waits, watched_keys) = (self.waits(), self.shown.watches.load(Relaxed));
        let counts = match self.killed() {
            Kill::Now => Counts::default(),
            Kill::No | Kill::AfterReply => Counts {
                connected: 1,
                waiting: waits.into(),
                timed: (waits && self.shown.timed.load(Relaxed)).into(),
                subscribers: (self.shown.subscriptions() > 0).into(),
                watching: (watched_keys > 0).into(),
                watched_keys,
                memory: self.memory(),
            },
        };
        totals.replace(&std::mem::replace(counted, counts), &counts);
    }

    /// The memory that it and its buffers use, in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        let shown = &self.shown;
        shown.query_buffer_len.load(Relaxed)
            + shown.query_buffer_free.load(Relaxed)
            + shown.output_len.load(Relaxed)
            + shown.output_free.load(Relaxed)
            + self.pushes_len()
            + shown.multi_mem.load(Relaxed)
            + size_of::<Self>()
    }

    /// A copy of its names.
    #[must_use]
    pub fn names(&self) -> Names {
        self.names.lock().clone()
    }

    /// Changes its names.
    pub fn rename(&self, change: impl FnOnce(&mut Names)) {
        change(&mut self.names.lock());
    }

    /// The name of its user.
    #[must_use]
    pub fn user(&self) -> Arc<[u8]> {
        self.user.lock().name.clone().unwrap_or_else(|| Arc::from(&b"default"[..]))
    }

    /// Sets the name of its user, and how it has logged in.
    pub fn set_user(&self, name: &Arc<[u8]>, login: Login) {
        let name = (**name != *b"default").then(|| Arc::clone(name));
        *self.user.lock() = LoggedIn { name, login, at: Some(Instant::now()) };
    }

    /// Whether it has got its user at this time or later.
    #[must_use]
    pub fn has_logged_in_since(&self, since: Instant) -> bool {
        self.user.lock().at >= Some(since)
    }

    /// Whether its login would succeed with these users.
    #[must_use]
    pub fn has_valid_login(&self, users: &Users) -> bool {
        let LoggedIn { name, login, .. } = self.user.lock().clone();
        users
            .get(name.as_deref().unwrap_or(b"default"))
            .is_some_and(|user| login.is_valid_for(&user))
    }

    /// Sets the protocol in which messages are encoded for it.
    pub fn set_protocol(&self, protocol: Protocol) {
        self.protocol_is_3.store(protocol == Protocol::Resp3, Release);
    }

    fn protocol(&self) -> Protocol {
        if self.protocol_is_3.load(Acquire) { Protocol::Resp3 } else { Protocol::Resp2 }
    }

    /// Disconnects it.
    pub fn kill(&self, how: Kill) {
        self.killed.store(how as u8, Release);
        self.recount();
        self.waker.wake();
    }

    /// Whether and how it is to be disconnected.
    #[must_use]
    pub fn killed(&self) -> Kill {
        match self.killed.load(Acquire) {
            0 => Kill::No,
            1 => Kill::Now,
            _ => Kill::AfterReply,
        }
    }

    /// Sets whether it is changing users.
    pub fn set_changes_users(&self, yes: bool) {
        self.changes_users.store(yes, Release);
    }

    /// Whether it is changing users.
    #[must_use]
    pub fn changes_users(&self) -> bool {
        self.changes_users.load(Acquire)
    }

    /// Asks it to release its input buffer, because it is idle.
    pub fn release_buffer(&self) {
        self.to_release.store(true, Release);
        self.waker.wake();
    }

    /// Whether it was asked to release its buffer. Clears the request.
    #[must_use]
    pub fn is_to_release(&self) -> bool {
        self.to_release.load(Relaxed) && self.to_release.swap(false, Acquire)
    }

    /// Sets the worker that is to serve it from its next command on.
    pub fn move_to(&self, worker: usize) {
        self.next_worker.store(worker, Relaxed);
    }

    /// The worker that is to serve it, if that is not the one that does.
    #[inline]
    #[must_use]
    pub fn next_worker(&self) -> Option<usize> {
        let next = self.next_worker.load(Relaxed);
        (next != self.worker.load(Relaxed)).then_some(next)
    }

    /// Notes which worker serves it from now on.
    pub fn served_by(&self, worker: usize) {
        self.worker.store(worker, Relaxed);
    }

    /// Registers its task, so that it is woken when another task does something to the client.
    pub fn register(&self, context: &Context<'_>) {
        self.waker.register(context.waker());
    }

    /// Wakes its task.
    pub fn wake(&self) {
        self.waker.wake();
    }

    /// Queues an encoded message, which may tell of the records that this thread has announced.
    fn push_bytes(&self, bytes: Bytes) {
        self.push_after(bytes, Journal::announced());
    }

    /// Disconnects the client if its messages exceed their limit.
    fn push_after(&self, bytes: Bytes, position: u64) {
        match self.outbox.push(bytes, position) {
            Ok(()) => self.waker.wake(),
            Err(Overflow) => self.kill(Kill::Now),
        }
    }

    /// Queues a reply to be sent outside the order of replies (MONITOR's lines).
    pub fn push_reply(&self, reply: &Reply) {
        self.push_after(encode_push(reply, self.protocol()), 0);
    }

    /// Queues an invalidation. A RESP2 client gets it only if the tracking client redirects to it
    /// and it is subscribed to something.
    pub fn push_invalidation(&self, message: &Arc<PushMessage>, redirected: bool) {
        let protocol = self.protocol();
        if protocol == Protocol::Resp3 || redirected && self.is_subscribed() {
            self.push_bytes(message.encoded(protocol).clone());
        }
    }

    /// Queues invalidations that another node has redirected to it, and encoded for both protocols.
    pub fn push_relayed(&self, resp2: &[u8], resp3: &[u8]) {
        match self.protocol() {
            Protocol::Resp3 => self.push_bytes(Bytes::copy_from_slice(resp3)),
            Protocol::Resp2 if self.is_subscribed() => {
                self.push_bytes(Bytes::copy_from_slice(resp2))
            }
            Protocol::Resp2 => {}
        }
    }

    fn is_subscribed(&self) -> bool {
        self.shown.sub.load(Relaxed) + self.shown.psub.load(Relaxed) > 0
    }

    /// Moves all messages to `output`, which must then wait for [`Outbox::taken_position`].
    #[inline]
    pub fn take_pushes(&self, output: &mut Output) {
        if self.has_pushes() {
            self.outbox.take(u64::MAX, output);
        }
    }

    /// Bytes of messages that wait.
    #[must_use]
    pub fn pushes_len(&self) -> usize {
        self.outbox.queued_len()
    }

    /// Whether messages wait to be sent now.
    #[inline]
    #[must_use]
    pub fn has_pushes(&self) -> bool {
        self.outbox.has_messages() && !self.holds_pushes.load(Acquire)
    }

    /// Holds messages back, or sends them on. In a cluster the command of a blocked client may
    /// cause messages for that client before its reply is known, and they must follow the reply.
    pub fn hold_pushes(&self, hold: bool) {
        if self.holds_pushes.swap(hold, AcqRel) && !hold {
            self.waker.wake();
        }
    }

    /// Marks it as blocked. Drops an earlier result that came too late.
    pub fn begin_block(&self) {
        *self.unblock.lock() = None;
        self.shown.blocked.store(true, Release);
        self.recount();
    }

    /// Ends the block. Returns how another task has ended it, if one did.
    pub fn end_block(&self) -> Option<Unblock> {
        self.shown.blocked.store(false, Release);
        self.recount();
        self.unblock.lock().take()
    }

    /// Ends a client's block. Returns `false` if it is not blocked or its block has ended already.
    pub fn unblock(&self, how: Unblock) -> bool {
        let mut place = self.unblock.lock();
        if !self.shown.blocked.load(Acquire) || place.is_some() {
            return false;
        }
        *place = Some(how);
        drop(place);
        self.recount();
        self.waker.wake();
        true
    }

    /// Marks it as held back by a pause.
    pub fn begin_pause(&self) {
        self.shown.paused.store(true, Relaxed);
        self.recount();
    }

    /// Ends that.
    pub fn end_pause(&self) {
        self.shown.paused.store(false, Relaxed);
        self.recount();
    }

    /// Whether it stands in for a client that is elsewhere, and has no connection.
    #[must_use]
    pub const fn is_stand_in(&self) -> bool {
        self.fd < 0
    }

    /// The port that it has connected to; `None` for a Unix socket.
    #[must_use]
    pub fn local_port(&self) -> Option<u16> {
        self.local_addr.parse::<std::net::SocketAddr>().ok().map(|addr| addr.port())
    }

    /// Whether another task has ended its block.
    #[must_use]
    pub fn is_unblocked(&self) -> bool {
        self.shown.blocked.load(Acquire) && self.unblock.lock().is_some()
    }

    /// Whether it waits: for keys, replicas or the journal, or for the end of a pause.
    #[must_use]
    pub fn waits(&self) -> bool {
        self.shown.paused.load(Relaxed)
            || self.shown.blocked.load(Acquire) && self.unblock.lock().is_none()
    }

    /// Whether another task has done anything that this client's task must see.
    #[must_use]
    pub fn has_news(&self) -> bool {
        self.has_pushes()
            || self.killed() != Kill::No
            || self.is_unblocked()
            || self.to_release.load(Relaxed)
    }

    /// Sets CLIENT NO-EVICT.
    pub fn set_no_evict(&self, on: bool) {
        self.shown.no_evict.store(on, Release);
    }
}

impl PushSink for Client {
    fn push(&self, message: Arc<PushMessage>) {
        self.push_bytes(message.encoded(self.protocol()).clone());
    }
}
