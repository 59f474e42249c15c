//! Looks up host names, and remembers the answers.
//!
//! A name may have moved while its old server still grants locks, so a new connection waits for a
//! fresh answer. But a slow name server must not prevent connections. So a look-up outlasts the
//! attempt that began it, and the previous answer serves once the connect timeout has passed.

use std::collections::HashMap;
use std::future::pending;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout;

use crate::base::locked;
use crate::net::address::race::first_success;
use crate::net::address::route::{HEAD_START, Route};
use crate::net::address::url::{Address, Endpoint};
use crate::net::denial::LinkError;

/// Least time for a look-up without a previous answer. Resolvers try their next server after 5 s.
const LOOK_UP_TIMEOUT_MIN: Duration = Duration::from_secs(12);

type LookUp = fn(&str, u16) -> io::Result<Vec<SocketAddr>>;

/// The names that one node's connections have needed.
pub(crate) struct Names {
    entries: Mutex<HashMap<(String, u16), watch::Sender<Entry>>>,
    look_up: LookUp,
    connect_timeout: Duration,
}

#[derive(Default)]
struct Entry {
    /// What the latest successful look-up found.
    sockets: Vec<SocketAddr>,
    /// Why the latest look-up failed, if it did.
    failure: Option<String>,
    /// Since when a look-up has been running.
    running_since: Option<Instant>,
    /// No look-up begins before this time.
    current_until: Option<Instant>,
}

impl Entry {
    fn is_usable(&self) -> bool {
        self.failure.is_none() && !self.sockets.is_empty()
    }

    fn is_due(&self, now: Instant) -> bool {
        self.running_since.is_none() && self.current_until.is_none_or(|until| until <= now)
    }

    /// Ends the running look-up. An answer that came too late for its own attempt is kept for the
    /// next one. Otherwise a name whose answers vary would make every connection outdated.
    fn record(&mut self, answer: io::Result<Vec<SocketAddr>>, connect_timeout: Duration) {
        let took = self.running_since.take().map_or(Duration::ZERO, |since| since.elapsed());
        self.failure = answer.as_ref().err().map(io::Error::to_string);
        if let Ok(sockets) = answer {
            self.sockets = sockets;
            self.current_until = (took > connect_timeout).then(|| Instant::now() + connect_timeout);
        }
    }
}

impl Names {
    pub(crate) fn new(connect_timeout: Duration) -> Self {
        Self {
            entries: Mutex::default(),
            look_up: |host, port| Ok((host, port).to_socket_addrs()?.collect()),
            connect_timeout,
        }
    }

    /// The time limit for a look-up whose previous answer is missing, or was a failure.
    fn first_timeout(&self) -> Duration {
        self.connect_timeout.max(LOOK_UP_TIMEOUT_MIN)
    }

    fn entry(&self, host: &str, port: u16) -> watch::Sender<Entry> {
        let mut entries = locked(&self.entries);
        entries.entry((host.to_owned(), port)).or_default().clone()
    }

    /// The routes to `address`. They come from the previous answer if the look-up outlasts `grace`.
    ///
    /// # Cancel safety
    /// Safe to drop: the look-up goes on, and its answer is kept.
    pub(crate) async fn resolve(
        &self,
        address: &Address,
        grace: Duration,
    ) -> Result<Vec<Route>, String> {
        let Some((host, port)) = name_in(address) else { return Ok(self.known(address)) };
        let entry = self.entry(host, port);
        self.refresh(&entry, host, port)?;
        let limit = match &*entry.borrow() {
            Entry { running_since: None, .. } => Duration::ZERO,
            entry if !entry.is_usable() => self.first_timeout(),
            Entry { running_since: Some(since), .. } => grace.saturating_sub(since.elapsed()),
        };
        let _ = timeout(limit, settled(&entry)).await;
        let entry = entry.borrow();
        match &entry.failure {
            Some(why) => Err(why.clone()),
            None if entry.is_usable() => Ok(routes(address, &entry.sockets)),
            None => Err(format!("its name was not resolved within {limit:?}")),
        }
    }

    /// Begins a look-up if one is due. It gets a thread of its own, because a runtime that ends
    /// waits for its blocking tasks.
    fn refresh(&self, entry: &watch::Sender<Entry>, host: &str, port: u16) -> Result<(), String> {
        let began = Instant::now();
        let begins = entry.send_if_modified(|entry| {
            let is_due = entry.is_due(began);
            if is_due {
                entry.running_since = Some(began);
            }
            is_due
        });
        if !begins {
            return Ok(());
        }
        let Self { look_up, connect_timeout, .. } = *self;
        let host = host.to_owned();
        let shared = entry.clone();
        let work = move || {
            let answer = look_up(&host, port);
            shared.send_modify(|entry| entry.record(answer, connect_timeout));
        };
        if let Err(error) = std::thread::Builder::new().name("redlock-names".to_owned()).spawn(work)
        {
            entry.send_modify(|entry| entry.running_since = None);
            return Err(format!("no thread to resolve its name: {error}"));
        }
        Ok(())
    }

    /// The routes to `address` that are known without a look-up.
    pub(crate) fn known(&self, address: &Address) -> Vec<Route> {
        let (Endpoint::Tcp { host, port } | Endpoint::Tls { host, port }) = &address.endpoint
        else {
            return vec![Route { address: address.clone(), socket: None }];
        };
        if let Ok(ip) = host.parse() {
            return routes(address, &[SocketAddr::new(ip, *port)]);
        }
        routes(address, &self.entry(host, *port).borrow().sockets)
    }

