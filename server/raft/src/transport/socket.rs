//! A connection to another member, with or without TLS.
//!
//! With TLS, each side must have a certificate of the configured authorities. Which host it names
//! does not matter, because addresses of members may change.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use holdfast_tls::tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use holdfast_tls::{Tls, any_name, begins_handshake};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::gauge::Gauge;
use super::handshake::HANDSHAKE_TIMEOUT;
use super::names;
use crate::runtime::liveness;
use crate::runtime::notices;

/// Maximum time for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Firewalls forget a connection that is idle for a few minutes, as the one for large requests often is. Keep-alives
/// also end the accepted connections of a member that has lost power, which would otherwise stay for ever.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(60))
    .with_interval(Duration::from_secs(20))
    .with_retries(3);

/// Whether members use TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mode {
    /// No.
    #[default]
    Off,
    /// Connections without it are neither made nor accepted.
    Required,
    /// It is tried first, and both kinds are accepted: for the time in which a cluster changes.
    Optional,
}

/// Whether members use TLS, and the certificates for it.
#[derive(Debug, Clone, Default)]
pub struct Encryption {
    /// Whether members use TLS.
    pub mode: Mode,
    /// The certificates, shared with the node, which replaces them.
    pub tls: Arc<Tls>,
}

/// A connection to another member.
#[derive(Debug)]
pub enum Socket {
    /// Without TLS.
    Plain(TcpStream),
    /// With TLS.
    Tls(Box<TlsStream<TcpStream>>),
    /// In the simulation.
    #[cfg(any(test, feature = "simulation"))]
    Simulated(tokio::io::DuplexStream, crate::sim::network::Meter),
}

fn refused(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, text)
}

/// A connection also works without these, so a system that lacks one is no failure.
fn set_options(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let _ = SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE);
}

async fn connect(addr: &str) -> io::Result<TcpStream> {
    let found = names::resolve(addr).await?;
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(&found[..])).await;
    let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let stream = connected.inspect_err(|_| names::distrust(addr))?;
    set_options(&stream);
    Ok(stream)
}

async fn in_time<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let done = tokio::time::timeout(HANDSHAKE_TIMEOUT, work).await;
    done.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

impl Encryption {
    /// Connects, with TLS if the mode says so.
    ///
    /// # Errors
    /// When nobody listens there, the other side does not use TLS, or one side rejects the other's
    /// certificate.
    pub async fn open(&self, addr: &str) -> io::Result<Socket> {
        #[cfg(any(test, feature = "simulation"))]
        if crate::runtime::tasks::is_simulated() {
            let connecting = crate::sim::network::connect(addr);
            return tokio::time::timeout(CONNECT_TIMEOUT, connecting).await?;
        }
        let stream = connect(addr).await?;
        match self.mode {
            Mode::Off => Ok(Socket::Plain(stream)),
            Mode::Required => self.shake(stream).await.inspect_err(|error| {
                notices::warn(format!("no TLS connection to {addr}: {error}"));
            }),
            Mode::Optional => match self.shake(stream).await {
                Ok(socket) => Ok(socket),
                // The member has not been changed to TLS yet.
                Err(_) => Ok(Socket::Plain(connect(addr).await?)),
            },
        }
    }

    async fn shake(&self, stream: TcpStream) -> io::Result<Socket> {
        let loaded = self.tls.current();
        let config = loaded.and_then(|loaded| loaded.client.clone());
        let config =
            config.ok_or_else(|| refused("this node has no TLS certificate".to_owned()))?;
        let stream = in_time(TlsConnector::from(config).connect(any_name(), stream)).await?;
        Ok(Socket::Tls(Box::new(stream.into())))
    }

