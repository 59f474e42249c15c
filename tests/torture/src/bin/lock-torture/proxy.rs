//! A link from a group of clients to a server. It can be held, delayed or cut.
//!
//! Held bytes arrive late, as in a network that loses packets for a while, or never, if the nemesis
//! cuts the connection meanwhile.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// The state of a link.
#[derive(Debug)]
pub(crate) struct Link {
    /// Requests do not arrive.
    pub(crate) hold_requests: AtomicBool,
    /// Replies do not arrive.
    pub(crate) hold_replies: AtomicBool,
    /// Additional delay of all bytes, ms.
    pub(crate) delay_ms: AtomicU64,
    /// Incremented to cut all connections.
    cuts: watch::Sender<u64>,
    /// The address for clients.
    pub(crate) addr: SocketAddr,
}

/// The direction of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Requests,
    Replies,
}

impl Link {
    /// Opens a link to `server` on its own port.
    pub(crate) async fn open(server: SocketAddr) -> std::io::Result<Arc<Self>> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let link = Arc::new(Self {
            hold_requests: AtomicBool::new(false),
            hold_replies: AtomicBool::new(false),
            delay_ms: AtomicU64::new(0),
            cuts: watch::channel(0).0,
            addr: listener.local_addr()?,
        });
        let accepting = Arc::clone(&link);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&accepting).carry(client, server));
            }
        });
        Ok(link)
    }

    /// Closes all connections.
    pub(crate) fn cut(&self) {
        self.cuts.send_modify(|cuts| *cuts += 1);
    }

    /// Holds all bytes in both directions.
    pub(crate) fn hold(&self) {
        self.hold_requests.store(true, SeqCst);
        self.hold_replies.store(true, SeqCst);
    }

    /// Removes all faults. Held bytes arrive now.
    pub(crate) fn heal(&self) {
        self.hold_requests.store(false, SeqCst);
        self.hold_replies.store(false, SeqCst);
        self.delay_ms.store(0, SeqCst);
    }

    async fn carry(self: Arc<Self>, client: TcpStream, server: SocketAddr) {
        let mut cuts = self.cuts.subscribe();
        cuts.mark_unchanged();
        let both = async {
            self.admit(Way::Requests).await;
            let Ok(server) = TcpStream::connect(server).await else { return };
            let _ = (client.set_nodelay(true), server.set_nodelay(true));
            let (client_read, client_write) = client.into_split();
            let (server_read, server_write) = server.into_split();
            tokio::join!(
                self.copy(client_read, server_write, Way::Requests),
                self.copy(server_read, client_write, Way::Replies),
            );
        };
        tokio::select! {
            () = both => {}
            _ = cuts.changed() => {}
        }
    }

    async fn copy(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf, way: Way) {
        let mut buffer = vec![0; 16 << 10];
        while let Ok(len @ 1..) = from.read(&mut buffer).await {
            self.admit(way).await;
            if to.write_all(&buffer[..len]).await.is_err() {
                break;
            }
        }
        let _ = to.shutdown().await;
    }

    /// Waits until bytes may go in this direction.
    async fn admit(&self, way: Way) {
        const LOOK: Duration = Duration::from_millis(2);
        let delay_ms = self.delay_ms.load(SeqCst);
        if delay_ms > 0 {
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        }
        let held = match way {
            Way::Requests => &self.hold_requests,
            Way::Replies => &self.hold_replies,
        };
        while held.load(SeqCst) {
            tokio::time::sleep(LOOK).await;
        }
    }
}
