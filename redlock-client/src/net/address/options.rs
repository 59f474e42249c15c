//! The parameters that applications have in their URLs for other clients.
//!
//! Invariant: none is ignored that could change the server or the keys, or weaken TLS.

use std::path::PathBuf;

/// A parameter with one of these in its name tunes the connections of another library. The client
/// makes its own, whose timeouts follow the TTL of each lock. Case and underscores do not count.
const IGNORED: &str = "\
    backoff buffer checkhostname clientinfo clientname connectionname connmax dial disableidentity \
    encoding errorstack family healthcheck identitysuffix idle keepalive lazyconnect libname \
    libversion maint maxactive maxconn nodelay pipelin pool queue readsize readycheck redirects \
    replymapping resend responses resubscribe retries retry stringnumbers timeout";

pub(crate) fn is_ignored(name: &str) -> bool {
    let name = name.replace('_', "").to_ascii_lowercase();
    IGNORED.split(' ').any(|word| name.contains(word))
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
