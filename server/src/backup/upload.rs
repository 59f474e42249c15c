//! Runs the writer of the backup on a thread of its own.

use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use holdfast_backup::{
    Changes, Error, Flush, Relation, Schedule, Segment, Snapshot, Source, Time, Turn, back_up,
};
use holdfast_cluster::Cluster;
use holdfast_cluster::archive::{Collected, Halt, Snapshots, is_own};
use holdfast_engine::time::DateOffset;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::audit::Audit;
use super::format::{About, Origin};
use super::journal::{self, Journaled};
use super::state::{State, follow_leader, state};
use crate::node::Node;
use crate::observe::panics;
use crate::settings::backup::archive;
use crate::settings::profile;
use crate::task;

/// A journal's records are fetched early once they have this many bytes.
const PRESSING_LEN: usize = 6 << 20;
/// How long the end of a server waits for its last records.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);
/// After dates were set, nothing is pruned for this long. A clock that is briefly far ahead would make everything old.
const PRUNING_PAUSE: Duration = Duration::from_secs(3600);
const START_RETRY: Duration = Duration::from_secs(10);

/// Begins to back up, if there is a `backup-url`.
pub fn start(node: &Arc<Node>) {
    let Some(State { url, .. }) = state(node) else { return };
    task::spawn(follow_leader(Arc::clone(node)));
    let (node, runtime) = (Arc::clone(node), Handle::current());
    std::thread::spawn(move || {
        loop {
            let why = match catch_unwind(AssertUnwindSafe(|| write(&node, &url, &runtime))) {
                Ok(Err(error)) => error.to_string(),
                Err(_) => panics::last().unwrap_or_default(),
            };
            node.backup.status.note_stopped(Error::Refused(format!(
                "the writer has stopped, and will begin again: {why}"
            )));
            std::thread::sleep(START_RETRY);
        }
    });
}

fn write(node: &Arc<Node>, url: &str, runtime: &Handle) -> Result<std::convert::Infallible, Error> {
    let feed = match node.groups.get() {
        Some(cluster) => Feed::Cluster(cluster, runtime),
        None => Feed::Journal(Journaled::new(node), journal::owner(node)?),
    };
    let archive = archive(&node.settings, url)?;
    let server = Server { node, feed, dates: Mutex::new((node.date_offset(), None)) };
    let mut audit = Audit::default();
    loop {
        back_up(&archive, &server, &node.backup.status);
        audit.step(node, &archive);
    }
}

/// Gives the last records a moment to reach the store. In a cluster the next leader uploads them.
pub async fn finish(node: &Node) {
    let (now, began) = (node.date(), Instant::now());
    node.backup.is_ending.store(true, Relaxed);
    let writes = || {
        !node.settings.backup_url().is_empty()
            && !node.backup.status.is_stalled()
            && node
                .mode()
                .raft()
                .map_or(node.settings.appendonly(), |raft| raft.leads() && raft.has_quorum())
    };
    while writes()
        && node.backup.restorable_ms.load(Relaxed) <= now.0
        && began.elapsed() < FINISH_TIMEOUT
    {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

enum Feed<'a> {
    Cluster(&'a Arc<Cluster>, &'a Handle),
    /// With the id of the server.
    Journal(Journaled, u64),
}

struct Server<'a> {
    node: &'a Node,
    feed: Feed<'a>,
    /// The last offset of dates that was seen, and when it has changed.
    dates: Mutex<(DateOffset, Option<Instant>)>,
}

impl Server<'_> {
    fn has_settled_dates(&self) -> bool {
        let (offset, set_at) = &mut *self.dates.lock();
        if std::mem::replace(offset, self.node.date_offset()).is_far_from(*offset) {
            *set_at = Some(Instant::now());
        }
        set_at.is_none_or(|at| at.elapsed() > PRUNING_PAUSE)
    }
}

/// The snapshot of one group.
struct GroupFile {
    all: Arc<Snapshots>,
    nth: usize,
    runtime: Handle,
    /// `None` at the end.
    piece: Option<Bytes>,
}

impl Read for GroupFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.piece.as_ref().is_some_and(Bytes::is_empty) {
            self.piece = Some(self.runtime.block_on(self.all.next_piece(self.nth))?)
                .filter(|piece| !piece.is_empty());
        }
        self.piece.as_mut().map_or(Ok(0), |piece| piece.reader().read(buffer))
    }
}

