//! The fault that breaks plain RedLock: a majority forgets a lock while it is held.

use std::time::Duration;

use redlock_client::{Guard, RedLock};

use crate::options::Options;
use crate::servers::Servers;
use crate::{Failure, worker};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Takes the workers' lock, restarts a majority of the servers empty, and checks that the counter
/// stands still while the lock lasts. Returns the number of these servers.
pub(crate) async fn restart_majority(
    options: &Options,
    servers: &mut Servers<'_>,
) -> Result<usize, Failure> {
    let urls = servers.urls();
    let guard = worker::lock(&options.mode, &urls, options.ttl)?.acquire_for(TIMEOUT).await?;
    let survivor = find_server_with(&guard, &urls).await?;
    let before = worker::read(&options.counter())?;
    let majority = urls.len() / 2 + 1;
    for node in (0..urls.len()).filter(|node| *node != survivor).take(majority) {
        servers.kill(node).await?;
        servers.restart(node).await?;
    }
    guard.ending(options.ttl / 4).await;
    if worker::read(&options.counter())? != before && guard.is_held() {
        return Err("a worker got the lock while it was held".into());
    }
    Ok(majority)
}

/// One server must remember the lock. No client can know of a lock that all have forgotten.
async fn find_server_with(guard: &Guard, urls: &[String]) -> Result<usize, Failure> {
    for (node, url) in urls.iter().enumerate().rev() {
        let server = RedLock::builder().node(url).node_timeout(TIMEOUT).build()?;
        if server.holder(worker::KEY).await?.is_some_and(|one| one.owner == guard.owner().as_str())
        {
            return Ok(node);
        }
    }
    Err("no server has the lock that a majority has granted".into())
}
