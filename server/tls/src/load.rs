//! Reads certificates and keys, and makes rustls configurations of them.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{
    ClientConfig, Error, RootCertStore, ServerConfig, SupportedCipherSuite,
    SupportedProtocolVersion,
};

use crate::acceptor::ClientAcceptor;
use crate::certificate::{
    OWN_RSA_BITS, PEER_RSA_BITS, alternative_names, expires_unix_s, unsupported_key,
};
use crate::peers::{AnyHost, Clients, readable};
use crate::trust::{Presented, Trust};

/// A certificate, followed by intermediate ones, and its key.
type Pair = Arc<CertifiedKey>;

/// Whether clients must have a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ClientCertificates {
    /// They are not asked for one.
    No,
    /// Without a valid one the handshake fails.
    #[default]
    Required,
    /// If they have one, it must be valid.
    Optional,
}

/// Where certificates and keys are, and how they are used. An empty path or text stands for none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Options {
    /// The server's certificate, followed by intermediate ones. PEM.
    pub cert: PathBuf,
    /// The private key of `cert`. PEM.
    pub key: PathBuf,
    /// The certificate for connections to other servers; without one, `cert`.
    pub client_cert: PathBuf,
    /// The private key of `client_cert`.
    pub client_key: PathBuf,
    /// The trusted authorities. PEM.
    pub ca_file: PathBuf,
    /// A directory of such files.
    pub ca_dir: PathBuf,
    /// Whether clients must have a certificate.
    pub clients: ClientCertificates,
    /// `TLSv1.2`, `TLSv1.3` or both, separated by spaces; empty for both.
    pub protocols: String,
    /// The suites of TLS 1.3, separated by colons, as OpenSSL names them; empty for all.
    pub ciphersuites: String,
}

/// A file as it was when it was read: its path, length and time of change.
type Seen = (PathBuf, Option<(u64, SystemTime)>);

/// Certificates and keys, as read at one moment.
#[derive(Debug)]
pub struct Loaded {
    /// For connections of clients.
    pub server: ClientAcceptor,
    /// For connections that need no certificate: those who connect authenticate in another way.
    pub open: Arc<ServerConfig>,
    /// For connections of other members, which must have a certificate. `None` without authorities.
    pub members: Option<Arc<ServerConfig>>,
    /// For connections to other servers. Accepts any host that has a certificate of the
    /// authorities. `None` without authorities.
    pub client: Option<Arc<ClientConfig>>,
    /// For comparing it with the files of another member. `None` without authorities.
    pub trust: Option<Trust>,
    /// When the server's certificate expires, in Unix seconds.
    pub expires_unix_s: i64,
    /// The host names and addresses in the server's certificate.
    pub names: Vec<String>,
    /// Says that no peer can be verified, if the key of no authority is supported.
    pub warning: Option<String>,
    seen: Vec<Seen>,
}

impl Loaded {
    /// Reads what `options` name. May block.
    ///
    /// # Errors
    /// A text for the operator that names the file.
    pub fn read(options: &Options) -> Result<Self, String> {
        // Before the files are read, so that a change in the meantime is noticed.
        let seen = seen(options);
        if options.cert.as_os_str().is_empty() {
            return Err("No tls-cert-file configured!".to_owned());
        }
        if options.key.as_os_str().is_empty() {
            return Err("No tls-key-file configured!".to_owned());
        }
        let provider = Arc::new(provider(&options.ciphersuites)?);
        let versions = versions(&options.protocols)?;
        let roots = Arc::new(authorities(options)?);
        let own = read_pair(&options.cert, &options.key, &provider)?;
        let expires_unix_s =
            own.cert
                .first()
                .and_then(|certificate| expires_unix_s(certificate))
                .ok_or_else(|| unusable(&options.cert, &"it is not an X.509 certificate"))?;
        let needs_roots = options.clients != ClientCertificates::No;
        if needs_roots && roots.is_empty() {
            return Err("Either tls-ca-cert-file or tls-ca-cert-dir must be specified when \
                        tls-cluster, tls-replication or tls-auth-clients are enabled!"
                .to_owned());
        }
        let acceptor = ClientAcceptor::new(&provider, |provider| {
            server(&own, provider, &versions, &roots, options.clients)
        });
        let server = |clients| server(&own, &provider, &versions, &roots, clients);
        let trust =
            (!roots.is_empty()).then(|| trust(options, &own, &provider, &roots)).transpose()?;
        let (members, client) = match &trust {
            None => (None, None),
            Some(trust) => {
                let client = client(&trust.as_client.pair, &provider, &versions, &roots)?;
                (Some(server(ClientCertificates::Required)?), Some(client))
            }
        };
        Ok(Self {
            server: acceptor?,
            open: server(ClientCertificates::No)?,
            members,
            client,
            trust,
            expires_unix_s,
            names: own.cert.first().map(|der| alternative_names(der)).unwrap_or_default(),
            warning: unsupported_authorities(options),
            seen,
        })
    }

