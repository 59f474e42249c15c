//! Makes the target a replica of the source, and shows its progress until it has caught up.

use std::time::{Duration, Instant};

use holdfast_config::migration::{Direction, Migration};

use super::error::MigrationError::{self, Stopped};
use super::info::Info;
use super::login;
use super::progress::report;
use super::remote::Remote;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// This is longer than a replica waits between two attempts. A copy that is under way has no limit.
const FAILING_MAX: Duration = Duration::from_secs(40);
/// A replica applies this many bytes within a short pause.
const LAG_MAX: u64 = 1_000_000;

enum Progress {
    CaughtUp { keys: u64 },
    Behind { bytes: u64 },
    Copying(String),
    Failing(String),
}

pub(super) fn begin(
    migration: &Migration,
    source: &Remote,
    target: &mut Remote,
) -> Result<(), MigrationError> {
    let endpoint = source.endpoint();
    if migration.direction == Direction::In {
        // Neither the source's Sentinel nor its FAILOVER may promote the target before the cut-over.
        target.order(&["CONFIG", "SET", "replica-priority", "0"])?;
    }
    let info = target.info()?;
    if !info.has_link() || info.master().as_ref() != Some(&endpoint.address) {
        login::provide(source, target)?;
        target.order(&["REPLICAOF", &endpoint.address.host, &endpoint.address.port.to_string()])?;
    }
    let may_have_been_source = migration.direction == Direction::Back || migration.replaces;
    if may_have_been_source && let Err(error) = end_earlier_pause(target) {
        report(&format!(
            "{error}. If an earlier cut-over has paused the target, send CLIENT UNPAUSE to each node"
        ));
    }
    Ok(())
}

/// The target must be a replica by now, so that it refuses the writes that have waited.
fn end_earlier_pause(target: &mut Remote) -> Result<(), MigrationError> {
    let unpause = |node: &mut Remote| node.order(&["CLIENT", "UNPAUSE"]);
    unpause(target)?;
    target.open_other_members()?.iter_mut().try_for_each(unpause)
}

pub(super) fn wait(source: &mut Remote, target: &mut Remote) -> Result<(), MigrationError> {
    let began = Instant::now();
    let mut reported = began;
    let mut failing_for = Duration::ZERO;
    loop {
        let round = Instant::now();
        std::thread::sleep(POLL_INTERVAL);
        let progress =
            look(source, target).unwrap_or_else(|error| Progress::Failing(error.to_string()));
        let line = match progress {
            Progress::CaughtUp { keys } => {
                report(&format!("{target} has caught up with {source}: {keys} keys"));
                return Ok(());
            }
            Progress::Behind { bytes } => {
                failing_for = Duration::ZERO;
                format!("{bytes} bytes behind")
            }
            Progress::Copying(line) => line,
            Progress::Failing(why) if failing_for > FAILING_MAX => {
                return Err(Stopped(format!(
                    "{target} cannot copy {source}: {why}. Nothing was promoted, and a replica keeps trying. \
                     Correct that, and run the command again: after a failover, with the new master"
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

/// A long copy must outlast a broken connection.
fn fresh_info(server: &mut Remote) -> Result<Info, MigrationError> {
    server.info().or_else(|_| {
        *server = server.reopen()?;
        server.info()
    })
}

fn look(source: &mut Remote, target: &mut Remote) -> Result<Progress, MigrationError> {
    let replica = fresh_info(target)?;
    Ok(judge(&fresh_info(source)?, &replica))
}

fn judge(source: &Info, target: &Info) -> Progress {
    let failure = target.get("holdfast_master_link_failure");
    match target.lag_behind(source) {
        Some(bytes) if bytes > LAG_MAX => Progress::Behind { bytes },
        // Until then, a restart would bring back the target's earlier data.
        Some(_) if target.is_set("aof_rewrite_in_progress") || target.is_set("aof_rewrite_scheduled") => {
            Progress::Copying("the target writes its append-only file".into())
        }
        Some(_) => Progress::CaughtUp { keys: target.keys() },
        None if target.master().is_none() => Progress::Failing("the target is no replica any more".into()),
        None if target.is_set("master_sync_in_progress") => {
            Progress::Copying(match target.number("master_sync_read_bytes") {
                Some(bytes) => format!("{bytes} bytes received"),
                None => format!("loading, {} keys", target.keys()),
            })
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
