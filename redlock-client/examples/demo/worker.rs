//! One worker of the demo, in its own process.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use redlock_client::{Error, Lock, RedLock, Retry};
use tokio::io::AsyncReadExt;

use crate::Failure;

pub(crate) const KEY: &str = "demo:counter";
/// Mean delay between attempts: a few times as long as the work under the lock.
const RETRY_DELAY: Duration = Duration::from_millis(8);
/// Longest wait for the lock before checking whether to stop.
const PATIENCE: Duration = Duration::from_secs(5);

/// Time between reading the counter and writing it back. Without a lock, others write meanwhile.
const THINKING: Duration = Duration::from_millis(1);

/// Runs until standard input ends. Arguments: native, classic or without-lock, counter file, log file,
/// TTL in ms, node URLs.
pub(crate) async fn main(args: &[String]) -> Result<(), Failure> {
    let [mode, counter, log, ttl_ms, urls @ ..] = args else {
        return Err("worker: mode counter log ttl-ms url…".into());
    };
    let counter = Path::new(counter);
    let ttl = Duration::from_millis(ttl_ms.parse()?);
    let lock = lock(mode, urls, ttl)?;
    let mut log = OpenOptions::new().create(true).append(true).open(log)?;
    let stopped = tokio::spawn(async { tokio::io::stdin().read_to_end(&mut Vec::new()).await });

    while !stopped.is_finished() {
        let start = Instant::now();
        if mode == "without-lock" {
            increment(counter, &mut log, Duration::ZERO, || true).await?;
            continue;
        }
        let guard = match lock.acquire_before(start + PATIENCE).await {
            Ok(guard) => guard,
            Err(error) if error.is_transient() => continue,
            Err(error) => return Err(error.into()),
        };
        let waited = start.elapsed();
        // The lease cannot show a pause between this check and the write. A store that checks the
        // token would refuse the late write.
        increment(counter, &mut log, waited, || guard.remaining() > ttl / 4).await?;
        match guard.release().await {
            // Servers that have restarted meanwhile no longer know the lock.
            Ok(()) | Err(Error::Unreachable { .. } | Error::Lost) => {}
            Err(error) => return Err(format!("after an increment: {error}").into()),
        }
    }
    Ok(())
}

/// The counter's lock, with a client of its own.
pub(crate) fn lock(mode: &str, urls: &[String], ttl: Duration) -> Result<Lock, Error> {
    let builder = RedLock::builder().nodes(urls).node_timeout(ttl / 10);
    let builder = if mode == "classic" { builder.classic() } else { builder };
    Ok(builder.retry(Retry::forever(RETRY_DELAY)).build()?.lock(KEY, ttl))
}

/// Reads the counter, waits 1 ms, and if `may` still allows it, writes it back incremented and logs
/// that.
async fn increment(
    counter: &Path,
    log: &mut File,
    waited: Duration,
    may: impl Fn() -> bool,
) -> Result<(), Failure> {
    let value = read(counter)? + 1;
    tokio::time::sleep(THINKING).await;
    if may() {
        write(counter, value)?;
        // One write call per line, so that readers never see half a line.
        log.write_all(format!("{value} {}\n", waited.as_micros()).as_bytes())?;
    }
    Ok(())
}

pub(crate) fn read(counter: &Path) -> Result<u64, Failure> {
    Ok(fs::read_to_string(counter)?.trim().parse()?)
}

/// Writes the counter in place and at a fixed width, so that even workers without a lock never read
/// half a number. The demo then shows only errors that the lock prevents.
pub(crate) fn write(counter: &Path, value: u64) -> Result<(), Failure> {
    let mut file = OpenOptions::new().create(true).write(true).truncate(false).open(counter)?;
    Ok(file.write_all(format!("{value:20}").as_bytes())?)
}
