//! Compares the data with the target's `maxmemory`. A replica ignores that limit, so only the promotion would show
//! that the data does not fit: the target would then refuse writes, or evict keys.

use super::error::MigrationError::{self, Stopped};
use super::progress::report;
use super::remote::Remote;

/// The same data can take a third less memory in another server. Beyond this factor, a copy is not worth the risk
/// that it exhausts the target's machine.
const SHRINKS_BY_MAX: u64 = 2;
const ADVICE: &str = "Raise maxmemory on each node of the target, or delete keys at the source, and run the command \
    again. A cache can get its lower limit back after the cut-over";

/// A Redis replica that obeys its limit evicts keys and drops writes, and its offset shows neither.
pub(super) fn require_limit_ignored(target: &mut Remote) -> Result<(), MigrationError> {
    let info = target.info()?;
    if info.is_holdfast()
        || info.memory_limit().is_none()
        || target.setting("replica-ignore-maxmemory")?.as_deref() != Some("no")
    {
        return Ok(());
    }
    let next = match info.master() {
        Some(_) => {
            "It may have lost some already, so also send it REPLICAOF NO ONE, and add --replace"
        }
        None => "Nothing has changed",
    };
    Err(Stopped(format!(
        "{target} would lose keys unnoticed if the copy reached its maxmemory. Send it CONFIG SET \
         replica-ignore-maxmemory yes. {next}"
    )))
}

/// Judges by the size at the source, which is only an estimate.
pub(super) fn forecast(source: &mut Remote, target: &mut Remote) -> Result<(), MigrationError> {
    let (at_source, at_target) = (source.info()?, target.info()?);
    let size = at_source.number("used_memory_dataset").unwrap_or(0).min(at_source.counted_memory());
    let limit = at_target.memory_limit().unwrap_or(u64::MAX);
    // With several groups, a node may get only a part of the data.
    if size <= limit || at_target.has_several_groups() {
        return Ok(());
    }
    let sizes = format!(
        "The data takes {} at {source}, but the maxmemory of {target} is {}",
        mebibytes(size),
        mebibytes(limit)
    );
    if size / SHRINKS_BY_MAX > limit {
        return Err(Stopped(format!("{sizes}. Nothing has changed. {ADVICE}")));
    }
    report(&format!("{sizes}. The copy will show whether it fits"));
    Ok(())
}

/// Judges a target that has the data. It connects beforehand, so that no pause waits for that.
pub(super) struct MemoryCheck {
    /// The other members that enforce a limit. Behind a proxy they may be out of reach, but that prefers the leader.
    members: Vec<Remote>,
}

impl MemoryCheck {
    pub(super) fn open(target: &mut Remote) -> Result<Self, MigrationError> {
        let info = target.info()?;
        let members = match info.has_several_groups() {
            true => target.open_other_members().unwrap_or_default(),
            // The leader of a single group enforces the lowest limit of any member.
            false => target.open_leader(&info).into_iter().collect(),
        };
        Ok(Self { members })
    }

    pub(super) fn run(&mut self, target: &mut Remote) -> Result<(), MigrationError> {
        require_room(target)?;
        self.members.iter_mut().try_for_each(require_room)
    }
}

fn require_room(node: &mut Remote) -> Result<(), MigrationError> {
    let info = node.info()?;
    let size = info.counted_memory();
    match info.memory_limit() {
        Some(limit) if size > limit => Err(Stopped(format!(
            "The data takes {} at {node}, but its maxmemory is {}. It stays a replica, because as a master it would \
             evict keys or refuse writes. {ADVICE}",
            mebibytes(size),
            mebibytes(limit)
        ))),
        _ => Ok(()),
    }
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
