//! The parameters that applications have in their URLs for other clients.
//!
//! Invariant: none is ignored that could change the server or the keys, or weaken TLS.

use std::path::PathBuf;

/// These tune the connections of redis-py, valkey-py, ioredis and go-redis. The client makes its own,
/// whose timeouts follow the TTL of each lock. Case and underscores do not count.
const IGNORED: [&str; 37] = [
    "client_name",
    "command_timeout",
    "conn_max_idle_time",
    "conn_max_lifetime",
    "connect_timeout",
    "connection_name",
    "decode_responses",
    "dial_timeout",
    "enable_offline_queue",
    "enable_ready_check",
    "encoding",
    "encoding_errors",
    "family",
    "health_check_interval",
    "keep_alive",
    "lazy_connect",
    "lib_name",
    "lib_version",
    "max_connections",
    "max_idle_conns",
    "max_retries",
    "max_retries_per_request",
    "min_idle_conns",
    "no_delay",
    "pool_size",
    "pool_timeout",
    "read_timeout",
    "retry_on_error",
    "retry_on_timeout",
    "socket_connect_timeout",
    "socket_keepalive",
    "socket_keepalive_options",
    "socket_read_size",
    "socket_timeout",
    "ssl_check_hostname",
    "timeout",
    "write_timeout",
];

pub(crate) fn is_ignored(name: &str) -> bool {
    let name = name.replace('_', "");
    IGNORED.iter().any(|known| known.replace('_', "").eq_ignore_ascii_case(&name))
}

/// The settings for TLS in a URL, under the names of redis-py.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct TlsOptions {
    pub(crate) authorities: Option<PathBuf>,
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
    pub(crate) skips_verification: bool,
}

impl TlsOptions {
    /// Takes the parameter. Returns false if it is none of these, or has an unknown value.
    pub(crate) fn set(&mut self, name: &str, value: &str) -> bool {
        match (name, value.to_ascii_lowercase().trim_start_matches("cert_")) {
            ("ssl_ca_certs", _) => self.authorities = Some(value.into()),
            ("ssl_certfile", _) => self.certificate = Some(value.into()),
            ("ssl_keyfile", _) => self.key = Some(value.into()),
            ("ssl_cert_reqs", "none") => self.skips_verification = true,
            ("ssl_cert_reqs", "required" | "optional") => self.skips_verification = false,
            _ => return false,
        }
        true
    }
}
