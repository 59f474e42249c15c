//! An address in front of a real server. It records the requests, and can hold the replies back.

use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::fake::{read_command, sets_up};

/// A command, and the number of its connection. The first connection has the number 0.
pub type Request = (usize, Vec<String>);

pub struct Recorder {
    port: u16,
    requests: Arc<Mutex<Vec<Request>>>,
    is_answering: watch::Sender<bool>,
    listening: JoinHandle<()>,
}

impl Recorder {
    pub async fn start(target: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let requests = Arc::<Mutex<Vec<Request>>>::default();
        let (is_answering, gate) = watch::channel(true);
        let recorded = Arc::clone(&requests);
        let listening = tokio::spawn(async move {
            for number in 0..usize::MAX {
                let (client, _) = listener.accept().await.unwrap();
                let Ok(server) = TcpStream::connect(("127.0.0.1", target)).await else { continue };
                client.set_nodelay(true).unwrap();
                server.set_nodelay(true).unwrap();
                let (from_client, to_client) = client.into_split();
                let (from_server, to_server) = server.into_split();
                tokio::spawn(pass_requests(from_client, to_server, number, Arc::clone(&recorded)));
                tokio::spawn(pass_replies(from_server, to_client, gate.clone()));
            }
        });
        Self { port, requests, is_answering, listening }
    }

    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// The requests so far, except those that set up or check a connection.
    pub fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }

    pub fn forget_requests(&self) {
        self.requests.lock().unwrap().clear();
    }

    pub fn hold_replies(&self) {
        self.is_answering.send_replace(false);
    }

    pub fn pass_replies(&self) {
        self.is_answering.send_replace(true);
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.listening.abort();
    }
}

async fn pass_requests(
    from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    connection: usize,
    recorded: Arc<Mutex<Vec<Request>>>,
) {
    let mut from = BufReader::new(from);
    while let Some(args) = read_command(&mut from).await {
        if to.write_all(&holdfast_tests::client::encode(&args)).await.is_err() {
            return;
        }
        if !sets_up(&args[0]) {
            recorded.lock().unwrap().push((connection, args));
        }
    }
}

async fn pass_replies(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut gate: watch::Receiver<bool>,
) {
    let mut buffer = vec![0; 65_536];
    while let Ok(len @ 1..) = from.read(&mut buffer).await {
        make_old(&mut buffer[..len]);
        let is_open = gate.wait_for(|is_open| *is_open).await.is_ok();
        if !is_open || to.write_all(&buffer[..len]).await.is_err() {
            return;
        }
    }
}

/// Gives a server a long uptime in its reply to INFO, without changing the reply's length.
fn make_old(replies: &mut [u8]) {
    const FIELD: &[u8] = b"uptime_in_seconds:";
    const OLD: &[u8] = b"uptime_in_seconds:99999999\r\n";
    // This overwrites the beginning of the next field, `uptime_in_days`.
    if let Some(at) = replies.windows(OLD.len()).position(|text| text.starts_with(FIELD)) {
        replies[at..at + OLD.len()].copy_from_slice(OLD);
    }
}
