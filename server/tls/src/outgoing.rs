//! A blocking connection to another server, with or without TLS.

use std::io::{self, Read, Write};
use std::net::{IpAddr, TcpStream};
use std::sync::{Arc, LazyLock};

use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::certificate::alternative_names;
use crate::load::provider;
use crate::peers::AnyHost;
use crate::{Loaded, any_name, uncovered_names};

/// Accepts the certificates of the system's authorities, which anybody can get. They are read once.
static PUBLIC: LazyLock<Option<AnyHost>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Some(AnyHost { roots: Arc::new(roots), provider: Arc::new(provider("").ok()?) })
});

/// A connected socket.
#[derive(Debug)]
pub enum Outgoing {
    /// Without TLS.
    Plain(TcpStream),
    /// With TLS. Boxed, because it is large and the other is not.
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Outgoing {
    /// Performs the TLS handshake, with the certificates that are `loaded`. Before a password is sent,
    /// [`Self::check_host`] must follow.
    ///
    /// # Errors
    /// When there are none, or the other server's certificate is not valid.
    pub fn encrypted(
        loaded: Option<Arc<Loaded>>,
        host: &str,
        stream: TcpStream,
    ) -> io::Result<Self> {
        let config = loaded.and_then(|loaded| loaded.client.clone());
        let config = config.ok_or_else(|| io::Error::other("there is no certificate"))?;
        Self::shake_hands(config, host, stream)
    }

    pub(crate) fn shake_hands(
        config: Arc<ClientConfig>,
        host: &str,
        mut stream: TcpStream,
    ) -> io::Result<Self> {
        // A server with several certificates chooses one by this name.
        let name = ServerName::try_from(host.to_owned()).unwrap_or_else(|_| any_name());
        let connection = ClientConnection::new(config, name);
        let mut connection = connection.map_err(io::Error::other)?;
        while connection.is_handshaking() {
            connection.complete_io(&mut stream)?;
        }
        Ok(Self::Tls(Box::new(StreamOwned::new(connection, stream))))
    }

    /// The hosts that the server's certificate is for.
    pub(crate) fn names(&self) -> Vec<String> {
        let Self::Tls(stream) = self else { return Vec::new() };
        let certificate = stream.conn.peer_certificates().and_then(<[_]>::first);
        certificate.map(|der| alternative_names(der)).unwrap_or_default()
    }

    /// Checks that the server's certificate is for `host`. A private authority's will do for any IP address, because
    /// Sentinel and the tools of Redis Cluster name servers by addresses, which their certificates seldom list.
    ///
    /// # Errors
    /// If it is only for other hosts. The text names them.
    pub fn check_host(&self, host: &str) -> io::Result<()> {
        match self.check_name(&[host]) {
            Err(_) if host.parse::<IpAddr>().is_ok() && !self.has_public_authority() => Ok(()),
            checked => checked,
        }
    }

    fn has_public_authority(&self) -> bool {
        let Self::Tls(stream) = self else { return false };
        let Some([own, chain @ ..]) = stream.conn.peer_certificates() else { return false };
        PUBLIC.as_ref().is_none_or(|public| {
            public.verify_server_cert(own, chain, &any_name(), &[], UnixTime::now()).is_ok()
        })
    }

    /// Checks that the server's certificate is for one of `hosts`. One that names no host passes, because Redis's own
    /// tools make such certificates, and no public authority does.
    ///
    /// # Errors
    /// If it is only for other hosts. The text names them.
    pub(crate) fn check_name(&self, hosts: &[&str]) -> io::Result<()> {
        let canonical = |host: &&str| match host.parse::<IpAddr>() {
            Ok(address) => address.to_string(),
            Err(_) => host.trim_end_matches('.').to_ascii_lowercase(),
        };
        let names = self.names();
        let wanted: Vec<String> = hosts.iter().map(canonical).collect();
        if names.is_empty() || uncovered_names(&wanted, &names).len() < wanted.len() {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "its certificate is for {}, not for {}: call the server by a name that it has",
            names.join(", ").escape_debug(),
            wanted.join(", ")
        )))
    }

    /// The socket itself, for its options.
    #[must_use]
    pub fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(stream) => stream,
            Self::Tls(stream) => &stream.sock,
        }
    }
}

impl Read for Outgoing {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.read(buffer),
            Self::Tls(stream) => stream.read(buffer),
        }
    }
}

impl Write for Outgoing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.write(bytes),
            Self::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(stream) => stream.flush(),
            Self::Tls(stream) => stream.flush(),
        }
    }
}
