//! The life of a server: it loads its data, serves, and ends at a signal or at SHUTDOWN.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_config::Config;
use holdfast_config::settings::ShutdownFlags;
use holdfast_store::sharing::keeps_data;
use holdfast_store::tenant;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::directories::claim_dirs;
use super::{image, warnings};
use crate::member::{forming, raft, rescue};
use crate::net::bind::Listeners;
use crate::net::workers::Workers;
use crate::node::backlog::catch_up;
use crate::node::{Node, Shutdown};
use crate::observe::{foreground, logging};
use crate::persistence::{deleted_files, feeds, locks, saves};
use crate::process::{descriptors, supervise};
use crate::settings::{profile, tls};
use crate::{backup, lifecycle, task};

/// If loading takes longer than this, clients can connect and get the error `LOADING`.
const ADMIT_AFTER: Duration = Duration::from_millis(100);
/// SIGXFSZ, which a write beyond the process's file size limit causes. If the signal is handled,
/// the write fails with an error instead, as on a full disk.
const FILE_SIZE_EXCEEDED: SignalKind = SignalKind::from_raw(25);

pub(crate) async fn serve(config: Config, workers: Arc<Workers>) -> ExitCode {
    let count = config.settings().worker_threads();
    let _listened_to = signal(FILE_SIZE_EXCEEDED);
    task::spawn(log_hangups());
    // Comes before anything is read from these directories.
    let claims = match claim_dirs(&config) {
        Ok(claims) => claims,
        Err(error) => {
            tracing::error!("{error}");
            return ExitCode::FAILURE;
        }
    };
    let node = lifecycle::node(config, claims);
    if let Err(error) = descriptors::begin(&node) {
        tracing::error!("{error}");
        return ExitCode::FAILURE;
    }
    if let Err(error) = crate::acl::file::begin(&node.acl, &node.config) {
        tracing::error!("Aborting Redis startup because of ACL errors: {error}");
        return ExitCode::FAILURE;
    }
    if let Err(error) = profile::begin(&node) {
        tracing::error!("{error}");
        return ExitCode::FAILURE;
    }
    image::warn_if_protected(&node);
    image::publish_address(&node);
    if let Err(error) = tls::begin(&node) {
        tracing::error!("Failed to configure TLS: {error}");
        return ExitCode::FAILURE;
    }
    let listeners = match Listeners::bind(&node) {
        Ok(listeners) => listeners,
        Err(error) => {
            tracing::error!("{error}");
            return ExitCode::FAILURE;
        }
    };
    let _pid_file = supervise::PidFile::create(&node.settings);
    let addresses = listeners.addresses();
    node.persist.loading.begin(node.clock.date_ms() / 1000);
    saves::follow_settings(&node);
    // Before the data is loaded, so that health checks can see that it is.
    if let Err(error) = crate::admin_port::start(&node, &workers) {
        tracing::error!("{error}");
        return ExitCode::FAILURE;
    }
    task::spawn(super::status::report(Arc::clone(&node)));
    holdfast_alloc::note_start();
    let loader = Arc::clone(&node);
    let mut loading = tokio::task::spawn_blocking(move || {
        deleted_files::warn_at_start(&loader);
        forming::set_aside_if_due(&loader)?;
        lifecycle::load(&loader, || crate::replicaof::follow_settings(&loader))
    });
    let Some(mut ends) = Ends::new(&node) else {
        tracing::error!("signals cannot be handled");
        return ExitCode::FAILURE;
    };
    let mut listeners = Some(listeners);
    let loaded = loop {
        tokio::select! {
            loaded = &mut loading => break loaded,
            () = tokio::time::sleep(ADMIT_AFTER), if listeners.is_some() => {
                // From now on clients can connect and are told why they must wait.
                if let Some(listeners) = listeners.take() {
                    listeners.accept(&node, &workers);
                }
            }
            _ = ends.next() => {
                // Clients have changed nothing, and an incomplete data set is not worth saving.
                tracing::warn!("Holdfast is now ready to exit, bye bye...");
                return ExitCode::SUCCESS;
            }
        }
    };
    match loaded {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            tracing::error!("{error}");
            return ExitCode::FAILURE;
        }
        Err(error) => {
            tracing::error!("loading the data set failed: {error}. Exiting.");
            return ExitCode::FAILURE;
        }
    }
    // A cluster member has its locks and tokens in the Raft log, so it has lost none.
    let forgets = node.replica.raft().is_none_or(|raft| raft.running().is_none());
    // Nor has one that comes back empty, whose old tokens would pass for data.
    let returns = !node.settings.raft_peers().is_empty()
        && node.replica.engine.keyspace().is_pristine(node.now());
    if forgets
        && !returns
        && let Err(error) = locks::open(&node)
    {
        tracing::error!(
            "Can't read what the last run left of its locks: {error}. To start without it, move \
             the file away and give lock-quarantine the longest time to live of your locks in ms, \
             and lock-token-floor a number above every token that was given out."
        );
        return ExitCode::FAILURE;
    }
    if keeps_data(&node.settings) {
        tenant::note_running(&node.persist.dir());
        if let Err(error) = node.persist.claims.tenant().note_owner(&node.persist.dir()) {
            tracing::error!("{error}");
            return ExitCode::FAILURE;
        }
    }
    // Before clients are served, because a replica refuses their writes.
    crate::replicaof::start(&node);
    node.persist.loading.end();
    if let Some(listeners) = listeners {
        listeners.accept(&node, &workers);
    }
    task::spawn(crate::upkeep::cron::run(Arc::clone(&node), Arc::clone(&workers)));
    task::spawn(crate::upkeep::defrag::run(Arc::clone(&node), Arc::clone(&workers)));
    task::spawn(crate::route::wake::run_timer(Arc::clone(&node)));
    forming::start(&node);
    backup::start(&node);
    warnings::log_all(&node);
    logging::set_role(logging::Role::Master);
    tracing::info!(
        "Ready to accept connections on {} ({count} worker thread{})",
        addresses.join(", "),
        if count == 1 { "" } else { "s" }
    );
    supervise::notify(&node.settings, "READY=1");
    foreground::note_started();
    loop {
        let Some(flags) = ends.next().await else { break };
        node.backlog.skips_wait.store(flags.now, Relaxed);
        let saver = Arc::clone(&node);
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
    supervise::notify(&node.settings, "STOPPING=1");
    raft::hand_over_before_end(&node).await;
    let term = raft::term(&node);
    node.begin_shutdown();
    let until = catch_up::deadline(&node);
    lifecycle::drain::close_clients(&node).await;
    if !node.backlog.skips_wait.load(Relaxed) {
        catch_up::let_catch_up(&node, until).await;
    }
    backup::finish(&node).await;
    if raft::term(&node) != term {
        // A transfer to this node may have crossed the signal.
        raft::hand_over_before_end(&node).await;
    }
    // For the answers to other members.
    tokio::time::sleep(Duration::from_millis(20)).await;
    rescue::before_end(&node, forming::dispensable(&node)).await;
    node.quarantine.refuse();
    let whole = saves::at_end(&node);
    locks::close(&node, whole && node.settings.appendonly());
    if whole {
        feeds::close(&node);
    }
    tracing::warn!("Holdfast is now ready to exit, bye bye...");
    if whole { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Keeps SIGHUP, which programs that rotate logs send, from ending the server.
async fn log_hangups() {
    let Ok(mut hangups) = signal(SignalKind::hangup()) else { return };
    while hangups.recv().await.is_some() {
        // The log's file is opened for each line, so this line is in the new file already.
        tracing::info!("Received SIGHUP: the log goes on here");
    }
}

/// What ends the process: SIGTERM, SIGINT and SHUTDOWN.
struct Ends {
    node: Arc<Node>,
    shutdown: tokio::sync::watch::Receiver<Shutdown>,
    terminate: Signal,
    interrupt: Signal,
}

impl Ends {
    fn new(node: &Arc<Node>) -> Option<Self> {
        Some(Self {
            node: Arc::clone(node),
            shutdown: node.shutdown_signal(),
            terminate: signal(SignalKind::terminate()).ok()?,
            interrupt: signal(SignalKind::interrupt()).ok()?,
        })
    }

    /// Waits for the next one. Returns the flags that are configured for a signal, or `None` after
    /// SHUTDOWN, which has already saved.
    async fn next(&mut self) -> Option<ShutdownFlags> {
        tokio::select! {
            _ = self.terminate.recv() => {
                tracing::warn!("Received SIGTERM scheduling shutdown...");
                Some(self.node.settings.shutdown_on_sigterm())
            }
            _ = self.interrupt.recv() => {
                tracing::warn!("Received SIGINT scheduling shutdown...");
                Some(self.node.settings.shutdown_on_sigint())
            }
            _ = self.shutdown.wait_for(|state| *state != Shutdown::No) => {
                tracing::warn!("User requested shutdown...");
                None
            }
        }
    }
}
