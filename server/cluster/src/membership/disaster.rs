//! A new cluster from one survivor, when the majority of the old one is lost for good.
//!
//! Works on the files of a node that does not run. It appends two entries to the log: a gap in the
//! tokens of locks, and a membership of this node alone. At its next start the node elects itself
//! and applies both. The cluster gets a new id, by which the nodes of the old one are refused.
//!
//! Everything in the survivor's log counts as committed. That may include writes which no client
//! has been told of; it lacks acknowledged writes that only lost members had.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use holdfast_engine::time::ClockMillis;
use holdfast_raft::log::LogStore;
use holdfast_raft::peers::identity::Identity;
use holdfast_raft::peers::versions::OURS;
use holdfast_raft::types::{Batch, Entry, LeaderId, LogId, Member, Membership, NodeId, Vote};
use openraft::EntryPayload;

use crate::entry::batch::{self, Header, Items};
use crate::error::StartError;
use crate::state::marks;
use crate::state::multi::directory::has_groups;

/// Distance between the last known token of a lock and the first one after data was lost. Lost
/// members, or the time since a backup, may have used tokens that nobody here knows of. At 100,000
/// grants per second this many last for a week, and 65,000 such gaps fit below the greatest token.
pub const TOKEN_GAP: u64 = 1 << 36;

/// A cluster made by [`force_new_cluster`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forced {
    /// The id of the lost cluster.
    pub lost: u64,
    /// The id of the new one.
    pub cluster: u64,
    /// The id of its only member.
    pub node: NodeId,
    /// The index of the last log entry that the survivor had.
    pub last_index: u64,
}

/// A random id for a cluster; never 0, which means none.
pub(crate) fn new_cluster_id() -> io::Result<u64> {
    let mut cluster = [1; 8];
    // A seed of the simulation must replay byte for byte.
    if !holdfast_raft::runtime::tasks::is_simulated() {
        getrandom::fill(&mut cluster).map_err(|error| io::Error::other(error.to_string()))?;
    }
    Ok(u64::from_le_bytes(cluster) | 1)
}

/// Makes the member whose Raft files are in `dir` the only member of a new cluster. No server may
/// run on the directory. It can be called again if it was interrupted.
///
/// # Errors
/// When there is no member in `dir`, or one that never finished joining, and when a file is damaged
/// or cannot be written.
pub fn force_new_cluster(dir: &Path) -> Result<Forced, StartError> {
    let refused = |text: String| Err(StartError::Refused(text));
    let Some(mut identity) = Identity::load(dir)? else {
        return refused(format!("there is no member of a cluster in {}", dir.display()));
    };
    if !identity.member {
        return refused(format!(
            "the node in {} never finished joining its cluster, so its data may be incomplete: use \
             another survivor, or a backup",
            dir.display()
        ));
    }
    if has_groups(dir) {
        return refused(format!(
            "the node in {} belongs to a cluster that has, or has had, several Raft groups: start all survivors, \
             and give RAFT.GROUP RECOVER for each group without a majority",
            dir.display()
        ));
    }
    let log = LogStore::open(&dir.join("log"))?;
    let (vote, Some(last)) = log.end() else {
        return refused(format!("the Raft log in {} is empty", dir.display()));
    };
    let lost = identity.cluster;
    identity.cluster = new_cluster_id()?;
    // Comes first. If the process is killed before the log is written, the node has an id that
    // nobody else knows and still looks for its old majority, so it serves nothing.
    identity.save(dir)?;
    let term = vote.map_or(0, |vote| vote.leader_id.term).max(last.leader_id.term) + 1;
    let leader_id = LeaderId { term, node_id: identity.id };
    let members = BTreeMap::from([(identity.id, identity.member_then())]);
    let entries =
        entries(leader_id, last.index, ([identity.id].into(), members), Items::default())?;
    log.append_offline(Vote { leader_id, committed: true }, entries)?;
    marks::forget_copy(dir)?;
    Ok(Forced { lost, cluster: identity.cluster, node: identity.id, last_index: last.index })
}

/// The entries that follow the one at `last`: these proposals with a gap in the tokens, then these voters.
pub(crate) fn entries(
    leader_id: LeaderId,
    last: u64,
    (voters, members): (BTreeSet<NodeId>, BTreeMap<NodeId, Member>),
    mut items: Items,
) -> io::Result<Vec<Entry>> {
    items.raise_tokens(TOKEN_GAP);
    // A stamp of 0 leaves the log's time as it is.
    let header = Header { protocol: OURS.oldest, ..Header::at(ClockMillis(0)) };
    let gap = Batch(batch::encode(header, std::iter::once(&items)));

    let membership = Membership::new(vec![voters], members)
        .map_err(|error| io::Error::other(error.to_string()))?;
    let at = |index| LogId { leader_id, index };
    Ok(vec![
        Entry { log_id: at(last + 1), payload: EntryPayload::Normal(gap) },
        Entry { log_id: at(last + 2), payload: EntryPayload::Membership(membership) },
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survivor(dir: &Path) -> Identity {
        let identity = Identity {
            cluster: 7,
            id: 2,
            seed: 99,
            databases: 16,
            member: true,
            raft_addr: "10.0.0.2:16379".into(),
            client_addr: "10.0.0.2:6379".into(),
        };
        identity.save(dir).expect("an identity");
        identity
    }

    #[test]
    fn a_survivor_becomes_the_only_member_of_a_new_cluster() {
        let dir = holdfast_raft::sim::TempDir::new();
        let before = survivor(dir.path());
        let leader_id = LeaderId { term: 4, node_id: 1 };
        let at = |index| LogId { leader_id, index };
        let blank = |index| Entry { log_id: at(index), payload: EntryPayload::Blank };
        let log = LogStore::open(&dir.path().join("log")).expect("a log");
        let vote = Vote { leader_id, committed: true };
        log.append_offline(vote, (0..5).map(blank).collect()).expect("entries");
        drop(log);
        let forced = force_new_cluster(dir.path()).expect("a new cluster");
        assert_eq!((forced.lost, forced.node, forced.last_index), (7, 2, 4));
        let after = Identity::load(dir.path()).expect("a file").expect("an identity");
        assert_eq!(after, Identity { cluster: forced.cluster, ..before });
        assert_ne!(after.cluster, 7);
        let log = LogStore::open(&dir.path().join("log")).expect("the log");
        let (vote, last) = log.end();
        let leader_id = LeaderId { term: 5, node_id: 2 };
        assert_eq!(vote, Some(Vote { leader_id, committed: true }));
        assert_eq!(last, Some(LogId { leader_id, index: 6 }));
        let entries = log.read(6, 7).expect("the last entry");
        let EntryPayload::Membership(membership) = &entries[0].payload else { panic!() };
        assert_eq!(membership.voter_ids().collect::<Vec<_>>(), [2]);
    }

    #[test]
    fn without_a_complete_member_nothing_changes() {
        let dir = holdfast_raft::sim::TempDir::new();
        let told = |dir: &Path| force_new_cluster(dir).expect_err("no member").to_string();
        assert!(told(dir.path()).contains("there is no member"));
        let joining = Identity { member: false, ..survivor(dir.path()) };
        joining.save(dir.path()).expect("an identity");
        assert!(told(dir.path()).contains("never finished joining"));
        survivor(dir.path());
        assert!(told(dir.path()).contains("is empty"));
        assert_eq!(Identity::load(dir.path()).expect("a file"), Some(survivor(dir.path())));
    }
}