impl Source for Server<'_> {
    fn turn(&self) -> Option<Turn> {
        match self.feed {
            Feed::Cluster(cluster, _) => {
                let (running, known) =
                    (cluster.home().running()?, cluster.home().known().leadership());
                // A founding may still be undone, and its id would keep the URL.
                let is_formed =
                    cluster.home().operations.is_formed() && !self.node.import.is_active();
                // Another member may keep the past for longer.
                (known.here && is_formed && self.node.agreement.has_compared())
                    .then_some(Turn { owner: running.cluster, number: known.term })
            }
            Feed::Journal(_, owner) => {
                self.node.persist.journal.is_on().then_some(Turn { owner, number: 0 })
            }
        }
    }

    fn name(&self) -> String {
        let (settings, host) = (&self.node.settings, holdfast_os::host_name());
        let port = if settings.port() == 0 { settings.tls_port() } else { settings.port() };
        format!("{host}:{port} in {}", settings.dir().display())
    }

    fn flushes(&self) -> Vec<Flush> {
        self.node.backup.flushes()
    }

    fn relation(&self, segment: &Segment) -> Result<Relation, Error> {
        let fingerprint = segment.fingerprint().unwrap_or_default();
        Ok(match &self.feed {
            Feed::Cluster(cluster, runtime) => {
                match runtime.block_on(is_own(
                    &cluster.collector,
                    &segment.position,
                    fingerprint,
                ))? {
                    Some(true) => Relation::Own,
                    Some(false) => Relation::Foreign,
                    None => Relation::Unknown,
                }
            }
            Feed::Journal(journal, _) => journal.relation(segment),
        })
    }

    fn schedule(&self) -> Schedule {
        let settings = &self.node.settings;
        let [lag, interval, retention] =
            [settings.backup_lag_s(), settings.backup_interval_s(), settings.backup_retention_s()]
                .map(Duration::from_secs);
        // No retention keeps everything.
        let retention = if self.has_settled_dates() { retention } else { Duration::ZERO };
        Schedule { lag, interval, retention }
    }

    fn now(&self) -> Time {
        Time(self.node.date().0)
    }

    fn profile(&self) -> Vec<u8> {
        profile::of(self.node).into_bytes()
    }

    fn is_pressing(&self) -> bool {
        self.node.backup.is_ending.load(Relaxed)
            || self.node.persist.journal.tap.held_len() > PRESSING_LEN
    }

    fn snapshot(&self) -> Result<Snapshot, Error> {
        let (origin, time, position, fingerprint, files) = match &self.feed {
            Feed::Cluster(cluster, runtime) => {
                let all = Arc::new(
                    runtime.block_on(Snapshots::begin(&cluster.backups, &cluster.collector))?,
                );
                let file = |nth| {
                    Box::new(GroupFile {
                        all: Arc::clone(&all),
                        nth,
                        runtime: Handle::clone(runtime),
                        piece: Some(Bytes::new()),
                    }) as _
                };
                (
                    Origin::Cluster,
                    all.time,
                    all.position.clone(),
                    all.fingerprint.clone(),
                    (0..all.count()).map(file).collect(),
                )
            }
            Feed::Journal(journal, _) => journal.snapshot().map(|(time, position, file)| {
                (Origin::Journal, time, position, Vec::new(), vec![file])
            })?,
        };
        let about = About {
            origin,
            databases: self.node.replica.engine.keyspace().databases(),
            hash_seed: self.node.hash_seed,
        };
        Ok(Snapshot { time: Time(time.0), position, fingerprint, about: about.encode(), files })
    }

    fn changes(&self, after: &Segment) -> Result<Changes, Error> {
        let (position, fingerprint) = (&after.position, after.fingerprint().unwrap_or_default());
        match &self.feed {
            Feed::Cluster(cluster, runtime) => {
                match runtime.block_on(cluster.collector.collect(position, fingerprint)) {
                    Ok(Collected { records, position, fingerprint, time, token }) => Ok(Changes {
                        records,
                        position,
                        fingerprint,
                        time: time.map(|time| Time(time.0)),
                        token,
                    }),
                    Err(Halt::Unavailable(error)) => Err(error.into()),
                    Err(Halt::Gap(why)) => Err(Error::Gap(why)),
                }
            }
            Feed::Journal(journal, _) => journal.changes(position),
        }
    }

    fn note_backed_up(&self, time: Option<Time>) {
        let time_ms = time.map_or(-1, |time| time.0);
        self.node.backup.restorable_ms.store(time_ms, Relaxed);
        if let Some(raft) = self.node.mode().raft() {
            raft.operations.backed_up_ms.store(time_ms, Relaxed);
        }
    }
}
