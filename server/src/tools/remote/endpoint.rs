//! The address, login and TLS of one side. The last two come from the environment, because others can read a command line.

use holdfast_config::{HostPort, secrets, words};
use holdfast_tls::ToolOptions;

use super::error::RemoteError;
use super::stream::Route;
use crate::node::source::Address;

/// The port if the address has none.
const PORT_DEFAULT: u16 = 6379;

#[derive(Clone, Copy)]
pub(crate) enum Side {
    Source,
    Target,
}

impl Side {
    /// How the names of its variables begin.
    pub(crate) fn prefix(self) -> &'static str {
        match self {
            Self::Source => "SOURCE",
            Self::Target => "TARGET",
        }
    }
}

#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) side: Side,
    /// The address by which the other side knows it.
    pub(crate) address: Address,
    pub(crate) route: Route,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    pub(crate) tls: Option<ToolOptions>,
}

impl Endpoint {
    pub(crate) fn read(side: Side, address: &str) -> Result<Self, RemoteError> {
        let prefix = side.prefix();
        // The text is not repeated, because a URL can hold a password.
        let address = parse_address(address).ok_or_else(|| {
            RemoteError::Stopped(format!(
                "{prefix} must be HOST or HOST:PORT. A password goes into {prefix}_AUTH, and --tls into {prefix}_OPTIONS"
            ))
        })?;
        let password = variable(&format!("{prefix}_AUTH"));
        let mut endpoint =
            Self { side, address, route: Route::default(), user: None, password, tls: None };
        endpoint
            .apply(&variable(&format!("{prefix}_OPTIONS")).unwrap_or_default())
            .map_err(|why| RemoteError::Stopped(format!("{prefix}_OPTIONS: {why}")))?;
        Ok(endpoint)
    }

    pub(crate) fn without_login(&self) -> Self {
        Self { user: None, password: None, ..self.clone() }
    }

    /// Applies options of redis-cli.
    fn apply(&mut self, options: &str) -> Result<(), String> {
        let words = words::split(options.as_bytes()).ok_or("a quote is not closed")?;
        let mut words = words.iter().map(|word| String::from_utf8_lossy(word).into_owned());
        let mut tls = ToolOptions::default();
        let mut uses_tls = false;
        while let Some(option) = words.next() {
            let mut value = || words.next().ok_or_else(|| format!("{option} needs a value"));
            match option.as_str() {
                "-h" => self.route.host = Some(value()?),
                "-p" => self.route.port = Some(value()?.parse().or(Err("-p needs a port"))?),
                "-s" => self.route.socket = Some(value()?.into()),
                "--user" => self.user = Some(value()?),
                "-a" | "--pass" => self.password = Some(value()?),
                "--tls" => uses_tls = true,
                "--cacert" => tls.files.ca_file = value()?.into(),
                "--cacertdir" => tls.files.ca_dir = value()?.into(),
                "--cert" => tls.files.client_cert = value()?.into(),
                "--key" => tls.files.client_key = value()?.into(),
                "--tls-ciphersuites" => tls.files.ciphersuites = value()?,
                "--sni" => tls.server_name = Some(value()?),
                "--insecure" => tls.accepts_any_certificate = true,
                // These concern only redis-cli itself.
                "--no-auth-warning" | "--raw" | "-2" | "-3" | "-4" | "-6" | "-c" | "-e" => {}
                "-n" | "-t" | "--tls-ciphers" => drop(value()?),
                _ => {
                    return Err(format!(
                        "{} is not supported. Use -h, -p, -s, --user, --tls, --cacert, --cacertdir, --cert, --key, --sni or --insecure",
                        secrets::without_values(&option)
                    ));
                }
            }
        }
        self.tls = uses_tls.then_some(tls);
        Ok(())
    }
}

/// A variable of the environment, unless it is empty.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

/// Reads `host`, `host:port` or `[address]:port`.
pub(crate) fn parse_address(text: &str) -> Option<Address> {
    let (host, port) = match HostPort::split(text) {
        Some(HostPort { host, port }) if !host.contains(':') || host.ends_with(']') => {
            (host, port.parse().ok()?)
        }
        _ => (text, PORT_DEFAULT),
    };
    let host = host.trim_matches(['[', ']']).to_owned();
    (!host.is_empty() && !host.contains(['/', '@', ' '])).then_some(Address { host, port })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses() {
        for (text, host, port) in
            [("a", "a", 6379), ("a:1", "a", 1), ("::1", "::1", 6379), ("[::1]:7", "::1", 7)]
        {
            assert_eq!(parse_address(text), Some(Address { host: host.to_owned(), port }));
        }
        for text in ["", "a:b", "redis://:secret@a:1"] {
            assert_eq!(parse_address(text), None);
        }
    }
}
