//! A client with default options that works under a lock while many of its tasks take free ones.

use std::time::Duration;

use redlock_client::RedLock;
use tokio::task::JoinSet;

const HELD_TTL: Duration = Duration::from_secs(3);
const FREE_TTL: Duration = Duration::from_secs(10);

/// The options of this client.
#[derive(clap::Args, Debug)]
pub(crate) struct Burst {
    #[arg(long)]
    nodes: Vec<String>,
    #[arg(long)]
    cluster: bool,
    #[arg(long)]
    tasks: usize,
}

impl Burst {
    /// # Errors
    /// If a task has failed, or the held lock was lost.
    pub(crate) async fn run(&self) -> Result<(), String> {
        let builder = RedLock::builder().nodes(&self.nodes);
        let builder = if self.cluster { builder.cluster() } else { builder };
        let client = builder.build().map_err(|error| error.to_string())?;
        let held =
            client.lock("burst", HELD_TTL).hold().await.map_err(|error| error.to_string())?;
        // The burst begins just before the first renewal.
        tokio::time::sleep(HELD_TTL * 3 / 10).await;
        let mut tasks = JoinSet::new();
        for n in 0..self.tasks {
            let lock = client.lock(format!("burst:{n}"), FREE_TTL);
            tasks.spawn(async move { lock.acquire().await?.release().await });
        }
        let errors: Vec<_> = tasks.join_all().await.into_iter().filter_map(Result::err).collect();
        if !held.is_held() {
            return Err(format!("the held lock was lost, and {} tasks failed", errors.len()));
        }
        held.release().await.map_err(|error| format!("the held lock: {error}"))?;
        errors
            .first()
            .map_or(Ok(()), |first| Err(format!("{} tasks failed: {first}", errors.len())))
    }
}
