//! The fault that breaks plain RedLock: a majority forgets a lock while it is held.

use std::time::Duration;

use redlock_client::RedLock;
use tokio::time::sleep;

use crate::options::Options;
use crate::servers::Servers;
use crate::{Failure, worker};

const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Takes the workers' lock, restarts a majority of the servers empty, and checks that the counter
/// stands still while the lock lasts. Returns the number of these servers.
pub(crate) async fn restart_majority(
    options: &Options,
    servers: &mut Servers<'_>,
) -> Result<usize, Failure> {
    let urls = servers.urls();
    let mut guard = worker::lock(&options.mode, &urls, options.ttl)?.acquire_for(TIMEOUT).await?;
    // One of the servers that go on must have the lock. An extension gives it to those that lack it.
    let survivor = RedLock::builder().node(&urls[urls.len() - 1]).node_timeout(TIMEOUT).build()?;
    while survivor.holder(worker::KEY).await?.is_none_or(|one| one.owner != guard.owner().as_str())
    {
        sleep(POLL_INTERVAL).await;
        guard.extend(options.ttl).await?;
    }
    let before = worker::read(&options.counter())?;
    let majority = urls.len() / 2 + 1;
    for node in 0..majority {
        servers.kill(node).await?;
        servers.restart(node).await?;
    }
    guard.ending(options.ttl / 4).await;
    if worker::read(&options.counter())? != before && guard.is_held() {
        return Err("a worker got the lock while it was held".into());
    }
    Ok(majority)
}
