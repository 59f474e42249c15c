//! TLS settings of `rediss://` connections.

use std::fmt;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{
    CryptoProvider, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

use crate::base::Error;
use crate::net::denial::LinkError;
use crate::net::transport::duplex::Duplex;

/// Which certificates to accept from `rediss://` nodes.
///
/// The default is [`Tls::system`].
#[derive(Clone)]
pub struct Tls {
    config: Arc<ClientConfig>,
    server_name: Option<ServerName<'static>>,
}

impl Tls {
    /// Trusts the authorities the operating system trusts.
    ///
    /// # Errors
    /// [`Error::Config`] if the system has none.
    pub fn system() -> Result<Self, Error> {
        Self::system_with("")
    }

    /// Also trusts the authorities in `pem`. For the binding of Node.js.
    #[doc(hidden)]
    pub fn system_with(pem: &str) -> Result<Self, Error> {
        let mut found = rustls_native_certs::load_native_certs();
        found.certs.extend(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
        let mut roots = RootCertStore::empty();
        let (added, _ignored) = roots.add_parsable_certificates(found.certs);
        if added == 0 {
            let why = found.errors.first().map(|e| format!(" ({e})")).unwrap_or_default();
            return Err(Error::Config(format!(
                "the system has no trusted certificate authorities{why}: install them, or give Tls::with_ca_pem"
            )));
        }
        Self::with_roots(roots)
    }

    /// Trusts the certificate authorities in `pem`, and only those.
    ///
    /// # Errors
    /// [`Error::Config`] if `pem` holds no certificate, or one that cannot be an authority.
    pub fn with_ca_pem(pem: impl AsRef<[u8]>) -> Result<Self, Error> {
        let bad =
            |e: &dyn fmt::Display| Error::Config(format!("the CA certificate cannot be used: {e}"));
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(pem.as_ref()) {
            roots.add(certificate.map_err(|e| bad(&e))?).map_err(|e| bad(&e))?;
        }
        if roots.is_empty() {
            return Err(bad(&"no CERTIFICATE block in the PEM text"));
        }
        Self::with_roots(roots)
    }

    /// Encrypts, but accepts any certificate: **anyone who can intercept the connection can read
    /// and change it**. For tests on a private network only.
    ///
    /// # Errors
    /// [`Error::Config`] if no protocol version is available.
    pub fn insecure_without_verification() -> Result<Self, Error> {
        let provider = provider();
        let verifier = Arc::new(AcceptAny(Arc::clone(&provider)));
        let config = builder(provider)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth();
        Ok(Self::with_client_config(config))
    }

    /// Also presents a certificate to nodes that ask for one (`tls-auth-clients yes`). Both texts
    /// are PEM; intermediate certificates may follow the client's own.
    ///
    /// # Errors
    /// [`Error::Config`] if one of them cannot be read, or the key belongs to another certificate.
    pub fn with_client_cert(
        self,
        certificate: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
    ) -> Result<Self, Error> {
        let bad = |e: &dyn fmt::Display| {
            Error::Config(format!("the client certificate cannot be used: {e}"))
        };
        let chain = CertificateDer::pem_slice_iter(certificate.as_ref()).collect::<Result<_, _>>();
        let chain = chain.map_err(|e| bad(&e))?;
        let key = PrivateKeyDer::from_pem_slice(key.as_ref()).map_err(|e| bad(&e))?;
        let mut config = ClientConfig::clone(&self.config);
        let own = CertifiedKey::from_der(chain, key, config.crypto_provider());
        let own = SingleCertAndKey::from(own.map_err(|e| bad(&e))?);
        config.client_auth_cert_resolver = Arc::new(own);
        Ok(Self { config: Arc::new(config), ..self })
    }

    /// Sends `name` to every node (SNI) and expects it in their certificates, instead of the hosts
    /// of the URLs.
    ///
    /// # Errors
    /// [`Error::Config`] if it is neither a DNS name nor an IP address.
    pub fn with_server_name(self, name: &str) -> Result<Self, Error> {
        Ok(Self { server_name: Some(server_name(name).map_err(Error::Config)?), ..self })
    }

    /// Uses a configuration of the program's own.
    pub fn with_client_config(config: impl Into<Arc<ClientConfig>>) -> Self {
        Self { config: config.into(), server_name: None }
    }

    fn with_roots(roots: RootCertStore) -> Result<Self, Error> {
        let config = builder(provider())?.with_root_certificates(roots).with_no_client_auth();
        Ok(Self::with_client_config(config))
    }

    /// Encrypts the connection, and checks that the server may call itself `host`.
    pub(crate) async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        stream: S,
    ) -> Result<TlsStream<S>, LinkError> {
        let name = self.server_name.clone().map_or_else(|| server_name(host), Ok)?;
        let connector = TlsConnector::from(Arc::clone(&self.config));
        connector.connect(name, stream).await.map_err(|e| explain(&e).at("TLS"))
    }
}

impl<S: Duplex> Duplex for TlsStream<S> {
    fn tcp(&self) -> Option<&TcpStream> {
        self.get_ref().0.tcp()
    }
}

fn server_name(host: &str) -> Result<ServerName<'static>, String> {
    ServerName::try_from(host.to_owned()).map_err(|e| format!("{host:?} as a TLS name: {e}"))
}

/// Describes an error of a connection, with the remedy if the settings for TLS are at fault.
pub(crate) fn explain(error: &std::io::Error) -> LinkError {
    use rustls::AlertDescription as Alert;
    use rustls::CertificateError as Certificate;
    use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage};

    let remedy = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(InvalidCertificate(Certificate::UnknownIssuer | Certificate::BadSignature)) => {
            "trust the servers' authority, such as the ca.pem of --new-cluster, with --cacert \
             (Rust: Tls::with_ca_pem, Python: ca_pem, Node.js: ca)"
        }
        Some(InvalidCertificate(
            Certificate::NotValidForName | Certificate::NotValidForNameContext { .. },
        )) => "use a host that the certificate names, or --sni (Rust: Tls::with_server_name)",
        // The clock of one side may just be a little behind.
        Some(InvalidCertificate(
            Certificate::NotValidYet | Certificate::NotValidYetContext { .. },
        )) => return error.to_string().into(),
        Some(InvalidCertificate(_)) => "replace the server's certificate",
        Some(AlertReceived(
            Alert::CertificateRequired
            | Alert::BadCertificate
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::DecryptError
            | Alert::UnknownCA,
        )) => {
            "present a certificate that the server trusts, with --cert and --key (Rust: \
             Tls::with_client_cert; Python and Node.js: pass a client of redis-py or ioredis)"
        }
        Some(InvalidMessage(_)) => "name the server's TLS port, or write redis:// in the URL",
        _ => return error.to_string().into(),
    };
    LinkError::denial(&error.to_string(), remedy)
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}

/// Chosen explicitly, because the process-wide default belongs to the program and not to a library.
#[allow(deprecated, reason = "newer rustls prefers aws-lc, which is much harder to build")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn builder(
    provider: Arc<CryptoProvider>,
) -> Result<rustls::ConfigBuilder<ClientConfig, rustls::WantsVerifier>, Error> {
    ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|e| Error::Config(format!("TLS cannot be set up: {e}")))
}

/// Accepts every certificate, but checks that the peer owns its key.
#[derive(Debug)]
struct AcceptAny(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAny {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(
            message,
            certificate,
            signature,
            &self.0.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(
            message,
            certificate,
            signature,
            &self.0.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
