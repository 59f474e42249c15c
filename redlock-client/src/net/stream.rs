//! An open byte stream to a server, over TCP, TLS or a Unix socket.

use tokio::io::{AsyncRead, AsyncWrite};

use crate::net::address::Endpoint;
use crate::net::route::Route;
use crate::net::socket;
use crate::net::tls::Tls;

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Boxed, because one virtual call per batch costs nothing beside the system call.
pub(crate) type Stream = Box<dyn Duplex>;

/// Connects over `route`. The caller must bound the time.
pub(crate) async fn open(route: &Route, tls: Option<&Tls>) -> Result<Stream, String> {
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
