//! TLS for a command that an operator runs. It has the options of redis-cli, and also checks the server's name.

use std::io;
use std::net::TcpStream;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use crate::load::{authorities, provider, read_pair};
use crate::peers::AnyHost;
use crate::{Options, Outgoing};

/// The TLS options of redis-cli.
#[derive(Debug, Clone, Default)]
pub struct ToolOptions {
    /// The authorities, by default the system's, and the client's certificate if it needs one.
    pub files: Options,
    /// `--sni`
    pub server_name: Option<String>,
    /// `--insecure`
    pub accepts_any_certificate: bool,
}

impl ToolOptions {
    /// Reads the files, and performs the handshake. The certificate must be for `--sni` or one of `hosts`.
    ///
    /// # Errors
    /// If a file cannot be used, the handshake fails, or the certificate is for another host.
    pub fn connect(&self, hosts: &[&str], stream: TcpStream) -> io::Result<Outgoing> {
        let hosts: Vec<&str> =
            self.server_name.as_deref().into_iter().chain(hosts.iter().copied()).collect();
        let config = Arc::new(self.config().map_err(io::Error::other)?);
        let socket = Outgoing::shake_hands(config, hosts.first().unwrap_or(&""), stream)?;
        if self.accepts_any_certificate {
            return Ok(socket);
        }
        if self.uses_system_authorities() && socket.names().is_empty() {
            return Err(io::Error::other(
                "its certificate names no host: give its authority with --cacert",
            ));
        }
        socket
            .check_name(&hosts)
            .map_err(|error| io::Error::other(format!("{error}, or give one with --sni")))?;
        Ok(socket)
    }

    fn uses_system_authorities(&self) -> bool {
        self.files.ca_file.as_os_str().is_empty() && self.files.ca_dir.as_os_str().is_empty()
    }

    fn config(&self) -> Result<ClientConfig, String> {
        let provider = Arc::new(provider(&self.files.ciphersuites)?);
        let mut roots = authorities(&self.files)?;
        if self.uses_system_authorities() {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        let verifier = AnyHost { roots: Arc::new(roots), provider: Arc::clone(&provider) };
        let verifier: Arc<dyn ServerCertVerifier> = match self.accepts_any_certificate {
            true => Arc::new(AnyCertificate(verifier)),
            false => Arc::new(verifier),
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| format!("TLS cannot be set up: {error}"))?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        if self.files.client_cert.as_os_str().is_empty() {
            return Ok(builder.with_no_client_auth());
        }
        let pair = read_pair(&self.files.client_cert, &self.files.client_key, &provider)?;
        Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair))))
    }
}

/// Checks only that the server has the key of its certificate.
#[derive(Debug)]
struct AnyCertificate(AnyHost);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
