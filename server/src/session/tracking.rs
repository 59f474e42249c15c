//! Server-assisted client-side caching: tells tracking clients which keys have changed.
//!
//! The keys that a tracking client reads are entered in a table. A change of a key removes its
//! entry and sends an invalidation to the clients in it. In BCAST mode clients get an invalidation
//! for every key with one of their prefixes instead. Invariant: a key is entered before it is read,
//! and a client's pushes follow its reply, so a value that changes meanwhile is always invalidated
//! after it was sent.
//!
//! Unlike Redis, BCAST sends invalidations after each command, not once per event loop. Ids of
//! disconnected clients stay in the table until their keys change, as in Redis. Ids are never
//! reused, and `tracking-table-max-keys` bounds the table.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dashmap::DashMap;
use holdfast_engine::Reply;
use parking_lot::{Mutex, RwLock};

use super::relay::Relay;
use super::{Client, Registry};
use crate::pubsub::PushMessage;

/// Whether the keys that a command reads are entered in the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reads {
    /// Yes.
    Tracked,
    /// No: in BCAST mode, or because of OPTIN or OPTOUT.
    Untracked,
}

/// A tracking client's command, while it runs.
#[derive(Debug)]
pub struct Tracked {
    client_id: u64,
    reads: Reads,
    is_in_log: bool,
    keys: Mutex<Keys>,
}

#[derive(Debug, Default)]
struct Keys {
    /// Read by the command and not written since. Its writes before the read do not invalidate the
    /// client's cache.
    current: BTreeSet<Vec<u8>>,
    /// Read by the client before this command, which may change them. Such a change invalidates the
    /// cached copy even if the command reads the new value afterwards (in a transaction or a
    /// script).
    outdated: BTreeSet<Vec<u8>>,
}

impl Tracked {
    /// A command that is about to run.
    #[must_use]
    pub fn new(client_id: u64, reads: Reads) -> Self {
        Self { client_id, reads, is_in_log: false, keys: Mutex::default() }
    }

    /// A command in a Raft log. The keys of the client's later reads may be in the table already.
    #[must_use]
    pub fn in_log(client_id: u64, reads: Reads) -> Self {
        Self { is_in_log: true, ..Self::new(client_id, reads) }
    }

    /// The client.
    #[must_use]
    pub fn client_id(&self) -> u64 {
        self.client_id
    }

    /// Whether its reads are tracked.
    #[must_use]
    pub fn reads(&self) -> Reads {
        self.reads
    }

    /// Records that the command reads a key.
    pub fn note_read(&self, key: &[u8]) {
        self.keys.lock().current.insert(key.to_vec());
    }

    /// Records that the command may change a key.
    pub fn note_change(&self, tracking: &Tracking, key: &[u8]) {
        let mut keys = self.keys.lock();
        keys.current.remove(key);
        if tracking.keys.get(key).is_some_and(|readers| readers.contains(self.client_id)) {
            keys.outdated.insert(key.to_vec());
        }
    }
}

/// For which keys a client gets invalidations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mode {
    /// Keys it has read.
    #[default]
    Normal,
    /// Keys read by the command after CLIENT CACHING YES.
    OptIn,
    /// Keys it has read, except by the command after CLIENT CACHING NO.
    OptOut,
    /// All keys that begin with one of its prefixes.
    Broadcast,
}

/// The options of CLIENT TRACKING ON, kept by the session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Choice {
    /// For which keys it gets invalidations.
    pub mode: Mode,
    /// NOLOOP: its own changes are not reported to it.
    pub no_loop: bool,
    /// REDIRECT: the client that gets the invalidations instead.
    pub redirect: Option<u64>,
    /// The prefixes of BCAST. The empty prefix means every key.
    pub prefixes: Vec<Bytes>,
    /// Whether CLIENT CACHING was called for the next command.
    pub caching: bool,
}

impl Choice {
    /// The client that gets the invalidations instead: 0 for none, -1 if tracking is off.
    #[must_use]
    pub fn redirection(choice: Option<&Self>) -> i64 {
        let id = |id| i64::try_from(id).unwrap_or(i64::MAX);
        choice.map_or(-1, |choice| choice.redirect.map_or(0, id))
    }

    /// Whether the next command's reads are tracked.
    #[must_use]
    pub fn reads(&self) -> Reads {
        match self.mode {
            Mode::Broadcast => Reads::Untracked,
            Mode::OptIn if !self.caching => Reads::Untracked,
            Mode::OptOut if self.caching => Reads::Untracked,
            Mode::Normal | Mode::OptIn | Mode::OptOut => Reads::Tracked,
        }
    }
}

