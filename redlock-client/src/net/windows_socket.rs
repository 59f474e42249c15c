//! Stands in for `socket` on Windows, where no process forks and sockets need no marks.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;

/// How long one address of a host is tried before the next one is tried too.
///
/// Windows repeats a refused connection for longer than the default connect timeout. One attempt at
/// a time would never get from `::1` to a `localhost` that listens only on IPv4.
const HEAD_START: Duration = Duration::from_millis(25);

/// Connects to the first address of `host` that accepts. The caller must bound the time.
pub(crate) async fn tcp(host: &str, port: u16) -> io::Result<TcpStream> {
    let socket = connect_to_any(lookup_host((host, port)).await?).await?;
    // Nagle's algorithm would delay some requests by a round trip.
    socket.set_nodelay(true)?;
    Ok(socket)
}

async fn connect_to_any(addresses: impl Iterator<Item = SocketAddr>) -> io::Result<TcpStream> {
    let mut attempts = JoinSet::new();
    for (earlier, address) in (0..).zip(addresses) {
        attempts.spawn(async move {
            if earlier > 0 {
                tokio::time::sleep(HEAD_START * earlier).await;
            }
            TcpStream::connect(address).await
        });
    }
    let mut failure = io::Error::other("the name has no address");
    while let Some(attempt) = attempts.join_next().await {
        match attempt? {
            Ok(socket) => return Ok(socket),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Always fails, because tokio has no Unix sockets on Windows.
pub(crate) async fn unix(_path: &Path) -> io::Result<TcpStream> {
    let advice = "Unix sockets are not supported on Windows: use redis://host:port";
    Err(io::Error::new(io::ErrorKind::Unsupported, advice))
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn an_address_that_refuses_is_passed_over() -> io::Result<()> {
        let closed = TcpSocket::new_v4()?;
        closed.bind(([127, 0, 0, 1], 0).into())?;
        let open = TcpListener::bind("127.0.0.1:0").await?;
        let addresses = [closed.local_addr()?, open.local_addr()?];
        assert_eq!(connect_to_any(addresses.into_iter()).await?.peer_addr()?, addresses[1]);
        Ok(())
    }
}