    /// Performs the TLS handshake on the accepting side, if the peer begins one.
    ///
    /// # Errors
    /// `PermissionDenied` with the reason if the peer must not connect in this way.
    /// `UnexpectedEof` if it disconnects without sending anything.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<Socket> {
        set_options(&stream);
        // The handshake between members begins with another byte.
        match (self.mode, in_time(begins_handshake(&stream)).await?) {
            (Mode::Off | Mode::Optional, false) => return Ok(Socket::Plain(stream)),
            (Mode::Required, false) => {
                return Err(refused("it does not use TLS, and this node has raft-tls yes".into()));
            }
            (Mode::Off, true) => {
                return Err(refused("it uses TLS, and this node has raft-tls no".into()));
            }
            (Mode::Required | Mode::Optional, true) => {}
        }
        let loaded = self.tls.current();
        let config = loaded.and_then(|loaded| loaded.members.clone());
        let config =
            config.ok_or_else(|| refused("this node has no TLS certificate".to_owned()))?;
        let shaken = in_time(TlsAcceptor::from(config).accept(stream)).await;
        let stream = shaken.map_err(|error| match error.kind() {
            // A peer that objects to a certificate sends an alert before it leaves.
            io::ErrorKind::UnexpectedEof
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::BrokenPipe => error,
            _ => refused(format!("TLS handshake failed: {error}")),
        })?;
        Ok(Socket::Tls(Box::new(stream.into())))
    }
}

impl Socket {
    /// The address of this side.
    ///
    /// # Errors
    /// If the socket is closed.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp()?.local_addr()
    }

    /// Whether both sides are known to be on this machine.
    #[must_use]
    pub fn is_on_one_machine(&self) -> bool {
        let ips = self.tcp().and_then(|tcp| Ok((tcp.local_addr()?.ip(), tcp.peer_addr()?.ip())));
        ips.is_ok_and(|(local, peer)| local == peer || peer.is_loopback())
    }

    /// Lets the [`liveness`] thread watch this socket instead of the workers.
    ///
    /// # Errors
    /// If there is no file descriptor left.
    pub fn make_urgent(&mut self) -> io::Result<()> {
        let Some(runtime) = liveness::runtime() else { return Ok(()) };
        let tcp = match self {
            Self::Plain(stream) => stream,
            Self::Tls(stream) => stream.get_mut().0,
            #[cfg(any(test, feature = "simulation"))]
            Self::Simulated(..) => return Ok(()),
        };
        let _entered = runtime.enter();
        *tcp = TcpStream::from_std(tcp.as_fd().try_clone_to_owned()?.into())?;
        Ok(())
    }

    /// The connection below TLS.
    ///
    /// # Errors
    /// In the simulation.
    pub fn into_tcp(self) -> io::Result<TcpStream> {
        match self {
            Self::Plain(stream) => Ok(stream),
            Self::Tls(stream) => Ok(match *stream {
                TlsStream::Client(stream) => stream.into_inner().0,
                TlsStream::Server(stream) => stream.into_inner().0,
            }),
            #[cfg(any(test, feature = "simulation"))]
            Self::Simulated(..) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    pub(super) fn gauge(&self) -> Gauge {
        #[cfg(any(test, feature = "simulation"))]
        if let Self::Simulated(_, meter) = self {
            return Gauge::Simulated(meter.clone());
        }
        self.tcp().map_or(Gauge::Missing, |tcp| Gauge::Tcp(tcp.as_raw_fd()))
    }

    fn tcp(&self) -> io::Result<&TcpStream> {
        match self {
            Self::Plain(stream) => Ok(stream),
            Self::Tls(stream) => Ok(stream.get_ref().0),
            #[cfg(any(test, feature = "simulation"))]
            Self::Simulated(..) => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
            #[cfg(any(test, feature = "simulation"))]
            Self::Simulated(stream, _) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
            #[cfg(any(test, feature = "simulation"))]
            Self::Simulated(stream, _) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(context),
            Self::Tls(stream) => Pin::new(stream).poll_flush(context),
            #[cfg(any(test, feature = "simulation"))]
            Self::Simulated(stream, _) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(context),
            #[cfg(any(test, feature = "simulation"))]
            Self::Simulated(stream, _) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
