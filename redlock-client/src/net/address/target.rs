//! Parses the URL of a node, which may name several servers.

use crate::net::address::kind::NodeKind;
use crate::net::address::url::{Address, explain, percent_decode};

const SENTINEL_PORT_DEFAULT: u16 = 26379;

/// What a URL names: one server, or several that count as one node.
pub(crate) struct Target {
    pub(crate) kind: NodeKind,
    pub(crate) addresses: Vec<Address>,
    pub(crate) service: Option<Service>,
}

/// What Sentinels know a master by, and the credentials of the Sentinels.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Service {
    pub(crate) name: String,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
}

impl Target {
    /// Parses the URLs of [`Address::parse`], and those of Sentinels and Redis Clusters:
    /// `redis+sentinel://user:password@host:port,host:port/master/database` and
    /// `redis+cluster://user:password@host:port,host:port`, with `rediss` for TLS.
    ///
    /// # Errors
    /// Which URL is wrong, and why, without a password.
    pub(crate) fn parse(url: &str) -> Result<Self, String> {
        let url = url.trim();
        Self::parse_parts(url).map_err(|problem| explain(url, &problem))
    }

    fn parse_parts(url: &str) -> Result<Self, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
        let (scheme, kind) = match scheme.split_once('+') {
            Some((scheme @ ("redis" | "rediss" | "valkey" | "valkeys"), "sentinel")) => {
                (scheme, NodeKind::Sentinel)
            }
            Some((scheme @ ("redis" | "rediss" | "valkey" | "valkeys"), "cluster")) => {
                (scheme, NodeKind::RedisCluster)
            }
            _ => {
                let addresses = vec![Address::parse(url)?];
                return Ok(Self { kind: NodeKind::Server, addresses, service: None });
            }
        };
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (credentials, hosts) = match authority.rsplit_once('@') {
            Some((credentials, hosts)) => (format!("{credentials}@"), hosts),
            None => (String::new(), authority),
        };
        let (path, mut query) = match path.split_once('?') {
            Some((path, query)) => (path, query.to_owned()),
            None => (path, String::new()),
        };
        let mut parts = path.trim_start_matches('/').split('/');
        let mut service = None;
        if kind == NodeKind::Sentinel {
            let name = parts.next().unwrap_or_default().to_owned();
            if name.is_empty() {
                return Err("names no master: write it after the hosts, as in /mymaster".to_owned());
            }
            let (user, password) = take_credentials(&mut query)?;
            service = Some(Service { name, user, password });
        }
        let database = parts.next().unwrap_or_default();
        if kind == NodeKind::RedisCluster && !matches!(database, "" | "0") {
            return Err("names a database, but a Redis Cluster has only one".to_owned());
        }
        let address = |host: &str| {
            let has_port = host.rsplit(']').next().is_some_and(|end| end.contains(':'));
            let port = match kind {
                NodeKind::Sentinel if !has_port => format!(":{SENTINEL_PORT_DEFAULT}"),
                _ => String::new(),
            };
            Address::parse(&format!("{scheme}://{credentials}{host}{port}/{database}?{query}"))
        };
        let hosts = hosts.split(',').map(str::trim).filter(|host| !host.is_empty());
        let addresses: Vec<Address> = hosts.map(address).collect::<Result<_, _>>()?;
        if addresses.is_empty() {
            return Err("has no host".to_owned());
        }
        Ok(Self { kind, addresses, service })
    }

    /// Whether both certainly name the same node.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let shares_a_server = self
            .addresses
            .iter()
            .any(|one| other.addresses.iter().any(|address| address.is_same_place(one)));
        // The same Sentinels can watch several masters.
        shares_a_server && self.kind == other.kind && self.service == other.service
    }

    /// The addresses as shown to people.
    pub(crate) fn label(&self) -> String {
        let labels: Vec<String> = self.addresses.iter().map(Address::to_string).collect();
        let servers = labels.join(",");
        match &self.service {
            Some(service) => format!("{} by {servers}", service.name),
            None => servers,
        }
    }
}

/// Removes the credentials of the Sentinels from a query.
fn take_credentials(query: &mut String) -> Result<(Option<String>, Option<String>), String> {
    let (mut user, mut password) = (None, None);
    let mut others = Vec::new();
    for pair in query.split('&') {
        match pair.split_once('=') {
            Some(("sentinel_user", value)) => user = Some(percent_decode(value)?),
            Some(("sentinel_pass", value)) => password = Some(percent_decode(value)?),
            _ => others.push(pair),
        }
    }
    if user.is_none() {
        password.take_if(|password| password.is_empty());
    }
    *query = others.join("&");
    Ok((user, password))
}
