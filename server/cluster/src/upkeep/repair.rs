//! A member whose data differs from the leader's stops serving from it, fetches a snapshot of the leader,
//! and loads that with its own log. Meanwhile it votes, stores the log and forwards its clients.
//!
//! Members take turns. If a majority has the same difference, the leader may be the one that is wrong, so
//! each of them first saves its data.

use std::fs::File;
use std::io::{self, BufWriter};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use holdfast_engine::dump::Sink;
use holdfast_engine::dump::record::Detail;
use holdfast_engine::engine::Engine;
use holdfast_engine::host::Alone;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::NodeId;
use holdfast_store::files::{self, InSteps};
use holdfast_store::rdb;
use tokio::time::{Instant, sleep};

use crate::election::hand_over::Succession;
use crate::protocol::requests::{GetReplicaHealth, GetSnapshotPart, SnapshotPart};
use crate::replica::Replica;
use crate::replica::running::Running;
use crate::request::client::{IfLost, LeaderClient};

/// In the directory of the replica. A later one replaces it.
const KEPT_FILE: &str = "diverged.rdb";
const RETRY: Duration = Duration::from_millis(200);

/// Replaces the data of one replica whenever it differs from the leader's.
pub(crate) struct Repair {
    replica: Arc<Replica>,
    client: Arc<LeaderClient>,
    succession: Arc<Succession>,
}

impl Repair {
    pub(crate) fn new(
        replica: &Arc<Replica>,
        client: &Arc<LeaderClient>,
        succession: &Arc<Succession>,
    ) -> Self {
        Self {
            replica: Arc::clone(replica),
            client: Arc::clone(client),
            succession: Arc::clone(succession),
        }
    }

    /// Fetches a snapshot of the leader that has everything before `next_min`. Returns its file and the
    /// index after its last entry; `None` if the leader has none yet, or has replaced it meanwhile.
    async fn fetch(&self, running: &Running, next_min: u64) -> io::Result<Option<(PathBuf, u64)>> {
        let path = running.snapshots.part("repair");
        let (file, mut offset, mut first) = (Arc::new(File::create(&path)?), 0, None);
        loop {
            let Ok(Some(SnapshotPart { next, len, bytes })) =
                self.client.call(&GetSnapshotPart(next_min, offset), IfLost::Retry).await
            else {
                return Ok(None);
            };
            if *first.get_or_insert((next, len)) != (next, len) || bytes.is_empty() {
                return Ok(None);
            }
            let (file, at) = (Arc::clone(&file), offset);
            offset += bytes.len() as u64;
            tasks::blocking(move || file.write_all_at(&bytes, at)).await?;
            if offset >= len {
                return Ok(Some((path, next)));
            }
        }
    }

    /// One attempt to replace this replica's data.
    async fn try_repair(&self, running: &Running, keep_as: Option<PathBuf>) -> io::Result<()> {
        let access = &self.replica.applied().access;
        let next_min = (running.snapshot_index() + 1).max(access.split_next.load(SeqCst));
        let next_min = next_min.max(self.replica.applied().comparisons.differs_before.load(SeqCst));
        let Some((path, next)) = self.fetch(running, next_min).await? else { return Ok(()) };
        self.replica.applied().reaches(next).await;
        if let Some(kept) = keep_as {
            let host = Arc::clone(self.replica.env());
            tasks::blocking(move || keep_aside(host.engine(), &kept)).await?;
        }
        let done =
            running.raft.with_state_machine(move |machine| Box::pin(machine.repair(path, next)));
        done.await.map_err(io::Error::other)?
    }

    /// One attempt at a repair, unless another member makes one.
    async fn repair_in_turn(&self, running: &Running) -> io::Result<()> {
        let comparisons = &self.replica.applied().comparisons;
        // Set before the others are asked, so that of two members at least one sees the other.
        comparisons.is_repairing.store(true, SeqCst);
        let (since, mut others) =
            (Instant::now(), self.replica.call_others(&GetReplicaHealth()).await);
        let compared = comparisons.differs_before.load(SeqCst).saturating_sub(1);
        while others.iter().any(|other| other.applied < compared)
            && since.elapsed() < self.replica.peers().wait_timeout()
        {
            sleep(RETRY).await;
            others = self.replica.call_others(&GetReplicaHealth()).await;
        }
        let mut repaired = Ok(());
        if others.iter().all(|other| !other.is_repairing) {
            let (own, voters) = (comparisons.fingerprint.load(SeqCst), running.voter_ids());
            let agrees = |id: &&NodeId| {
                **id == running.id
                    || others.iter().any(|other| other.id == **id && other.fingerprint == own)
            };
            let is_majority = voters.iter().filter(agrees).count() > voters.len() / 2;
            repaired = self
                .try_repair(running, is_majority.then(|| self.replica.dir().join(KEPT_FILE)))
                .await;
        }
        comparisons.is_repairing.store(false, SeqCst);
        repaired
    }

    /// Runs until the process ends.
    pub(crate) async fn run(self) {
        let (Some(running), comparisons) =
            (self.replica.running(), &self.replica.applied().comparisons)
        else {
            return;
        };
        loop {
            comparisons.found.notified().await;
            while comparisons.differs() {
                if self.replica.leads()
                    && self.succession.hand_over(None).await.is_err()
                    && self.replica.leads()
                {
                    tracing::error!(
                        "no other member can lead, so the data of this node counts from now on"
                    );
                    comparisons.differs_before.store(0, SeqCst);
                    self.replica.applied().disturbances.end_replacement();
                } else if let Err(error) = self.repair_in_turn(running).await {
                    tracing::warn!(
                        "the leader's snapshot could not be taken over, so this is tried again: {error}"
                    );
                    sleep(10 * RETRY).await;
                }
                // Two members that have asked at the same moment must not do so again.
                sleep(RETRY + RETRY * (tasks::random() % 16) as u32 / 16).await;
            }
        }
    }
}

/// Saves the data as an RDB file.
fn keep_aside(engine: &Engine, path: &Path) -> io::Result<()> {
    let keyspace = engine.keyspace();
    let begun = keyspace.begin_snapshot(Detail::Plain, Sink::plain(), &Alone, || {});
    let mut snapshot = begun.map_err(|_| io::Error::other("another snapshot is being taken"))?;
    files::replace(path, |file| {
        rdb::write(keyspace, &mut snapshot, &[], true, BufWriter::new(InSteps::new(&*file)), |_| {
            Ok(())
        })
    })?;
    tracing::error!(
        "a majority of the members has the same data, which differs from the leader's: this node has saved its \
         data in {} before it takes the leader's. Load that file into another server to compare, and delete it",
        path.display()
    );
    Ok(())
}
