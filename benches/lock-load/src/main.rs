//! Clients that take one lock again and again: `lock-load LIBRARY KEY CLIENTS RUN HOLD PAUSE ADDRESS…`.
//!
//! The times are in ms. Each client has its own connections and its library's default settings, and
//! calls again if the library gives up. For each grant a line has the client's number and the µs of
//! the grant and of the call to release. `redsync/main.go` does the same.

use std::time::Duration;

use redlock_client::RedLock;
use rslock::LockManager;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const TTL: Duration = Duration::from_secs(10);

enum Client {
    Ours(RedLock),
    Rslock(LockManager),
}

impl Client {
    /// Does `work` under the lock, unless the library gives up.
    async fn locked(&self, key: &str, work: impl Future<Output = ()>) {
        match self {
            Self::Ours(client) => {
                let Ok(guard) = client.lock(key, TTL).acquire().await else { return };
                work.await;
                // A failed release shows as a late next grant.
                let _ = guard.release().await;
            }
            Self::Rslock(client) => {
                let Ok(lock) = client.lock(key, TTL).await else { return };
                work.await;
                client.unlock(&lock).await;
            }
        }
    }
}

/// Even a sleep of zero would wait for the timer's next tick.
async fn spend(time: Duration) {
    if !time.is_zero() {
        sleep(time).await;
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [library, key, clients, run, hold, pause, addresses @ ..] = args.as_slice() else {
        panic!("usage: lock-load redlock-client|rslock KEY CLIENTS RUN HOLD PAUSE ADDRESS…");
    };
    let [run, hold, pause] =
        [run, hold, pause].map(|ms| Duration::from_millis(ms.parse().expect("a time in ms")));
    let began = Instant::now();
    let mut running = JoinSet::new();
    for number in 0..clients.parse::<usize>().expect("a number of clients") {
        let urls = addresses.iter().map(|address| format!("redis://{address}"));
        let client = match library.as_str() {
            "rslock" => Client::Rslock(LockManager::new(urls.collect())),
            _ => Client::Ours(RedLock::builder().nodes(urls).build().expect("valid addresses")),
        };
        let key = key.clone();
        running.spawn(async move {
            let mut lines = String::new();
            let repeat = async {
                loop {
                    let work = async {
                        let granted_us = began.elapsed().as_micros();
                        spend(hold).await;
                        lines +=
                            &format!("{number} {granted_us} {}\n", began.elapsed().as_micros());
                    };
                    client.locked(&key, work).await;
                    spend(pause).await;
                }
            };
            let _ = timeout(run, repeat).await;
            lines
        });
    }
    print!("{}", running.join_all().await.concat());
}
