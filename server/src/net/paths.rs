//! Notices that the network path from a client is cut, because TCP then delivers the client's commands arbitrarily late.
//!
//! The kernel probes a few connections of each host every second, and all of them once none of those answers. So a
//! thousand idle connections behind a proxy cost no more than eight.
//!
//! Invariant: nothing here ends a connection. It is only marked, and `connection::presence` decides about its next input.
//! Invariant: a connection is marked only if its own probes have failed. A slow reader answers those of its kernel.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::RawFd;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use holdfast_os::{Keepalive, Silence, set_keepalive, tcp_silence};
use parking_lot::Mutex;

use self::stage::{CUT_AFTER, Stage, next_stages};

mod stage;

const ROUND: Duration = Duration::from_millis(500);

/// The connections that were accepted since the last round. It is set once the thread runs.
static ACCEPTED: OnceLock<Mutex<Vec<Watched>>> = OnceLock::new();

/// What a connection shares with the thread.
#[derive(Debug)]
struct Shared {
    /// `None` once the socket may be closed, and its number be given to another.
    socket: Mutex<Option<RawFd>>,
    /// For how long the path was silent when it was found to be cut; 0 if no input can be stuck.
    cut_ms: AtomicU64,
}

impl Shared {
    fn silence(&self) -> Silence {
        self.socket.lock().and_then(tcp_silence).unwrap_or_default()
    }

    #[cold]
    fn take_cut(&self) -> Option<Duration> {
        // While the cut lasts, all input is from before it.
        let has_healed = self.silence().duration < CUT_AFTER;
        has_healed.then(|| Duration::from_millis(self.cut_ms.swap(0, Relaxed)))
    }
}

/// A connection's handle on its path. It must be dropped before the socket is closed.
#[derive(Debug, Default)]
pub(crate) struct Path(Option<Arc<Shared>>);

impl Path {
    /// Watches the path of a socket whose keep-alives follow `tcp-keepalive`, if this is a member of a cluster.
    pub(super) fn watch(socket: RawFd, host: IpAddr, keepalive_s: u32) -> Self {
        let Some(accepted) = ACCEPTED.get().filter(|_| keepalive_s > 0) else { return Self(None) };
        let shared = Arc::new(Shared { socket: Mutex::new(Some(socket)), cut_ms: 0.into() });
        let stage = Stage::Unprobed;
        accepted.lock().push(Watched { shared: Arc::clone(&shared), host, keepalive_s, stage });
        Self(Some(shared))
    }

    /// If the input that has arrived may have been stuck behind a cut, returns the least length of that cut. It does so
    /// once, because later input cannot be older.
    #[inline]
    pub(super) fn take_cut(&self) -> Option<Duration> {
        self.0.as_ref().filter(|shared| shared.cut_ms.load(Relaxed) != 0)?.take_cut()
    }
}

impl Drop for Path {
    fn drop(&mut self) {
        if let Some(shared) = &self.0 {
            *shared.socket.lock() = None;
        }
    }
}

/// The thread's state of one connection.
struct Watched {
    shared: Arc<Shared>,
    host: IpAddr,
    keepalive_s: u32,
    stage: Stage,
}

impl Watched {
    fn is_open(&self) -> bool {
        Arc::strong_count(&self.shared) > 1
    }

    fn silence(&self) -> Silence {
        if self.stage == Stage::Unprobed { Silence::default() } else { self.shared.silence() }
    }

    fn advance(&mut self, next: Stage, now: Instant) {
        match (self.stage, next) {
            (Stage::Cut { .. }, _) => {}
            (_, Stage::Cut { since }) => {
                self.shared.cut_ms.store((now - since).as_millis() as u64, Relaxed);
            }
            (Stage::Healed { .. }, Stage::Probed { .. }) => self.shared.cut_ms.store(0, Relaxed),
            _ => {}
        }
        let keepalive = next.keepalive(self.keepalive_s);
        if keepalive != self.stage.keepalive(self.keepalive_s)
            && let Some(socket) = *self.shared.socket.lock()
        {
            // If it fails, the connection keeps its ordinary probes, and is never marked.
            let _ = set_keepalive(socket, keepalive);
        }
        self.stage = next;
    }
}

/// The schedule of a connection that nobody watches, as in Redis.
pub(super) fn ordinary_keepalive(keepalive_s: u32) -> Keepalive {
    Stage::Unprobed.keepalive(keepalive_s)
}

/// Starts the thread that watches paths, until the process ends.
///
/// # Errors
/// If it cannot be started.
pub(crate) fn start() -> io::Result<()> {
    let accepted = ACCEPTED.get_or_init(Mutex::default);
    let watch = move || {
        let mut hosts: HashMap<IpAddr, Vec<Watched>> = HashMap::new();
        loop {
            std::thread::sleep(ROUND);
            let new = std::mem::take(&mut *accepted.lock());
            new.into_iter().for_each(|new| hosts.entry(new.host).or_default().push(new));
            hosts.retain(|_, connections| {
                connections.retain(Watched::is_open);
                look_at_host(connections);
                !connections.is_empty()
            });
        }
    };
    std::thread::Builder::new().name("paths".into()).spawn(watch).map(drop)
}

/// Looks at the connections of one host, the oldest first.
fn look_at_host(connections: &mut [Watched]) {
    let now = Instant::now();
    let found: Vec<_> =
        connections.iter().map(|connection| (connection.stage, connection.silence())).collect();
    for (connection, next) in connections.iter_mut().zip(next_stages(&found, now)) {
        connection.advance(next, now);
    }
}
