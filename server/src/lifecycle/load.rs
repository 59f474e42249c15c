//! The second step: starts Raft, and loads the data and the state of the locks.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Release;
use std::time::Duration;

use holdfast_cluster::{Restart, marks};
use holdfast_store::sharing::keeps_data;
use holdfast_store::tenant;
use tokio::time::timeout;

use super::signals::Ends;
use crate::member::{edits, failure, forming, import, logins, raft, tasks};
use crate::net::bind::Listeners;
use crate::net::workers::Workers;
use crate::node::Node;
use crate::observe::foreground;
use crate::persistence::{deleted_files, feeds, ignored_files, locks, lost_locks, stored_data};
use crate::process::restart::{Files, restart};
use crate::route::memory;
use crate::settings::last_cut_over;
use crate::{replicaof, task};

/// If loading takes longer than this, clients can connect and get the error `LOADING`.
const ADMIT_AFTER: Duration = Duration::from_millis(100);
/// How often a member that catches up looks whether its Raft has stopped.
const FAILURE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How the loading has ended.
pub(super) enum Loaded {
    /// With the sockets, unless they accept clients already.
    Whole(Option<Listeners>),
    /// The process is to end.
    Interrupted,
}

/// An error is a text for the operator.
pub(super) async fn load(
    node: &Arc<Node>,
    workers: &Arc<Workers>,
    listeners: Listeners,
    ends: &mut Ends,
) -> Result<Loaded, String> {
    let loader = Arc::clone(node);
    let mut loading = tokio::task::spawn_blocking(move || load_data(&loader));
    let mut listeners = Some(listeners);
    let loaded = loop {
        tokio::select! {
            loaded = &mut loading => break loaded,
            () = tokio::time::sleep(ADMIT_AFTER), if listeners.is_some() => {
                // From now on clients can connect and are told why they must wait.
                if let Some(listeners) = listeners.take() {
                    listeners.accept(node, workers);
                }
            }
            _ = ends.next() => return Ok(Loaded::Interrupted),
        }
    };
    loaded.map_err(|error| format!("loading the data set failed: {error}. Exiting."))??;
    open_locks(node)?;
    if keeps_data(&node.settings) {
        let dir = node.persist.dir();
        tenant::note_running(&dir);
        node.persist.claims.tenant().note_owner(&dir).map_err(|error| error.to_string())?;
    }
    Ok(Loaded::Whole(listeners))
}

fn open_locks(node: &Arc<Node>) -> Result<(), String> {
    // A cluster member has its locks and tokens in the Raft log, so it has lost none.
    let is_member = node.mode().is_member();
    // Nor has one that comes back empty, whose old tokens would pass for data.
    let returns = !node.settings.raft_peers().is_empty()
        && node.replica.engine.keyspace().is_pristine(node.now());
    if is_member || returns {
        return Ok(());
    }
    locks::open(node).map_err(|error| {
        format!(
            "Can't read what the last run left of its locks: {error}. To start without it, move \
             the file away and give lock-quarantine the longest time to live of your locks in ms, \
             and lock-token-floor a number above every token that was given out."
        )
    })
}

/// Starts Raft, if the node runs it, and loads the data. Blocks its thread, which must have entered the runtime.
fn load_data(node: &Arc<Node>) -> Result<(), String> {
    deleted_files::warn_at_start(node);
    forming::set_aside_if_due(node)?;
    let started = tokio::runtime::Handle::current().block_on(raft::start(node));
    let has_peers = !node.settings.raft_peers().is_empty();
    if let Some(error) = started.as_ref().err().filter(|error| has_peers && error.is_damage()) {
        tracing::error!("Raft could not be started: {error}");
        tracing::warn!(
            "with raft-peers no command is needed: this node sets its files aside and joins anew, once the others have a majority"
        );
        foreground::note_started();
        restart(Files::SetAside);
    }
    started.map_err(|error| format!("Raft could not be started: {error}"))?;
    tasks::start(node);
    if node.settings.raft() {
        // The rest may wait for members that a script starts only after this one.
        foreground::note_started();
    }
    tokio::runtime::Handle::current().block_on(catch_up(node));
    task::spawn(logins::follow_contact(Arc::clone(node)));
    replicaof::follow_settings(node);
    last_cut_over::keep(node);
    lost_locks::keep(node)?;
    if has_peers && marks::is_returning(&node.settings.raft_dir()) {
        // Other files are backups, or from before the node's first membership.
        ignored_files::warn_on_member(node);
        return Ok(());
    }
    let is_member = node.mode().is_member();
    if is_member {
        // A member's data is in its Raft log. Other files are from before it joined.
        ignored_files::warn_on_member(node);
        node.persist.retire_files();
    } else {
        stored_data::load(node)
            .and_then(|()| feeds::open(node))
            .map_err(|error| format!("Fatal error loading the data set: {error}. Exiting."))?;
    }
    import::start(node);
    if !is_member {
        memory::warn_if_data_does_not_fit(node);
    }
    Ok(())
}

/// A member answers `LOADING`, as Redis does, until it has the cluster's data and settings. Clients can log in earlier.
async fn catch_up(node: &Arc<Node>) {
    let mut work = pin!(rejoin(node));
    while timeout(FAILURE_POLL_INTERVAL, &mut work).await.is_err() {
        // It has acknowledged no write of a client yet.
        failure::end_if_stopped(node, || Box::pin(async {})).await;
    }
}

/// Without a majority, a member goes on with what it has, and does the rest later.
async fn rejoin(node: &Arc<Node>) {
    let raft = node.mode().raft();
    let returning = raft.and_then(Restart::of);
    if let Some(member) = &returning
        && !member.learn_users().await
    {
        task::spawn(logins::review(Arc::clone(node)));
    }
    node.replica.has_users.store(true, Release);
    let Some(raft) = raft else { return };
    let Some(member) = returning else { return edits::forget(node) };
    if !member.catch_up().await || edits::apply(node, raft).await.is_err() {
        task::spawn(edits::apply_later(Arc::clone(node)));
    }
}
