//! The last step: hands leadership over, closes the clients, and completes the files.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::drain;
use crate::backup;
use crate::member::{forming, raft, rescue};
use crate::node::Node;
use crate::node::backlog::catch_up;
use crate::persistence::{feeds, locks, saves};
use crate::process::supervise;

/// Fails if the files lack a change.
pub(super) async fn stop(node: &Arc<Node>) -> ExitCode {
    supervise::notify(&node.settings, "STOPPING=1");
    raft::hand_over_before_end(node).await;
    let term = raft::term(node);
    node.begin_shutdown();
    let until = catch_up::deadline(node);
    drain::close_clients(node).await;
    if !node.backlog.skips_wait.load(Relaxed) {
        catch_up::let_catch_up(node, until).await;
    }
    backup::finish(node).await;
    if raft::term(node) != term {
        // A transfer to this node may have crossed the signal.
        raft::hand_over_before_end(node).await;
    }
    // For the answers to other members.
    tokio::time::sleep(Duration::from_millis(20)).await;
    rescue::before_end(node, forming::dispensable(node)).await;
    node.quarantine.refuse();
    let whole = saves::at_end(node);
    locks::close(node, whole && node.settings.appendonly());
    if whole {
        feeds::close(node);
    }
    if whole { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
