//! The socket to one side.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use holdfast_tls::{Outgoing, ToolOptions};
use socket2::SockRef;

use crate::node::source::Address;
use crate::outbound;

/// How this machine reaches a server if not by its address, as through a tunnel: redis-cli's `-h`, `-p` and `-s`.
#[derive(Clone, Default)]
pub(crate) struct Route {
    pub(crate) host: Option<String>,
    pub(crate) port: Option<u16>,
    pub(crate) socket: Option<PathBuf>,
}

impl Route {
    pub(crate) fn connect(
        &self,
        address: &Address,
        tls: Option<&ToolOptions>,
        timeout: Duration,
    ) -> io::Result<Stream> {
        if let Some(path) = &self.socket {
            let stream = UnixStream::connect(path)?;
            stream.set_read_timeout(Some(timeout))?;
            stream.set_write_timeout(Some(timeout))?;
            return Ok(Stream::Unix(stream));
        }
        let host = self.host.as_ref().unwrap_or(&address.host);
        let stream = outbound::connect(host, self.port.unwrap_or(address.port), timeout)?;
        let mut hosts = vec![address.host.as_str(), host];
        hosts.dedup();
        Ok(Stream::Tcp(match tls {
            Some(tls) => tls.connect(&hosts, stream)?,
            None => Outgoing::Plain(stream),
        }))
    }
}

pub(crate) enum Stream {
    Tcp(Outgoing),
    Unix(UnixStream),
}

impl Stream {
    pub(crate) fn socket(&self) -> SockRef<'_> {
        match self {
            Self::Tcp(stream) => stream.socket().into(),
            Self::Unix(stream) => stream.into(),
        }
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.read(buffer),
            Self::Unix(stream) => stream.read(buffer),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.write(bytes),
            Self::Unix(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.flush(),
            Self::Unix(stream) => stream.flush(),
        }
    }
}
