//! Addresses of the form `host:port`.

/// An address, split at its last colon. Both parts are as written, and may be empty or invalid.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HostPort<'a> {
    /// A name, an IP address with its brackets if it has any, or the path of a Unix socket.
    pub host: &'a str,
    /// What follows the colon.
    pub port: &'a str,
}

impl<'a> HostPort<'a> {
    /// `None` if there is no colon.
    #[must_use]
    pub fn split(address: &'a str) -> Option<Self> {
        address.rsplit_once(':').map(|(host, port)| Self { host, port })
    }

    /// Takes an address without a colon for a host.
    #[must_use]
    pub fn split_or_host(address: &'a str) -> Self {
        Self::split(address).unwrap_or(Self { host: address, port: "" })
    }

    /// The host without the brackets of an IPv6 address.
    #[must_use]
    pub fn bare_host(self) -> &'a str {
        self.host.trim_matches(['[', ']'])
    }

    /// The port, if it is a number from 0 to 65535.
    #[must_use]
    pub fn port_number(self) -> Option<u16> {
        self.port.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_colon_comes_before_the_port() {
        for (address, host, port) in [
            ("db-1:6379", "db-1", Some(6379)),
            ("[fd00::1]:6379", "fd00::1", Some(6379)),
            ("fd00::1:6379", "fd00::1", Some(6379)),
            ("/run/a.sock:0", "/run/a.sock", Some(0)),
            ("db-1:65536", "db-1", None),
            ("db-1", "db-1", None),
        ] {
            let split = HostPort::split_or_host(address);
            assert_eq!((split.bare_host(), split.port_number()), (host, port), "{address}");
        }
    }
}
