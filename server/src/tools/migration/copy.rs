//! Makes the target a replica of the source, and shows its progress until it has caught up.

use std::time::{Duration, Instant};

use holdfast_config::migration::{Direction, Migration};

use super::signals::Signals;
use super::undo::Undo;
use super::{announcement, history, login};
use crate::tools::remote::endpoint::Endpoint;
use crate::tools::remote::error::RemoteError::{self, Stopped};
use crate::tools::remote::info::Info;
use crate::tools::remote::{Remote, report};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// This is longer than a replica waits between two attempts. A copy that is under way has no limit.
const FAILING_MAX: Duration = Duration::from_secs(40);
/// A replica applies this many bytes within a short pause.
const LAG_MAX: u64 = 1_000_000;

enum Progress {
    CaughtUp {
        keys: u64,
    },
    Behind {
        bytes: u64,
    },
    /// The target has the data, but work is left from the load.
    Settling(&'static str),
    Copying(String),
    Failing(String),
}

/// How far `wait` waits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    /// The target has loaded the source's snapshot.
    Loaded,
    CaughtUp,
}

pub(super) fn run(
    migration: &Migration,
    source: &mut Remote,
    target: &mut Remote,
    signals: &mut Signals,
) -> Result<(), RemoteError> {
    let began = Instant::now();
    let info = target.info()?;
    let is_linked = info.has_link() && info.master().as_ref() == Some(&source.endpoint().address);
    let login = if is_linked { None } else { login::choose(source, target)? };
    let mut undo = Undo::new(source, target)?;
    let loaded = configure(migration, login, target, &mut undo).and_then(|()| {
        if !is_linked {
            undo.replicate(target)?;
        }
        wait(Goal::Loaded, began, source, target, signals)
    });
    loaded.map_err(|error| undo.run(target, &error))?;
    // An earlier pause lasts until here, because a target that is restored must not take writes again.
    let may_have_been_source = migration.direction == Direction::Back
        || migration.replaces
        || history::has_handed_over(target)?;
    if may_have_been_source && let Err(error) = end_earlier_pause(target) {
        report(&format!(
            "{error}. If an earlier cut-over has paused the target, send CLIENT UNPAUSE to each node"
        ));
    }
    wait(Goal::CaughtUp, began, source, target, signals).map_err(|error| {
        Stopped(format!("{error}. Nothing was promoted, and {target} stays a replica"))
    })
}

fn configure(
    migration: &Migration,
    login: Option<Endpoint>,
    target: &mut Remote,
    undo: &mut Undo,
) -> Result<(), RemoteError> {
    if migration.direction == Direction::In {
        // Neither the source's Sentinel nor its FAILOVER may promote the target before the cut-over.
        undo.set(target, "replica-priority", "0")?;
    } else {
        announcement::add(target, undo);
    }
    if let Some(Endpoint { address, user, password, .. }) = login {
        undo.set(target, "masteruser", &user.unwrap_or_default())?;
        undo.set(target, "masterauth", &password.unwrap_or_default())?;
        report(&format!("{target} now has the login of {address} in masterauth and masteruser"));
    }
    Ok(())
}

/// The target must be a replica by now, so that it refuses the writes that have waited.
fn end_earlier_pause(target: &mut Remote) -> Result<(), RemoteError> {
    let unpause = |node: &mut Remote| node.order(&["CLIENT", "UNPAUSE"]);
    unpause(target)?;
    target.open_other_members()?.iter_mut().try_for_each(unpause)
}

fn wait(
    goal: Goal,
    began: Instant,
    source: &mut Remote,
    target: &mut Remote,
    signals: &mut Signals,
) -> Result<(), RemoteError> {
    let mut reported = Instant::now();
    let mut failing_for = Duration::ZERO;
    loop {
        let round = Instant::now();
        signals.sleep(POLL_INTERVAL)?;
        let progress =
            look(source, target).unwrap_or_else(|error| Progress::Failing(error.to_string()));
        let line = match progress {
            Progress::CaughtUp { .. } | Progress::Behind { .. } | Progress::Settling(_)
                if goal == Goal::Loaded =>
            {
                return Ok(());
            }
            Progress::CaughtUp { keys } => {
                report(&format!("{target} has caught up with {source}: {keys} keys"));
                return Ok(());
            }
            Progress::Behind { bytes } => {
                failing_for = Duration::ZERO;
                format!("{bytes} bytes behind")
            }
            Progress::Settling(line) => line.to_owned(),
            Progress::Copying(line) => line,
            Progress::Failing(why) if failing_for > FAILING_MAX => {
                return Err(Stopped(format!(
                    "{target} cannot copy {source}: {why}. Correct that, and run the command again: after a \
                     failover, with the new master"
                )));
            }
            Progress::Failing(why) => {
                failing_for += round.elapsed();
                why
            }
        };
        if reported.elapsed() >= REPORT_INTERVAL {
            report(&format!("{:>5} s  {line}", began.elapsed().as_secs()));
            reported = Instant::now();
        }
    }
}

fn look(source: &mut Remote, target: &mut Remote) -> Result<Progress, RemoteError> {
    let replica = target.fresh_info()?;
    Ok(judge(&source.fresh_info()?, &replica))
}

fn judge(source: &Info, target: &Info) -> Progress {
    let failure = target.get("holdfast_master_link_failure");
    match target.lag_behind(source) {
        Some(bytes) if bytes > LAG_MAX => Progress::Behind { bytes },
        // Until then, a restart would bring back the target's earlier data.
        Some(_) if target.is_set("aof_rewrite_in_progress") || target.is_set("aof_rewrite_scheduled") => {
            Progress::Settling("the target writes its append-only file")
        }
        // Redis counts its earlier data until that is freed.
        Some(_) if target.is_freeing_excess() => Progress::Settling("the target frees its earlier data"),
        Some(_) => Progress::CaughtUp { keys: target.keys() },
        None if target.master().is_none() => Progress::Failing("the target is no replica any more".into()),
        None if target.is_receiving_snapshot() => {
            Progress::Copying(match target.number("master_sync_read_bytes") {
                Some(bytes) => format!("{bytes} bytes received"),
                None => format!("loading, {} keys", target.keys()),
            })
        }
        None if source.is_sending_snapshot() && target.has_link() && target.shares_history(source) => {
            Progress::Settling("the source completes its snapshot")
        }
        None if source.is_sending_snapshot() => Progress::Copying("the source sends its snapshot".into()),
        None if target.has_link() => Progress::Failing(
            "the target follows another server. Name one node, by an address that means the same there".into(),
        ),
        // A follower does not see how far its leader has read the snapshot.
        None if target.is_holdfast() && failure.is_none() => Progress::Copying("waiting for the snapshot".into()),
        None => Progress::Failing(format!("the link is down: {}", failure.unwrap_or("see the target's log"))),
    }
}