/// Tracking settings of a client, as far as a writer needs them to notify it.
#[derive(Debug, Clone)]
struct Tracker {
    client: Arc<Client>,
    /// Whether it is in BCAST mode. It then gets no invalidations for keys it read before.
    broadcast: bool,
    no_loop: bool,
    redirect: Option<u64>,
}

impl Tracker {
    fn report_broken(&self, redirect: u64) {
        self.client.shown.broken_redirect.store(true, Relaxed);
        let broken = PushMessage::new(vec![
            Reply::bulk(b"tracking-redir-broken"),
            Reply::Integer(i64::try_from(redirect).unwrap_or(i64::MAX)),
        ]);
        self.client.push_invalidation(&Arc::new(broken), false);
    }
}

/// Why a key changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// A client's command.
    Command,
    /// Expiry or eviction.
    Server,
}

/// The ids of the clients that have read a key. Most keys have one reader, which needs no allocation.
#[derive(Debug)]
enum Readers {
    One(u64),
    /// In ascending order.
    Many(Box<[u64]>),
}

impl Readers {
    fn ids(&self) -> &[u64] {
        match self {
            Self::One(id) => std::slice::from_ref(id),
            Self::Many(ids) => ids,
        }
    }

    fn contains(&self, id: u64) -> bool {
        self.ids().binary_search(&id).is_ok()
    }

    /// Returns whether the reader is new.
    fn insert(&mut self, id: u64) -> bool {
        let Err(place) = self.ids().binary_search(&id) else { return false };
        let mut ids = match self {
            Self::One(first) => vec![*first],
            Self::Many(ids) => std::mem::take(ids).into_vec(),
        };
        ids.reserve_exact(1);
        ids.insert(place, id);
        *self = Self::Many(ids.into());
        true
    }

    fn retain(&mut self, keeps: impl FnMut(&u64) -> bool) {
        *self = Self::Many(self.ids().iter().copied().filter(keeps).collect());
    }
}

/// The tracking clients, and the keys they have read.
#[derive(Debug, Default)]
pub struct Tracking {
    count: AtomicUsize,
    trackers: DashMap<u64, Tracker>,
    keys: DashMap<Box<[u8]>, Readers>,
    keys_len: AtomicUsize,
    /// Sum of the numbers of clients of all keys.
    items_len: AtomicUsize,
    prefixes: RwLock<HashMap<Bytes, BTreeSet<u64>>>,
    /// By the ids of the clients of other nodes to which invalidations are redirected.
    relays: DashMap<u64, Arc<Relay>>,
    /// When each relay to a client of this node was last heard, by its token.
    heard: DashMap<u64, Instant>,
}

impl Tracking {
    /// Whether any client uses tracking.
    #[inline]
    #[must_use]
    pub fn any(&self) -> bool {
        self.count.load(Acquire) != 0
    }

    /// Whether a client uses tracking.
    #[must_use]
    pub fn is_on(&self, client_id: u64) -> bool {
        self.any() && self.trackers.contains_key(&client_id)
    }

    /// Starts a client's tracking or changes its options.
    pub fn begin(&self, client: &Arc<Client>, choice: &Choice) {
        let tracker = Tracker {
            client: Arc::clone(client),
            broadcast: choice.mode == Mode::Broadcast,
            no_loop: choice.no_loop,
            redirect: choice.redirect,
        };
        if self.trackers.insert(client.id, tracker).is_none() {
            self.count.fetch_add(1, Release);
        }
        let mut prefixes = self.prefixes.write();
        for prefix in &choice.prefixes {
            prefixes.entry(prefix.clone()).or_default().insert(client.id);
        }
    }

    /// Stops a client's tracking.
    pub fn end(&self, client_id: u64, choice: &Choice) {
        if self.trackers.remove(&client_id).is_some() && self.count.fetch_sub(1, Release) == 1 {
            self.remove_disconnected();
        }
        let mut prefixes = self.prefixes.write();
        for prefix in &choice.prefixes {
            if let Some(clients) = prefixes.get_mut(prefix) {
                clients.remove(&client_id);
                if clients.is_empty() {
                    prefixes.remove(prefix);
                }
            }
        }
    }