    /// The time that resolving `addresses` may add to connecting.
    pub(crate) fn allowance(&self, addresses: &[Address]) -> Duration {
        let limit = |(host, port)| {
            let is_usable = self.entry(host, port).borrow().is_usable();
            if is_usable { self.connect_timeout } else { self.first_timeout() }
        };
        addresses.iter().filter_map(name_in).map(limit).max().unwrap_or_default()
    }

    /// Completes if `route` came from an old answer, and the new one no longer has it.
    pub(crate) async fn outdated(&self, route: &Route) {
        if let Some(((host, port), socket)) = name_in(&route.address).zip(route.socket) {
            let entry = self.entry(host, port);
            settled(&entry).await;
            if !entry.borrow().sockets.contains(&socket) {
                return;
            }
        }
        pending().await
    }
}

/// Returns the first success of `open` on any route to `address`, which a server has named.
/// The caller must bound the time.
pub(crate) async fn on_any<T, F: Future<Output = Result<T, LinkError>>>(
    names: &Names,
    address: &Address,
    open: impl Fn(Route) -> F,
) -> Result<T, LinkError> {
    // The connect timeout is already running, and the handshake needs a part of it.
    let grace = names.connect_timeout * 3 / 4;
    let attempts = names.resolve(address, grace).await?.into_iter().map(open).collect();
    first_success(attempts, HEAD_START).await.map_err(LinkError::join)
}

/// Waits until no look-up is running.
async fn settled(entry: &watch::Sender<Entry>) {
    // The channel cannot close while the caller has its sender.
    let _ = entry.subscribe().wait_for(|entry| entry.running_since.is_none()).await;
}

/// The host and the port, if the host needs a look-up.
fn name_in(address: &Address) -> Option<(&str, u16)> {
    match &address.endpoint {
        Endpoint::Tcp { host, port } | Endpoint::Tls { host, port } => {
            host.parse::<IpAddr>().is_err().then_some((host, *port))
        }
        Endpoint::Unix { .. } => None,
    }
}

fn routes(address: &Address, sockets: &[SocketAddr]) -> Vec<Route> {
    let route = |socket: &SocketAddr| Route { address: address.clone(), socket: Some(*socket) };
    sockets.iter().map(route).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU8, Ordering::SeqCst};

    use super::*;

    #[tokio::test]
    async fn a_fresh_answer_wins_if_it_comes_within_the_connect_timeout() {
        static NEXT: AtomicU8 = AtomicU8::new(1);
        let look_up: LookUp = |_, port| {
            std::thread::sleep(Duration::from_millis(150));
            Ok(vec![([127, 0, 0, NEXT.fetch_add(1, SeqCst)], port).into()])
        };
        let names = Names { look_up, ..Names::new(Duration::from_secs(20)) };
        let address = Address::parse("redis://name:1").unwrap();
        for last in 1..=3 {
            let routes = names.resolve(&address, names.connect_timeout).await.unwrap();
            assert_eq!(routes[0].socket, Some(([127, 0, 0, last], 1).into()));
        }
    }

    #[test]
    fn a_late_answer_is_kept_for_the_next_attempt() {
        let connect_timeout = Duration::from_secs(1);
        let now = Instant::now();
        let running_since = now.checked_sub(2 * connect_timeout);
        let mut entry = Entry { running_since, ..Entry::default() };
        entry.record(Ok(vec![([127, 0, 0, 1], 1).into()]), connect_timeout);
        assert!(!entry.is_due(now));
        assert!(entry.is_due(Instant::now() + connect_timeout));
    }

    #[tokio::test]
    async fn a_failed_look_up_leaves_the_addresses_for_a_failover() {
        let address = Address::parse("redis://name:1").unwrap();
        let mut names = Names::new(Duration::from_secs(20));
        names.look_up = |_, port| Ok(vec![([127, 0, 0, 1], port).into()]);
        let old = names.resolve(&address, names.connect_timeout).await.unwrap();
        names.look_up = |_, _| Err(io::Error::other("no name server"));
        assert!(names.resolve(&address, names.connect_timeout).await.is_err());
        assert!(names.known(&address) == old);
    }

    #[tokio::test]
    async fn an_old_answer_serves_until_a_late_one_replaces_it() {
        /// The last byte of the next answer. A look-up waits while it is 0.
        static NEXT: AtomicU8 = AtomicU8::new(1);
        let look_up: LookUp = |_, port| loop {
            match NEXT.swap(0, SeqCst) {
                0 => std::thread::sleep(Duration::from_millis(1)),
                last => return Ok(vec![([127, 0, 0, last], port).into()]),
            }
        };
        let names = Names { look_up, ..Names::new(Duration::ZERO) };
        let address = Address::parse("redis://name:1").unwrap();
        let old = names.resolve(&address, Duration::ZERO).await.unwrap();
        while names.entry("name", 1).borrow().running_since.is_none() {
            assert!(names.resolve(&address, Duration::ZERO).await.unwrap() == old);
        }
        NEXT.store(2, SeqCst);
        timeout(LOOK_UP_TIMEOUT_MIN, names.outdated(&old[0])).await.unwrap();
        assert_eq!(names.known(&address)[0].socket, Some(([127, 0, 0, 2], 1).into()));
    }
}
