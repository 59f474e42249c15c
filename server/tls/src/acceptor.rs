//! Accepts the handshake of a client on the curve that it prefers.
//!
//! rustls takes P-384 whenever both sides know it. Most clients have sent a key for another curve, so that would cost a
//! second round trip, and nearly twice the processor time.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::server::Acceptor;
use tokio_rustls::rustls::{NamedGroup, ServerConfig};
use tokio_rustls::server::TlsStream;

/// One configuration, with and without P-384.
#[derive(Debug)]
pub struct ClientAcceptor {
    with_p384: Arc<ServerConfig>,
    without_p384: Arc<ServerConfig>,
}

impl ClientAcceptor {
    pub(crate) fn new(
        provider: &Arc<CryptoProvider>,
        configure: impl Fn(&Arc<CryptoProvider>) -> Result<Arc<ServerConfig>, String>,
    ) -> Result<Self, String> {
        let mut narrowed = CryptoProvider::clone(provider);
        narrowed.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
        Ok(Self { with_p384: configure(provider)?, without_p384: configure(&Arc::new(narrowed))? })
    }

    /// Performs the handshake.
    ///
    /// # Errors
    /// If it fails.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        let begun = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let config = self.config_for(begun.client_hello().named_groups().unwrap_or_default());
        begun.into_stream(Arc::clone(config)).await
    }

    fn config_for(&self, offered: &[NamedGroup]) -> &Arc<ServerConfig> {
        let known = &self.with_p384.crypto_provider().kx_groups;
        match offered.iter().find(|name| known.iter().any(|group| group.name() == **name)) {
            Some(NamedGroup::secp384r1) => &self.with_p384,
            _ => &self.without_p384,
        }
    }
}
