//! A blocking connection to another server, with or without TLS.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::{Loaded, any_name};

/// A connected socket.
#[derive(Debug)]
pub enum Outgoing {
    /// Without TLS.
    Plain(TcpStream),
    /// With TLS. Boxed, because it is large and the other is not.
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Outgoing {
    /// Performs the TLS handshake, with the certificates that are `loaded`.
    ///
    /// # Errors
    /// When there are none, or the other server's certificate is not valid.
    pub fn encrypted(loaded: Option<Arc<Loaded>>, stream: TcpStream) -> io::Result<Self> {
        let config = loaded.and_then(|loaded| loaded.client.clone());
        let config = config.ok_or_else(|| io::Error::other("there is no certificate"))?;
        Self::shake_hands(config, any_name(), stream)
    }

    pub(crate) fn shake_hands(
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
        mut stream: TcpStream,
    ) -> io::Result<Self> {
        let connection = ClientConnection::new(config, name);
        let mut connection = connection.map_err(io::Error::other)?;
        while connection.is_handshaking() {
            connection.complete_io(&mut stream)?;
        }
        Ok(Self::Tls(Box::new(StreamOwned::new(connection, stream))))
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
