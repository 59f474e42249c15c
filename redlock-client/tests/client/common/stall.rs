//! A proxy whose link to the server fails for one connection. It goes on accepting that client's
//! bytes, and the test delivers them after the client has given up.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::BOUND;

/// Runs until the test's runtime ends.
pub struct StallingProxy {
    pub port: u16,
    stalled: mpsc::UnboundedReceiver<Stalled>,
}

/// A connection that its client has closed.
pub struct Stalled {
    server: TcpStream,
    /// What the server has not got, in the pieces in which it was read.
    pub pieces: Vec<Vec<u8>>,
    pub was_reset: bool,
}

impl StallingProxy {
    /// Leads to the port `target`. The first connection that sends `word` stalls from there on.
    pub async fn start(target: u16, word: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (sender, stalled) = mpsc::unbounded_channel();
        let is_armed = Arc::new(AtomicBool::new(true));
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let (sender, is_armed) = (sender.clone(), Arc::clone(&is_armed));
                let stalls = move |piece: &[u8]| {
                    String::from_utf8_lossy(piece).contains(word) && is_armed.swap(false, SeqCst)
                };
                tokio::spawn(async move {
                    if let Ok(stalled) = forward(client, target, stalls).await {
                        drop(sender.send(stalled));
                    }
                });
            }
        });
        Self { port, stalled }
    }

    /// Waits until the client has closed the stalled connection.
    pub async fn given_up(&mut self) -> Stalled {
        timeout(BOUND, self.stalled.recv()).await.unwrap().unwrap()
    }
}

impl Stalled {
    /// Returns once the server has run all the pieces.
    pub async fn deliver(mut self) {
        self.pieces.push(b"QUIT\r\n".to_vec());
        self.server.write_all(&self.pieces.concat()).await.unwrap();
        timeout(BOUND, self.server.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
    }
}

async fn forward(
    mut client: TcpStream,
    target: u16,
    stalls: impl Fn(&[u8]) -> bool,
) -> io::Result<Stalled> {
    let mut server = TcpStream::connect(("127.0.0.1", target)).await?;
    client.set_nodelay(true)?;
    let mut pieces = Vec::new();
    loop {
        let (mut request, mut reply) = (Vec::with_capacity(65_536), Vec::with_capacity(65_536));
        tokio::select! {
            read = client.read_buf(&mut request) => match read {
                Ok(1..) if !pieces.is_empty() || stalls(&request) => pieces.push(request),
                Ok(1..) => server.write_all(&request).await?,
                _ if pieces.is_empty() => return Err(ErrorKind::UnexpectedEof.into()),
                end => return Ok(Stalled { server, pieces, was_reset: end.is_err() }),
            },
            read = server.read_buf(&mut reply) => match read? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                _ => client.write_all(&reply).await?,
            },
        }
    }
}
