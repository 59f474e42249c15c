//! The changes of this server as commands of Redis, for replicas that speak Redis's protocol.
//!
//! The bytes are numbered. A replica that comes back with a number that is still here gets what
//! follows it; any other one gets a new snapshot. Memory is bounded: a replica that is too far
//! behind is disconnected.

pub mod catch_up;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use holdfast_alloc::buffers::{Buffer, Charge};
use holdfast_config::Settings;
use holdfast_config::settings::ClientClass;
use holdfast_engine::keyspace::{ReplicaSink, Told, Walk};
use holdfast_engine::time::DbIndex;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

/// A ring of this many bytes is not worth shrinking.
const CAPACITY_MIN: usize = 64 * 1024;

/// What a replica says about itself (REPLCONF).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Named {
    /// Its host.
    pub host: String,
    /// The port at which it serves clients.
    pub port: u16,
    /// Whether it has called itself a copy, by [`Named::COPY`] or [`Named::COPY_PREFIX`].
    pub is_copy: bool,
}

impl Named {
    /// The name that a replica gives its connection if it declines every failover. The lock libraries
    /// look for it in CLIENT LIST, so that they go on locking at the source of a migration.
    pub const COPY: &[u8] = b"holdfast-copy";
    /// Redis cannot name that connection, so `--migrate-back` puts this before its `replica-announce-ip`.
    pub const COPY_PREFIX: &str = "holdfast-copy.";
}

/// A replica that is being fed.
#[derive(Debug, Clone)]
pub struct RedisReplica {
    /// Its address.
    pub named: Named,
    /// Number of bytes that were sent to it.
    sent: u64,
    /// Number of bytes that it says it has applied.
    pub acknowledged: u64,
    /// When it last said so, in monotonic µs; `None` before it has loaded its snapshot.
    pub heard_us: Option<u64>,
}

impl RedisReplica {
    /// Whether it could replace this server in a failover. A download is never online.
    #[must_use]
    pub fn can_take_over(&self) -> bool {
        self.heard_us.is_some() && !self.named.is_copy
    }
}

/// A place in the changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The id of the history that the number belongs to: 40 hex digits.
    pub history: String,
    /// Number of bytes before this place.
    pub offset: u64,
}

/// How often replicas were given a snapshot, or only what they lacked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Syncs {
    /// Snapshots.
    pub full: u64,
    /// Replicas that could go on.
    pub partial: u64,
    /// Replicas that could not go on and needed a snapshot.
    pub refused: u64,
}

#[derive(Debug, Default)]
struct Ring {
    /// Empty while nobody is fed. Then nothing is recorded either.
    history: String,
    bytes: VecDeque<u8>,
    charge: Charge,
    /// Number of bytes of this history.
    end: u64,
    /// The database of the last command. `None` makes the next one begin with SELECT.
    db: Option<DbIndex>,
    /// By the ids of their clients.
    replicas: BTreeMap<u64, RedisReplica>,
    /// Since when there has been no replica, in monotonic µs.
    idle_since_us: Option<u64>,
    /// How far replicas were told what their snapshot lacks; `None` if they were told all.
    walk: Option<Walk>,
    /// The number of steps of that walk that are running.
    steps: usize,
    syncs: Syncs,
}

impl Ring {
    fn begin(&self) -> u64 {
        self.end - self.bytes.len() as u64
    }

    fn push(&mut self, bytes: &[u8]) {
        let _growing = Buffer::Replicas.growing();
        self.bytes.extend(bytes);
        self.charge.set(Buffer::Replicas, self.bytes.capacity());
        self.end += bytes.len() as u64;
    }

    /// Forgets the oldest bytes, but not what a replica still needs. A replica that is further
    /// behind than the output limit of replicas allows is forgotten, too.
    fn trim(&mut self, settings: &Settings) {
        let (end, begin) = (self.end, self.begin());
        let limit = settings.output_buffer_limit(ClientClass::Replica).hard_bytes;
        if limit > 0 {
            self.replicas.retain(|_, replica| end - replica.sent <= limit);
        }
        let slowest = self.replicas.values().map(|replica| replica.sent).min().unwrap_or(end);
        let keep_from = slowest.min(end.saturating_sub(settings.repl_backlog_size()));
        let surplus = usize::try_from(keep_from.saturating_sub(begin)).unwrap_or(0);
        self.bytes.drain(..surplus);
        let needed = self.bytes.len().max(CAPACITY_MIN);
        if self.bytes.capacity() / 4 > needed {
            self.bytes.shrink_to(2 * needed);
            self.charge.set(Buffer::Replicas, self.bytes.capacity());
        }
    }
}

