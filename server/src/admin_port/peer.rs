//! Where a connection to the admin port comes from.

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;

/// The two ends of a connection.
#[derive(Debug)]
pub struct Peer {
    /// The address of the client.
    pub addr: SocketAddr,
    /// The address that it has reached.
    pub local: String,
    /// Whether it has shown that it may use the port. Until then it is a stranger, who may be
    /// disconnected to make room.
    pub is_known: AtomicBool,
    /// Whether it has finished a TLS handshake.
    pub has_tls: AtomicBool,
}

impl Peer {
    /// A stranger.
    #[must_use]
    pub fn new(addr: SocketAddr, local: String) -> Self {
        Self { addr, local, is_known: AtomicBool::new(false), has_tls: AtomicBool::new(false) }
    }
}
