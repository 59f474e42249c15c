//! One client, in its own process so that it can be stopped or killed at any instruction.
//!
//! It takes a lock, reads the register that the lock guards, waits, writes the value plus one, and
//! releases the lock. It does not check its deadline before it writes: a paused client does not know
//! that it was paused, so the register's check of the token must be enough.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use holdfast_tests::random::Random;
use redlock_client::{Error, Guarantee, Guard, RedLock, Retry};
use rustix::time::{ClockId, clock_gettime};

/// The usual time between reading and writing is at most this long.
const THINK_MS_MAX: u64 = 60;

/// What a client must do.
#[derive(clap::Args, Debug)]
pub(super) struct Orders {
    #[arg(long)]
    nodes: Vec<String>,
    #[arg(long)]
    cluster: bool,
    #[arg(long)]
    store: PathBuf,
    #[arg(long)]
    ttl_ms: u64,
    /// Take the lock once, and wait this long between reading and writing
    #[arg(long)]
    once_ms: Option<u64>,
    /// Wait this long between two attempts
    #[arg(long)]
    pause_ms: Option<u64>,
    #[arg(long)]
    seed: u64,
    resources: Vec<String>,
}

struct Worker<'a> {
    orders: &'a Orders,
    random: Random,
    store: BufReader<UnixStream>,
}

/// Nanoseconds since the machine started: the clock of the library's leases, which all processes share.
fn now_ns() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// `None` if it has passed, because a client that was paused cannot tell when.
fn deadline_ns(guard: &Guard) -> Option<u64> {
    // The clock is read first, so that the deadline is early rather than late.
    let now_ns = now_ns();
    let left_ns = guard.remaining().as_nanos() as u64;
    (left_ns > 0).then_some(now_ns + left_ns)
}

/// Works until it is killed, or the store is gone.
pub(super) async fn run(orders: &Orders) {
    let builder = RedLock::builder()
        .nodes(&orders.nodes)
        .retry(Retry::jittered(3, Duration::from_millis(60)));
    let builder = match orders.cluster {
        true => builder.cluster().node_timeout(Duration::from_secs(1)),
        false => builder.node_timeout(Duration::from_millis(250)),
    };
    let client = builder.build().expect("valid options");
    let store = BufReader::new(UnixStream::connect(&orders.store).expect("reaching the store"));
    let mut worker = Worker { orders, random: Random::new(orders.seed), store };
    loop {
        let resource = &orders.resources[worker.random.index(orders.resources.len())];
        match worker.attempt(&client, resource).await {
            Ok(()) if orders.once_ms.is_some() => return,
            Ok(()) => {}
            Err(error) => _ = worker.call(resource, word(&error)),
        }
        if let Some(ms) = orders.pause_ms {
            tokio::time::sleep(Duration::from_millis(ms)).await;
        }
    }
}

impl Worker<'_> {
    /// Sends a request to the store. Returns the register's value; `None` if the token is stale.
    fn call(&mut self, resource: &str, request: &str) -> Option<u64> {
        // One write for the line, so that a kill does not tear it.
        let sent = self.store.get_mut().write_all(format!("{resource} {request}\n").as_bytes());
        let mut reply = String::new();
        sent.and_then(|()| self.store.read_line(&mut reply)).expect("reaching the store");
        reply.trim().parse().ok()
    }

    async fn attempt(&mut self, client: &RedLock, resource: &str) -> Result<(), Error> {
        let ttl = Duration::from_millis(self.orders.ttl_ms);
        let guarantee =
            if self.orders.cluster { Guarantee::Linearizable } else { Guarantee::FencedQuorum };
        let called = now_ns();
        let before = tokio::time::Instant::now() + Duration::from_secs(3);
        let mut guard =
            client.lock(resource, ttl).require(guarantee).acquire_before(before).await?;
        let returned = now_ns();
        let until = deadline_ns(&guard).ok_or(Error::Lost)?;
        let token = guard.token().unwrap_or_default();
        self.call(resource, &format!("hold {token} {called} {returned} {until}"));
        if let Some(value) = self.call(resource, &format!("read {token}")) {
            tokio::time::sleep(Duration::from_millis(self.think_ms())).await;
            if self.random.below(4) == 0
                && guard.extend(ttl).await.is_ok()
                && let Some(until) = deadline_ns(&guard)
            {
                self.call(resource, &format!("extend {until}"));
                tokio::time::sleep(Duration::from_millis(self.random.between(0, 20))).await;
            }
            self.call(resource, &format!("write {token} {}", value + 1));
        }
        self.call(resource, &format!("release {}", now_ns()));
        let _ = guard.release().await;
        Ok(())
    }

    fn think_ms(&mut self) -> u64 {
        match self.orders.once_ms {
            Some(ms) => ms,
            // Some hold the lock for most of its TTL, so that faults hit them meanwhile.
            None if self.random.below(12) == 0 => self.orders.ttl_ms * 3 / 4,
            None => self.random.between(0, THINK_MS_MAX),
        }
    }
}

/// The verb under which the store counts a failed attempt.
fn word(error: &Error) -> &'static str {
    match error {
        Error::Contended { .. } => "contended",
        Error::Unreachable { .. } => "unreachable",
        Error::TooSlow { .. } => "too-slow",
        Error::Quarantined { .. } => "quarantined",
        Error::Lost => "lost",
        _ => "other",
    }
}
