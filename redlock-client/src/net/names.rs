//! Looks up host names, and remembers the answers.
//!
//! A slow name server must neither prevent a connection nor delay a failover. So a look-up outlasts
//! the attempt that began it, and the previous answer serves until the next one is there.

use std::collections::HashMap;
use std::future::pending;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout;

use crate::net::address::{Address, Endpoint};
use crate::net::denial::LinkError;
use crate::net::race::first_success;
use crate::net::route::{HEAD_START, Route};

/// Least time for a look-up without a previous answer. Resolvers try their next server after 5 s.
const LOOK_UP_TIMEOUT_MIN: Duration = Duration::from_secs(12);
/// A name server that answers within this time is waited for, so that a changed address is used at once.
const PROMPT: Duration = Duration::from_millis(100);

type LookUp = fn(&str, u16) -> io::Result<Vec<SocketAddr>>;

/// The names that one node's connections have needed.
pub(crate) struct Names {
    entries: Mutex<HashMap<(String, u16), watch::Sender<Entry>>>,
    look_up: LookUp,
    timeout: Duration,
}

#[derive(Default)]
struct Entry {
    latest: Option<Answer>,
    /// Since when a look-up has been running.
    running_since: Option<Instant>,
}

struct Answer {
    sockets: Result<Vec<SocketAddr>, String>,
    received_at: Instant,
    took: Duration,
}

impl Entry {
    /// The addresses of the latest answer, unless that was a failure.
    fn sockets(&self) -> Option<&Vec<SocketAddr>> {
        self.latest.as_ref()?.sockets.as_ref().ok()
    }

    /// Whether to begin a look-up. A slow answer stays current for as long as it took. Otherwise a
    /// name whose answers vary would make every connection outdated.
    fn is_due(&self, now: Instant) -> bool {
        let is_current = |answer: &Answer| {
            answer.sockets.is_ok() && answer.took > PROMPT && now < answer.received_at + answer.took
        };
        self.running_since.is_none() && !self.latest.as_ref().is_some_and(is_current)
    }

    /// How long to wait for the running look-up before using the latest answer. `None` if there is
    /// no usable one.
    fn grace(&self, now: Instant) -> Option<Duration> {
        let latest = self.latest.as_ref().filter(|answer| answer.sockets.is_ok())?;
        Some(match self.running_since {
            Some(since) if latest.took <= PROMPT => (since + PROMPT).saturating_duration_since(now),
            _ => Duration::ZERO,
        })
    }
}

impl Names {
    pub(crate) fn new(connect_timeout: Duration) -> Self {
        Self {
            entries: Mutex::default(),
            look_up: |host, port| Ok((host, port).to_socket_addrs()?.collect()),
            timeout: connect_timeout.max(LOOK_UP_TIMEOUT_MIN),
        }
    }

    fn entry(&self, host: &str, port: u16) -> watch::Sender<Entry> {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.entry((host.to_owned(), port)).or_default().clone()
    }

    /// The routes to `address`.
    ///
    /// # Cancel safety
    /// Safe to drop: the look-up goes on, and its answer is kept.
    pub(crate) async fn resolve(&self, address: &Address) -> Result<Vec<Route>, String> {
        let Some((host, port)) = name_in(address) else { return Ok(self.known(address)) };
        let entry = self.entry(host, port);
        self.refresh(&entry, host, port)?;
        let grace = entry.borrow().grace(Instant::now());
        let _ = timeout(grace.unwrap_or(self.timeout), settled(&entry)).await;
        let entry = entry.borrow();
        match &entry.latest {
            Some(Answer { sockets: Ok(sockets), .. }) => Ok(routes(address, sockets)),
            Some(Answer { sockets: Err(why), .. }) => Err(why.clone()),
            None => Err(format!("its name was not resolved within {:?}", self.timeout)),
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
        let (look_up, host, shared) = (self.look_up, host.to_owned(), entry.clone());
        let work = move || {
            let sockets = look_up(&host, port).map_err(|error| error.to_string());
            let answer = Answer { sockets, received_at: Instant::now(), took: began.elapsed() };
            shared.send_replace(Entry { latest: Some(answer), running_since: None });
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
        let entry = self.entry(host, *port);
        entry.borrow().sockets().map(|sockets| routes(address, sockets)).unwrap_or_default()
    }

    /// The time that resolving `addresses` may add to connecting.
    pub(crate) fn allowance(&self, addresses: &[Address]) -> Duration {
        let is_unknown = addresses.iter().any(|address| self.known(address).is_empty());
        if is_unknown { self.timeout } else { Duration::ZERO }
    }

    /// Completes if `route` came from an old answer, and the new one no longer has it.
    pub(crate) async fn outdated(&self, route: &Route) {
        if let Some(((host, port), socket)) = name_in(&route.address).zip(route.socket) {
            let entry = self.entry(host, port);
            settled(&entry).await;
            if entry.borrow().sockets().is_some_and(|sockets| !sockets.contains(&socket)) {
                return;
            }
        }
        pending().await
    }
}

/// Returns the first success of `open` on any route to `address`. The caller must bound the time.
pub(crate) async fn on_any<T, F: Future<Output = Result<T, LinkError>>>(
    names: &Names,
    address: &Address,
    open: impl Fn(Route) -> F,
) -> Result<T, LinkError> {
    let attempts = names.resolve(address).await?.into_iter().map(open).collect();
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

    #[test]
    fn only_a_prompt_name_server_is_waited_for() {
        let ms = Duration::from_millis;
        let start = Instant::now();
        let found = |took_ms| Some((Ok(Vec::new()), took_ms));
        let failed = |took_ms| Some((Err(String::new()), took_ms));
        // The latest answer came at the start. A running look-up began then.
        for (latest, is_running, now_ms, is_due, grace_ms) in [
            (None, false, 0, true, None),
            (None, true, 0, false, None),
            (failed(2000), false, 0, true, None),
            (found(5), false, 0, true, Some(0)),
            (found(5), true, 30, false, Some(70)),
            (found(5), true, 500, false, Some(0)),
            (found(2000), false, 1999, false, Some(0)),
            (found(2000), false, 2000, true, Some(0)),
            (found(2000), true, 0, false, Some(0)),
        ] {
            let case = format!("{latest:?} {is_running} {now_ms}");
            let latest = latest.map(|(sockets, took_ms)| Answer {
                sockets,
                received_at: start,
                took: ms(took_ms),
            });
            let entry = Entry { latest, running_since: is_running.then_some(start) };
            let now = start + ms(now_ms);
            assert_eq!((entry.is_due(now), entry.grace(now)), (is_due, grace_ms.map(ms)), "{case}");
        }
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
        let old = names.resolve(&address).await.unwrap();
        while names.entry("name", 1).borrow().running_since.is_none() {
            assert!(names.resolve(&address).await.unwrap() == old);
        }
        NEXT.store(2, SeqCst);
        timeout(LOOK_UP_TIMEOUT_MIN, names.outdated(&old[0])).await.unwrap();
        assert_eq!(names.known(&address)[0].socket, Some(([127, 0, 0, 2], 1).into()));
    }
}