    /// Removes clients that stopped tracking from the table. Called when the last one stops,
    /// because no change of a key cleans the table from then on.
    fn remove_disconnected(&self) {
        // A client that starts tracking meanwhile is safe: it is in `trackers` before its keys are
        // entered.
        self.keys.retain(|_, readers| {
            let len = readers.ids().len();
            readers.retain(|reader| self.trackers.contains_key(reader));
            self.items_len.fetch_sub(len - readers.ids().len(), Relaxed);
            self.keys_len.fetch_sub(usize::from(readers.ids().is_empty()), Relaxed);
            !readers.ids().is_empty()
        });
        self.keys.shrink_to_fit();
    }

    /// Numbers of tracking clients, keys in the table, clients at all these keys, and prefixes.
    #[must_use]
    pub fn sizes(&self) -> [usize; 4] {
        let prefixes = self.prefixes.read().len();
        let load = |count: &AtomicUsize| count.load(Relaxed);
        [load(&self.count), load(&self.keys_len), load(&self.items_len), prefixes]
    }

    /// The number of invalidations that a change of this key would cause.
    #[must_use]
    pub fn listener_count(&self, key: &[u8]) -> usize {
        let readers = self.keys.get(key).map_or(0, |readers| readers.ids().len());
        let prefixes = self.prefixes.read();
        let matching = prefixes.iter().filter(|(prefix, _)| key.starts_with(prefix));
        readers + matching.map(|(_, listeners)| listeners.len()).sum::<usize>()
    }

    /// Enters a key that a client is about to read. If the table then has more than `keys_max`
    /// keys, another key is dropped.
    pub fn remember(&self, clients: &Registry, client_id: u64, key: &[u8], keys_max: usize) {
        let mut is_new = false;
        let entered = self
            .keys
            .entry(key.into())
            .or_insert_with(|| {
                is_new = true;
                Readers::One(client_id)
            })
            .insert(client_id);
        self.items_len.fetch_add(usize::from(entered || is_new), Relaxed);
        if is_new && self.keys_len.fetch_add(1, Relaxed) >= keys_max && keys_max > 0 {
            self.give_up(clients, 1, Some(key));
        }
    }

    /// Drops keys above `keys_max`, at most 1000 per call. Needed when the limit was lowered.
    pub fn limit(&self, clients: &Registry, keys_max: usize) {
        /// This many keys take well under a millisecond.
        const KEYS_PER_ROUND: usize = 1000;
        let over = self.keys_len.load(Relaxed).saturating_sub(keys_max);
        if keys_max > 0 && over > 0 {
            self.give_up(clients, over.min(KEYS_PER_ROUND), None);
        }
    }

    /// Drops `count` keys from the table, any but `kept`, and sends invalidations to their readers.
    fn give_up(&self, clients: &Registry, count: usize, kept: Option<&[u8]>) {
        let others = self.keys.iter().filter(|entry| kept != Some(&entry.key()[..]));
        let keys: Vec<Bytes> =
            others.take(count).map(|entry| Bytes::copy_from_slice(entry.key())).collect();
        for key in keys {
            self.invalidate_read(clients, &key, Cause::Server, None);
        }
    }

    /// Sends the invalidations for keys that have changed, those of one command together; `by` is
    /// that command, if a tracking client sent it.
    pub fn invalidate(&self, clients: &Registry, changed: &[(Bytes, Cause)], by: Option<&Tracked>) {
        for (key, cause) in changed {
            self.invalidate_read(clients, key, *cause, by);
        }
        let prefixes = self.prefixes.read();
        for (prefix, listeners) in prefixes.iter() {
            for cause in [Cause::Command, Cause::Server] {
                let keys: BTreeSet<&Bytes> = changed
                    .iter()
                    .filter(|(key, why)| *why == cause && key.starts_with(prefix))
                    .map(|(key, _)| key)
                    .collect();
                if !keys.is_empty() {
                    let message = Arc::new(PushMessage::invalidation(keys));
                    for listener in listeners {
                        self.tell(clients, *listener, (cause, by), &message);
                    }
                }
            }
        }
    }

    /// Removes a key from the table and sends invalidations to its readers.
    fn invalidate_read(&self, clients: &Registry, key: &Bytes, cause: Cause, by: Option<&Tracked>) {
        let Some(readers) = self.take(key, cause, by) else { return };
        let message = Arc::new(PushMessage::invalidation(std::slice::from_ref(key)));
        for &reader in readers.ids() {
            if !self.trackers.get(&reader).is_some_and(|tracker| tracker.broadcast) {
                self.tell(clients, reader, (cause, by), &message);
            }
        }
    }

