//! The time from a write to its delivery to each of many watchers of a prefix.
//!
//! Both systems get the same load. Each watcher has a connection of its own, and they are spread
//! evenly over the nodes. One client writes at the leader on a fixed schedule. A delivery counts
//! from the time when its write was due, so a system that falls behind cannot slow the load down.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::{Client, Failure, VALUE_LEN, WARM_UP};

pub(crate) const PREFIX: &str = "watched:";
/// With 1,000 watchers this makes 10,000 deliveries a second, which two cores can carry for etcd.
const INTERVAL: Duration = Duration::from_millis(100);

/// A client that follows the keys with [`PREFIX`].
pub(crate) trait Watcher: Sized + Send + 'static {
    /// Returns once no later write can be missed.
    async fn open(addr: &str) -> Result<Self, Failure>;

    /// Waits for writes, and returns their values.
    fn next(&mut self) -> impl Future<Output = Result<Vec<Vec<u8>>, Failure>> + Send;
}

fn value(number: u32) -> Vec<u8> {
    format!("{number:0VALUE_LEN$}").into_bytes()
}

/// Returns the latency of each delivery. Fails unless each watcher gets each write once, in order.
pub(crate) async fn deliver<C: Client, W: Watcher>(
    addrs: &[String],
    count: usize,
    length: Duration,
) -> Result<Vec<Duration>, Failure> {
    let mut writer = C::connect(addrs, 1).await?.pop().ok_or("no writer")?;
    let mut watchers = Vec::new();
    for addr in addrs.iter().cycle().take(count) {
        watchers.push(W::open(addr).await?);
    }
    let writes_in = |time: Duration| time.div_duration_f64(INTERVAL).ceil() as u32;
    let uncounted = writes_in(WARM_UP);
    let writes = uncounted + writes_in(length);
    let began = Instant::now() + INTERVAL;
    let due = move |number: u32| began + INTERVAL * number;

    let mut tasks = Vec::new();
    for mut watcher in watchers {
        tasks.push(tokio::spawn(async move {
            let (mut number, mut latencies) = (0, Vec::new());
            while number < writes {
                for delivered in watcher.next().await? {
                    if delivered != value(number) {
                        return Err(format!("a watcher got another write than {number}").into());
                    }
                    if number >= uncounted {
                        latencies.push(due(number).elapsed());
                    }
                    number += 1;
                }
            }
            // Closing the connection now would delay the last delivery to the others.
            Ok::<_, Failure>((latencies, watcher))
        }));
    }
    for number in 0..writes {
        sleep_until(due(number)).await;
        if number == uncounted {
            println!("ready");
        }
        writer.put(&format!("{PREFIX}{number}"), &value(number)).await?;
    }
    let mut finished = Vec::new();
    for task in tasks {
        finished.push(task.await??);
    }
    let latencies = finished.iter().flat_map(|(latencies, _)| latencies).copied().collect();
    // They close when the program ends, so that the servers' time for that is not counted.
    std::mem::forget(finished);
    Ok(latencies)
}
