//! Stands in for `tls` if this crate is built without it.

use crate::base::Error;
use crate::net::denial::LinkError;

/// Which certificates to accept from `rediss://` nodes.
///
/// This crate was built without its feature `tls`. A program that makes these settings compiles,
/// but [`Builder::build`](crate::Builder::build) refuses them, as it does `rediss://` nodes.
#[derive(Clone, Debug)]
pub struct Tls(());

/// Describes an error of a connection.
pub(crate) fn explain(error: &std::io::Error) -> LinkError {
    error.to_string().into()
}

impl Tls {
    /// Has no effect without the feature `tls`.
    pub fn system() -> Result<Self, Error> {
        Ok(Self(()))
    }

    /// Has no effect without the feature `tls`.
    pub fn with_ca_pem(_pem: impl AsRef<[u8]>) -> Result<Self, Error> {
        Ok(Self(()))
    }

    /// Has no effect without the feature `tls`.
    pub fn insecure_without_verification() -> Result<Self, Error> {
        Ok(Self(()))
    }

    /// Has no effect without the feature `tls`.
    pub fn with_client_cert(
        self,
        _certificate: impl AsRef<[u8]>,
        _key: impl AsRef<[u8]>,
    ) -> Result<Self, Error> {
        Ok(self)
    }

    /// Has no effect without the feature `tls`.
    pub fn with_server_name(self, _name: &str) -> Result<Self, Error> {
        Ok(self)
    }

    /// Invariant: a connection that must be encrypted is never used in plain text.
    pub(crate) async fn connect<S>(&self, _host: &str, _stream: S) -> Result<S, LinkError> {
        Err("this build has no TLS".into())
    }
}
