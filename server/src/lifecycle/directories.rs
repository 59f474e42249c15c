//! Enters, checks and locks the directories of a server before anything is read from them.

use std::io;

use holdfast_config::settings::{FsyncPolicy, path};
use holdfast_config::{Config, Settings};
use holdfast_raft::peers::identity::Identity;
use holdfast_store::claim::Claims;
use holdfast_store::sharing::{self, DirChoice};
use holdfast_store::tenant::{self, Tenant};
use rustix::fs::{Access, AtFlags, CWD, accessat};

use super::image;
use crate::member::forming;
use crate::settings::backup;

/// Enters the data directory.
pub(crate) fn enter_dir(settings: &Settings) -> Result<(), String> {
    let dir = settings.dir();
    std::env::set_current_dir(&dir)
        .map_err(|error| format!("can't change to directory {}: {error}", dir.display()))
}

/// Refuses to start without Raft on the data of a cluster member.
pub(crate) fn check_raft_dir(settings: &Settings) -> Result<(), String> {
    let raft_dir = settings.raft_dir();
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
pub(super) fn claim_dirs(config: &Config) -> Result<Claims, String> {
    let settings = config.settings();
    enter_dir(settings)?;
    let choice = match config.is_given("dir") || image::is_in_image() {
        true => DirChoice::Chosen,
        false => DirChoice::WorkingDirectory,
    };
    let claims = sharing::settle(config, choice).map_err(|error| unusable(settings, &error))?;
    if settings.raft() && settings.raft_dir().is_dir() {
        claims.take_raft_dir(&settings.raft_dir()).map_err(|error| error.to_string())?;
    }
    check_raft_dir(settings)?;
    forming::check(settings)?;
    backup::check(settings)?;
    if sharing::keeps_data(settings) {
        check_writable(settings)?;
    }
    log_place(settings, claims.tenant());
    Ok(claims)
}

fn unusable(settings: &Settings, error: &io::Error) -> String {
    if settings.raft() || error.kind() == io::ErrorKind::ResourceBusy {
        return error.to_string();
    }
    format!(
        "the data cannot be kept in {}: {error}. Name a writable directory with --dir, or run a cache \
         that keeps nothing with --save \"\"",
        settings.dir().display()
    )
}

/// Refuses a directory in which a server that keeps data could create no file.
fn check_writable(settings: &Settings) -> Result<(), String> {
    accessat(CWD, settings.dir(), Access::WRITE_OK, AtFlags::EACCESS)
        .map_err(|error| unusable(settings, &error.into()))
}

/// Tells where the data is, and what a crash would lose.
fn log_place(settings: &Settings, tenant: &Tenant) {
    const CACHE: &str = "For a cache that keeps nothing, start with --save \"\"";
    if settings.raft() {
        return;
    }
    let state_dir = tenant.state_dir(&settings.dir());
    if settings.appendonly() {
        let journal = state_dir.join(path(&settings.appenddirname()));
        let synced = match settings.appendfsync() {
            FsyncPolicy::Always => "synced before each reply",
            FsyncPolicy::EverySecond => "synced once a second",
            FsyncPolicy::No => "synced when the system likes",
        };
        tracing::info!("The data is in the journal {}, {synced}. {CACHE}", journal.display());
    } else if settings.save_points().is_empty() {
        tracing::info!("The data is only in memory, and is lost when this server ends");
    } else {
        let dump = settings.dir().join(path(&settings.dbfilename()));
        tracing::info!(
            "The data is in the snapshot {}, and a crash loses what is newer. To lose nothing, start \
             with --appendonly yes. {CACHE}",
            dump.display()
        );
    }
    if tenant.is_guest() {
        let dir = settings.dir();
        let owner = tenant::owner_of(&dir)
            .map_or("another server".into(), |names| format!("the server with {names}"));
        let (dir, state_dir) = (dir.display(), state_dir.display());
        tracing::warn!(
            "{dir} has the data of {owner}, which is not loaded. This server keeps its own files apart, in \
             {state_dir}. To give it that data instead, delete this folder, and start with --dir and that \
             dbfilename. See \"Several servers in one directory\" in docs/reference/server.md"
        );
    }
}
