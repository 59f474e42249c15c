//! Contradictions between `bind`, the ports and `raft-peers`. Names are looked up, and no peer is contacted.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs, UdpSocket};

use holdfast_cluster::membership::addresses::is_loopback;
use holdfast_config::settings::TlsMode;
use holdfast_config::{HostPort, Settings};

use crate::net::bind::{is_exposed, is_loopback_host};

/// Whether this is a node of a cluster on several machines, and not of a trial on one.
pub(super) fn spans_machines(settings: &Settings) -> bool {
    let peers = [settings.raft_peers(), settings.raft_join()].concat();
    let admits_others = !settings.raft_secret().is_empty() || settings.raft_tls() == TlsMode::Yes;
    settings.raft()
        && match peers.is_empty() {
            true => admits_others && is_exposed(&settings.bind()),
            false => !peers.iter().all(|peer| is_loopback(peer)),
        }
}

fn resolve(host: &str) -> Vec<IpAddr> {
    match host.trim_start_matches('-').trim_matches(['[', ']']) {
        "*" => vec![Ipv4Addr::UNSPECIFIED.into()],
        "::*" => vec![Ipv6Addr::UNSPECIFIED.into()],
        host => (host, 0).to_socket_addrs().into_iter().flatten().map(|addr| addr.ip()).collect(),
    }
}

fn resolve_all(hosts: &[String]) -> Vec<IpAddr> {
    hosts.iter().flat_map(|host| resolve(host)).collect()
}

/// Whether this machine has one of the addresses.
fn is_here(ips: &[IpAddr]) -> bool {
    ips.iter().any(|ip| UdpSocket::bind((*ip, 0)).is_ok())
}

/// Whether listeners on `bound` get the connections to one of `ips`.
fn covers(bound: &[IpAddr], ips: &[IpAddr]) -> bool {
    let gets = |bound: &IpAddr, ip: &IpAddr| {
        bound == ip || bound.is_unspecified() && bound.is_ipv4() == ip.is_ipv4()
    };
    bound.iter().any(|bound| ips.iter().any(|ip| gets(bound, ip)))
}

/// Why the server could not open its ports on this machine.
pub(super) fn of_listeners(settings: &Settings) -> Vec<String> {
    let mut binds = vec![("bind", settings.bind())];
    let mut ports = vec![("port", settings.port()), ("tls-port", settings.tls_port())];
    if settings.raft() {
        ports.push(("sentinel-port", settings.sentinel_port()));
        ports.extend(settings.members_port().map(|port| ("raft-port", port)));
    }
    if settings.admin_port() != 0 {
        binds.push(("admin-bind", settings.admin_bind()));
        let clients = resolve_all(&settings.bind());
        let admin = resolve_all(&settings.admin_bind());
        if covers(&clients, &admin) || covers(&admin, &clients) {
            ports.push(("admin-port", settings.admin_port()));
        }
    }
    let mut found = Vec::new();
    for (name, hosts) in binds {
        for host in hosts.iter().filter(|host| !host.starts_with('-') && !is_here(&resolve(host))) {
            found.push(format!("'{name}' has {host}, which is no address of this machine: the server cannot start here"));
        }
    }
    ports.retain(|(_, port)| *port != 0);
    for (at, (name, port)) in ports.iter().enumerate() {
        if let Some((other, _)) = ports[..at].iter().find(|(_, earlier)| earlier == port) {
            found.push(format!(
                "'{other}' and '{name}' are both {port}, so the server cannot start: change one"
            ));
        }
    }
    found
}

/// Notices a file that was copied from another machine.
pub(super) fn foreign_announce(settings: &Settings) -> Option<String> {
    let host = String::from_utf8_lossy(&settings.raft_announce()).into_owned();
    let ips = if host.is_empty() { Vec::new() } else { resolve(&host) };
    (!ips.is_empty() && !is_here(&ips)).then(|| {
        format!(
            "'raft-announce' is {host}, which is no address of this machine. Unless address translation leads \
             from there to here, give it this machine's name"
        )
    })
}

/// An entry of `raft-peers`.
struct Peer {
    entry: String,
    port: u16,
    /// Empty if its name does not resolve.
    ips: Vec<IpAddr>,
}

impl Peer {
    fn resolve(entry: &str) -> Option<Self> {
        let address = HostPort::split(entry)?;
        Some(Self {
            entry: entry.to_owned(),
            port: address.port_number()?,
            ips: resolve(address.host),
        })
    }
}

pub(super) struct Peers(Vec<Peer>);

impl Peers {
    /// Blocks for as long as the slowest lookup takes.
    pub(super) fn resolve(settings: &Settings) -> Self {
        let entries = settings.raft_peers();
        std::thread::scope(|scope| {
            let lookups: Vec<_> =
                entries.iter().map(|entry| scope.spawn(|| Peer::resolve(entry))).collect();
            Self(lookups.into_iter().filter_map(|lookup| lookup.join().ok()?).collect())
        })
    }

    pub(super) fn unresolved(&self) -> impl Iterator<Item = String> {
        self.0.iter().filter(|peer| peer.ips.is_empty()).map(|peer| {
            format!("'raft-peers' has {}, whose name does not resolve on this machine", peer.entry)
        })
    }

    /// Whether no entry is this machine's: it is behind address translation, or a pod whose name has not followed it yet.
    pub(super) fn are_all_elsewhere(&self) -> bool {
        !self.0.is_empty() && !self.0.iter().any(|peer| is_here(&peer.ips))
    }

    /// Why other nodes would not reach this one.
    pub(super) fn contradictions(&self, settings: &Settings) -> Vec<String> {
        let here: Vec<_> = self.0.iter().filter(|peer| is_here(&peer.ips)).collect();
        let has_remote =
            here.len() < self.0.len() || settings.raft_join().iter().any(|peer| !is_loopback(peer));
        let (directive, port) = match settings.asks_peers_by_tls() {
            true => ("tls-port", settings.tls_port()),
            false => ("port", settings.port()),
        };
        let bind = settings.bind().join(" ");
        let bound = resolve_all(&settings.bind());
        let mut found = Vec::new();
        if has_remote && bound.iter().all(IpAddr::is_loopback) {
            found.push(format!(
                "'bind {bind}' lets in only this machine, so the peers on other machines cannot connect: \
                 set 'bind * -::*'"
            ));
        } else if let [own] = here[..]
            && !covers(&bound, &own.ips)
        {
            found.push(format!(
                "'raft-peers' has this machine as {}, but 'bind {bind}' lacks its address {}: add that",
                own.entry, own.ips[0]
            ));
        }
        // A node that the list does not name is taken to be like those in it.
        let like_this = match (&here[..], &self.0[..]) {
            ([own], _) => Some(*own),
            (_, [first, rest @ ..]) if rest.iter().all(|peer| peer.port == first.port) => {
                Some(first)
            }
            _ => None,
        };
        if let Some(peer) = like_this.filter(|peer| peer.port != port) {
            found.push(format!(
                "'raft-peers' has {}, but nodes find one another at their '{directive}', which is {port} \
                 here: make them agree",
                peer.entry
            ));
        }
        if has_remote && is_loopback_host(&String::from_utf8_lossy(&settings.raft_announce())) {
            found.push(
                "'raft-announce' is a loopback address, at which other machines cannot reach this one: \
                 give it this machine's name"
                    .to_owned(),
            );
        }
        found
    }
}
