//! Clients that write to a cluster while something happens to it. What was acknowledged must still
//! be there afterwards.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::client::{Client, Received};

/// Clients that write at the same time.
const WRITERS: usize = 4;
/// A client gives up on an answer after this time and asks another node.
const PATIENCE: Duration = Duration::from_secs(10);
/// Delay before the next node is asked.
const RETRY: Duration = Duration::from_millis(5);
/// Number of keys that one command looks for.
const LOOK_FOR: usize = 500;

#[derive(Default)]
struct Shared {
    ends: AtomicBool,
    /// The nodes that clients may connect to.
    nodes: Mutex<Vec<SocketAddr>>,
    /// The longest pause between two acknowledgements of one client, since the last look.
    longest: Mutex<Duration>,
}

/// The clients. They write until [`Load::end`].
pub struct Load {
    shared: Arc<Shared>,
    password: Option<&'static str>,
    writers: Vec<JoinHandle<Vec<usize>>>,
}

impl Load {
    /// Begins to write to the members among these nodes. `password` is that of the user `default`.
    #[must_use]
    pub fn begin(nodes: Vec<SocketAddr>, password: Option<&'static str>) -> Self {
        let shared = Arc::new(Shared { nodes: Mutex::new(nodes), ..Shared::default() });
        let writers = (0..WRITERS).map(|writer| {
            let shared = Arc::clone(&shared);
            std::thread::spawn(move || shared.write(writer, password))
        });
        Self { writers: writers.collect(), shared, password }
    }

    /// Tells the clients which nodes there are now.
    pub fn meet(&self, nodes: Vec<SocketAddr>) {
        *self.shared.nodes.lock() = nodes;
    }

    /// The longest time that a client had to wait for its next acknowledged write since the last
    /// call.
    #[must_use]
    pub fn longest_pause(&self) -> Duration {
        std::mem::take(&mut *self.shared.longest.lock())
    }

    /// Ends all clients and looks for what they have written. Returns the number of writes.
    ///
    /// # Panics
    /// When an acknowledged write is missing, or a client has written nothing.
    pub fn end(self, node: SocketAddr) -> usize {
        self.shared.ends.store(true, Ordering::Relaxed);
        let mut client = connect(node, self.password).expect("connecting to the cluster");
        let mut written = 0;
        for (writer, done) in self.writers.into_iter().enumerate() {
            let acknowledged = done.join().expect("a client");
            assert!(!acknowledged.is_empty(), "client {writer} has written nothing");
            written += acknowledged.len();
            for numbers in acknowledged.chunks(LOOK_FOR) {
                let mut exists = vec!["EXISTS".to_owned()];
                exists.extend(numbers.iter().map(|number| format!("{writer}:{number}")));
                assert_eq!(client.cmd(&exists).int(), numbers.len() as i64, "writes were lost");
            }
        }
        written
    }
}

fn connect(node: SocketAddr, password: Option<&str>) -> Option<Client> {
    let mut client = Client::connect(node).ok()?;
    if let Some(password) = password {
        client.send(&["AUTH", password]).ok()?;
        let Received::Reply(_) = client.receive(PATIENCE) else { return None };
    }
    Some(client)
}

impl Shared {
    /// Writes keys until the end, each one after the last was acknowledged. Returns their numbers.
    fn write(&self, writer: usize, password: Option<&str>) -> Vec<usize> {
        let mut acknowledged = Vec::new();
        let (mut client, mut last) = (None, Instant::now());
        for number in 0.. {
            if self.ends.load(Ordering::Relaxed) {
                break;
            }
            if client.is_none() {
                let nodes = self.nodes.lock().clone();
                client = connect(nodes[(writer + number) % nodes.len()], password);
            }
            let Some(connection) = &mut client else {
                std::thread::sleep(RETRY);
                continue;
            };
            let sent = connection.send(&["SET", &format!("{writer}:{number}"), "x"]);
            match sent.map(|()| connection.receive(PATIENCE)) {
                Ok(Received::Reply(reply)) if reply.is_ok() => {
                    acknowledged.push(number);
                    let mut longest = self.longest.lock();
                    *longest = longest.max(last.elapsed());
                    last = Instant::now();
                }
                // Without an answer the outcome is unknown, so nothing is expected of this key.
                _ => {
                    client = None;
                    std::thread::sleep(RETRY);
                }
            }
        }
        acknowledged
    }
}
