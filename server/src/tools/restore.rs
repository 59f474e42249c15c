//! The tools for a continuous backup: `--restore URL`, `--verify-backup`, `--list-backups` and `--retire-branch`, and for
//! single keys `--list-changes` and `--restore-keys`.
//!
//! Invariant: the directory gets no data unless every object has been read and applied.

mod changes;
mod keys;
mod loader;

use std::fs::File;
use std::io::{self, Write};
use std::time::Instant;

use holdfast_backup::{Archive, Store, Time};
use holdfast_config::{BackupTask, Config, Target};
use holdfast_engine::dump::Sink;
use holdfast_engine::dump::record::Detail;
use holdfast_engine::host::Alone;
use holdfast_engine::time::Date;
use holdfast_store::files;
use holdfast_store::rdb::{self, Joined};
use parking_lot::Mutex;

use self::loader::{Done, Loader, TELL_EVERY};
use super::recovery;
use crate::node::{Node, tokens};
use crate::persistence::lost_locks;
use crate::settings::backup::{key, location};
use crate::settings::profile;

const PIECE_LEN: usize = 256 << 10;

/// Does a task on the backup at `url`. Returns a text for the operator.
///
/// # Errors
/// Such a text, which names the cause.
pub fn run(config: Config, url: &str, task: &BackupTask) -> Result<String, String> {
    let settings = config.settings();
    let archive = Store::retrying_at(&location(settings, url), tell_retry)
        .and_then(|store| Ok(Archive::new(store, key(settings)?)))
        .map_err(|error| error.to_string())?;
    let chosen = |Target { until, branch }: &Target| -> Done<_> {
        let until = until.as_deref().map(str::parse::<Time>).transpose()?;
        Ok((archive.choose(*branch)?, until))
    };
    let failed = |error| format!("{url} cannot be restored: {error}");
    match task {
        BackupTask::List => {
            list(&archive).map_err(|error| format!("{url} cannot be listed: {error}"))
        }
        BackupTask::Verify(target) => {
            chosen(target).and_then(|(branch, until)| verify(&branch, until)).map_err(failed)
        }
        BackupTask::Restore(target) => {
            let node = recovery::vacant(config)?;
            chosen(target)
                .and_then(|(branch, until)| restore(&branch, until, &node))
                .map_err(failed)
        }
        BackupTask::ListChanges(listing) => chosen(&listing.end)
            .and_then(|(branch, until)| changes::list(&branch, listing, until))
            .map_err(|error| format!("the changes in {url} cannot be listed: {error}")),
        BackupTask::RestoreKeys(task) => {
            keys::restore(&archive, task).map_err(|error| error.to_string())
        }
        BackupTask::Retire(number) => match archive.retire(*number) {
            Ok(()) => Ok(format!(
                "branch {number} is retired, unless its writer still runs. --branch {number} restores it until \
                 backup-retention has passed"
            )),
            Err(error) => Err(format!("no branch of {url} is retired: {error}")),
        },
    }
}

fn tell_retry(why: &str) {
    static TOLD: Mutex<Option<Instant>> = Mutex::new(None);
    let mut told = TOLD.lock();
    if told.is_none_or(|at| at.elapsed() > TELL_EVERY) {
        *told = Some(Instant::now());
        let _ = writeln!(io::stderr(), "the store fails, and is asked again: {why}");
    }
}

fn list(archive: &Archive) -> Done<String> {
    let (forks, mut lines) = (archive.forks()?, Vec::new());
    if forks.is_empty() {
        lines = lines_of(archive)?;
    }
    for branch in forks {
        lines.push(branch.to_string());
        let own =
            lines_of(&branch.archive).unwrap_or_else(|error| vec![format!("warning: {error}")]);
        lines.extend(own.iter().map(|line| format!("  {line}")));
    }
    Ok(lines.join("\n"))
}

/// The ranges of one branch, and then its flushes.
fn lines_of(archive: &Archive) -> Done<Vec<String>> {
    // Says why, if there are none or the end is missing.
    let (ranges, warning) = (archive.ranges()?, archive.restore(None).err());
    if ranges.is_empty() {
        return Err(warning.map_or("no snapshot is whole: see --verify-backup".into(), Into::into));
    }
    let flushes = archive.flushes()?.into_iter().filter_map(|flush| {
        let earlier = ranges.iter().filter(|range| range.from < flush.time);
        let covering = earlier.clone().filter(|range| flush.before() <= range.until);
        if covering.clone().count() > 1 {
            return Some(format!(
                "{flush}: two ranges have that time, and --until takes the later one"
            ));
        }
        let until = covering.chain(earlier.rev()).next()?.until.min(flush.before());
        Some(format!("{flush}: the last moment before it is --until {until}"))
    });
    let lines = ranges
        .iter()
        .map(|range| format!("{} to {}, snapshots: {}", range.from, range.until, range.snapshots));
    Ok(lines.chain(flushes).chain(warning.map(|error| format!("warning: {error}"))).collect())
}

/// Restores in memory, and compares the digests. Returns a text for the operator.
///
/// # Errors
/// If the backup cannot be restored, or the data differs.
pub fn verify(archive: &Archive, until: Option<Time>) -> Done<String> {
    let mut loader = Loader::new(archive, until)?;
    loader.compared = Some(0);
    loader.load(&mut |_, _| Ok(()))?;
    let digests = match loader.compared.unwrap_or(0) {
        0 => "no digest follows its snapshot yet".to_owned(),
        count => format!("{count} digests of shards match"),
    };
    Ok(format!(
        "the backup restores {} keys as of {}: {} objects are whole, and {digests}",
        loader.keys,
        loader.time,
        loader.restore.progress().0
    ))
}

fn restore(archive: &Archive, until: Option<Time>, node: &Node) -> Done<String> {
    let mut loader = Loader::new(archive, until)?;
    let dir = node.settings.dir();
    let notes = files::replace(&node.persist.rdb_path(), |file| {
        write_rdb(&mut loader, node, file).map_err(|error| io::Error::other(error.to_string()))?;
        // The end of the backup counts, also if an earlier moment is restored.
        let wait = lost_locks::note_restore(node, loader.restore.ends.0.unsigned_abs())?;
        Ok(wait + &profile::write(&dir, &loader.profile)?)
    })?;
    Ok(format!(
        "restored {} keys as of {}{notes}{}. Give it a new backup-url",
        loader.keys,
        loader.time,
        recovery::next_step(&dir)
    ))
}

fn write_rdb(loader: &mut Loader<'_>, node: &Node, out: &mut File) -> Done<()> {
    let failed =
        |error| format!("{} cannot be written: {error}", node.persist.rdb_path().display());
    let mut file = Joined::begin(out, &[], 0).map_err(failed)?;
    let mut token = loader.restore.last_token;
    let mut len = 0;
    loader.load(&mut |loader, keyspace| {
        token = token.max(keyspace.locks().token());
        let snapshot = keyspace
            .begin_snapshot(Detail::Plain, Sink::plain(), &Alone, || {})
            .expect("Invariant: nothing else uses this data");
        rdb::write_part(snapshot, keyspace.slots(), PIECE_LEN, |piece| {
            len += piece.len();
            loader.tell(|| format!("written {len} bytes"));
            Ok(file.put(piece).map_err(failed)?)
        })
    })?;
    // Not the end of the backup, which moves on while its source runs.
    let since = Date(loader.restore.begins.0);
    file.raise_token(tokens::after_loss(token, since, node.clock.date())).map_err(failed)?;
    file.end().map_err(failed)?;
    Ok(())
}
