//! Finds the server to talk to. A node can have several URLs, and each of them several addresses.
//!
//! Routes race through the whole handshake, because a server that hangs still accepts connections.

pub(crate) mod cluster;
pub(crate) mod failover;
mod replicated;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::base::random_fraction;
use crate::net::address::{
    Failure, HEAD_START, NodeKind, Route, all_but_stragglers, before, explain, first_success,
};
use crate::net::connection::handshake::{greet, greet_server_or_proxy};
use crate::net::connection::link::Link;
use crate::net::connection::locate::cluster::{Member, compare_members};
use crate::net::connection::settings::{NodeConfig, Reached};
use crate::net::denial::LinkError;
use crate::net::protocol::Dialect;

/// Connects to the node, or to the right one of its servers if it has several, within the connect
/// timeout. That begins when the addresses are known. The future is boxed, because it is large and
/// those that contain it seldom need it.
///
/// # Cancel safety
/// Dropping the future closes its connections.
pub(crate) fn connect(config: &NodeConfig) -> BoxFuture<'_, Result<Link, LinkError>> {
    Box::pin(async move {
        let link = match config.kind {
            NodeKind::Cluster => connect_to_cluster(config).await?,
            _ => Search::resolve(config).await.race(|route| open(config, route)).await?,
        };
        let link = in_chosen_dialect(config, link);
        config.dialect.set(link.dialect);
        Ok(link)
    })
}

fn in_chosen_dialect(config: &NodeConfig, mut link: Link) -> Link {
    if config.is_classic {
        link.dialect = Dialect::Plain;
    }
    link
}

/// Opens a further connection to the server of the main connection, which needs no look-up.
/// Returns `None` unless the main connection is open.
pub(crate) async fn join_main(config: &NodeConfig) -> Option<Result<Link, LinkError>> {
    if config.reach.get() != Reached::Open {
        return None;
    }
    let route = config.routes.current()?;
    let opening = Box::pin(async {
        match config.kind {
            NodeKind::Cluster => Member::connect(config, &route).await.map(Member::into_link),
            NodeKind::Sentinel | NodeKind::RedisCluster => {
                Ok(replicated::in_safe_dialect(config, greet(&route, config.tls.as_ref()).await?))
            }
            NodeKind::Server => open(config, route).await,
        }
    });
    Some(before(Instant::now() + config.connect_timeout, opening).await)
}

async fn open(config: &NodeConfig, route: Route) -> Result<Link, LinkError> {
    match config.kind {
        NodeKind::Sentinel => replicated::master(config, &route).await,
        NodeKind::RedisCluster => replicated::owner_of_slot(config, &route).await,
        // Taken for a proxy, a Holdfast server would get commands that deny its native locks.
        _ if config.dialect.get() == Some(Dialect::Native) => {
            greet(&route, config.tls.as_ref()).await
        }
        _ => greet_server_or_proxy(&route, config.tls.as_ref()).await,
    }
}

async fn connect_to_cluster(config: &NodeConfig) -> Result<Link, LinkError> {
    let search = Search::resolve(config).await;
    let deadline = search.deadline;
    let member = if config.membership.is_verified() {
        let connect = |route| async move {
            let member = Member::connect(config, &route).await?;
            Ok(member.defer_without_quorum().await)
        };
        search.race(connect).await?
    } else {
        compare_members(config, &search.routes, search.failures, deadline).await?
    };
    Ok(member.or_leader(config, deadline).await)
}

/// The routes of one attempt to connect, best first.
struct Search<'a> {
    config: &'a NodeConfig,
    routes: Vec<Route>,
    failures: Vec<Failure>,
    deadline: Instant,
}

impl<'a> Search<'a> {
    async fn resolve(config: &'a NodeConfig) -> Self {
        let mut lookups = Vec::new();
        for address in &config.addresses {
            lookups.push(async move {
                let routes = config.names.resolve(address, config.connect_timeout).await;
                routes.map_err(|why| Failure::of_name(address, why))
            });
        }
        let cutoff = || Instant::now() + config.connect_timeout / 4;
        let (mut by_name, failures) = all_but_stragglers(lookups, cutoff).await;
        // Clients should not all begin with the same server.
        let first = (random_fraction() * by_name.len() as f64) as usize;
        by_name.rotate_left(first);
        let mut routes = by_name.concat();
        config.routes.rank(&mut routes);
        Self { config, routes, failures, deadline: Instant::now() + config.connect_timeout }
    }

    /// Returns the first success of `open` on any route.
    async fn race<T, F: Future<Output = Result<T, LinkError>>>(
        self,
        open: impl Fn(Route) -> F,
    ) -> Result<T, LinkError> {
        let Self { config, routes, mut failures, deadline } = self;
        // Even the last route must have time left.
        let share = config.connect_timeout / u32::try_from(routes.len() + 1).unwrap_or(u32::MAX);
        let mut attempts = Vec::new();
        for route in routes {
            let opening = before(deadline, open(route.clone()));
            attempts
                .push(async move { opening.await.map_err(|why| Failure::of_route(&route, why)) });
        }
        first_success(attempts, HEAD_START.min(share)).await.map_err(|failed| {
            failures.extend(failed);
            explain(config.kind, &config.addresses, &failures)
        })
    }
}
