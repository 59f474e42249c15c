//! The state of the backup, which every node shows.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::member::peers::ask_about_backup;
use crate::node::Node;
use crate::node::backup::Report;
use crate::settings::backup::NO_JOURNAL;

/// A backup that is this much older than `backup-lag` fails, even if nobody names a cause.
const OVERDUE_S: u64 = 30;
const ASK_EVERY: Duration = Duration::from_secs(1);

/// What INFO, the metrics and the console show.
#[derive(Debug)]
pub struct State {
    /// `backup-url`
    pub url: String,
    /// The time since the latest moment that can be restored; `None` if this node knows of none.
    pub age_s: Option<f64>,
    /// The branch that is being written.
    pub branch: Option<u32>,
    /// What needs the operator.
    pub error: Option<String>,
}

/// `None` without `backup-url`.
pub fn state(node: &Node) -> Option<State> {
    let url = Some(node.settings.backup_url()).filter(|url| !url.is_empty())?;
    let age_s = Some(node.backup.restorable_ms.load(Relaxed))
        .filter(|ms| *ms > 0)
        .map(|ms| (node.date().0 - ms).max(0) as f64 / 1000.0);
    let Report { branch, error } = match node.mode().raft() {
        Some(raft) if !raft.leads() => node.backup.report_of_follower(),
        _ => node.backup.report(),
    };
    let lacks_journal = !node.settings.raft() && !node.settings.appendonly();
    let overdue = age_s
        .filter(|age_s| *age_s > (node.settings.backup_lag_s() + OVERDUE_S) as f64)
        .map(|age_s| format!("the last {age_s:.0} s cannot be restored yet"));
    let error = lacks_journal.then(|| NO_JOURNAL.to_owned()).or(error).or(overdue);
    Some(State { url: String::from_utf8_lossy(&url).into_owned(), age_s, branch, error })
}

/// Keeps a member's copy of the leader's report.
pub(super) async fn follow_leader(node: Arc<Node>) {
    while let Some(raft) = node.mode().raft() {
        let report = if raft.leads() {
            Some(node.backup.report())
        } else {
            ask_about_backup(&node, raft).await
        };
        if let Some(report) = report {
            *node.backup.of_leader.lock() = report;
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}
