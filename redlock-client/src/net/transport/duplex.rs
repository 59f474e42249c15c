//! What the sockets of all kinds have in common.

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {
    /// The TCP socket below it, if there is one.
    fn tcp(&self) -> Option<&TcpStream>;
}
