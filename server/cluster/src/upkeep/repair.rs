//! Repairs data that differs between members. The majority's data wins, and without a majority the leader's.
//!
//! A member whose data differs from the leader's stops serving from it, and asks the others what they have found.
//! If a majority has the same difference, it serves again and outvotes the leader, which hands over to it.
//!
//! Any other such member, and the outvoted leader, fetches a snapshot of the leader and loads that with its own log.
//! Meanwhile it votes, stores the log and forwards its clients. Members take turns.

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
use holdfast_raft::runtime::threads::run_long;
use holdfast_raft::types::NodeId;
use holdfast_store::files::{self, InSteps};
use holdfast_store::rdb;
use tokio::time::{Instant, sleep};

use crate::election::hand_over::Succession;
use crate::entry::outcome::Refusal;
use crate::protocol::requests::{
    GetReplicaHealth, GetSnapshotPart, Outvote, ReplicaHealth, SnapshotPart,
};
use crate::replica::Replica;
use crate::replica::running::Running;
use crate::request::client::{IfLost, LeaderClient};

/// In the directory of the replica. A later one replaces it.
const KEPT_FILE: &str = "diverged.rdb";
const RETRY: Duration = Duration::from_millis(200);

/// Acts for one replica whenever its data differs from that of other members.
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
        let file = Arc::new(run_long(|| File::create(&path))?);
        let (mut offset, mut first) = (0, None);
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
    async fn repair_in_turn(&self, running: &Running, keep_as: Option<PathBuf>) -> io::Result<()> {
        let comparisons = &self.replica.applied().comparisons;
        // Set before the others are asked, so that of two members at least one sees the other.
        comparisons.is_repairing.store(true, SeqCst);
        let others = self.replica.call_others(&GetReplicaHealth()).await;
        let mut repaired = Ok(());
        if others.iter().all(|other| !other.is_repairing) {
            repaired = self.try_repair(running, keep_as).await;
        }
        comparisons.is_repairing.store(false, SeqCst);
        repaired
    }

    /// Asks the others whether they have the difference with this fingerprint.
    async fn poll(&self, running: &Running, fingerprint: u64) -> Support {
        let compared = self.replica.applied().comparisons.differs_before.load(SeqCst);
        let mut healths = self.replica.call_others(&GetReplicaHealth()).await;
        healths.push(self.succession.health(running));
        count_support(&running.voter_ids(), &healths, compared.saturating_sub(1), fingerprint)
    }

    /// Keeps this replica's data, and tells the leader whose digest was wrong until its term is over.
    async fn outvote(&self, running: &Running, fingerprint: u64) {
        let kept = running.raft.with_state_machine(move |machine| {
            Box::pin(std::future::ready(machine.keep_data(fingerprint)))
        });
        let Ok(Some(term)) = kept.await else { return };
        tracing::error!(
            "a majority of the members has the data of this node, so it counts, and the leader of term {term} must \
             replace its own"
        );
        let request = Outvote { term, by: running.id };
        while self.replica.term() == term
            && self.client.call(&request, IfLost::Retry).await.is_err()
        {
            sleep(10 * RETRY).await;
        }
    }

    /// Hands over to a member of the majority, and gives this replica's data up.
    async fn give_way(&self, running: &Running, to: NodeId) {
        tracing::error!(
            "the data of this node differs from that of a majority: it hands leadership to node {to}, and takes \
             that node's snapshot. This is a bug or a fault of the hardware; please report it"
        );
        // If this fails, the repair tries any other successor.
        let _ = self.succession.hand_over(Some(to)).await;
        let distrusted = running.raft.with_state_machine(|machine| {
            machine.distrust_data();
            Box::pin(async {})
        });
        // It fails only if Raft has stopped.
        let _ = distrusted.await;
    }

    /// One attempt to get the leader's data, which a leader must leave to another member first.
    async fn replace_data(&self, running: &Running, keep_as: Option<PathBuf>) {
        if self.replica.leads()
            && self.succession.hand_over(None).await.is_err()
            && self.replica.leads()
        {
            tracing::error!(
                "no other member can lead, so the data of this node counts from now on"
            );
            self.replica.applied().comparisons.differs_before.store(0, SeqCst);
            self.replica.applied().disturbances.end_replacement();
        } else if let Err(error) = self.repair_in_turn(running, keep_as).await {
            tracing::warn!(
                "the leader's snapshot could not be taken over, so this is tried again: {error}"
            );
            sleep(10 * RETRY).await;
        }
    }

    /// Runs until the process ends.
    pub(crate) async fn run(self) {
        let Some(running) = self.replica.running() else { return };
        let comparisons = &self.replica.applied().comparisons;
        loop {
            comparisons.found.notified().await;
            let mut keep_as = None;
            if let by @ 1.. = comparisons.outvoted_by.swap(0, SeqCst) {
                self.give_way(running, by).await;
                // Clients have got replies from this data.
                keep_as = Some(self.replica.dir().join(KEPT_FILE));
            }
            let deadline = Instant::now() + self.replica.peers().wait_timeout();
            while comparisons.differs() {
                let fingerprint = comparisons.fingerprint.load(SeqCst);
                match self.poll(running, fingerprint).await {
                    Support::Majority => self.outvote(running, fingerprint).await,
                    // A leader takes no writes while its data differs, so it must not wait.
                    Support::Undecided if Instant::now() < deadline && !self.replica.leads() => {}
                    Support::Undecided | Support::Minority => {
                        self.replace_data(running, keep_as.clone()).await;
                    }
                }
                // Two members that have asked at the same moment must not do so again.
                sleep(RETRY + RETRY * (tasks::random() % 16) as u32 / 16).await;
            }
        }
    }
}

