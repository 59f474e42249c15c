//! Tells the operator where a member's settings differ from those of its cluster.

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::Cluster;
use holdfast_config::table::rows;

use super::peers::agreement;
use super::peers::members::ANNOUNCE_EVERY;
use crate::node::Node;
use crate::route::memory;

/// Eviction waits for the first comparison, so that is tried more often.
const START_RETRY: Duration = Duration::from_millis(100);

/// Compares this node's settings with those of the other members, until the process ends.
pub(super) async fn run(home: Arc<Node>) {
    let mut logged = Vec::new();
    loop {
        if home.mode().is_member() && home.is_full() {
            // The leader evicts as soon as it hears of this limit.
            memory::warn_if_data_does_not_fit(&home);
        }
        agreement::announce(&home).await;
        let differences = agreement::differences(&home);
        for difference in differences.iter().filter(|difference| !logged.contains(*difference)) {
            tracing::warn!("WARNING {difference}");
        }
        if differences.is_empty() && !logged.is_empty() {
            tracing::info!("the settings of the members no longer differ");
        }
        logged = differences;
        let has_started = home.agreement.has_compared();
        tokio::time::sleep(if has_started { ANNOUNCE_EVERY } else { START_RETRY }).await;
        home.member_limits.refresh(home.clock.monotonic_us());
    }
}

/// Waits until this node has applied all that its cluster had committed at its start.
pub(super) async fn catch_up(cluster: &Cluster) {
    let home = cluster.home();
    while !(home.has_joined()
        && home.monitor.has_caught_up()
        && home.reader.barrier().await.is_ok())
    {
        tokio::time::sleep(START_RETRY).await;
    }
}

/// Compares this node's configuration with the data and the settings in the log.
pub(super) async fn check_start(home: Arc<Node>, cluster: Arc<Cluster>) {
    catch_up(&cluster).await;
    memory::warn_if_data_does_not_fit(&home);
    // A founder holds this lock until the log has its settings.
    drop(home.replica.early_settings.lock().await);
    log_overridden(&home);
}

/// Names the directives for which the log has another value than this node's configuration.
fn log_overridden(node: &Node) {
    for row in rows().iter().filter(|row| row.must_agree()) {
        let name = row.name;
        let source = if row.is_set_at_founding() {
            "in the cluster"
        } else if node.agreement.is_logged(name) {
            "by an earlier CONFIG SET"
        } else {
            continue;
        };
        let configured = node.agreement.configured(name);
        let own = row.comparable(configured);
        let in_force = row.comparable(node.config.get(name).as_deref());
        if own == in_force {
            continue;
        }
        let shown = |value: &[u8]| match row.unit {
            _ if row.sensitive => "(hidden)".to_owned(),
            Some(unit) => format!("{} {}", value.escape_ascii(), unit.name()),
            None => format!("\"{}\"", value.escape_ascii()),
        };
        let text = format!(
            "'{name}' is {} {source}, which wins over {} of this node's \
             configuration. CONFIG SET {name} VALUE changes it on all members",
            shown(&in_force),
            shown(&own)
        );
        match configured {
            Some(_) => tracing::warn!("WARNING {text}"),
            None => tracing::info!("{text}"),
        }
    }
}
