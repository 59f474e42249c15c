//! The `holdfast-server` binary: configuration, runtime, signals.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use holdfast::acl::{Catalogue, Users};
use holdfast::lifecycle::raft::raft_dir;
use holdfast::lifecycle::{self, descriptors, locks, raft, recovery, saves, tls, warnings};
use holdfast::net::bind::Listeners;
use holdfast::net::workers::{Runtimes, Workers};
use holdfast::node::{Node, Shutdown};
use holdfast::observe::{daemon, logging, supervise};
use holdfast::{backup, forming};
use holdfast_cluster::peers::identity::Identity;
use holdfast_config::settings::ShutdownFlags;
use holdfast_config::{Config, Request, Settings};
use holdfast_store::claim::Claims;
use holdfast_store::journal::{Location, Names};
use holdfast_store::quarantine::Quarantine;
use tokio::signal::unix::{Signal, SignalKind, signal};

#[global_allocator]
static ALLOCATOR: holdfast_alloc::CountingAlloc = holdfast_alloc::CountingAlloc;

/// If loading takes longer than this, clients can connect and get the error `LOADING`.
const ADMIT_AFTER: Duration = Duration::from_millis(100);
/// Time for sending pending replies before the process ends.
const DRAIN: Duration = Duration::from_millis(200);