/// The changes, and the replicas that are fed with them.
#[derive(Debug)]
pub struct Backlog {
    /// Whether the process ends without waiting for the replicas: it was told so, or has waited in vain.
    pub skips_wait: AtomicBool,
    settings: Arc<Settings>,
    ring: Mutex<Ring>,
    grown: Notify,
}

impl ReplicaSink for Backlog {
    fn append(&self, told: &Told) {
        let mut ring = self.ring.lock();
        if ring.history.is_empty() {
            return;
        }
        let is_transaction = told.len() > 1;
        if is_transaction {
            ring.push(b"*1\r\n$5\r\nMULTI\r\n");
        }
        for (db, command) in told.each() {
            if ring.db != Some(db) {
                let name = db.0.to_string();
                let select = format!("*2\r\n$6\r\nSELECT\r\n${}\r\n{name}\r\n", name.len());
                ring.push(select.as_bytes());
                ring.db = Some(db);
            }
            ring.push(command);
        }
        if is_transaction {
            ring.push(b"*1\r\n$4\r\nEXEC\r\n");
        }
        ring.trim(&self.settings);
        drop(ring);
        self.grown.notify_waiters();
    }

    fn replaced(&self) {
        let mut ring = self.ring.lock();
        *ring = Ring { syncs: ring.syncs, ..Ring::default() };
        drop(ring);
        // Their connections find that the replicas are gone, and end.
        self.grown.notify_waiters();
    }
}

impl Backlog {
    /// Without replicas.
    #[must_use]
    pub fn new(settings: Arc<Settings>) -> Self {
        Self {
            skips_wait: AtomicBool::new(false),
            settings,
            ring: Mutex::default(),
            grown: Notify::new(),
        }
    }

    /// Begins to feed a replica, whose client has this id, after a snapshot of this moment. Call it
    /// at the cut of the snapshot. For the first replica, `record` makes commands tell their
    /// changes, and returns the id of the new history.
    pub fn begin(&self, client: u64, named: Named, record: impl FnOnce() -> String) -> Place {
        let mut ring = self.ring.lock();
        if ring.history.is_empty() {
            ring.history = record();
        }
        // The replica begins in database 0, whatever the others have selected.
        ring.db = None;
        ring.walk = Some(Walk::default());
        ring.syncs.full += 1;
        let place = Place { history: ring.history.clone(), offset: ring.end };
        ring.add(client, named, place.offset);
        place
    }

    /// Goes on feeding a replica that has everything before the byte `next`, counted from 1 as
    /// Redis does. Returns the id of the history, or `None` if the replica needs a snapshot.
    pub fn resume(
        &self,
        client: u64,
        named: Named,
        (history, next): (&[u8], i64),
    ) -> Option<String> {
        let mut ring = self.ring.lock();
        let sent = next.checked_sub(1).and_then(|sent| u64::try_from(sent).ok());
        let known = !history.is_empty() && history == ring.history.as_bytes();
        let Some(sent) = sent.filter(|sent| known && (ring.begin()..=ring.end).contains(sent))
        else {
            ring.syncs.refused += 1;
            return None;
        };
        ring.syncs.partial += 1;
        ring.add(client, named, sent);
        Some(ring.history.clone())
    }

    /// Takes the turn to tell replicas more of what their snapshot lacks; `None` if there is
    /// nothing, or if a replica must catch up first. The caller must then call [`Backlog::walked`].
    pub fn take_walk(&self) -> Option<Walk> {
        /// How far a replica may be behind, in bytes. Far below the usual limit on its output.
        const BEHIND_MAX: u64 = 1 << 20;
        let mut ring = self.ring.lock();
        ring.walk?;
        let is_behind = ring.replicas.values().any(|replica| ring.end - replica.sent > BEHIND_MAX);
        ring.walk.take_if(|_| !is_behind).inspect(|_| ring.steps += 1)
    }

