//! Parses a node URL into an address and its credentials.
//!
//! Parsed by hand, because the grammar is small and errors can then say what is wrong with *this*
//! URL.
//!
//! Invariant: neither `Display` nor `Debug` shows a password.

use std::fmt;
use std::path::PathBuf;

use crate::net::address::credentials::{Credentials, Provider};
use crate::net::address::options::{TlsOptions, is_ignored};

const PORT_DEFAULT: u16 = 6379;
const UNKNOWN_PARAMETER: &str = "has an unknown parameter: protocol, db, user, pass, ssl_ca_certs, \
    ssl_certfile, ssl_keyfile and ssl_cert_reqs are known, those for timeouts and pools are ignored, \
    and an & in a password is written %26";

/// How to reach the server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Endpoint {
    Tcp { host: String, port: u16 },
    Tls { host: String, port: u16 },
    Unix { path: PathBuf },
}

/// Protocol version after the handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Protocol {
    Resp2,
    Resp3,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) endpoint: Endpoint,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    pub(crate) database: u32,
    pub(crate) protocol: Protocol,
    pub(crate) tls: TlsOptions,
    /// Replaces `user` and `password` for each connection.
    pub(crate) provider: Option<Provider>,
}

impl Address {
    fn new(endpoint: Endpoint, user: Option<String>, password: Option<String>) -> Self {
        let protocol = Protocol::Resp2;
        let tls = TlsOptions::default();
        Self { endpoint, user, password, database: 0, protocol, tls, provider: None }
    }

    /// This address with an answer of its provider.
    pub(crate) fn with_credentials(&self, credentials: Credentials) -> Self {
        let user = credentials.user.or_else(|| self.user.clone());
        let password = Some(credentials.password).filter(|text| user.is_some() || !text.is_empty());
        Self { user, password, ..self.clone() }
    }

    /// Whether both lead to the same socket, with or without TLS.
    pub(crate) fn is_same_place(&self, other: &Self) -> bool {
        let (mut one, mut other) = (self.clone(), other.clone());
        one.encrypt();
        other.encrypt();
        one.endpoint == other.endpoint
    }

    /// The same credentials at another `host:port`; `None` for a Unix socket. Without a host, that
    /// of this address.
    pub(crate) fn at(&self, place: &str) -> Option<Self> {
        let (host, port) = place.rsplit_once(':')?;
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let port = port.parse().ok()?;
        let named = |own: &String| if host.is_empty() { own.clone() } else { host.to_owned() };
        let endpoint = match &self.endpoint {
            Endpoint::Tcp { host, .. } => Endpoint::Tcp { host: named(host), port },
            Endpoint::Tls { host, .. } => Endpoint::Tls { host: named(host), port },
            Endpoint::Unix { .. } => return None,
        };
        Some(Self { endpoint, ..self.clone() })
    }

    /// Makes this a `rediss://` address, unless it is that of a Unix socket.
    pub(crate) fn encrypt(&mut self) {
        if let Endpoint::Tcp { host, port } = &self.endpoint {
            self.endpoint = Endpoint::Tls { host: host.clone(), port: *port };
        }
    }

