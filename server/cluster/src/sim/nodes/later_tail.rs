//! A snapshot meets a shorter log that ends in a later term: a leader has appended an entry in that term, and a
//! successor has gone on with the longer log of an earlier one.

use std::fs;
use std::time::Duration;

use holdfast_raft::sim::executor::{self, on};
use holdfast_raft::types::{Entry, LeaderId, LogId, NodeId, Vote};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use tokio::time::sleep;

use super::clients::{insist, numbers};
use super::cluster::Nodes;
use super::reads::isolate;

const BEHIND: NodeId = 3;
const WRITES: usize = 50;

/// When the node that is behind crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Crash {
    /// It has stored the snapshot, and still has its log.
    BeforePurge,
    AfterInstall,
}

/// Gives the isolated node one entry of the next term. Elections alone come to that only in a window of microseconds.
async fn append_later_entry(cluster: &Nodes) -> LogId {
    let node = cluster.node(BEHIND);
    let appended = on(BEHIND, async move {
        let running = node.home().running().expect("a member");
        let last = running.log.end().1.expect("an entry");
        let leader_id = LeaderId { term: last.leader_id.term + 1, node_id: 2 };
        let log_id = LogId { leader_id, index: last.index + 1 };
        let request = AppendEntriesRequest {
            vote: Vote { leader_id, committed: true },
            prev_log_id: Some(last),
            entries: vec![Entry { log_id, payload: EntryPayload::Blank }],
            leader_commit: None,
        };
        assert!(running.raft.append_entries(request).await.is_ok());
        assert_eq!(running.log.end().1, Some(log_id));
        log_id
    });
    appended.await.expect("no crash")
}

/// Has a node replace its log by a snapshot. Returns the end of that.
async fn compact(cluster: &Nodes, id: NodeId) -> LogId {
    let node = cluster.node(id);
    let saved = on(id, async move {
        let running = node.home().running().expect("a member");
        node.home().snapshots.begin_snapshot().await.expect("a snapshot");
        sleep(Duration::from_secs(1)).await;
        running.raft.trigger().purge_log(running.snapshot_index()).await.expect("a purge");
        running.snapshots.current().expect("readable")?.meta.last_log_id
    });
    saved.await.expect("no crash").expect("a snapshot")
}

async fn count_on(cluster: &Nodes) {
    for _ in 0..WRITES {
        insist(cluster, "incr count").await;
    }
}

fn play(crash: Crash) {
    executor::run(1, async move {
        let cluster = &Nodes::form_with_logs(3, 1, u64::MAX >> 8).await;
        cluster.settle().await;
        isolate(cluster, &[BEHIND]);
        count_on(cluster).await;
        sleep(Duration::from_secs(1)).await;
        let saved = compact(cluster, 1).await.max(compact(cluster, 2).await);
        let tail = append_later_entry(cluster).await;
        assert!(tail > saved && tail.index < saved.index, "{tail} and {saved}");
        // The others go on in a term after that of the tail.
        for _ in 0..2 {
            let leader = cluster.leader_of(0).expect("a leader");
            cluster.crash(leader);
            cluster.start(leader).await;
            insist(cluster, "set elected 1").await;
        }
        if crash == Crash::BeforePurge {
            cluster.crash(BEHIND);
            let folder = |id| cluster.dir_of(id).join("snapshot");
            for file in fs::read_dir(folder(1)).expect("snapshots").flatten() {
                fs::copy(file.path(), folder(BEHIND).join(file.file_name())).expect("a copy");
            }
        }
        // Segments are short here, so new ones begin between the restarts.
        for round in 2..5 {
            cluster.heal().await;
            cluster.settle().await;
            count_on(cluster).await;
            assert_eq!(numbers(&insist(cluster, "get count").await), [round * WRITES]);
            cluster.settle().await;
            cluster.crash(BEHIND);
        }
    });
}

#[test]
fn a_snapshot_replaces_a_shorter_log_of_a_later_term() {
    play(Crash::AfterInstall);
}

#[test]
fn a_start_completes_that_replacement() {
    play(Crash::BeforePurge);
}
