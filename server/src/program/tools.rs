//! The options that check or repair something, print the result, and serve nobody.

use std::process::ExitCode;
use std::sync::Arc;

use holdfast_config::Config;
use holdfast_store::journal::{Location, Names};

use crate::acl::{Catalogue, Users};
use crate::lifecycle::directories::{check_raft_dir, enter_dir};
use crate::lifecycle::warnings;
use crate::member::{forming, raft};
use crate::persistence::feeds;
use crate::settings::{backup, tls};

/// `--check`: checks whether the server would start with the configuration. Opens no ports and
/// locks no directories, because a server may be running with it.
pub(super) fn check(config: &Config, text: &str) -> ExitCode {
    use std::io::Write;
    let settings = config.settings();
    let checked = crate::route::rename::apply(config.renamed_commands())
        .map_err(|error| error.to_string())
        .and_then(|()| enter_dir(settings))
        .and_then(|()| check_raft_dir(settings))
        .and_then(|()| forming::check(settings))
        .and_then(|()| backup::check(settings))
        .and_then(|()| match settings.raft() {
            true => raft::acceptable(config).map(drop),
            false => Ok(()),
        })
        .and_then(|()| tls::check(settings))
        .and_then(|of_certificates| {
            let catalogue = Catalogue::new(crate::route::table().rows());
            let users = Users::new(catalogue, Arc::clone(settings));
            crate::acl::file::begin(&users, config)?;
            Ok([of_certificates, warnings::of_check(config, &users)].concat())
        });
    match checked {
        Ok(warnings) => {
            for warning in &warnings {
                let _ = writeln!(std::io::stdout(), "warning: {warning}");
            }
            let _ = write!(std::io::stdout(), "{text}");
            if !warnings.is_empty() {
                let _ = writeln!(
                    std::io::stdout(),
                    "But it may be unsafe or not work: see the warnings above."
                );
            }
            ExitCode::SUCCESS
        }
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "the server would not start: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Prints the result of work on the files of a server that does not run.
pub(super) fn told(done: Result<String, String>) -> ExitCode {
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
pub(super) fn repair_journal(dir: std::path::PathBuf) -> ExitCode {
    use std::io::Write;
    // The manifest's name has the prefix of all names.
    let names = std::fs::read_dir(&dir).into_iter().flatten().flatten();
    let manifest = names
        .filter_map(|entry| entry.file_name().into_string().ok())
        .find_map(|name| name.strip_suffix(".manifest").map(str::to_owned));
    let names = Names::new(manifest.as_deref().unwrap_or("appendonly.aof").as_bytes());
    // What is cut off may have been read from a change feed.
    let repaired = feeds::distrust_journal(&dir.join(".."))
        .and_then(|()| holdfast_store::journal::repair(&Location { dir, names }));
    match repaired {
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
pub(super) fn check_migration(address: &str) -> ExitCode {
    use std::io::Write;
    match crate::migration::survey::survey(address) {
        Ok(found) => {
            let _ = write!(std::io::stdout(), "{found}");
            if found.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "The source cannot be checked: {error}");
            ExitCode::FAILURE
        }
    }
}
