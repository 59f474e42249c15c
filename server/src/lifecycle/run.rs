//! The third step: serves clients until a signal or SHUTDOWN ends that.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::signals::Ends;
use super::warnings;
use crate::member::forming;
use crate::net::bind::Listeners;
use crate::net::workers::Workers;
use crate::node::Node;
use crate::observe::{foreground, logging};
use crate::persistence::saves;
use crate::process::supervise;
use crate::route::wake;
use crate::upkeep::{cron, defrag};
use crate::{backup, replicaof, task};

/// Lets clients in, and starts the tasks that run beside them. `listeners` is `None` if it accepts clients already.
pub(super) fn begin(
    node: &Arc<Node>,
    workers: &Arc<Workers>,
    listeners: Option<Listeners>,
    addresses: &[String],
) {
    // Before clients are served, because a replica refuses their writes.
    replicaof::start(node);
    node.persist.loading.end();
    if let Some(listeners) = listeners {
        listeners.accept(node, workers);
    }
    task::spawn(cron::run(Arc::clone(node), Arc::clone(workers)));
    task::spawn(defrag::run(Arc::clone(node), Arc::clone(workers)));
    task::spawn(wake::run_timer(Arc::clone(node)));
    forming::start(node);
    backup::start(node);
    warnings::log_all(node);
    logging::set_role(logging::Role::Master);
    let count = node.settings.worker_threads();
    tracing::info!(
        "Ready to accept connections on {} ({count} worker thread{})",
        addresses.join(", "),
        if count == 1 { "" } else { "s" }
    );
    supervise::notify(&node.settings, "READY=1");
    foreground::note_started();
}

/// Returns once the process is to end, and has saved what it must.
pub(super) async fn until_end(node: &Arc<Node>, ends: &mut Ends) {
    while let Some(flags) = ends.next().await {
        node.backlog.skips_wait.store(flags.now, Relaxed);
        let saver = Arc::clone(node);
        let prepared = tokio::task::spawn_blocking(move || {
            saves::prepare_end(&saver, flags, saves::DeletedJournal::Replaced)
        });
        if prepared.await.unwrap_or(false) {
            break;
        }
        tracing::error!(
            "the signal is ignored, because data would be lost; check the log, or use SHUTDOWN \
             with FORCE"
        );
    }
}
