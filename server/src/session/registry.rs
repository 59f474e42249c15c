//! The connected clients, by id.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use dashmap::DashMap;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::counts::{Buffers, Counts};
use super::ids::serial_of;
use super::{Client, Kill};

/// The buffers of up to so many clients are measured for each question, which takes a few microseconds.
const MEASURED_MAX: usize = 100;

/// The connected clients. A client that is being disconnected at once is no longer found.
#[derive(Debug, Default)]
pub struct Registry {
    clients: DashMap<u64, Arc<Client>>,
    /// Their number, for [`Self::follow_count`].
    count: watch::Sender<usize>,
    last_id: AtomicU64,
    counts: Arc<Counts<AtomicUsize>>,
    buffers: Mutex<Buffers>,
    /// Locked while a thread evicts clients.
    eviction: Mutex<()>,
}

impl Registry {
    /// A number for a new client of this node. Numbers grow and are never reused.
    pub fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Relaxed) + 1
    }

    /// Adds a client.
    pub fn add(&self, client: Arc<Client>) {
        client.join_counts(&self.counts);
        self.clients.insert(client.id, client);
        self.count.send_if_modified(|count| {
            *count += 1;
            *count == 1
        });
    }

    /// Removes a client.
    pub fn remove(&self, id: u64) {
        if let Some((_, client)) = self.clients.remove(&id) {
            client.leave_counts();
            self.count.send_if_modified(|count| {
                *count -= 1;
                false
            });
        }
    }

    /// A channel with the number of clients. It wakes its receivers only when the first client comes.
    #[must_use]
    pub fn follow_count(&self) -> watch::Receiver<usize> {
        self.count.subscribe()
    }

    /// How many clients are in each state.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.counts.load()
    }

    /// The buffers of the clients. Those of many clients are as of the last [`Self::measure_buffers`], as in Redis.
    #[must_use]
    pub fn buffers(&self) -> Buffers {
        if self.counts().connected <= MEASURED_MAX {
            self.measure_buffers();
        }
        *self.buffers.lock()
    }

    /// Looks at the buffers of all clients.
    pub fn measure_buffers(&self) {
        let mut all = Buffers::default();
        self.each(|client| {
            all.memory += client.memory();
            all.input_max = all.input_max.max(client.shown.query_buffer_len.load(Relaxed));
            all.output_max = all.output_max.max(client.shown.output_len.load(Relaxed));
        });
        *self.buffers.lock() = all;
    }

    /// Disconnects the clients that use the most memory, until all together use at most `bytes_max`. Returns how many.
    pub fn evict(&self, bytes_max: usize) -> u64 {
        let is_over = || self.counts.memory.load(Relaxed) > bytes_max;
        let Some(_eviction) = is_over().then(|| self.eviction.try_lock()).flatten() else {
            return 0;
        };
        let mut clients = self.all();
        clients.iter().for_each(|client| client.recount());
        clients.retain(|client| {
            !client.shown.no_evict.load(Relaxed) && !client.shown.replica.load(Relaxed)
        });
        clients.sort_by_cached_key(|client| Reverse(client.memory()));
        let mut count = 0;
        for client in clients.iter().take_while(|_| is_over()) {
            let (id, bytes) = (client.id, client.memory());
            tracing::warn!(
                client = id,
                "client closed by 'maxmemory-clients': it uses {bytes} bytes"
            );
            client.kill(Kill::Now);
            count += 1;
        }
        count
    }

    /// Number of clients.
    #[must_use]
    pub fn len(&self) -> usize {
        self.clients.len()
    }

    /// Whether no client is connected.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    /// The client with this id.
    #[must_use]
    pub fn get(&self, id: u64) -> Option<Arc<Client>> {
        let found = self.clients.get(&id).map(|entry| Arc::clone(&entry));
        found.filter(|client| client.killed() != Kill::Now)
    }

    /// Visits all clients, in no order.
    pub fn each(&self, mut visit: impl FnMut(&Arc<Client>)) {
        for entry in self.clients.iter() {
            if entry.value().killed() != Kill::Now {
                visit(entry.value());
            }
        }
    }

    /// All clients, oldest first.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<Client>> {
        let mut clients = Vec::with_capacity(self.clients.len());
        self.each(|client| clients.push(Arc::clone(client)));
        clients.sort_unstable_by_key(|client| serial_of(client.id));
        clients
    }
}