    /// Notes where the walk goes on, unless a new replica has made it begin again.
    pub fn walked(&self, next: Option<Walk>) {
        let mut ring = self.ring.lock();
        ring.walk = ring.walk.or(next);
        ring.steps = ring.steps.saturating_sub(1);
        drop(ring);
        self.grown.notify_waiters();
    }

    /// Ends when there is more to read, or a replica has to go.
    pub fn grown(&self) -> Notified<'_> {
        self.grown.notified()
    }

    /// The number of bytes that a replica has not been sent.
    #[must_use]
    pub fn unsent_len(&self, client: u64) -> usize {
        let ring = self.ring.lock();
        let unsent = ring.replicas.get(&client).map_or(0, |replica| ring.end - replica.sent);
        usize::try_from(unsent).unwrap_or(usize::MAX)
    }

    /// Appends to `out` at most `len_max` bytes of what a replica has not been sent. Returns
    /// `false` if it is fed no more: it was too far behind, or all data was replaced.
    pub fn read(&self, client: u64, len_max: usize, out: &mut Vec<u8>) -> bool {
        let mut ring = self.ring.lock();
        let (begin, end) = (ring.begin(), ring.end);
        let Some(replica) = ring.replicas.get_mut(&client) else { return false };
        let from = usize::try_from(replica.sent - begin).unwrap_or(usize::MAX);
        let len = usize::try_from(end - replica.sent).unwrap_or(usize::MAX).min(len_max);
        replica.sent += len as u64;
        let (first, second) = ring.bytes.as_slices();
        let in_first = from.min(first.len())..(from + len).min(first.len());
        let in_second =
            from.max(first.len()) - first.len()..(from + len).max(first.len()) - first.len();
        out.extend_from_slice(&first[in_first]);
        out.extend_from_slice(&second[in_second]);
        true
    }

    /// Notes how many bytes a replica has applied.
    pub fn acknowledge(&self, client: u64, offset: u64, now_us: u64) {
        if let Some(replica) = self.ring.lock().replicas.get_mut(&client) {
            // What was not sent cannot be applied.
            replica.acknowledged = offset.min(replica.sent);
            replica.heard_us = Some(now_us);
        }
    }

    /// Notes that a replica has disconnected, and frees what was kept only for it.
    pub fn leave(&self, client: u64, now_us: u64) {
        let mut ring = self.ring.lock();
        ring.replicas.remove(&client);
        ring.trim(&self.settings);
        if ring.replicas.is_empty() {
            ring.idle_since_us = Some(now_us);
        }
    }

    /// Appends a PING, by which replicas see that the connection is alive.
    pub fn ping(&self) {
        self.tell_replicas(b"*1\r\n$4\r\nPING\r\n");
    }

    /// Makes the replicas say how far they are as soon as they get here, instead of once a second.
    pub fn ask_for_offsets(&self) {
        self.tell_replicas(b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n");
    }

    fn tell_replicas(&self, command: &[u8]) {
        let mut ring = self.ring.lock();
        if !ring.replicas.is_empty() {
            ring.push(command);
            drop(ring);
            self.grown.notify_waiters();
        }
    }

    /// If there has been no replica for `repl-backlog-ttl`, forgets everything and calls `stop`,
    /// which makes commands tell their changes no more.
    pub fn end_if_idle(&self, now_us: u64, stop: impl FnOnce()) {
        let ttl_us = self.settings.repl_backlog_ttl_s().saturating_mul(1_000_000);
        let mut ring = self.ring.lock();
        let since = ring.idle_since_us.filter(|_| ring.replicas.is_empty() && ttl_us > 0);
        if since.is_some_and(|since| now_us.saturating_sub(since) > ttl_us) {
            *ring = Ring { syncs: ring.syncs, ..Ring::default() };
            stop();
        }
    }

    /// The replicas, and where the changes end; `None` if nobody was fed yet.
    #[must_use]
    pub fn status(&self) -> Option<Status> {
        let ring = self.ring.lock();
        (!ring.history.is_empty()).then(|| Status {
            end: Place { history: ring.history.clone(), offset: ring.end },
            kept: ring.bytes.len() as u64,
            is_syncing: ring.walk.is_some() || ring.steps > 0,
            replicas: ring.replicas.values().cloned().collect(),
        })
    }

    /// How often replicas were given a snapshot, or only what they lacked.
    #[must_use]
    pub fn syncs(&self) -> Syncs {
        self.ring.lock().syncs
    }
}

