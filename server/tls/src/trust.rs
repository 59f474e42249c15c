//! Tells without a connection whether one member would accept the certificates of another.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{CertificateError, Error};

use crate::peers::{AnyHost, Clients, any_name};

/// A certificate that a member presents, and its file.
#[derive(Debug, Clone)]
pub(crate) struct Presented {
    pub(crate) file: PathBuf,
    /// Invariant: it has at least one certificate.
    pub(crate) pair: Arc<CertifiedKey>,
}

/// What a member presents to others, and how it verifies them.
#[derive(Debug)]
pub struct Trust {
    pub(crate) as_server: Presented,
    pub(crate) as_client: Presented,
    pub(crate) servers: AnyHost,
    pub(crate) clients: Clients,
}

/// Why a certificate would be refused.
#[derive(Debug)]
pub struct Distrust {
    file: PathBuf,
    usage: &'static str,
    error: Error,
}

impl Trust {
    /// Verifies the certificate with which `other` accepts connections.
    ///
    /// # Errors
    /// Why a handshake would fail now.
    pub fn verify_server(&self, other: &Self) -> Result<(), Distrust> {
        let Presented { file, pair } = &other.as_server;
        self.servers
            .verify_server_cert(&pair.cert[0], &pair.cert[1..], &any_name(), &[], UnixTime::now())
            .map(drop)
            .map_err(|error| Distrust { file: file.clone(), usage: "server", error })
    }

    /// Verifies the certificate with which `other` connects.
    ///
    /// # Errors
    /// Why a handshake would fail now.
    pub fn verify_client(&self, other: &Self) -> Result<(), Distrust> {
        let Presented { file, pair } = &other.as_client;
        self.clients
            .verify_client_cert(&pair.cert[0], &pair.cert[1..], UnixTime::now())
            .map(drop)
            .map_err(|error| Distrust { file: file.clone(), usage: "client", error })
    }
}

impl fmt::Display for Distrust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use CertificateError as Cause;
        let Self { file, usage, error } = self;
        write!(f, "other members would refuse the certificate {}: ", file.display())?;
        let Error::InvalidCertificate(cause) = error else { return error.fmt(f) };
        match cause {
            Cause::UnknownIssuer | Cause::BadSignature => f.write_str(
                "no trusted authority has signed it. Append its intermediate certificates, or first add \
                 its authority to tls-ca-cert-file on all members",
            ),
            Cause::InvalidPurpose | Cause::InvalidPurposeContext { .. } => write!(
                f,
                "its extended key usage lacks {usage} authentication. Get one with both serverAuth and \
                 clientAuth, or give tls-client-cert-file one for clients"
            ),
            Cause::Expired | Cause::ExpiredContext { .. } => f.write_str("it has expired"),
            Cause::NotValidYet | Cause::NotValidYetContext { .. } => f.write_str("it is not valid yet"),
            other => other.fmt(f),
        }
    }
}
