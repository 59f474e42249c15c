//! A cluster as a replica: the leader has the link, and the log has the source and the position. So
//! the next leader continues at the same byte.

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::entry::batch::Items;
use holdfast_engine::context::Touch;
use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::DbIndex;
use holdfast_engine::{CommandError, Reply};
use tokio::task::JoinHandle;

use super::kept::{Kept, Progress, SETTING};
use super::link;
use super::repropose::{NotCommitted, submit};
use crate::node::source::{Address, Link, Stage};
use crate::node::{Node, Shutdown};

/// The shared setting by which followers know the state of the link: `up`, or `down` and why.
const LINK: &[u8] = b"replicaof-link";
/// How often a node looks whether it must begin to replicate.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// REPLICAOF on the leader: proposes the source, or its end. When this returns, no change of an
/// earlier source can follow.
///
/// # Errors
/// If the cluster did not take it, or the outcome is unknown.
pub async fn choose(node: Arc<Node>, address: Option<Address>) -> Result<Reply, CommandError> {
    if address.as_ref().is_some_and(|address| address.host.contains(' ')) {
        return Err(CommandError::known("ERR Invalid master host"));
    }
    let cluster = node.cluster().map(Arc::clone);
    let chosen = tokio::task::spawn_blocking(move || {
        let mut items = Items::of_source(SourceTime::Relative);
        if address.is_none() && node.source.is_loading() {
            // The snapshot is incomplete, so nothing of it may be seen.
            items.command(DbIndex(0), Touch::No, &[b"FLUSHALL"]);
        }
        let kept = address.clone().map(|address| Kept { address, progress: Progress::Nothing });
        let text = kept.map(|kept| kept.text()).unwrap_or_default();
        items.settings(&[SETTING, text.as_bytes(), LINK, b""]);
        let mut proposed = Ok(());
        // Meanwhile the link cannot propose anything.
        node.source.choose(address, node.clock.monotonic_us(), || {
            proposed = submit(&node, items).map_err(|why| match why {
                NotCommitted::Refused(refusal) => refusal.into(),
                NotCommitted::Failed(error) => error,
            });
        });
        // If the proposal failed, the earlier source is still in force.
        follow_log(&node);
        link::update_read_only(&node);
        proposed
    });
    chosen.await.map_err(|_| CommandError::known("ERR REPLICAOF crashed; see the log"))??;
    // Each node decides by its own settings whether it takes a write.
    if let Some(cluster) = cluster {
        cluster.groups.wait_for_settings().await;
    }
    Ok(Reply::Ok)
}

/// REPLICAOF on any member, for a client that cannot wait for the outcome. A failure is logged.
pub async fn change_source(node: Arc<Node>, address: Address) {
    let Some(raft) = node.mode().raft().map(Arc::clone) else { return };
    let outcome = if raft.leads() {
        choose(node, Some(address.clone())).await
    } else {
        let words = ["REPLICAOF".to_owned(), address.host.clone(), address.port.to_string()];
        raft.client
            .run_at_leader(words.map(String::into_bytes).into())
            .await
            .map_err(CommandError::from)
    };
    if let Reply::Error(error) = outcome.unwrap_or_else(Reply::error) {
        tracing::warn!("REPLICAOF {address} inside MULTI has failed: {error}");
    }
}

/// Brings this node in line with the source that the log names. Called when that setting changes,
/// also while an entry is applied: it must not wait.
pub(super) fn follow_log(node: &Node) {
    if node.mode().is_single() {
        return;
    }
    let kept = Kept::of(node);
    let is_loading = kept.as_ref().is_some_and(|kept| kept.progress == Progress::Loading);
    node.source.set_loading(is_loading);
    let address = kept.map(|kept| kept.address);
    if node.source.link().map(|link| link.address) != address {
        node.source.learn(address, node.clock.monotonic_us());
    }
}

/// The link as INFO shows it. A follower shows the leader's, as of the log that it has applied.
#[must_use]
pub fn shown_link(node: &Node) -> Option<Link> {
    let mut link = node.source.link()?;
    if node.mode().raft().is_none_or(|raft| raft.leads()) {
        // The log can have the source's data before this leader's link has ever been up.
        if link.history.is_empty()
            && let Some(Kept { progress: Progress::At(position, ..), .. }) = Kept::of(node)
        {
            (link.history, link.offset) = (position.history, position.offset);
        }
        return Some(link);
    }
    let state = String::from_utf8_lossy(&node.settings.replicaof_link()).into_owned();
    link.failure = state.strip_prefix("down ").map(str::to_owned);
    link.last_io_us = None;
    link.stage = match Kept::of(node)?.progress {
        Progress::Nothing => Stage::Down,
        Progress::Loading => Stage::Loading,
        Progress::At(position, ..) => {
            (link.history, link.offset) = (position.history, position.offset);
            if state == "up" { Stage::Up } else { Stage::Down }
        }
    };
    Some(link)
}

/// Proposes the state of this leader's link, if the log has another.
async fn share_link(node: &Node) {
    let (Some(raft), Some(link)) = (node.mode().raft(), node.source.link()) else { return };
    let state = match (link.stage, link.failure) {
        (Stage::Up, _) => "up".to_owned(),
        (_, Some(reason)) => format!("down {reason}"),
        (_, None) => String::new(),
    };
    if state.as_bytes() != &node.settings.replicaof_link()[..] {
        let mut items = Items::default();
        items.settings(&[LINK, state.as_bytes()]);
        // If it fails, the next look tries again.
        let _ = raft.leader.submit(&items).await;
    }
}

/// Runs the link while this node leads. Ends with the process.
pub(super) async fn run(node: Arc<Node>) {
    let mut running: Option<JoinHandle<()>> = None;
    let mut shutdown = node.shutdown_signal();
    while *shutdown.borrow_and_update() != Shutdown::Requested {
        tokio::select! {
            () = tokio::time::sleep(LOOK_EVERY) => {}
            _ = shutdown.changed() => continue,
        }
        let leads = node.mode().leads();
        if leads {
            share_link(&node).await;
        }
        if !leads || running.as_ref().is_some_and(|link| !link.is_finished()) {
            continue;
        }
        let turn = node.source.turn();
        let Some(source) = node.source.link().filter(|link| link.stage != Stage::Stopped) else {
            continue;
        };
        running = Some(link::spawn(&node, turn, source.address));
    }
}
