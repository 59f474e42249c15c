//! `--migrate`, `--migrate-back` and `--check-migration`: a client of two running servers.
//!
//! The data does not pass through it. After the `checks`, the target replicates the source (`copy`), and then takes
//! its place (`cut_over`). An operator can interrupt any step, and run the command again. Once it has succeeded,
//! `history` refuses a repeat.

mod announcement;
mod checks;
mod copy;
mod cut_over;
mod history;
mod left_behind;
mod login;
mod memory;
mod settings;
mod signals;
pub(crate) mod survey;
mod undo;
mod users;

use holdfast_config::migration::Migration;

use memory::MemoryCheck;
use signals::Signals;

use super::remote::endpoint::{Endpoint, Side};
use super::remote::error::RemoteError;
use super::remote::{Remote, report};

/// Returns what the operator must do next.
pub(crate) fn migrate(migration: &Migration) -> Result<String, RemoteError> {
    let mut source = Remote::open(Endpoint::read(Side::Source, &migration.source)?)?;
    let mut target = Remote::open(Endpoint::read(Side::Target, &migration.target)?)?;
    checks::before_copy(migration, &mut source, &mut target)?;
    let mut signals = Signals::new()?;
    copy::run(migration, &mut source, &mut target, &mut signals)?;
    let has_unsaved_users = users::copy(&mut source, &mut target)?;
    let mut memory = MemoryCheck::open(&mut source, &mut target)?;
    memory.run(&mut target)?;
    if !migration.cuts_over {
        return Ok("It stays a replica. To finish, run the command again with --cut-over".into());
    }
    checks::before_cut_over(migration, &mut source)?;
    let next_steps = history::record_around(&mut source, &mut target, |source, target| {
        cut_over::run(source, target, migration.pause, &mut memory, &mut signals)
    })?;
    login::remove(migration.direction, &mut target);
    announcement::remove(&mut target);
    if has_unsaved_users {
        // Before the cut-over, CONFIG REWRITE would also write `replicaof`, and a restart would then replace the data.
        report(
            "To keep the copied ACL users at a restart, now send the target CONFIG REWRITE, or ACL SAVE if it has an aclfile",
        );
    }
    Ok(next_steps)
}