    /// Parses `redis://`, `rediss://` and `unix://` URLs, and those of Valkey.
    ///
    /// # Errors
    /// What is wrong, for [`explain`]. It repeats nothing of the URL: where a password has a
    /// character that is not encoded, any part can be a piece of it.
    pub(crate) fn parse(url: &str) -> Result<Self, String> {
        let (scheme, rest) = url
            .split_once("://")
            .ok_or("has no scheme: write redis://host:port, rediss://host:port or unix:///path")?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        if rest.contains('#') || query.contains('#') {
            return Err("has a fragment (#...): percent-encode a # in a password as %23".to_owned());
        }
        let mut address = match scheme {
            "redis" | "valkey" => Self::parse_network("redis", rest)?,
            "rediss" | "valkeys" => Self::parse_network("rediss", rest)?,
            "unix" | "redis+unix" | "valkey+unix" => Self::parse_unix(rest)?,
            _ => {
                return Err(
                    "has an unknown scheme: use redis, rediss, valkey, valkeys or unix".to_owned()
                );
            }
        };
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = percent_decode(value)?;
            match (name, value.as_str()) {
                ("protocol", "resp2" | "2") => address.protocol = Protocol::Resp2,
                ("protocol", "resp3" | "3") => address.protocol = Protocol::Resp3,
                ("protocol", _) => {
                    return Err("has an unknown protocol: use resp2 or resp3".to_owned());
                }
                ("db", number) => address.database = parse_database(number)?,
                ("user" | "username", user) => address.user = Some(user.to_owned()),
                ("pass" | "password", password) => address.password = Some(password.to_owned()),
                (name, value) if is_ignored(name) || address.tls.set(name, value) => {}
                _ => return Err(UNKNOWN_PARAMETER.to_owned()),
            }
        }
        if address.user.is_none() {
            // `redis://:@host` is what a template gives if there is no password.
            address.password.take_if(|password| password.is_empty());
        }
        if address.user.is_some() && address.password.is_none() {
            return Err("names a user but no password: write user:password@".to_owned());
        }
        Ok(address)
    }

    fn parse_network(scheme: &str, rest: &str) -> Result<Self, String> {
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (user, password, host_port) = split_credentials(authority)?;
        let (host, port) = split_port(host_port)?;
        let endpoint = if scheme == "rediss" {
            Endpoint::Tls { host, port }
        } else {
            Endpoint::Tcp { host, port }
        };
        let database = if path.is_empty() { 0 } else { parse_database(path)? };
        Ok(Self { database, ..Self::new(endpoint, user, password) })
    }

    fn parse_unix(rest: &str) -> Result<Self, String> {
        let start = rest.find('/').ok_or("has no absolute path: write unix:///path/to/socket")?;
        let (authority, path) = rest.split_at(start);
        let (user, password, host) = split_credentials(authority)?;
        if !host.is_empty() {
            return Err("has a host: write unix:///path, with three slashes".to_owned());
        }
        let path = PathBuf::from(percent_decode(path)?);
        Ok(Self::new(Endpoint::Unix { path }, user, password))
    }
}

/// Says which URL has the `problem`, without any part of a password.
pub(crate) fn explain(url: &str, problem: &str) -> String {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let hint = if has_stray_at(rest) {
        "; in a user or password, write / as %2F, ? as %3F, # as %23 and @ as %40"
    } else {
        ""
    };
    format!("{}: the URL {problem}{hint}", shown(url))
}

/// Whether an @ comes after the place where the host ends. Then the password may be anywhere.
fn has_stray_at(rest: &str) -> bool {
    rest.find(['/', '?', '#']).is_some_and(|end| rest[end..].contains('@'))
}

/// The parts of a URL that can hold no password: its scheme and its host or path.
pub(crate) fn shown(url: &str) -> String {
    let is_scheme = |text: &str| text.chars().all(|c| c.is_ascii_alphabetic() || c == '+');
    let (scheme, rest) = url.split_once("://").filter(|(s, _)| is_scheme(s)).unwrap_or(("", url));
    let place = rest.rsplit_once('@').map_or(rest, |(_, host)| host);
    let place = place.split(['?', '#']).next().unwrap_or_default();
    let host = match place.chars().next() {
        _ if has_stray_at(rest) => "…",
        Some('/') => place,
        Some('[') if place.contains(']') => place.split_inclusive(']').next().unwrap_or_default(),
        // What follows a colon could be a password whose @ is missing.
        _ => place.split([':', '/']).next().unwrap_or_default(),
    };
    if scheme.is_empty() { host.to_owned() } else { format!("{scheme}://{host}") }
}

/// Splits `user:password@host`. A single field before `@` is a user name, as in Redis's own URLs.
fn split_credentials(authority: &str) -> Result<(Option<String>, Option<String>, &str), String> {
    let Some((credentials, host)) = authority.rsplit_once('@') else {
        return Ok((None, None, authority));
    };
    let (user, password) = match credentials.split_once(':') {
        Some((user, password)) => (user, Some(percent_decode(password)?)),
        None => (credentials, None),
    };
    let user = Some(percent_decode(user)?).filter(|user| !user.is_empty());
    Ok((user, password, host))
}

fn split_port(host_port: &str) -> Result<(String, u16), String> {
    if host_port.contains(',') {
        return Err("names several hosts: give each server a URL of its own".to_owned());
    }
    let (host, port) = if let Some(rest) = host_port.strip_prefix('[') {
        let (host, after) =
            rest.split_once(']').ok_or("has an unclosed [ around its IPv6 address")?;
        match after {
            "" => (host, None),
            _ => {
                let port = after.strip_prefix(':');
                (host, Some(port.ok_or("has something other than :port after its IPv6 address")?))
            }
        }
    } else {
        match host_port.split_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => (host_port, None),
        }
    };
    if host.is_empty() {
        return Err("has no host".to_owned());
    }
    let port =
        match port {
            None => PORT_DEFAULT,
            // Does not repeat the port: it could be a password whose @ is missing.
            Some(port) => port.parse::<u16>().ok().filter(|port| *port != 0).ok_or(
                "has an invalid port: use 1 to 65535, and [brackets] around an IPv6 address",
            )?,
        };
    Ok((host.to_owned(), port))
}

