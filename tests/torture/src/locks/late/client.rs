//! A client with default options that connects, waits until its link is cut, and sends one request.

use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use redlock_client::{Error, RedLock};
use tokio::time::sleep;

/// No lock expires while the requests are judged.
pub(super) const TTL: Duration = Duration::from_secs(120);
pub(super) const READY: &str = "connected";
pub(super) const DONE: &str = "gave up";
/// Long enough to write a request, and too short to give its connection up.
const EXIT_DELAY: Duration = Duration::from_millis(200);

/// What the client does on the cut link.
#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Request {
    Acquire,
    AcquireAndExit,
    ReleaseAndExit,
    Break,
}

impl Request {
    pub(super) fn name(self) -> String {
        self.to_possible_value().expect("no value is hidden").get_name().to_owned()
    }

    pub(super) fn key(self) -> String {
        format!("late:{}", self.name())
    }
}

/// The options of this client.
#[derive(clap::Args, Debug)]
pub(crate) struct Late {
    #[arg(value_enum)]
    request: Request,
    #[arg(long)]
    nodes: Vec<String>,
    #[arg(long)]
    cluster: bool,
    /// This file appears when the link is cut
    #[arg(long)]
    gate: PathBuf,
}

impl Late {
    /// Runs until the process exits or is killed.
    ///
    /// # Errors
    /// If it fails before the link is cut.
    pub(crate) async fn run(&self) -> Result<(), Error> {
        let builder = RedLock::builder().nodes(&self.nodes);
        let client = if self.cluster { builder.cluster() } else { builder }.build()?;
        let key = self.request.key();
        let lock = client.lock(key.as_str(), TTL);
        let guard = match self.request {
            Request::ReleaseAndExit => Some(lock.acquire_for(TTL).await?),
            _ => None,
        };
        // These answers follow all earlier ones.
        while !client.ready().await?.iter().all(|node| node.is_ready()) {}
        println!("{READY}");
        while !self.gate.exists() {
            sleep(Duration::from_millis(5)).await;
        }
        match (self.request, guard) {
            (_, Some(guard)) => exit_after(guard.release()).await,
            (Request::AcquireAndExit, _) => {
                tokio::spawn(async move { lock.try_acquire().await });
                exit_after(sleep(EXIT_DELAY)).await;
            }
            (Request::Break, _) => println!("{DONE}: {:?}", client.break_lock(key).await),
            _ => println!("{DONE}: {:?}", lock.try_acquire().await),
        }
        pending().await
    }
}

/// Exits without ending the runtime, as Python and Node.js do.
async fn exit_after(work: impl Future) {
    work.await;
    println!("{DONE}");
    std::process::exit(0);
}
