//! The IP addresses behind a node's names, and the order in which to try them.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::watch;

use crate::base::locked;
use crate::net::address::kind::NodeKind;
use crate::net::address::url::{Address, Endpoint};
use crate::net::denial::LinkError;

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

/// Why a URL, or one of its routes, led to no connection.
pub(crate) struct Failure {
    endpoint: Endpoint,
    is_ipv6: bool,
    error: LinkError,
}

impl Failure {
    pub(crate) fn of_name(address: &Address, why: String) -> Self {
        Self { endpoint: address.endpoint.clone(), is_ipv6: false, error: why.into() }
    }

    pub(crate) fn of_route(route: &Route, error: LinkError) -> Self {
        let is_ipv6 = route.socket.is_some_and(|socket| socket.is_ipv6());
        Self { endpoint: route.address.endpoint.clone(), is_ipv6, error }
    }
}

/// Names one cause for each URL. The result is a denial only if at least half of them are, because
/// one misconfigured member says nothing about those that are down.
pub(crate) fn explain(kind: NodeKind, addresses: &[Address], failures: &[Failure]) -> LinkError {
    let cause_at = |address: &Address| {
        let own: Vec<_> = failures.iter().filter(|it| it.endpoint == address.endpoint).collect();
        let worst = own.iter().max_by_key(|failure| failure.error.is_denial());
        let mut error = match worst {
            Some(failure) => failure.error.clone(),
            None => "its name was not resolved".into(),
        };
        if kind == NodeKind::Cluster && !speaks_for_cluster(&own) {
            error = error.without_remedy();
        }
        if addresses.len() == 1 { error } else { error.at(address) }
    };
    let causes: Vec<_> = addresses.iter().map(cause_at).collect();
    let denials = causes.iter().filter(|error| error.is_denial()).count();
    let error = LinkError::join(causes);
    if 2 * denials >= addresses.len() { error } else { error.without_remedy() }
}

/// Whether the denials among the `failures` of one name are those of the cluster behind it. Each
/// address may be another member, and the members may listen on only one version of IP.
fn speaks_for_cluster(failures: &[&Failure]) -> bool {
    let half_deny = |is_ipv6| {
        let family = failures.iter().filter(|failure| failure.is_ipv6 == is_ipv6);
        let denials = family.clone().filter(|failure| failure.error.is_denial()).count();
        denials > 0 && 2 * denials >= family.count()
    };
    failures.iter().any(|failure| failure.error.is_confirmed) || half_deny(false) || half_deny(true)
}

/// What the main connection of a node has found out about its routes.
#[derive(Default)]
pub(crate) struct Routes {
    state: Mutex<State>,
    moves: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    current: Option<Route>,
    /// Where the server was silent or could not serve.
    left: Option<SocketAddr>,
}

impl Routes {
    /// Sorts the current route first, and one that was left last.
    pub(crate) fn rank(&self, routes: &mut [Route]) {
        let state = locked(&self.state);
        routes.sort_by_key(|route| {
            (route.socket == state.left, Some(route) != state.current.as_ref())
        });
    }

    /// Sorts the current route last, after one that was left.
    pub(crate) fn rank_alternatives(&self, routes: &mut [Route]) {
        let state = locked(&self.state);
        let current = state.current.as_ref().and_then(|route| route.socket);
        routes.sort_by_key(|route| (route.socket == current, route.socket == state.left));
    }

    pub(crate) fn current(&self) -> Option<Route> {
        locked(&self.state).current.clone()
    }

    pub(crate) fn was_left(&self, route: &Route) -> bool {
        locked(&self.state).left == route.socket
    }

    /// Records the route of a new main connection.
    pub(crate) fn enter(&self, route: Route) {
        let mut state = locked(&self.state);
        state.left.take_if(|left| Some(*left) == route.socket);
        state.current = Some(route);
    }

    /// Records that the current route is of no use, for the node's other connections either.
    pub(crate) fn leave(&self) {
        let mut state = locked(&self.state);
        state.left = state.current.take().and_then(|route| route.socket);
        self.moves.send_replace(());
    }

    /// Changes with each later call of [`leave`](Self::leave).
    pub(crate) fn moves(&self) -> watch::Receiver<()> {
        self.moves.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_of_a_name_does_not_speak_for_a_cluster_unless_it_serves() {
        let address = Address::parse("redis://name").unwrap();
        // Each letter is an address: down, refusing, or serving and refusing. Capitals are IPv6.
        for (kind, letters, is_final) in [
            (NodeKind::Cluster, "r", true),
            (NodeKind::Cluster, "rdd", false),
            (NodeKind::Cluster, "rrd", true),
            (NodeKind::Cluster, "sdd", true),
            (NodeKind::Cluster, "rrdDDD", true),
            (NodeKind::Cluster, "rddRDD", false),
            (NodeKind::Server, "rdd", true),
        ] {
            let failure = |letter: char| {
                let error = match letter {
                    'd' | 'D' => "down".into(),
                    _ => LinkError::denial("WRONGPASS", "correct it"),
                };
                let error = LinkError { is_confirmed: letter == 's', ..error };
                let is_ipv6 = letter.is_uppercase();
                Failure { endpoint: address.endpoint.clone(), is_ipv6, error }
            };
            let failures: Vec<_> = letters.chars().map(failure).collect();
            let error = explain(kind, std::slice::from_ref(&address), &failures);
            assert!(error.why.contains("WRONGPASS"), "{letters}: {error}");
            assert_eq!(error.is_denial(), is_final, "{letters}: {error}");
        }
    }
}
