//! Creates a node, and loads its data.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Release;
use std::time::Duration;

use futures_util::future::OptionFuture;
use holdfast_cluster::{Restart, marks};
use holdfast_config::Config;
use holdfast_store::claim::Claims;
use tokio::time::timeout;

use crate::acl::{Catalogue, edits};
use crate::member::{failure, import, logins, raft, tasks, users};
use crate::node::{Node, random_u64};
use crate::observe::foreground;
use crate::persistence::{feeds, ignored_files, stored_data};
use crate::process::restart::{Files, restart};
use crate::route::{memory, table};
use crate::settings::{last_cut_over, limits};
use crate::task;

/// How often a member that catches up looks whether its Raft has stopped.
const FAILURE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Creates a node without clients. Its process has locked the directories in `claims`.
#[must_use]
pub fn node(config: Config, claims: Claims) -> Arc<Node> {
    let hash_seed = match config.settings().raft() {
        // All members must keep their keys in the same order. If the seed cannot be read, the start
        // of Raft fails and says so.
        true => raft::seed(config.settings()).unwrap_or_default(),
        false => random_u64(),
    };
    node_with_seed(config, claims, hash_seed)
}

/// As [`node`], with the seed that determines the order of keys.
pub fn node_with_seed(config: Config, claims: Claims, hash_seed: u64) -> Arc<Node> {
    let commands = (Catalogue::new(table().rows()), table().names().len());
    let node = Arc::new(Node::new(config, claims, hash_seed, commands));
    node.replica.engine.keyspace().tell_to(Arc::clone(&node.backlog) as _);
    node.quarantine.claim_with(Arc::clone(&node.persist.claims));
    limits::keep(&node);
    node.refresh_events();
    node
}

/// Starts Raft, if the node runs it, and loads the data. Blocks its thread, which must have entered
/// the runtime. `before_data` is called between the two.
///
/// # Errors
/// The reason, as a text for the operator.
pub fn load(node: &Arc<Node>, before_data: impl FnOnce()) -> Result<(), String> {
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
    tokio::runtime::Handle::current().block_on(catch_up(node))?;
    task::spawn(logins::follow_contact(Arc::clone(node)));
    before_data();
    last_cut_over::keep(node);
    crate::persistence::lost_locks::keep(node)?;
    if has_peers && marks::is_returning(&node.settings.raft_dir()) {
        // Other files are backups, or from before the node's first membership.
        ignored_files::warn_on_member(node);
        return Ok(());
    }
    let is_member = node.replica.raft().is_some_and(|raft| raft.running().is_some());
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
async fn catch_up(node: &Arc<Node>) -> Result<(), String> {
    let returning = node.replica.raft().and_then(Restart::of);
    let work = async {
        match &returning {
            Some(member) if member.learn_users().await => accept_files(node)?,
            Some(_) => {
                // Its own log may lack a change that its files have, so the check waits for a majority, unless
                // everybody could log in until then.
                if !node.acl.asks_password() {
                    users::check_edits(node)?;
                }
                task::spawn(review_start(Arc::clone(node)));
            }
            None if node.settings.raft() => edits::begin(&node.settings.dir(), node.acl.at_start()),
            None => {}
        }
        node.replica.has_users.store(true, Release);
        OptionFuture::from(returning.as_ref().map(Restart::catch_up)).await;
        Ok(())
    };
    let mut work = pin!(work);
    loop {
        if let Ok(result) = timeout(FAILURE_POLL_INTERVAL, &mut work).await {
            return result;
        }
        // It has acknowledged no write of a client yet.
        failure::end_if_stopped(node, || Box::pin(async {})).await;
    }
}

/// Checks the edits of a member's files against the cluster's users. From then on they count as old.
fn accept_files(node: &Node) -> Result<(), String> {
    users::check_edits(node)?;
    let dir = node.settings.dir();
    edits::begin(&dir, node.acl.at_start());
    node.acl.all().iter().for_each(|user| edits::note_change(&dir, user.name(), Some(user)));
    Ok(())
}

/// Completes the start of a member that has found nobody to ask for the users.
async fn review_start(node: Arc<Node>) {
    logins::review(Arc::clone(&node)).await;
    if let Err(error) = accept_files(&node) {
        tracing::error!("{error}");
        std::process::exit(1);
    }
}
