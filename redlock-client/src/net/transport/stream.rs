//! An open byte stream to a server, over TCP, TLS or a Unix socket.

use std::time::Duration;

use socket2::SockRef;
use tokio::net::TcpStream;

use crate::net::address::{Endpoint, Route};
use crate::net::denial::LinkError;
use crate::net::transport::duplex::Duplex;
use crate::net::transport::socket;
use crate::net::transport::tls::Tls;

/// What the kernel does with undelivered bytes when the socket is closed, or its process ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Closing {
    /// It goes on delivering them. This is the default.
    Deliver,
    /// It discards them, and resets the connection.
    Reset,
}

impl Closing {
    pub(crate) fn apply_to(self, socket: &TcpStream) {
        let linger = (self == Self::Reset).then_some(Duration::ZERO);
        // Some systems refuse this once the connection has broken, and then nothing is delivered.
        let _ = SockRef::from(socket).set_linger(linger);
    }
}

/// Boxed, because one virtual call per batch costs nothing beside the system call.
pub(crate) type Stream = Box<dyn Duplex>;

/// Connects over `route`. The caller must bound the time.
pub(crate) async fn open(route: &Route, tls: Option<&Tls>) -> Result<Stream, LinkError> {
    let text = |error: std::io::Error| error.to_string();
    let ip = route.socket.ok_or("the name has no address");
    match &route.address.endpoint {
        Endpoint::Tcp { .. } => Ok(Box::new(socket::tcp(ip?).await.map_err(text)?)),
        Endpoint::Tls { host, .. } => {
            let tls = tls.ok_or("TLS is not configured")?;
            let plain = socket::tcp(ip?).await.map_err(text)?;
            Ok(Box::new(tls.connect(host, plain).await?))
        }
        Endpoint::Unix { path } => Ok(Box::new(socket::unix(path).await.map_err(text)?)),
    }
}