fn main() -> ExitCode {
    holdfast::commands::install();
    lifecycle::restart::origin();
    let config = match Config::from_args(std::env::args_os()) {
        Ok(Request::Serve(config)) => *config,
        Ok(Request::RepairJournal(dir)) => return repair_journal(dir),
        Ok(Request::CheckMigration(address)) => return check_migration(&address),
        Ok(Request::Check(config, text)) => return check(&config, &text),
        Ok(Request::Restore(config, file)) => return told(recovery::restore(*config, &file)),
        Ok(Request::Backup(config, url, task)) => return told(backup::run(*config, &url, &task)),
        Ok(Request::ForceNewCluster(config)) => return told(recovery::force_new_cluster(&config)),
        Ok(Request::Print(text)) => {
            use std::io::Write;
            let _ = writeln!(std::io::stdout(), "{text}");
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            use std::io::Write;
            let _ = writeln!(std::io::stderr(), "{error}");
            return ExitCode::FAILURE;
        }
    };
    if let Err(error) = holdfast::route::rename::apply(config.renamed_commands()) {
        use std::io::Write;
        let _ = writeln!(std::io::stderr(), "{error}");
        return ExitCode::FAILURE;
    }
    match daemon::detach(config.settings()) {
        Ok(false) => {}
        Ok(true) => return ExitCode::SUCCESS,
        Err(error) => return told(Err(format!("The server can't go to the background: {error}"))),
    }
    if let Err(error) = logging::start(&config) {
        use std::io::Write;
        let _ = writeln!(std::io::stderr(), "Can't open the log file: {error}");
        return ExitCode::FAILURE;
    }
    holdfast_alloc::purge_sooner();
    if config.settings().disable_thp() {
        small_pages();
    }
    let count = config.settings().worker_threads();
    // The tasks of a cluster's members need all threads, whatever their clients do.
    match Runtimes::start(count, config.settings().raft()) {
        Ok(runtimes) => {
            let code = runtimes.run(|workers| serve(config, workers, count));
            runtimes.end(DRAIN);
            code
        }
        Err(error) => {
            tracing::error!("the worker threads could not be started: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Disables transparent huge pages for the process. Otherwise each thread would have a huge page
/// for each size of allocation, and hardly use it. The allocator requests none either (its feature
/// `no_thp`), so that pages from before this call are small, too.
fn small_pages() {
    if let Err(error) = holdfast_os::disable_huge_pages() {
        tracing::debug!(%error, "transparent huge pages could not be disabled");
    }
}

/// SIGXFSZ, which a write beyond the process's file size limit causes. If the signal is handled,
/// the write fails with an error instead, as on a full disk.
const FILE_SIZE_EXCEEDED: SignalKind = SignalKind::from_raw(25);

async fn serve(config: Config, workers: Arc<Workers>, count: usize) -> ExitCode {
    let _listened_to = signal(FILE_SIZE_EXCEEDED);
    tokio::spawn(log_hangups());
    // Comes before anything is read from these directories.
    let claims = match claim_dirs(config.settings()) {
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
    let aclfile = node.settings.aclfile();
    if let Err(error) = holdfast::acl::file::begin(&node.acl, node.config.users(), &aclfile) {
        tracing::error!("Aborting Redis startup because of ACL errors: {error}");
        return ExitCode::FAILURE;
    }
    if let Err(error) = lifecycle::profile::begin(&node) {
        tracing::error!("{error}");
        return ExitCode::FAILURE;
    }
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
    node.persist.loading.begin(node.clock.now_ms() / 1000);
    saves::follow_settings(&node);
    // Before the data is loaded, so that health checks can see that it is.
    if let Err(error) = holdfast::admin_port::start(&node, &workers) {
        tracing::error!("{error}");
        return ExitCode::FAILURE;
    }
    holdfast_alloc::note_start();
    let loader = Arc::clone(&node);
    let mut loading = tokio::task::spawn_blocking(move || {
        forming::set_aside_if_due(&loader)?;
        lifecycle::load(&loader, || holdfast::replicaof::follow_settings(&loader))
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
    // Before clients are served, because a replica refuses their writes.
    holdfast::replicaof::start(&node);
    node.persist.loading.end();
    if let Some(listeners) = listeners {
        listeners.accept(&node, &workers);
    }
    tokio::spawn(holdfast::net::cron::run(Arc::clone(&node), Arc::clone(&workers)));
    tokio::spawn(holdfast::route::wake::timer::run(Arc::clone(&node)));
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
    loop {
        let Some(flags) = ends.next().await else { break };
        let save = flags.save || !flags.nosave && !node.settings.save_points().is_empty();
        let saver = Arc::clone(&node);
        let prepared =
            tokio::task::spawn_blocking(move || saves::prepare_end(&saver, save, flags.force));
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
    node.request_shutdown();
    lifecycle::drain::close_clients(&node).await;
    backup::finish(&node).await;
    // For the answers to other members, and the last changes for replicas.
    tokio::time::sleep(Duration::from_millis(20)).await;
    node.quarantine.refuse();
    let whole = saves::at_end(&node);
    locks::close(&node, whole && node.settings.appendonly());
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

/// Enters the data directory.
fn enter_dir(settings: &Settings) -> Result<(), String> {
    let dir = settings.dir();
    std::env::set_current_dir(&dir)
        .map_err(|error| format!("can't change to directory {}: {error}", dir.display()))
}

/// Refuses to start without Raft on the data of a cluster member.
fn check_raft_dir(settings: &Settings) -> Result<(), String> {
    let raft_dir = raft_dir(settings);
    if !settings.raft() && Identity::is_in(&raft_dir) {
        return Err(format!(
            "{} holds the data of a cluster's member, and 'raft' is 'no': start with --raft yes, \
             or, if this server is to begin without that data, move the directory away or give \
             another 'dir'",
            raft_dir.display()
        ));
    }
    Ok(())
}

/// Enters the data directory and locks the directories in which state will be kept.
fn claim_dirs(settings: &Settings) -> Result<Claims, String> {
    enter_dir(settings)?;
    let granted = Quarantine::was_used(&settings.dir());
    let claims = Claims::at_start(settings, &raft_dir(settings), granted);
    let claims = claims.map_err(|error| error.to_string())?;
    check_raft_dir(settings)?;
    forming::check(settings)?;
    backup::check(settings)?;
    Ok(claims)
}

/// `--check`: checks whether the server would start with the configuration. Opens no ports and
/// locks no directories, because a server may be running with it.
fn check(config: &Config, text: &str) -> ExitCode {
    use std::io::Write;
    let settings = config.settings();
    let checked = holdfast::route::rename::apply(config.renamed_commands())
        .map_err(|error| error.to_string())
        .and_then(|()| enter_dir(settings))
        .and_then(|()| check_raft_dir(settings))
        .and_then(|()| forming::check(settings))
        .and_then(|()| backup::check(settings))
        .and_then(|()| match settings.raft() {
            true => raft::acceptable(config).map(drop),
            false => Ok(()),
        })
        .and_then(|()| tls::read(settings).map(drop))
        .and_then(|()| {
            let catalogue = Catalogue::new(holdfast::route::table().rows());
            let users = Users::new(catalogue, Arc::clone(settings));
            holdfast::acl::file::begin(&users, config.users(), &settings.aclfile())?;
            Ok(warnings::of_start(settings, &users))
        });
    match checked {
        Ok(warnings) => {
            for warning in warnings {
                let _ = writeln!(std::io::stdout(), "warning: {warning}");
            }
            let _ = write!(std::io::stdout(), "{text}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "the server would not start: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Prints the result of work on the files of a server that does not run.
fn told(done: Result<String, String>) -> ExitCode {
    use std::io::Write;
    match done {
        Ok(text) => {
            let _ = writeln!(std::io::stdout(), "{text}");
            ExitCode::SUCCESS
        }
        Err(text) => {
            let _ = writeln!(std::io::stderr(), "{text}");
            ExitCode::FAILURE
        }
    }
}

/// `--repair-journal DIR`
fn repair_journal(dir: std::path::PathBuf) -> ExitCode {
    use std::io::Write;
    // The manifest's name has the prefix of all names.
    let names = std::fs::read_dir(&dir).into_iter().flatten().flatten();
    let manifest = names
        .filter_map(|entry| entry.file_name().into_string().ok())
        .find_map(|name| name.strip_suffix(".manifest").map(str::to_owned));
    let names = Names::new(manifest.as_deref().unwrap_or("appendonly.aof").as_bytes());
    match holdfast_store::journal::repair(&Location { dir, names }) {
        Ok(lines) => {
            let _ = writeln!(std::io::stdout(), "{}", lines.join("\n"));
            ExitCode::SUCCESS
        }
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "the journal cannot be repaired: {error}");
            ExitCode::FAILURE
        }
    }
}

/// `--check-migration HOST[:PORT]`. Ends with an error if something would not work here.
fn check_migration(address: &str) -> ExitCode {
    use std::io::Write;
    // The variable that redis-cli reads.
    let password = std::env::var("REDISCLI_AUTH").ok().filter(|text| !text.is_empty());
    match holdfast::replicaof::survey::survey(address, password.as_deref()) {
        Ok(found) => {
            let _ = write!(std::io::stdout(), "{found}");
            if found.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "{address} cannot be checked: {error}");
            ExitCode::FAILURE
        }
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
