//! TLS handshakes of clients. Strangers can begin any number of them and finish none, so their
//! number and their duration are limited.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use holdfast_tls::tokio_rustls::server::TlsStream;
use holdfast_tls::{HandshakeQueue, begins_handshake, shake_in_turn};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::AbortHandle;

use super::socket::Socket;
use super::stream::Peer;
use crate::node::Node;
use crate::task;

/// A client has this long to begin its handshake, and as long for its part of it.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// An address has as many unfinished handshakes as `maxclients` leaves room for, but at least these, so that a full
/// server can say that it is. Each can hold 64 KiB of memory.
const HANDSHAKES_MIN: usize = 512;
/// The reply to a client that does not use TLS.
const NOT_TLS: &[u8] = b"-ERR this port accepts only TLS connections\r\n";

static QUEUE: LazyLock<HandshakeQueue> = LazyLock::new(HandshakeQueue::default);

/// The unfinished handshakes, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Handshakes(VecDeque<AbortHandle>);

impl Handshakes {
    /// Performs a client's handshake in a task of its own, then calls `admit`. If there are too many
    /// handshakes, the oldest ends: it has had its turn, so it is likely a stranger's.
    pub(super) fn begin(
        &mut self,
        node: &Arc<Node>,
        (stream, peer): (TcpStream, SocketAddr),
        admit: impl FnOnce(TlsStream<Socket>) + Send + 'static,
    ) {
        let room = (node.settings.maxclients() as usize).saturating_sub(node.connected());
        let limit = room.max(HANDSHAKES_MIN);
        // Not each time, because that would be quadratic in a crowd.
        if self.0.len() >= limit || self.0.len().is_multiple_of(HANDSHAKES_MIN) {
            self.0.retain(|task| !task.is_finished());
        }
        if self.0.len() >= limit
            && let Some(oldest) = self.0.pop_front()
        {
            oldest.abort();
        }
        let node = Arc::clone(node);
        let task = task::spawn(async move {
            match shake(&node, stream).await {
                Ok(stream) => admit(stream),
                Err(error) => tracing::debug!("TLS handshake with {peer} failed: {error}"),
            }
        });
        self.0.push_back(task.abort_handle());
    }
}

async fn shake(node: &Node, mut stream: TcpStream) -> io::Result<TlsStream<Socket>> {
    if !tokio::time::timeout(HANDSHAKE_TIMEOUT, begins_handshake(&stream)).await?? {
        // If bytes were left unread, closing the socket would discard the reply.
        let _ = stream.try_read(&mut [0; 1024]);
        stream.write_all(NOT_TLS).await?;
        stream.shutdown().await?;
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the client does not use TLS"));
    }
    let Some(loaded) = node.tls.current() else {
        return Err(io::Error::other("there is no certificate"));
    };
    let handshake = async move {
        // Clients that give up and come again must not lengthen the queue.
        if Peer::of(stream.as_fd()) != Peer::Present {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        loaded.server.accept(Socket::from(stream)).await
    };
    shake_in_turn(&QUEUE, Box::pin(handshake), HANDSHAKE_TIMEOUT).await
}
