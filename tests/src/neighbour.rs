//! A busy neighbour: a client that writes, expires, deletes and locks thousands of its own keys a second.
//!
//! Whatever it does, the replies about other keys must stay the same.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::client::{Client, Received, encode};
use crate::wait::wait_until;
use crate::wire::Reply;

/// All its keys begin with this.
pub const PREFIX: &str = "neighbour:";

/// A round begins at most this often, so that the neighbour leaves processor time to the test.
const ROUND: Duration = Duration::from_millis(10);
/// How often a round repeats [`LINES`], each time on new keys.
const REPEATS: u64 = 8;
/// After this time without a reply it connects again.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// `#` stands for the prefix and a number. No key outlives a second. Its locks are those of stock clients, because a
/// native lock would draw from the one counter of fencing tokens.
const LINES: [&str; 6] = [
    "SET #:page text PX 20",
    "SET #:lock owner NX PX 1000",
    "RPUSH #:queue job",
    "LPOP #:queue",
    "SET #:session data PX 1000",
    "DEL #:lock #:session",
];

#[derive(Default)]
struct Shared {
    is_stopped: AtomicBool,
    commands: AtomicU64,
}

/// Works in database 0 until it is dropped.
pub struct Neighbour {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Neighbour {
    /// Returns once its first commands have run. It calls `connect` again whenever it has lost its connection.
    ///
    /// # Panics
    /// If the server runs none of its commands.
    pub fn start(mut connect: impl FnMut() -> Option<Client> + Send + 'static) -> Self {
        let shared = Arc::<Shared>::default();
        let own = Arc::clone(&shared);
        let thread = thread::spawn(move || {
            let mut client = None;
            for round in (0..).take_while(|_| !own.is_stopped.load(Relaxed)) {
                let began = Instant::now();
                client = client.or_else(&mut connect);
                match client.as_mut().and_then(|client| run_round(client, round)) {
                    Some(count) => _ = own.commands.fetch_add(count, Relaxed),
                    None => client = None,
                }
                thread::sleep(ROUND.saturating_sub(began.elapsed()));
            }
        });
        let neighbour = Self { shared, thread: Some(thread) };
        wait_until("the neighbour is at work", || neighbour.commands() > 0);
        neighbour
    }

    /// How many of its commands have succeeded.
    #[must_use]
    pub fn commands(&self) -> u64 {
        self.shared.commands.load(Relaxed)
    }
}

impl Drop for Neighbour {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Hides a neighbour from a client that listens to all keys. Returns `None` for an event or an invalidation of its keys.
#[must_use]
pub fn without_its_keys(mut reply: Reply) -> Option<Reply> {
    let names_its_key = |part: &Reply| part.text().contains(PREFIX);
    if let Reply::Array(parts) | Reply::Push(parts) = &mut reply
        && let [Reply::Bulk(kind), rest @ ..] = &mut parts[..]
        && matches!(&kind[..], b"message" | b"pmessage" | b"invalidate")
        && rest.iter().any(names_its_key)
    {
        let Some(Reply::Array(keys)) = rest.last_mut() else { return None };
        keys.retain(|key| !names_its_key(key));
        if keys.is_empty() {
            return None;
        }
    }
    Some(reply)
}

/// Sends one pipeline. Returns how many commands have succeeded, or `None` if the connection is lost.
fn run_round(client: &mut Client, round: u64) -> Option<u64> {
    let mut commands = Vec::new();
    for number in round * REPEATS..(round + 1) * REPEATS {
        for line in LINES {
            let line = line.replace('#', &format!("{PREFIX}{number}"));
            commands.push(encode(&line.split(' ').collect::<Vec<_>>()));
        }
    }
    client.send_raw(&commands.concat()).ok()?;
    let mut succeeded = 0;
    for _ in &commands {
        let Received::Reply(reply) = client.receive(REPLY_TIMEOUT) else { return None };
        succeeded += u64::from(!matches!(reply, Reply::Error(_)));
    }
    Some(succeeded)
}
