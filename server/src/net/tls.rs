//! TLS handshakes of clients. Strangers can begin any number of them and finish none, so their
//! number and their duration are limited.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use holdfast_tls::begins_handshake;
use holdfast_tls::tokio_rustls::TlsAcceptor;
use holdfast_tls::tokio_rustls::server::TlsStream;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::AbortHandle;

use super::socket::Socket;
use crate::node::Node;
use crate::task;

/// Maximum duration of a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of unfinished handshakes per address listened on. Each can hold 64 KiB of memory.
const HANDSHAKES_MAX: usize = 512;
/// The reply to a client that does not use TLS.
const NOT_TLS: &[u8] = b"-ERR this port accepts only TLS connections\r\n";

/// The unfinished handshakes, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Handshakes(VecDeque<AbortHandle>);

impl Handshakes {
    /// Performs a client's handshake in a task of its own, then calls `admit`. If there are too many
    /// handshakes, the oldest ends: a client needs some milliseconds, so it is a stranger's.
    pub(super) fn begin(
        &mut self,
        node: &Arc<Node>,
        (stream, peer): (TcpStream, SocketAddr),
        admit: impl FnOnce(TlsStream<Socket>) + Send + 'static,
    ) {
        self.0.retain(|task| !task.is_finished());
        if self.0.len() >= HANDSHAKES_MAX
            && let Some(oldest) = self.0.pop_front()
        {
            oldest.abort();
        }
        let node = Arc::clone(node);
        let task = task::spawn(async move {
            match tokio::time::timeout(HANDSHAKE_TIMEOUT, shake(&node, stream)).await {
                Ok(Ok(stream)) => admit(stream),
                Ok(Err(error)) => tracing::debug!("TLS handshake with {peer} failed: {error}"),
                Err(_) => tracing::debug!("TLS handshake with {peer} took too long"),
            }
        });
        self.0.push_back(task.abort_handle());
    }
}

async fn shake(node: &Node, mut stream: TcpStream) -> io::Result<TlsStream<Socket>> {
    if !begins_handshake(&stream).await? {
        // If bytes were left unread, closing the socket would discard the reply.
        let _ = stream.try_read(&mut [0; 1024]);
        stream.write_all(NOT_TLS).await?;
        stream.shutdown().await?;
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the client does not use TLS"));
    }
    let Some(loaded) = node.tls.current() else {
        return Err(io::Error::other("there is no certificate"));
    };
    TlsAcceptor::from(Arc::clone(&loaded.server)).accept(Socket::from(stream)).await
}