impl Ring {
    fn add(&mut self, client: u64, named: Named, sent: u64) {
        self.idle_since_us = None;
        let replica = RedisReplica { named, sent, acknowledged: sent, heard_us: None };
        self.replicas.insert(client, replica);
    }
}

/// What INFO shows.
#[derive(Debug, Clone)]
pub struct Status {
    /// Where the changes end.
    pub end: Place,
    /// Number of bytes that are kept.
    pub kept: u64,
    /// Whether a part of the first copy has yet to be appended, so that equal offsets prove nothing.
    pub is_syncing: bool,
    /// The replicas.
    pub replicas: Vec<RedisReplica>,
}

#[cfg(test)]
mod tests {
    use holdfast_config::{Config, Request};

    use super::*;

    fn backlog(args: &[&str]) -> Backlog {
        let args = std::iter::once("holdfast-server").chain(args.iter().copied());
        match Config::from_args(args) {
            Ok(Request::Serve(config)) => Backlog::new(Arc::clone(config.settings())),
            other => panic!("{other:?}"),
        }
    }

    fn told(commands: &[(u16, &[&[u8]])]) -> Told {
        let mut told = Told::default();
        commands.iter().for_each(|(db, args)| told.push(DbIndex(*db), args));
        told
    }

    fn rest(backlog: &Backlog, client: u64) -> String {
        let mut out = Vec::new();
        loop {
            let before = out.len();
            assert!(backlog.read(client, 7, &mut out));
            if out.len() == before {
                return String::from_utf8(out).unwrap().replace("\r\n", " ");
            }
        }
    }

    #[test]
    fn replicas_get_what_they_lack() {
        let backlog = backlog(&[]);
        backlog.append(&told(&[(0, &[b"DEL", b"nobody is fed"])]));
        let place = backlog.begin(1, Named::default(), || "a".repeat(40));
        assert_eq!((place.history.len(), place.offset), (40, 0));
        backlog.append(&told(&[(3, &[b"DEL", b"a"])]));
        assert_eq!(rest(&backlog, 1), "*2 $6 SELECT $1 3 *2 $3 DEL $1 a ");
        backlog.append(&told(&[(3, &[b"DEL", b"b"]), (3, &[b"DEL", b"c"])]));
        let both = "*1 $5 MULTI *2 $3 DEL $1 b *2 $3 DEL $1 c *1 $4 EXEC ";
        assert_eq!(rest(&backlog, 1), both);
        backlog.leave(1, 0);
        let history = place.history.as_bytes();
        let next = 1 + "*2rn$6rnSELECTrn$1rn3rn*2rn$3rnDELrn$1rnarn".len() as i64;
        assert!(backlog.resume(2, Named::default(), (history, next)).is_some());
        assert_eq!(rest(&backlog, 2), both);
        for lie in [(history, 0), (history, i64::MIN), (history, 10_000), (&b"other"[..], next)] {
            assert_eq!(backlog.resume(3, Named::default(), lie), None, "{lie:?}");
        }
        backlog.acknowledge(2, u64::MAX, 5);
        let status = backlog.status().unwrap();
        assert_eq!(status.replicas[0].acknowledged, status.end.offset);
        backlog.replaced();
        assert!(!backlog.read(2, 10, &mut Vec::new()));
        assert!(backlog.resume(2, Named::default(), (history, next)).is_none());
    }

    #[test]
    fn memory_is_bounded() {
        let limit = ["--client-output-buffer-limit", "replica", "1000", "0", "0"];
        let backlog = backlog(&[&["--repl-backlog-size", "100"], &limit[..]].concat());
        let place = backlog.begin(1, Named::default(), || "a".repeat(40));
        let change = told(&[(0, &[b"SET", b"k", &[b'v'; 50]])]);
        for _ in 0..10 {
            backlog.append(&change);
        }
        assert!(backlog.status().unwrap().kept > 500, "the replica still needs it");
        for _ in 0..20 {
            backlog.append(&change);
        }
        assert_eq!(backlog.status().unwrap().kept, 100);
        assert!(!backlog.read(1, 10, &mut Vec::new()), "it was too far behind");
        let history = place.history.as_bytes();
        assert_eq!(backlog.resume(1, Named::default(), (history, 1)), None);
    }
}