fn parse_database(number: &str) -> Result<u32, String> {
    number.parse().map_err(|_| "has an invalid database: use a number".to_owned())
}

pub(crate) fn percent_decode(text: &str) -> Result<String, String> {
    // The library would keep a malformed escape as it is, and so make another password than was meant.
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(is_escape) {
        return Err("has a % that two hexadecimal digits do not follow".to_owned());
    }
    let decoded = percent_encoding::percent_decode_str(text).decode_utf8();
    decoded.map(String::from).map_err(|_| "is not UTF-8 after percent-decoding".to_owned())
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scheme, host, port) = match &self.endpoint {
            Endpoint::Tcp { host, port } => ("redis", host, port),
            Endpoint::Tls { host, port } => ("rediss", host, port),
            Endpoint::Unix { path } => return write!(f, "unix://{}", path.display()),
        };
        if host.contains(':') {
            write!(f, "{scheme}://[{host}]:{port}")?;
        } else {
            write!(f, "{scheme}://{host}:{port}")?;
        }
        if self.database != 0 {
            write!(f, "/{}", self.database)?;
        }
        Ok(())
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Address({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Address {
        Address::parse(url).unwrap_or_else(|e| panic!("{url}: {e}"))
    }

    #[test]
    fn urls_of_every_kind_are_understood() {
        let tcp = |host: &str, port| Endpoint::Tcp { host: host.to_owned(), port };
        assert_eq!(parse("redis://a").endpoint, tcp("a", 6379));
        assert_eq!(parse("redis://[::1]:7000/").endpoint, tcp("::1", 7000));
        assert_eq!(parse("redis://[::1]").endpoint, tcp("::1", 6379));
        assert!(matches!(parse("rediss://a:1").endpoint, Endpoint::Tls { port: 1, .. }));

        let full = parse("redis://us%3Aer:p%40ss:w@h:1/5?protocol=resp3");
        assert_eq!(full.user.as_deref(), Some("us:er"));
        assert_eq!(full.password.as_deref(), Some("p@ss:w"));
        assert_eq!((full.database, full.protocol), (5, Protocol::Resp3));

        let password_only = parse("redis://:secret@h");
        assert_eq!(password_only.user, None);
        assert_eq!(password_only.password.as_deref(), Some("secret"));

        let unix = parse("unix:///run/redis.sock?db=2&pass=x");
        assert_eq!(unix.endpoint, Endpoint::Unix { path: "/run/redis.sock".into() });
        assert_eq!((unix.database, unix.password.as_deref()), (2, Some("x")));
    }

    #[test]
    fn bad_urls_are_refused_without_showing_the_password() {
        for url in [
            "localhost:6379",
            "http://a",
            "redis://",
            "redis://a:99999",
            "redis://a:0",
            "redis://:hunter2",
            "redis://user:hunter2",
            "redis://a?protocol=4",
            "redis://a:b:c",
            "redis://[::1",
            "redis://[::1]x",
            "redis://a/x",
            "redis://user@a",
            "redis://a?nonsense=1",
            "redis://:hunter2@a/%zz?db=%z",
            "redis://:hunter2%@a",
            "redis://:hunter2%4@a",
            "redis://:hunter2%%41@a",
            "redis://:hunter2%ff@a",
            "redis://:hunter2@a#f",
            "unix://path",
            "unix://host/path",
        ] {
            let error = explain(url, &Address::parse(url).expect_err(url));
            assert!(!error.contains("hunter2"), "{error}");
        }
        for (url, named) in [
            ("redis://:hunter2@node-a:0/1", "redis://node-a: "),
            ("redis://[::1]:99999", "redis://[::1]: "),
            ("unix:///run/s?nonsense=1", "unix:///run/s: "),
            ("node-b:6379", "node-b: "),
        ] {
            let error = explain(url, &Address::parse(url).expect_err(url));
            assert!(error.starts_with(named), "{error}");
        }
        let address = parse("redis://u:hunter2@a:1/3");
        assert_eq!(address.to_string(), "redis://a:1/3");
        assert!(!format!("{address:?}").contains("hunter2"));
    }
}
