//! The program `holdfast-server`: does what its command line asks.
//!
//! It is in the library, because a binary compiles every `async fn` that it awaits once more.

mod new_cluster;
mod tools;

use std::process::ExitCode;
use std::time::Duration;

use holdfast_config::{Config, Request, help};

use crate::backup;
use crate::lifecycle::recovery;
use crate::lifecycle::serve::serve;
use crate::migration::migrate;
use crate::net::workers::Runtimes;
use crate::observe::logging;
use crate::process::{command_line, daemon, restart};
use tools::{check, check_migration, repair_journal, told};

/// Time for sending pending replies before the process ends.
const DRAIN: Duration = Duration::from_millis(200);

/// Runs the program to its end.
pub fn main() -> ExitCode {
    let argv = command_line::hide_secrets();
    crate::commands::table::install();
    restart::origin();
    let config = match argv.and_then(Config::from_args) {
        Ok(Request::Serve(config)) => *config,
        Ok(Request::RepairJournal(dir)) => return repair_journal(dir),
        Ok(Request::CheckMigration(address)) => return check_migration(&address),
        Ok(Request::Migrate(plan)) => {
            return told(migrate(&plan).map_err(|error| error.to_string()));
        }
        Ok(Request::Check(config, text)) => return check(&config, &text),
        Ok(Request::Restore(config, file)) => return told(recovery::restore(*config, &file)),
        Ok(Request::Backup(config, url, task)) => return told(backup::run(*config, &url, &task)),
        Ok(Request::ForceNewCluster(config)) => return told(recovery::force_new_cluster(&config)),
        Ok(Request::WriteFolders(plan)) => return told(new_cluster::write_folders(&plan)),
        Ok(Request::Print(text)) => return told(Ok(text)),
        Ok(Request::Version) => return told(Ok(help::version(env!("HOLDFAST_BUILT_FROM")))),
        Err(error) => {
            use std::io::Write;
            let _ = writeln!(std::io::stderr(), "{error}");
            return ExitCode::FAILURE;
        }
    };
    if let Err(error) = crate::route::rename::apply(config.renamed_commands()) {
        use std::io::Write;
        let _ = writeln!(std::io::stderr(), "{error}");
        return ExitCode::FAILURE;
    }
    match daemon::detach(config.settings(), command_line::arguments()) {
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
    choose_pages(config.settings().disable_thp());
    let count = config.settings().worker_threads();
    match Runtimes::start(config.settings()) {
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

/// With transparent huge pages, each thread has one for each size of allocation, and hardly uses it.
/// The allocator disables them when it starts (its feature `no_thp`), so that pages from before this
/// call are small.
fn choose_pages(disable_thp: bool) {
    if let Err(error) = holdfast_os::disable_huge_pages(disable_thp) {
        tracing::debug!(%error, "disable-thp could not be applied");
    }
}
