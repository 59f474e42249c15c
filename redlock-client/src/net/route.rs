//! The IP addresses behind a node's names, and the order in which to try them.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::sync::watch;

use crate::net::address::{Address, Endpoint};
use crate::net::denial::{is_denial, without_remedy};
use crate::net::race::first_success;

/// How long one route is tried before the next is tried too. RFC 8305 recommends no less.
pub(crate) const HEAD_START: Duration = Duration::from_millis(100);

/// A URL and one of the IP addresses of its host.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) address: Address,
    /// `None` for a Unix socket.
    pub(crate) socket: Option<SocketAddr>,
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let url = self.address.to_string();
        match self.socket.map(|socket| socket.ip().to_string()) {
            Some(ip) if !url.contains(&ip) => write!(f, "{url} ({ip})"),
            _ => f.write_str(&url),
        }
    }
}

/// Looks up the routes to `address`. The caller must bound the time.
pub(crate) async fn resolve(address: &Address) -> Result<Vec<Route>, String> {
    let route = |socket| Route { address: address.clone(), socket };
    let (Endpoint::Tcp { host, port } | Endpoint::Tls { host, port }) = &address.endpoint else {
        return Ok(vec![route(None)]);
    };
    let sockets = lookup_host((host.as_str(), *port)).await.map_err(|e| e.to_string())?;
    Ok(sockets.map(Some).map(route).collect())
}

/// Returns the first success of `open` on any route to `address`. The caller must bound the time.
pub(crate) async fn on_any<T, F: Future<Output = Result<T, String>>>(
    address: &Address,
    open: impl Fn(Route) -> F,
) -> Result<T, String> {
    let attempts = resolve(address).await?.into_iter().map(open).collect();
    first_success(attempts, HEAD_START).await.map_err(|causes| causes.join(", "))
}

/// Why a URL, or one of its routes, led to no connection.
pub(crate) struct Failure {
    endpoint: Endpoint,
    why: String,
}

impl Failure {
    pub(crate) fn new(address: &Address, why: String) -> Self {
        Self { endpoint: address.endpoint.clone(), why }
    }
}

/// Names one cause for each URL. The result is a denial only if at least half of them are, because
/// one misconfigured member says nothing about those that are down.
pub(crate) fn explain(addresses: &[Address], failures: &[Failure]) -> String {
    let cause_at = |address: &Address| {
        let own = failures.iter().filter(|failure| failure.endpoint == address.endpoint);
        let worst = own.max_by_key(|failure| is_denial(&failure.why));
        let why = worst.map_or("its name was not resolved", |failure| &failure.why);
        if addresses.len() == 1 { why.to_owned() } else { format!("{address}: {why}") }
    };
    let mut causes: Vec<String> = addresses.iter().map(cause_at).collect();
    causes.sort_by_key(|why| is_denial(why));
    let denials = causes.iter().filter(|why| is_denial(why)).count();
    let with_remedy = causes.pop_if(|_| 2 * denials >= addresses.len());
    let causes = causes.iter().map(|why| without_remedy(why)).chain(with_remedy.as_deref());
    causes.collect::<Vec<_>>().join(", ")
}

/// What the main connection of a node has found out about its routes.
#[derive(Default)]
pub(crate) struct Routes {
    state: Mutex<State>,
    moves: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    resolved: Vec<Route>,
    current: Option<Route>,
    /// Where the server was silent or could not serve.
    left: Option<SocketAddr>,
}

impl Routes {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Remembers the `routes`, and sorts the current one first and one that was left last.
    pub(crate) fn rank(&self, routes: &mut [Route]) {
        let mut state = self.state();
        routes.sort_by_key(|route| {
            (route.socket == state.left, Some(route) != state.current.as_ref())
        });
        state.resolved = routes.to_vec();
    }

    /// The routes of the latest lookup, with the current one last.
    pub(crate) fn alternatives(&self) -> Vec<Route> {
        let state = self.state();
        let current = state.current.as_ref().and_then(|route| route.socket);
        let mut routes = state.resolved.clone();
        routes.sort_by_key(|route| (route.socket == current, route.socket == state.left));
        routes
    }

    pub(crate) fn current(&self) -> Option<Route> {
        self.state().current.clone()
    }

    pub(crate) fn was_left(&self, route: &Route) -> bool {
        self.state().left == route.socket
    }

    /// Records the route of a new main connection.
    pub(crate) fn enter(&self, route: Route) {
        let mut state = self.state();
        state.left.take_if(|left| Some(*left) == route.socket);
        state.current = Some(route);
    }

    /// Records that the current route is of no use, for the node's other connections either.
    pub(crate) fn leave(&self) {
        let mut state = self.state();
        state.left = state.current.take().and_then(|route| route.socket);
        self.moves.send_replace(());
    }

    /// Changes with each later call of [`leave`](Self::leave).
    pub(crate) fn moves(&self) -> watch::Receiver<()> {
        self.moves.subscribe()
    }
}
