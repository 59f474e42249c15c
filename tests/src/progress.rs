//! Clients that find out whether a cluster serves while a fault lasts.

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::client::{Client, REPLY_DEADLINE, Received, encode};
use crate::groups::Group;

/// How often another connection tries, while the earlier ones still wait.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);
/// The interval grows to this part of the time waited, so that attempts do not pile up.
const ATTEMPT_BACKOFF: u32 = 10;
/// The pause between two commands of a client of [`traffic_during`].
const COMMAND_INTERVAL: Duration = Duration::from_millis(5);

/// Returns a key that begins with `prefix` and belongs to `group`. Its hash tag decides that, so
/// anything may be appended.
///
/// # Panics
/// If the group has no slots.
#[must_use]
pub fn key_in(group: &Group, prefix: &str) -> String {
    key_with_slot(prefix, |slot| group.owns(slot)).expect("a key of the group")
}

/// Like [`key_in`], for the first key whose slot is wanted.
pub fn key_with_slot(prefix: &str, is_wanted: impl Fn(i64) -> bool) -> Option<String> {
    let is_in = |key: &String| is_wanted(redis_protocol::redis_keyslot(key.as_bytes()).into());
    (0..1_000_000).map(|tag| format!("{prefix}{{{tag}}}")).find(is_in)
}

/// Returns one key of each group.
#[must_use]
pub fn keys_in(groups: &[Group]) -> Vec<String> {
    groups.iter().map(|group| key_in(group, "progress")).collect()
}

/// A write and a read that have been sent.
struct Attempt {
    client: Client,
    replies_left: usize,
}

impl Attempt {
    /// Sends them.
    fn begin(node: SocketAddr, key: &str) -> Result<Self, String> {
        let mut client = Client::connect(node).map_err(|error| error.to_string())?;
        let commands = [encode(&["INCR", key]), encode(&["GET", key])];
        client.send_raw(&commands.concat()).map_err(|error| error.to_string())?;
        Ok(Self { client, replies_left: commands.len() })
    }

    /// Returns whether both were served, once that is known.
    fn outcome(&mut self) -> Option<Result<(), String>> {
        while self.replies_left > 0 {
            match self.client.receive(Duration::ZERO) {
                Received::Reply(reply) if reply.is_any_error() => return Some(Err(reply.text())),
                Received::Reply(_) => self.replies_left -= 1,
                Received::Closed => return Some(Err("the connection was closed".to_owned())),
                Received::Nothing => return None,
            }
        }
        Some(Ok(()))
    }
}

/// Waits until `node` has served a write and a read of each key. Returns how long that took.
///
/// # Errors
/// The last answer for a key that was not served within `limit`.
pub fn time_to_serve(
    node: SocketAddr,
    keys: &[String],
    limit: Duration,
) -> Result<Duration, String> {
    let targets: Vec<_> = keys.iter().map(|key| (key.clone(), vec![node])).collect();
    let mut times = time_to_serve_through(&targets, limit).into_iter();
    times.try_fold(Duration::ZERO, |longest, time| Ok(longest.max(time?)))
}

/// Like [`time_to_serve`], for each key through any of its own nodes.
pub fn time_to_serve_through(
    targets: &[(String, Vec<SocketAddr>)],
    limit: Duration,
) -> Vec<Result<Duration, String>> {
    std::thread::scope(|scope| {
        let threads =
            targets.iter().map(|(key, nodes)| scope.spawn(move || serve(key, nodes, limit)));
        let threads: Vec<_> = threads.collect();
        threads.into_iter().map(|thread| thread.join().expect("a client")).collect()
    })
}

fn serve(key: &str, nodes: &[SocketAddr], limit: Duration) -> Result<Duration, String> {
    let began = Instant::now();
    let (mut attempts, mut last) = (Vec::new(), "no reply".to_owned());
    for node in nodes.iter().cycle().take_while(|_| began.elapsed() < limit) {
        attempts.extend(Attempt::begin(*node, key).map_err(|why| last = why));
        let next = Instant::now() + ATTEMPT_INTERVAL.max(began.elapsed() / ATTEMPT_BACKOFF);
        while Instant::now() < next {
            let mut is_served = false;
            attempts.retain_mut(|attempt| {
                let Some(outcome) = attempt.outcome() else { return true };
                is_served |= outcome.map_err(|why| last = why).is_ok();
                false
            });
            if is_served {
                return Ok(began.elapsed());
            }
            std::thread::sleep(COMMAND_INTERVAL);
        }
    }
    Err(format!("{key} was not served within {limit:?}: {last}"))
}

/// What the clients of [`traffic_during`] have met.
#[derive(Debug, Default)]
pub struct Traffic {
    /// Number of commands that were served.
    pub served: usize,
    /// What the others got.
    pub errors: Vec<String>,
    /// The longest time that a command took.
    pub longest_wait: Duration,
}

/// Sets a flag when it is dropped, so that threads end even if the test has failed.
pub struct Stop<'a>(pub &'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Runs `action` while each node has a client that writes the keys and one that reads them. Like
/// most applications, they wait for each reply and repeat nothing.
///
/// # Panics
/// When a node does not accept a connection.
pub fn traffic_during(nodes: &[SocketAddr], keys: &[String], action: impl FnOnce()) -> Traffic {
    let ends = AtomicBool::new(false);
    let work = |mut client: Client, command: &str| {
        let mut traffic = Traffic::default();
        for key in keys.iter().cycle().take_while(|_| !ends.load(Relaxed)) {
            let sent = Instant::now();
            let received = client.send(&[command, key]).map(|()| client.receive(REPLY_DEADLINE));
            traffic.longest_wait = traffic.longest_wait.max(sent.elapsed());
            match received {
                Ok(Received::Reply(reply)) if !reply.is_any_error() => traffic.served += 1,
                Ok(Received::Reply(reply)) => traffic.errors.push(reply.text()),
                other => {
                    traffic.errors.push(format!("{command}: {other:?}"));
                    break;
                }
            }
            std::thread::sleep(COMMAND_INTERVAL);
        }
        traffic
    };
    std::thread::scope(|scope| {
        let stop = Stop(&ends);
        let mut threads = Vec::new();
        for node in nodes {
            for command in ["INCR", "GET"] {
                let client = Client::connect(*node).expect("connecting to the node");
                threads.push(scope.spawn(move || work(client, command)));
            }
        }
        action();
        drop(stop);
        let mut all = Traffic::default();
        for thread in threads {
            let one = thread.join().expect("a client");
            all.served += one.served;
            all.errors.extend(one.errors);
            all.longest_wait = all.longest_wait.max(one.longest_wait);
        }
        all
    })
}
