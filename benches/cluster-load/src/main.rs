//! Puts load on a cluster of Holdfast or etcd: `cluster-load TARGET OP CLIENTS SECONDS HOST:PORT…`.
//!
//! TARGET is `resp` or `etcd`. With the OP `put`, `get` or `lock`, each client repeats one
//! operation: it writes 100 bytes to one of 100,000 keys, reads a key linearizably, or acquires and
//! releases its own lock. They connect to the leader, which is the fastest way for both systems.
//! [`watch`] describes the fourth OP.
//!
//! Prints `ready` after the warm-up, and at the end the number of operations and their latency p50
//! and p99 in microseconds. The first error ends the program.

mod etcd;
mod resp;
mod watch;

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// The operation that every client repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Op {
    Put,
    Get,
    Lock,
}

/// Length of the written values in bytes.
const VALUE_LEN: usize = 100;
/// Number of keys.
const KEYS: u64 = 100_000;
/// Time that is not counted, while caches warm up.
const WARM_UP: Duration = Duration::from_millis(500);

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// A client of either system.
trait Client: Sized + Send + 'static {
    /// Connects that many clients to the leader among `addrs`.
    async fn connect(addrs: &[String], count: usize) -> Result<Vec<Self>, Failure>;

    fn put(&mut self, key: &str, value: &[u8]) -> impl Future<Output = Result<(), Failure>> + Send;

    fn get(&mut self, key: &str) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Acquires and releases a lock that nobody else wants.
    fn lock(&mut self, name: &str) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// A random number (splitmix64).
fn spread(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut z = *state;
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Returns the latencies of the operations that began within `length` after the warm-up.
async fn repeat<C: Client>(
    clients: Vec<C>,
    op: Op,
    length: Duration,
) -> Result<Vec<Duration>, Failure> {
    let began = Instant::now() + WARM_UP;
    let mut tasks = Vec::new();
    for (number, mut client) in clients.into_iter().enumerate() {
        tasks.push(tokio::spawn(async move {
            let (mut state, lock) = (number as u64, format!("lock:{number}"));
            let mut latencies = Vec::new();
            loop {
                let start = Instant::now();
                if start >= began + length {
                    return Ok::<_, Failure>(latencies);
                }
                let key = format!("key:{}", spread(&mut state) % KEYS);
                match op {
                    Op::Put => client.put(&key, &[b'x'; VALUE_LEN]).await?,
                    Op::Get => client.get(&key).await?,
                    Op::Lock => client.lock(&lock).await?,
                }
                if start >= began {
                    latencies.push(start.elapsed());
                }
            }
        }));
    }
    sleep_until(began).await;
    println!("ready");
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await??);
    }
    Ok(latencies)
}

async fn measure<C: Client, W: watch::Watcher>(
    op: &str,
    count: usize,
    length: Duration,
    addrs: &[String],
) -> Result<Vec<Duration>, Failure> {
    let op = match op {
        "put" => Op::Put,
        "get" => Op::Get,
        "lock" => Op::Lock,
        "watch" => return watch::deliver::<C, W>(addrs, count, length).await,
        other => return Err(format!("put, get, lock or watch, not {other:?}").into()),
    };
    repeat(C::connect(addrs, count).await?, op, length).await
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [target, op, count, seconds, addrs @ ..] = args.as_slice() else {
        return Err("usage: cluster-load resp|etcd OP CLIENTS SECONDS HOST:PORT…".into());
    };
    let (count, length) = (count.parse()?, Duration::try_from_secs_f64(seconds.parse()?)?);
    let mut latencies = match target.as_str() {
        "resp" => measure::<resp::Resp, resp::Reader>(op, count, length, addrs).await?,
        "etcd" => measure::<etcd::Etcd, etcd::Watch>(op, count, length, addrs).await?,
        other => return Err(format!("resp or etcd, not {other:?}").into()),
    };
    if latencies.is_empty() {
        return Err("no operation began within that time".into());
    }
    latencies.sort_unstable();
    let at = |percent: usize| latencies[latencies.len() * percent / 100].as_micros();
    println!("{} {} {}", latencies.len(), at(50), at(99));
    Ok(())
}
