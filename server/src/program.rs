//! The program `holdfast-server`: does what its command line asks.
//!
//! It is in the library, because a binary compiles every `async fn` that it awaits once more.

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use holdfast_config::{Config, Request, help};

use crate::lifecycle::serve::serve;
use crate::net::workers::Runtimes;
use crate::observe::logging;
use crate::process::{command_line, daemon, restart};
use crate::route::rename;
use crate::tools::{check, journal, migration, new_cluster, recovery, restore};

/// Time for sending pending replies before the process ends.
const DRAIN: Duration = Duration::from_millis(200);

/// Runs the program to its end.
pub fn main() -> ExitCode {
    let argv = command_line::hide_secrets();
    crate::commands::table::install();
    restart::origin();
    let ended = argv.and_then(Config::from_args).map_err(|error| error.to_string()).and_then(run);
    ended.unwrap_or_else(|error| {
        let _ = writeln!(io::stderr(), "{error}");
        ExitCode::FAILURE
    })
}

/// An error is a text for the standard error.
fn run(request: Request) -> Result<ExitCode, String> {
    let text = match request {
        Request::Serve(config) => return start_server(*config),
        Request::CheckMigration(address) => return check_migration(&address),
        Request::RepairJournal(dir) => journal::repair(dir)?,
        Request::Migrate(plan) => migration::migrate(&plan).map_err(|error| error.to_string())?,
        Request::Check(config, summary) => check::check(&config, &summary)?,
        Request::Restore(config, file) => recovery::restore(*config, &file)?,
        Request::Backup(config, url, task) => restore::run(*config, &url, &task)?,
        Request::ForceNewCluster(config) => recovery::force_new_cluster(&config)?,
        Request::WriteFolders(plan) => new_cluster::write_folders(&plan)?,
        Request::Print(text) => text,
        Request::Version => help::version(command_line::program(), env!("HOLDFAST_BUILT_FROM")),
    };
    let _ = writeln!(io::stdout(), "{text}");
    Ok(ExitCode::SUCCESS)
}

/// Unlike the other tools, this one prints its report and still fails if something would not work here.
fn check_migration(address: &str) -> Result<ExitCode, String> {
    let found = migration::survey::survey(address)
        .map_err(|error| format!("The source cannot be checked: {error}"))?;
    let _ = write!(io::stdout(), "{found}");
    Ok(if found.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn start_server(config: Config) -> Result<ExitCode, String> {
    rename::apply(config.renamed_commands()).map_err(|error| error.to_string())?;
    let is_detached = daemon::detach(config.settings(), command_line::arguments())
        .map_err(|error| format!("The server can't go to the background: {error}"))?;
    if is_detached {
        return Ok(ExitCode::SUCCESS);
    }
    logging::start(&config).map_err(|error| format!("Can't open the log file: {error}"))?;
    holdfast_alloc::purge_sooner();
    choose_pages(config.settings().disable_thp());
    match Runtimes::start(config.settings()) {
        Ok(runtimes) => {
            let code = runtimes.run(|workers| serve(config, workers));
            runtimes.end(DRAIN);
            logging::flush();
            Ok(code)
        }
        Err(error) => {
            tracing::error!("the worker threads could not be started: {error}");
            Ok(ExitCode::FAILURE)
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
