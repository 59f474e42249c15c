//! What the address of a member tells.

use std::net::IpAddr;

use holdfast_config::HostPort;

/// The address's host, if it is an IP address and not a name.
pub(crate) fn ip_of(addr: &str) -> Option<IpAddr> {
    HostPort::split(addr)?.bare_host().parse().ok()
}

/// Whether only this machine can be reached at `host:port`.
#[must_use]
pub fn is_loopback(addr: &str) -> bool {
    ip_of(addr).is_some_and(|ip| ip.is_loopback()) || addr.starts_with("localhost:")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_in_numbers_are_compared() {
        assert_eq!(ip_of("10.0.0.1:16379"), Some(IpAddr::from([10, 0, 0, 1])));
        assert_eq!(ip_of("[::1]:16379"), "::1".parse().ok());
        assert_eq!(ip_of("db-1.example:16379"), None);
    }
}
