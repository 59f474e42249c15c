//! `--check`: checks whether the server would start with a configuration.
//!
//! It opens no ports and locks no directories, because a server may be running with that configuration.

use std::sync::Arc;

use holdfast_config::Config;

use crate::acl::{self, Catalogue, Users};
use crate::lifecycle::directories::{check_raft_dir, enter_dir};
use crate::lifecycle::warnings;
use crate::member::{forming, raft};
use crate::route::{rename, table};
use crate::settings::{backup, tls};

/// Returns the warnings, followed by `summary`.
pub(crate) fn check(config: &Config, summary: &str) -> Result<String, String> {
    let warnings =
        warnings_of(config).map_err(|error| format!("the server would not start: {error}"))?;
    let mut lines: Vec<_> = warnings.iter().map(|warning| format!("warning: {warning}")).collect();
    lines.extend(summary.lines().map(str::to_owned));
    if !warnings.is_empty() {
        lines.push("But it may be unsafe or not work: see the warnings above.".to_owned());
    }
    Ok(lines.join("\n"))
}

fn warnings_of(config: &Config) -> Result<Vec<String>, String> {
    let settings = config.settings();
    rename::apply(config.renamed_commands()).map_err(|error| error.to_string())?;
    enter_dir(settings)?;
    check_raft_dir(settings)?;
    forming::check(settings)?;
    backup::check(settings)?;
    if settings.raft() {
        raft::acceptable(config)?;
    }
    let of_certificates = tls::check(settings)?;
    let users = Users::new(Catalogue::new(table().rows()), Arc::clone(settings));
    acl::file::begin(&users, config, &settings.dir())?;
    Ok([of_certificates, warnings::of_check(config, &users)].concat())
}
