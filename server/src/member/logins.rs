//! Ends the logins that only a node's own files have allowed, once it has the users of its cluster.
//!
//! Those files may have a password that was revoked long ago. Logins that the cluster accepts too are kept.
//! A member that is cut off accepts revoked passwords as well, so it keeps track of when that began.

use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use std::time::{Duration, Instant};

use holdfast_cluster::{ReadLocation, Restart};
use tokio::time::{sleep, timeout};

use crate::node::Node;
use crate::settings::shared::end_refused_logins;
use crate::task;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const CONTACT_INTERVAL: Duration = Duration::from_millis(100);

/// Called before a node joins. Its clients cannot use the cluster until their logins are reviewed.
pub(crate) fn distrust(node: &Arc<Node>) {
    if !node.replica.distrusts_logins.swap(true, AcqRel) {
        task::spawn(review(Arc::clone(node)));
    }
}

/// Waits for the cluster's users, however long that takes, and checks every login against them.
pub(crate) async fn review(node: Arc<Node>) {
    let member = loop {
        match node.mode().raft().and_then(Restart::of) {
            Some(member) => break member,
            None => sleep(POLL_INTERVAL).await,
        }
    };
    member.wait_for_users().await;
    end_refused_logins(&node);
    node.replica.distrusts_logins.store(false, Release);
}

/// Whether this node can reach a cluster whose users it does not know yet.
#[inline]
pub(crate) fn need_review(node: &Node) -> bool {
    node.replica.distrusts_logins.load(Acquire) && node.mode().is_member()
}

/// Waits as long as a command would wait for a leader. Returns whether the review is done.
pub(crate) async fn wait_for_review(node: &Node) -> bool {
    let reviewed = async {
        while need_review(node) {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(Duration::from_millis(node.settings.raft_wait_timeout_ms()), reviewed).await.is_ok()
}

/// Keeps the time of this node's last contact with its cluster, until the process ends.
pub(crate) async fn follow_contact(node: Arc<Node>) {
    let Some(raft) = node.mode().raft() else { return };
    let contact = &node.replica.contact;
    contact.note(Instant::now());
    loop {
        let now = Instant::now();
        if raft.running().is_none() {
            contact.note(now);
        } else if contact.lost_since().is_none() {
            if let Some(at) = raft.monitor.last_contact() {
                contact.note(at.into_std());
            }
        } else if let Ok(ReadLocation::Here(_)) = raft.reader.barrier().await {
            // After a gap, hearing the leader is not enough: the missed entries must be applied.
            contact.note(now);
            continue;
        }
        sleep(CONTACT_INTERVAL).await;
    }
}
