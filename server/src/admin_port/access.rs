//! Who may use the admin port: those with a token, and users with their passwords.
//!
//! Invariant: without the admin token, nobody can do more here than on a port for clients, except read the metrics
//! and the status.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use data_encoding::BASE64;
use holdfast_config::Settings;
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HOST, HeaderValue};
use sha2::{Digest, Sha256};

use super::peer::Peer;
use crate::acl::User;
use crate::commands::info;
use crate::net::bind::is_exposed;
use crate::node::Node;
use crate::observe::Counter;

/// The name of a user may contain colons. Only this many are tried as its end, to bound a stranger's cost.
const COLONS_MAX: usize = 8;

/// Why a request is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Denied {
    /// It must authenticate.
    Unknown,
    /// Its user lacks the permission to run INFO.
    Forbidden,
    /// It has the metrics token, and asks for another page.
    OnlyMetrics,
    /// It has the admin token, and the user `default` is off.
    DefaultOff,
    /// A port for clients would ask more of it: a certificate, access to the Unix socket, or a local address.
    NoClientPort,
    /// It needs no password, and names a host under which a page of another site could have sent
    /// it (DNS rebinding).
    Host,
}

impl Denied {
    /// What the sender is told.
    pub(super) const fn reason(self) -> &'static str {
        match self {
            Self::Unknown => {
                "send the admin-token as 'Authorization: Bearer SECRET' (for /metrics also the \
                 metrics-token), or a user's name and password by Basic authentication"
            }
            Self::Forbidden => "this user has no permission to run INFO",
            Self::OnlyMetrics => "the metrics-token only reads /metrics",
            Self::DefaultOff => {
                "the admin-token stands for the user 'default', which is off: send another user's \
                 name and password by Basic authentication"
            }
            Self::NoClientPort => {
                "clients need a certificate, the Unix socket or a local address, so this request may \
                 only read /metrics and /status: set an admin-token, and send that"
            }
            Self::Host => {
                "without a password or an admin-token, this port must be reached by its IP address \
                 or as 'localhost'"
            }
        }
    }
}

/// What a request may do.
#[derive(Debug)]
pub(super) enum Access {
    /// What this user may.
    User(Arc<User>),
    /// Read the metrics. Anything else is refused for this reason.
    Metrics(Denied),
}

impl Access {
    /// The user, for pages other than the metrics.
    pub(super) fn user(self) -> Result<Arc<User>, Denied> {
        match self {
            Self::User(user) => Ok(user),
            Self::Metrics(denied) => Err(denied),
        }
    }

    /// Only the metrics, if `user` may see them.
    fn metrics_of(user: &User, otherwise: Denied) -> Result<Self, Denied> {
        if info::is_open_to(user) { Ok(Self::Metrics(otherwise)) } else { Err(Denied::Forbidden) }
    }
}

/// What a request may do. The admin token stands for the user `default`.
///
/// # Errors
/// If it has no valid token or password, and one is required.
pub(super) fn of(node: &Node, peer: &Peer, headers: &HeaderMap) -> Result<Access, Denied> {
    let Some(credentials) = headers.get(AUTHORIZATION).map(HeaderValue::as_bytes) else {
        // As for clients of the server: everybody is the user `default` while that one needs no
        // password.
        if node.acl.asks_password() {
            return Err(Denied::Unknown);
        }
        return without_secret(node, peer, headers, node.acl.default_user());
    };
    let basic = after_scheme(credentials, b"basic ").and_then(|text| BASE64.decode(text).ok());
    let basic = basic.unwrap_or_default();
    // The console has one field for a token and for a password, so a secret without a name may be either.
    let token = after_scheme(credentials, b"bearer ").or(basic.strip_prefix(b":"));
    let access = match token.map(|secret| by_token(node, peer, secret)) {
        None | Some(Err(Denied::Unknown)) => match by_password(node, &basic) {
            // Its password proves nothing.
            Some(user) if user.takes_any_password() => {
                return without_secret(node, peer, headers, user);
            }
            Some(user) if has_client_port_for(&node.settings, peer) => Ok(Access::User(user)),
            Some(user) => Access::metrics_of(&user, Denied::NoClientPort),
            None => Err(Denied::Unknown),
        },
        Some(access) => access,
    };
    if matches!(access, Err(Denied::Unknown)) {
        node.observe.stats.count(Counter::AuthFailures);
        tracing::debug!(addr = %peer.addr, "wrong credentials at the admin port");
    }
    access
}