    /// Whether a file has changed since it was read. May block.
    #[must_use]
    pub fn is_outdated(&self, options: &Options) -> bool {
        seen(options) != self.seen
    }
}

fn unusable(path: &Path, why: &dyn Display) -> String {
    format!("{} cannot be used: {why}", path.display())
}

/// Reads a certificate and its key.
pub(crate) fn read_pair(
    cert: &Path,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<Pair, String> {
    let chain = certificates(cert)?;
    let first = chain.first().ok_or_else(|| unusable(cert, &"there is no certificate in it"))?;
    if let Some(why) = unsupported_key(first, &OWN_RSA_BITS) {
        return Err(unusable(cert, &why));
    }
    let alone = vec![readable(first).into_owned().into_owned()];
    let (cert, key, private) = (cert.display(), key.display(), read_key(key)?);
    match CertifiedKey::from_der(alone, private, provider) {
        Ok(checked) => Ok(Arc::new(CertifiedKey::new(chain, checked.key))),
        Err(Error::InconsistentKeys(_)) => {
            Err(format!("the key {key} does not belong to the certificate {cert}"))
        }
        Err(other) => Err(format!("{cert} and {key} cannot be used: {other}")),
    }
}

fn read_key(key: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let text = std::fs::read(key).map_err(|error| unusable(key, &error))?;
    PrivateKeyDer::from_pem_slice(&text).map_err(|error| {
        // `BEGIN ENCRYPTED PRIVATE KEY`, or the header `Proc-Type: 4,ENCRYPTED`.
        const MARK: &[u8] = b"ENCRYPTED";
        if text.windows(MARK.len()).any(|part| part == MARK) {
            return unusable(
                key,
                &"the key is encrypted. Decrypt it with 'openssl pkey -in FILE -out NEWFILE', \
                      and let only the server read it",
            );
        }
        match error {
            pem::Error::NoItemsFound => unusable(key, &"there is no private key in it"),
            error => unusable(key, &error),
        }
    })
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = CertificateDer::pem_file_iter(path).map_err(|error| unusable(path, &error))?;
    found.collect::<Result<Vec<_>, pem::Error>>().map_err(|error| unusable(path, &error))
}

/// The files of a directory, in the order of their names.
fn files_in(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> =
        entries.map(|entry| entry.path()).filter(|path| path.is_file()).collect();
    files.sort();
    files
}

pub(crate) fn authorities(options: &Options) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    if !options.ca_file.as_os_str().is_empty() {
        for certificate in certificates(&options.ca_file)? {
            roots.add(certificate).map_err(|error| unusable(&options.ca_file, &error))?;
        }
        if roots.is_empty() {
            return Err(unusable(&options.ca_file, &"there is no certificate in it"));
        }
    }
    if !options.ca_dir.as_os_str().is_empty() {
        std::fs::read_dir(&options.ca_dir).map_err(|error| unusable(&options.ca_dir, &error))?;
        for path in files_in(&options.ca_dir) {
            // Such directories also contain other files, for example lists of revoked certificates.
            let Ok(found) = certificates(&path) else { continue };
            roots.add_parsable_certificates(found);
        }
        if roots.is_empty() {
            return Err(unusable(&options.ca_dir, &"there is no certificate in it"));
        }
    }
    Ok(roots)
}

/// Why none of the authorities can be used, if that is so. A few unsupported ones are common in
/// collections.
fn unsupported_authorities(options: &Options) -> Option<String> {
    let mut why = None;
    for path in files_in(&options.ca_dir).iter().chain([&options.ca_file]) {
        for certificate in certificates(path).unwrap_or_default() {
            why = Some(unusable(path, &unsupported_key(&certificate, &PEER_RSA_BITS)?));
        }
    }
    why
}

/// The state of every file that `options` name.
fn seen(options: &Options) -> Vec<Seen> {
    let named =
        [&options.cert, &options.key, &options.client_cert, &options.client_key, &options.ca_file];
    let mut paths: Vec<PathBuf> =
        named.into_iter().filter(|path| !path.as_os_str().is_empty()).cloned().collect();
    if !options.ca_dir.as_os_str().is_empty() {
        paths.extend(files_in(&options.ca_dir));
    }
    let look = |path: PathBuf| {
        let found = std::fs::metadata(&path).ok();
        let found = found.and_then(|file| Some((file.len(), file.modified().ok()?)));
        (path, found)
    };
    paths.into_iter().map(look).collect()
}

