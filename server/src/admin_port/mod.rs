//! The admin port: metrics, health checks, status and the console, over HTTP.
//!
//! `serve` reads requests and finds the page; `access` decides who may see it. Each page has a file
//! (`health`, `sign_in`, `status`, `metrics`, `load`, `commands`, `break_lock`, `events`). The `console` is a
//! static page that uses the others.
//!
//! Invariant: a page only reads what the server counts anyway, so that no command is slower because
//! somebody looks.

mod access;
mod break_lock;
mod commands;
mod console;
mod events;
mod health;
mod load;
mod local_client;
mod metrics;
mod page;
mod peer;
mod serve;
mod sign_in;
mod status;

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use holdfast_tls::tokio_rustls::TlsAcceptor;
use holdfast_tls::{HandshakeQueue, begins_handshake, shake_in_turn};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;
use tokio::time::timeout;

pub(crate) use self::health::unready;
pub use self::peer::Peer;
pub use self::serve::serve;
use crate::net::bind::bind_each;
use crate::net::workers::Workers;
use crate::node::{Node, Shutdown};
use crate::process::descriptors::{ADMIN_CONNECTIONS_MAX, admin_connections};
use crate::task;

/// Length of the kernel's queue of pending connections, where all health checks wait while the node pauses.
const BACKLOG: u32 = ADMIN_CONNECTIONS_MAX;
/// Time for the first byte of a connection, and then for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed accept, usually because descriptors have run out.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

static HANDSHAKES: LazyLock<HandshakeQueue> = LazyLock::new(HandshakeQueue::default);

/// Listens on the admin port, if the settings name one.
///
/// # Errors
/// If the port cannot be listened on. The text names it.
pub fn start(node: &Arc<Node>, workers: &Arc<Workers>) -> io::Result<()> {
    let port = node.settings.admin_port();
    if port == 0 {
        return Ok(());
    }
    let listeners = bind_each(&node.settings.admin_bind(), port, BACKLOG, "--admin-port")
        .map_err(|error| io::Error::new(error.kind(), format!("the admin port {error}")))?;
    for listener in listeners {
        tracing::info!("The admin port listens on {}", listener.local_addr()?);
        task::spawn(accept(Arc::clone(node), Arc::clone(workers), listener));
    }
    Ok(())
}

/// The open connections, the oldest first.
#[derive(Default)]
struct Visitors(VecDeque<(Arc<Peer>, AbortHandle)>);

impl Visitors {
    /// Makes room for one more: the oldest stranger is disconnected, so that silent ones cannot keep
    /// health checks out. If all are known, it is the oldest of them, whose console connects again.
    fn make_room(&mut self, limit: u64) {
        self.0.retain(|(_, task)| !task.is_finished());
        if (self.0.len() as u64) < limit {
            return;
        }
        let stranger = self.0.iter().position(|(peer, _)| !peer.is_known.load(Relaxed));
        if let Some((_, task)) = self.0.remove(stranger.unwrap_or(0)) {
            task.abort();
        }
    }
}

/// Accepts connections until the node shuts down.
async fn accept(node: Arc<Node>, workers: Arc<Workers>, listener: TcpListener) {
    let mut visitors = Visitors::default();
    let mut shutdown = node.shutdown_signal();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = shutdown.wait_for(|state| *state == Shutdown::Requested) => return,
        };
        match accepted {
            Ok((stream, addr)) => {
                visitors.make_room(admin_connections(&node.settings));
                let local = stream.local_addr().map(|addr| addr.to_string()).unwrap_or_default();
                let peer = Arc::new(Peer::new(addr, local));
                let server = (Arc::clone(&node), Arc::clone(&workers));
                let task = task::spawn(shake(server, stream, Arc::clone(&peer)));
                visitors.0.push_back((peer, task.abort_handle()));
            }
            Err(error) => {
                tracing::warn!("accepting a connection to the admin port failed: {error}");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// Serves a connection. If the server has a certificate, the client may begin with a TLS handshake.
async fn shake(server: (Arc<Node>, Arc<Workers>), stream: TcpStream, peer: Arc<Peer>) {
    let Some(loaded) = server.0.tls.current() else { return serve(server, stream, peer).await };
    match timeout(HANDSHAKE_TIMEOUT, begins_handshake(&stream)).await {
        Ok(Ok(true)) => {}
        Ok(Ok(false)) => return serve(server, stream, peer).await,
        Ok(Err(_)) | Err(_) => return,
    }
    let acceptor = TlsAcceptor::from(Arc::clone(&loaded.open));
    match shake_in_turn(&HANDSHAKES, Box::pin(acceptor.accept(stream)), HANDSHAKE_TIMEOUT).await {
        Ok(stream) => {
            peer.has_tls.store(true, Relaxed);
            serve(server, stream, peer).await;
        }
        Err(error) => {
            tracing::debug!("TLS handshake with {} at the admin port failed: {error}", peer.addr);
        }
    }
}
