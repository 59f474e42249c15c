//! Enters, checks and locks the directories of a server before anything is read from them.

use holdfast_config::Settings;
use holdfast_raft::peers::identity::Identity;
use holdfast_store::claim::Claims;
use holdfast_store::quarantine::Quarantine;

use crate::lifecycle::raft::raft_dir;
use crate::{backup, forming};

/// Enters the data directory.
pub(super) fn enter_dir(settings: &Settings) -> Result<(), String> {
    let dir = settings.dir();
    std::env::set_current_dir(&dir)
        .map_err(|error| format!("can't change to directory {}: {error}", dir.display()))
}

/// Refuses to start without Raft on the data of a cluster member.
pub(super) fn check_raft_dir(settings: &Settings) -> Result<(), String> {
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
pub(super) fn claim_dirs(settings: &Settings) -> Result<Claims, String> {
    enter_dir(settings)?;
    let granted = Quarantine::was_used(&settings.dir());
    let claims = Claims::at_start(settings, &raft_dir(settings), granted);
    let claims = claims.map_err(|error| error.to_string())?;
    check_raft_dir(settings)?;
    forming::check(settings)?;
    backup::check(settings)?;
    Ok(claims)
}