    /// Removes and returns the readers of a key. If the caller has read its own change, it stays in
    /// the table, and gets an invalidation only if it had read the key before that change too.
    fn take(&self, key: &Bytes, cause: Cause, by: Option<&Tracked>) -> Option<Readers> {
        if let Some(tracked) = by.filter(|_| cause == Cause::Command) {
            let caller = tracked.client_id;
            // The entry may be that of a later read, and with NOLOOP the client would not learn that
            // it is gone.
            let stays = tracked.is_in_log
                && self.trackers.get(&caller).is_some_and(|tracker| tracker.no_loop);
            let mut noted = tracked.keys.lock();
            if stays || noted.current.contains(&key[..]) {
                let mut entry = self.keys.get_mut(&key[..])?;
                if entry.contains(caller) {
                    let mut readers = std::mem::replace(&mut *entry, Readers::One(caller));
                    self.items_len.fetch_sub(readers.ids().len() - 1, Relaxed);
                    if !noted.outdated.remove(&key[..]) {
                        readers.retain(|reader| *reader != caller);
                    }
                    return Some(readers);
                }
            }
        }
        let (_, readers) = self.keys.remove(&key[..])?;
        self.keys_len.fetch_sub(1, Relaxed);
        self.items_len.fetch_sub(readers.ids().len(), Relaxed);
        Some(readers)
    }

    /// Tells every tracking client that all keys are gone.
    pub fn flushed(&self, clients: &Registry) {
        self.keys.retain(|_, readers| {
            self.keys_len.fetch_sub(1, Relaxed);
            self.items_len.fetch_sub(readers.ids().len(), Relaxed);
            false
        });
        self.keys.shrink_to_fit();
        let message = Arc::new(PushMessage::invalidation_of_all());
        let trackers: Vec<u64> = self.trackers.iter().map(|entry| *entry.key()).collect();
        for tracker in trackers {
            self.tell(clients, tracker, (Cause::Server, None), &message);
        }
    }

    /// Tells one client that all keys may have changed.
    pub fn invalidate_all(&self, clients: &Registry, client_id: u64) {
        let message = Arc::new(PushMessage::invalidation_of_all());
        self.tell(clients, client_id, (Cause::Server, None), &message);
    }

    /// Tells one client that a key may have changed.
    pub fn invalidate_one(&self, clients: &Registry, client_id: u64, key: &[u8]) {
        let message = Arc::new(PushMessage::invalidation([&Bytes::copy_from_slice(key)]));
        self.tell(clients, client_id, (Cause::Server, None), &message);
    }

    fn tell(
        &self,
        clients: &Registry,
        id: u64,
        (cause, by): (Cause, Option<&Tracked>),
        message: &Arc<PushMessage>,
    ) {
        let Some(tracker) = self.trackers.get(&id).map(|entry| entry.value().clone()) else {
            return;
        };
        let own = cause == Cause::Command && by.is_some_and(|by| by.client_id == id);
        if tracker.no_loop && own {
            return;
        }
        let Some(redirect) = tracker.redirect else {
            tracker.client.push_invalidation(message, false);
            return;
        };
        if let Some(target) = clients.get(redirect) {
            target.push_invalidation(message, true);
        } else if let Some(relay) = self.relays.get(&redirect) {
            relay.push(message);
        } else {
            tracker.report_broken(redirect);
        }
    }

    /// The relay to a client of another node. `start` creates it if there is none.
    pub fn relay_to(&self, target: u64, start: impl FnOnce() -> Arc<Relay>) -> Arc<Relay> {
        Arc::clone(&self.relays.entry(target).or_insert_with(start))
    }

    /// Drops the relay to a client that is gone, and tells those that redirect to it.
    pub fn end_relay(&self, target: u64) {
        self.relays.remove(&target);
        for tracker in self.trackers.iter().filter(|tracker| tracker.redirect == Some(target)) {
            tracker.report_broken(target);
        }
    }

    /// Notes a request of another node's relay. Returns whether it is the first.
    pub fn note_heard(&self, token: u64) -> bool {
        self.heard.insert(token, Instant::now()).is_none()
    }

    /// Forgets another node's relay if it has been silent for this long. Returns whether it did.
    pub fn forget_if_silent(&self, token: u64, silence: Duration) -> bool {
        self.heard.remove_if(&token, |_, at| at.elapsed() >= silence).is_some()
    }
}
