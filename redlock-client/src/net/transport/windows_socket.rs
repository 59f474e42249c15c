//! Stands in for `socket` on Windows, where no process forks and sockets need no marks.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use tokio::net::TcpStream;

use crate::net::transport::duplex::Duplex;

impl Duplex for TcpStream {
    fn tcp(&self) -> Option<&TcpStream> {
        Some(self)
    }
}

/// Connects over TCP. The caller must bound the time.
pub(crate) async fn tcp(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = TcpStream::connect(address).await?;
    // Nagle's algorithm would delay some requests by a round trip.
    socket.set_nodelay(true)?;
    Ok(socket)
}

/// Always fails, because tokio has no Unix sockets on Windows.
pub(crate) async fn unix(_path: &Path) -> io::Result<TcpStream> {
    let advice = "Unix sockets are not supported on Windows: use redis://host:port";
    Err(io::Error::new(io::ErrorKind::Unsupported, advice))
}
