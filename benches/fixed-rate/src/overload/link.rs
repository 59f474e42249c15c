//! One connection that never blocks, with or without TLS.

use std::error::Error;
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore};

use crate::resp::encode;

/// The server, and what it needs from a new connection.
pub(crate) struct Target {
    address: SocketAddr,
    tls: Option<Arc<ClientConfig>>,
    /// The first request. Its reply shows that the connection has reached a server, and not only a proxy.
    greeting: Vec<u8>,
}

impl Target {
    pub(crate) fn new(
        address: SocketAddr,
        authority: Option<&str>,
        password: Option<&str>,
    ) -> Result<Self, Box<dyn Error>> {
        let greeting = match password {
            Some(password) => encode(&["AUTH", password]),
            None => encode(&["PING"]),
        };
        Ok(Self { address, tls: authority.map(trusting).transpose()?, greeting })
    }

    /// Begins to connect, and queues the greeting.
    pub(crate) fn open(&self, registry: &Registry, token: Token) -> io::Result<Link> {
        let mut socket = TcpStream::connect(self.address)?;
        socket.set_nodelay(true)?;
        registry.register(&mut socket, token, Interest::READABLE | Interest::WRITABLE)?;
        let mut tls = None;
        if let Some(config) = &self.tls {
            let mut session = ClientConnection::new(Arc::clone(config), self.address.ip().into())
                .map_err(io::Error::other)?;
            // An open loop sends whether or not the server reads.
            session.set_buffer_limit(None);
            tls = Some(session);
        }
        Ok(Link { socket, tls, output: self.greeting.clone() })
    }
}

fn trusting(authority: &str) -> Result<Arc<ClientConfig>, Box<dyn Error>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority)?)?;
    #[expect(deprecated, reason = "rustls prefers aws-lc, which is much harder to build")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(config))
}

pub(crate) struct Link {
    socket: TcpStream,
    tls: Option<ClientConnection>,
    output: Vec<u8>,
}

impl Link {
    /// Returns the bytes that the next `flush` sends.
    pub(crate) fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Sends as much as the socket takes.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        match self.write_all() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            result => result,
        }
    }

    fn write_all(&mut self) -> io::Result<()> {
        let Some(tls) = &mut self.tls else {
            while !self.output.is_empty() {
                let written = self.socket.write(&self.output)?;
                self.output.drain(..written);
            }
            return Ok(());
        };
        tls.writer().write_all(&self.output)?;
        self.output.clear();
        while tls.wants_write() {
            tls.write_tls(&mut self.socket)?;
        }
        Ok(())
    }

    /// Returns the next bytes, or `None` if there are none yet. The end of the stream is an error.
    pub(crate) fn receive<'a>(&mut self, buffer: &'a mut [u8]) -> io::Result<Option<&'a [u8]>> {
        match self.read(buffer) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(len) => Ok(Some(&buffer[..len])),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return self.socket.read(buffer) };
        loop {
            match tls.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return result,
            }
            if tls.read_tls(&mut self.socket)? == 0 {
                return Ok(0);
            }
            tls.process_new_packets().map_err(io::Error::other)?;
        }
    }
}