/// Answers an [`Outvote`].
pub(crate) fn accept_outvote(replica: &Replica, term: u64, by: NodeId) -> Result<(), Refusal> {
    if !replica.leads() || replica.term() != term {
        return Err(Refusal::NotLeader);
    }
    replica.applied().comparisons.note_outvoted(term, by);
    Ok(())
}

/// How many of the voters have the same difference from the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Support {
    Majority,
    Minority,
    /// It depends on voters that have not answered, or have not come to the digest yet.
    Undecided,
}

/// Counts the voters that have found `fingerprint` at the entry `compared`.
fn count_support(
    voters: &[NodeId],
    healths: &[ReplicaHealth],
    compared: u64,
    fingerprint: u64,
) -> Support {
    // An outvoted leader has no difference that others could share.
    if fingerprint == 0 {
        return Support::Minority;
    }
    let (agreeing, others): (Vec<&ReplicaHealth>, Vec<_>) = healths
        .iter()
        .filter(|health| voters.contains(&health.id))
        .partition(|health| health.fingerprint == fingerprint);
    let opposed = others.iter().filter(|health| health.applied >= compared).count();
    if agreeing.len() > voters.len() / 2 {
        Support::Majority
    } else if voters.len() - opposed > voters.len() / 2 {
        Support::Undecided
    } else {
        Support::Minority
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
        "this node has saved its data in {} before it takes that of the majority. Load that file into another \
         server to compare, and delete it",
        path.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_the_voters_outvotes_the_leader() {
        const COMPARED: u64 = 10;
        let health = |id, applied, fingerprint| ReplicaHealth {
            id,
            held_at: 0,
            applied,
            sync_us: 0,
            fingerprint,
            is_repairing: false,
        };
        let (leader, own) = (health(1, COMPARED, 0), health(2, COMPARED, 7));
        let cases = [
            (3, Some(health(3, COMPARED, 7)), Support::Majority),
            (3, Some(health(3, COMPARED, 0)), Support::Minority),
            (3, Some(health(3, COMPARED, 8)), Support::Minority),
            (3, Some(health(3, COMPARED - 1, 0)), Support::Undecided),
            (3, None, Support::Undecided),
            (2, Some(health(3, COMPARED, 7)), Support::Minority),
            (5, Some(health(3, COMPARED, 7)), Support::Undecided),
        ];
        for (count, third, expected) in cases {
            let voters = Vec::from_iter(1..=count);
            let healths = Vec::from_iter([leader, own].into_iter().chain(third));
            assert_eq!(
                count_support(&voters, &healths, COMPARED, 7),
                expected,
                "{count} {third:?}"
            );
        }
        let equal = [1, 2, 3].map(|id| health(id, COMPARED, 0));
        assert_eq!(count_support(&[1, 2, 3], &equal, COMPARED, 0), Support::Minority);
    }
}