fn versions(text: &str) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    let mut versions = Vec::new();
    for word in text.split_whitespace() {
        versions.push(match word.to_ascii_lowercase().as_str() {
            "tlsv1.2" => &TLS12,
            "tlsv1.3" => &TLS13,
            _ => {
                return Err(format!(
                    "tls-protocols: '{word}' is not supported, only TLSv1.2 and TLSv1.3 are"
                ));
            }
        });
    }
    Ok(if versions.is_empty() { vec![&TLS13, &TLS12] } else { versions })
}

/// The suites of rustls, those of TLS 1.3 limited to the names in `text` and in their order.
pub(crate) fn provider(text: &str) -> Result<CryptoProvider, String> {
    #[expect(deprecated, reason = "rustls prefers aws-lc, which is much harder to build")]
    let mut provider = ring::default_provider();
    if text.is_empty() {
        return Ok(provider);
    }
    // rustls writes TLS13_AES_256_GCM_SHA384, OpenSSL TLS_AES_256_GCM_SHA384.
    let name =
        |suite: &SupportedCipherSuite| format!("{:?}", suite.suite()).replacen("TLS13_", "TLS_", 1);
    let (available, others): (Vec<_>, Vec<_>) = provider
        .cipher_suites
        .into_iter()
        .partition(|suite| matches!(suite, SupportedCipherSuite::Tls13(_)));
    let mut chosen = Vec::new();
    for word in text.split(':') {
        let found = available.iter().find(|suite| name(suite).eq_ignore_ascii_case(word));
        chosen.push(*found.ok_or_else(|| {
            let names: Vec<String> = available.iter().map(name).collect();
            format!("tls-ciphersuites: '{word}' is not supported, only {} are", names.join(", "))
        })?);
    }
    chosen.extend(others);
    provider.cipher_suites = chosen;
    Ok(provider)
}

fn trust(
    options: &Options,
    own: &Pair,
    provider: &Arc<CryptoProvider>,
    roots: &Arc<RootCertStore>,
) -> Result<Trust, String> {
    let as_server = Presented { file: options.cert.clone(), pair: Arc::clone(own) };
    let as_client = match options.client_cert.as_os_str().is_empty() {
        true => as_server.clone(),
        false => Presented {
            file: options.client_cert.clone(),
            pair: read_pair(&options.client_cert, &options.client_key, provider)?,
        },
    };
    Ok(Trust {
        as_server,
        as_client,
        servers: AnyHost { roots: Arc::clone(roots), provider: Arc::clone(provider) },
        clients: client_verifier(provider, roots, ClientCertificates::Required)?,
    })
}

fn client_verifier(
    provider: &Arc<CryptoProvider>,
    roots: &Arc<RootCertStore>,
    clients: ClientCertificates,
) -> Result<Clients, String> {
    let mut verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(provider));
    if clients == ClientCertificates::Optional {
        verifier = verifier.allow_unauthenticated();
    }
    let ordinary = verifier.build().map_err(|error| format!("TLS cannot be set up: {error}"))?;
    Ok(Clients { ordinary, roots: Arc::clone(roots), provider: Arc::clone(provider) })
}

fn server(
    own: &Pair,
    provider: &Arc<CryptoProvider>,
    versions: &[&'static SupportedProtocolVersion],
    roots: &Arc<RootCertStore>,
    clients: ClientCertificates,
) -> Result<Arc<ServerConfig>, String> {
    let builder = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(versions)
        .map_err(|error| format!("TLS cannot be set up: {error}"))?;
    let builder = if clients == ClientCertificates::No {
        builder.with_no_client_auth()
    } else {
        builder.with_client_cert_verifier(Arc::new(client_verifier(provider, roots, clients)?))
    };
    Ok(Arc::new(builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(own))))))
}

fn client(
    own: &Pair,
    provider: &Arc<CryptoProvider>,
    versions: &[&'static SupportedProtocolVersion],
    roots: &Arc<RootCertStore>,
) -> Result<Arc<ClientConfig>, String> {
    let verifier = AnyHost { roots: Arc::clone(roots), provider: Arc::clone(provider) };
    let mut config = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(versions)
        .map_err(|error| format!("TLS cannot be set up: {error}"))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(own))));
    // Sessions are remembered by host name, and here all hosts have the same one.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}
