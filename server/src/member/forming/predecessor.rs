//! Asks `backup-url` whether a cluster has run here before. Empty directories do not tell: a volume may be unmounted.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use holdfast_backup::{Error, Time};
use holdfast_config::Settings;
use holdfast_engine::time::Date;
use holdfast_raft::runtime::notices;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::node::tokens;
use crate::settings::backup;

/// How long a caller waits for the store, and for how long an answer is used.
const LOOKUP_PERIOD: Duration = Duration::from_secs(5);

/// The cluster or server whose backup is at `backup-url`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Predecessor {
    last_token: u64,
    begins: Time,
}

impl Predecessor {
    fn read(settings: &Settings) -> Result<Option<Self>, Error> {
        let archive = backup::archive(settings, &String::from_utf8_lossy(&settings.backup_url()))?;
        // Any branch tells the tokens of all. The first one may have been pruned.
        for archive in
            archive.forks()?.into_iter().map(|branch| branch.archive).chain([archive.clone()])
        {
            if let Some(range) = archive.ranges()?.pop() {
                let restore = archive.restore(Some(range.from))?;
                return Ok(Some(Self { last_token: restore.last_token, begins: restore.begins }));
            }
        }
        // A damaged backup has no range either.
        match archive.restore(None) {
            Err(Error::Refused(_)) => Ok(None),
            restore => {
                restore.map(|of| Some(Self { last_token: of.last_token, begins: of.begins }))
            }
        }
    }

    /// A token above all of its own, and above those of earlier restores and foundings, as in a restore.
    pub(super) fn token_floor(self, now: Date) -> u64 {
        tokens::after_loss(self.last_token, Date(self.begins.0), now)
    }
}

/// The error says why the store does not tell.
type Found = Result<Option<Predecessor>, String>;
type Request = Shared<BoxFuture<'static, (Found, Instant)>>;

/// Reads the store with one thread at a time, however often it is asked.
#[derive(Default)]
pub(super) struct Lookup(Mutex<Option<Request>>);

impl Lookup {
    pub(super) async fn find(&self, settings: &Arc<Settings>) -> Found {
        if settings.backup_url().is_empty() {
            return Ok(None);
        }
        let request = {
            let mut last = self.0.lock();
            last.take_if(|last| last.peek().is_some_and(|(_, at)| at.elapsed() > LOOKUP_PERIOD));
            last.get_or_insert_with(|| request(Arc::clone(settings))).clone()
        };
        tokio::time::timeout(LOOKUP_PERIOD, request).await.map_err(|_| "it does not answer")?.0
    }

    /// Fails, with what to wait for, unless empty nodes are known to replace nothing.
    pub(super) async fn check_absent(&self, settings: &Arc<Settings>) -> Result<(), String> {
        match self.find(settings).await {
            Ok(None) => Ok(()),
            Ok(Some(_)) => Err(
                "an operator: all nodes are empty, but backup-url has the backup of an earlier cluster. Mount \
                 their volumes and restart them; or --restore the backup on one node; or found an empty \
                 cluster above the old tokens with RAFT.CLUSTER INIT FORCE"
                    .into(),
            ),
            Err(why) => Err(format!(
                "the store of backup-url, which tells whether a cluster has run here before: {why}. If none \
                 has, RAFT.CLUSTER INIT FORCE founds one now"
            )),
        }
    }
}

fn request(settings: Arc<Settings>) -> Request {
    let (send, found) = oneshot::channel();
    // Not on the runtime, whose end would wait for a silent store.
    let started = std::thread::Builder::new().spawn(move || {
        let read = Predecessor::read(&settings);
        let _ = send.send(read.map_err(|error| error.to_string()));
    });
    if let Err(error) = started {
        notices::warn(format!("no thread can be started to read backup-url: {error}"));
    }
    let failed = |_| Err("reading it has failed; see the log".to_owned());
    async move { (found.await.unwrap_or_else(failed), Instant::now()) }.boxed().shared()
}
