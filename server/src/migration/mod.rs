//! `--migrate`, `--migrate-back` and `--check-migration`: a client of two running servers.
//!
//! The data does not pass through it. After the `checks`, the target replicates the source (`copy`), and then takes
//! its place (`cut_over`). An operator can interrupt any step, and run the command again.

mod checks;
mod copy;
mod cut_over;
mod endpoint;
mod error;
mod info;
mod login;
mod progress;
mod remote;
mod stream;
pub(crate) mod survey;

use holdfast_config::migration::Migration;

use endpoint::{Endpoint, Side};
use error::MigrationError;
use remote::Remote;

/// Returns what the operator must do next.
pub(crate) fn migrate(migration: &Migration) -> Result<String, MigrationError> {
    let mut source = Remote::open(Endpoint::read(Side::Source, &migration.source)?)?;
    let mut target = Remote::open(Endpoint::read(Side::Target, &migration.target)?)?;
    checks::before_copy(migration, &mut source, &mut target)?;
    copy::begin(migration, &source, &mut target)?;
    copy::wait(&mut source, &mut target)?;
    if !migration.cuts_over {
        return Ok("It stays a replica. To finish, run the command again with --cut-over".into());
    }
    checks::before_cut_over(&mut source)?;
    cut_over::run(&source, &mut target, migration.pause)
}
