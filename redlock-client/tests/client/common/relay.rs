//! An address in front of a server. It can be far away, and can move to another server.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

/// Runs until the test's runtime ends.
pub struct Relay {
    port: u16,
    target: Arc<AtomicU16>,
    connections: Arc<AtomicUsize>,
}

impl Relay {
    /// Leads to the port `target`, with `delay` each way.
    pub async fn start(target: u16, delay: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = Arc::new(AtomicU16::new(target));
        let relay = Self {
            port: listener.local_addr().unwrap().port(),
            target: Arc::clone(&target),
            connections: Arc::default(),
        };
        let connections = Arc::clone(&relay.connections);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(connect(client, target.load(SeqCst), delay));
                connections.fetch_add(1, SeqCst);
            }
        });
        relay
    }

    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    #[cfg(unix)]
    pub fn connections(&self) -> usize {
        self.connections.load(SeqCst)
    }

    /// Like a change in DNS, this leaves open connections where they are.
    pub fn move_to(&self, target: u16) {
        self.target.store(target, SeqCst);
    }
}

async fn connect(client: TcpStream, port: u16, delay: Duration) -> std::io::Result<()> {
    // TCP's own handshake takes a round trip.
    sleep(2 * delay).await;
    let server = TcpStream::connect(("127.0.0.1", port)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((requests, to_client), (replies, to_server)) = (client.into_split(), server.into_split());
    tokio::join!(forward(requests, to_server, delay), forward(replies, to_client, delay));
    Ok(())
}

async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay: Duration) {
    let (sender, mut in_transit) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut buffer = vec![0; 65_536];
        while let Ok(len @ 1..) = from.read(&mut buffer).await {
            let _ = sender.send((Instant::now() + delay, buffer[..len].to_vec()));
        }
    });
    while let Some((due, bytes)) = in_transit.recv().await {
        sleep_until(due).await;
        if to.write_all(&bytes).await.is_err() {
            return;
        }
    }
}