fn by_token(node: &Node, peer: &Peer, secret: &[u8]) -> Result<Access, Denied> {
    let is = |token: &[u8]| !token.is_empty() && Sha256::digest(secret) == Sha256::digest(token);
    // First, so that a secret which is given as both tokens is the weaker one.
    if is(&node.settings.metrics_token()) {
        return Ok(Access::Metrics(Denied::OnlyMetrics));
    }
    if !is(&node.settings.admin_token()) {
        return Err(Denied::Unknown);
    }
    let user = node.acl.default_user();
    match user.is_enabled() {
        true => Ok(Access::User(user)),
        false if has_client_port_for(&node.settings, peer) => {
            Access::metrics_of(&user, Denied::DefaultOff)
        }
        // No password would let this peer in.
        false => Ok(Access::User(node.acl.of_token())),
    }
}

/// What follows the name of the scheme, which may have any letter case.
fn after_scheme<'a>(credentials: &'a [u8], scheme: &[u8]) -> Option<&'a [u8]> {
    let (start, rest) = credentials.split_at_checked(scheme.len())?;
    start.eq_ignore_ascii_case(scheme).then(|| rest.trim_ascii())
}

/// The user whom `name:password` admits. An empty name stands for `default`, as with AUTH of a password alone.
fn by_password(node: &Node, credentials: &[u8]) -> Option<Arc<User>> {
    let colons = (0..credentials.len()).filter(|at| credentials[*at] == b':');
    colons.take(COLONS_MAX).find_map(|colon| {
        let user = match &credentials[..colon] {
            b"" => node.acl.default_user(),
            name => node.acl.get(name)?,
        };
        user.admits(&credentials[colon + 1..]).then_some(user)
    })
}

/// What a request may do that proves nothing, as a user who needs no password. It is refused if
/// there is an admin token, and with protected mode unless it comes from this machine.
fn without_secret(
    node: &Node,
    peer: &Peer,
    headers: &HeaderMap,
    user: Arc<User>,
) -> Result<Access, Denied> {
    let settings = &node.settings;
    let is_local = is_local(peer);
    if !settings.admin_token().is_empty() || !is_local && settings.protected_mode() {
        return Err(Denied::Unknown);
    }
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    if !names_address(host) {
        return Err(Denied::Host);
    }
    if settings.has_open_port() && (is_local || is_bound_to(settings, &peer.local)) {
        return Ok(Access::User(user));
    }
    if is_local {
        return Access::metrics_of(&user, Denied::NoClientPort);
    }
    if !settings.metrics_token().is_empty() {
        return Err(Denied::Unknown);
    }
    Access::metrics_of(&user, Denied::Unknown)
}

/// Whether a request could be any user who needs no password.
pub(super) fn is_open(node: &Node, peer: &Peer, headers: &HeaderMap) -> bool {
    matches!(without_secret(node, peer, headers, node.acl.default_user()), Ok(Access::User(_)))
}

fn is_local(peer: &Peer) -> bool {
    peer.addr.ip().to_canonical().is_loopback()
}

/// Whether a password is all that `peer` would need as a client. It may reach the admin port over another network.
fn has_client_port_for(settings: &Settings, peer: &Peer) -> bool {
    settings.has_open_port() && (is_local(peer) || is_exposed(&settings.bind()))
}

/// Whether the ports for clients listen on the IP address of `local`.
fn is_bound_to(settings: &Settings, local: &str) -> bool {
    let Ok(local) = local.parse::<SocketAddr>().map(|addr| addr.ip().to_canonical()) else {
        return false;
    };
    let covers = |address: &String| match address.strip_prefix('-').unwrap_or(address) {
        "*" | "0.0.0.0" => local.is_ipv4(),
        "::*" | "::" => local.is_ipv6(),
        address => address.parse() == Ok(local),
    };
    settings.bind().iter().any(covers)
}

/// Whether a `Host` header names an IP address, this machine, or nothing.
fn names_address(host: &str) -> bool {
    let name = match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => host.split_once(':').map_or(host, |(name, _)| name),
    };
    name.is_empty() || name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_need_no_password() {
        for host in ["", "localhost", "LOCALHOST:9121", "127.0.0.1:9121", "[::1]:9121", "10.0.0.1"]
        {
            assert!(names_address(host), "{host}");
        }
        for host in ["evil.example", "evil.example:9121", "localhost.evil.example", "[x]:1"] {
            assert!(!names_address(host), "{host}");
        }
    }

    #[test]
    fn schemes_have_any_case() {
        assert_eq!(after_scheme(b"Bearer  s3cret ", b"bearer "), Some(&b"s3cret"[..]));
        assert_eq!(after_scheme(b"Basic x", b"bearer "), None);
        assert_eq!(after_scheme(b"B", b"bearer "), None);
    }
}
