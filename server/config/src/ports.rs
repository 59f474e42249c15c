//! The ports that follow from several directives.

use super::settings::{Settings, TlsMode};

impl Settings {
    /// The port that clients are sent to: the one with TLS only if there is no other, as in Redis.
    #[must_use]
    pub fn client_port(&self) -> u16 {
        match self.port() {
            0 => self.tls_port(),
            port => port,
        }
    }

    /// Whether a TCP port serves clients that have no certificate.
    #[must_use]
    pub fn has_open_port(&self) -> bool {
        self.port() != 0 || self.tls_port() != 0 && self.tls_auth_clients() != TlsMode::Yes
    }

    /// The port for other members; `None` if the default would be beyond the last one.
    #[must_use]
    pub fn members_port(&self) -> Option<u16> {
        match self.raft_port() {
            0 => self.client_port().checked_add(10_000),
            port => Some(port),
        }
    }

    /// Whether a node that looks for its cluster uses TLS. It takes the others to be configured alike.
    #[must_use]
    pub fn asks_peers_by_tls(&self) -> bool {
        self.tls_cluster() || self.port() == 0 && self.tls_port() != 0
    }
}
