//! Refuses a migration that would lose data, or could not finish. These checks change nothing.

use holdfast_config::migration::{Direction, Migration};

use super::left_behind::{self, Target};
use super::settings::Values;
use super::{history, memory};
use crate::outbound::Reply;
use crate::tools::remote::error::RemoteError::{self, Stopped};
use crate::tools::remote::info::Info;
use crate::tools::remote::{Remote, report};

/// Older releases of Redis cannot load Holdfast's snapshot.
const TARGET_MAJOR_MIN: u32 = 7;

pub(super) fn before_copy(
    migration: &Migration,
    source: &mut Remote,
    target: &mut Remote,
) -> Result<(), RemoteError> {
    let (at_source, at_target) = (source.info()?, target.info()?);
    if at_source.is_same_service(&at_target) {
        return Err(Stopped(format!("{source} and {target} are the same server or cluster")));
    }
    let wrong_order = |server: &Remote| {
        Stopped(format!(
            "{server} is not Holdfast. The order is --migrate REDIS HOLDFAST, or --migrate-back HOLDFAST REDIS"
        ))
    };
    match migration.direction {
        Direction::In if !at_target.is_holdfast() => return Err(wrong_order(target)),
        Direction::Back if !at_source.is_holdfast() => return Err(wrong_order(source)),
        Direction::In | Direction::Back => {}
    }
    let is_resumed = at_target.master().as_ref() == Some(&source.endpoint().address)
        || at_target.shares_history(&at_source);
    if !is_resumed {
        history::refuse_repeat(source, target)?;
    }
    if migration.direction == Direction::Back {
        require_master(source, &at_source)?;
        require_recent(target, &at_target)?;
        require_no_sentinel(target)?;
    }
    require_matching_tls(source, target)?;
    match migration.cuts_over {
        true => before_cut_over(migration, source)?,
        false => require_all_slots(migration, source, &at_source)?,
    }
    if !migration.replaces && !is_resumed && has_data(target)? {
        return Err(Stopped(format!(
            "{target} has data of its own, which the data of {source} would replace. Nothing has changed. \
             To erase it, add --replace"
        )));
    }
    memory::require_limit_ignored(target)?;
    // A target that has the data already is judged by what happens, not by a forecast.
    if !is_resumed {
        memory::forecast(source, target)?;
        if migration.cuts_over {
            require_pause(source)?;
        }
    }
    report_left_behind(source, &at_target)?;
    report_missing_settings(source, target)
}

pub(super) fn before_cut_over(
    migration: &Migration,
    source: &mut Remote,
) -> Result<(), RemoteError> {
    let info = source.info()?;
    require_master(source, &info)?;
    require_all_slots(migration, source, &info)?;
    require_no_sentinel(source)
}

/// A node of a Redis Cluster sends only the keys of its own shard. Holdfast can pose as one, but sends all.
fn require_all_slots(
    migration: &Migration,
    source: &mut Remote,
    info: &Info,
) -> Result<(), RemoteError> {
    if migration.takes_one_shard
        || info.is_holdfast()
        || !info.is_set("cluster_enabled")
        || is_only_shard(source.ask(&["CLUSTER", "NODES"])?.text())
    {
        return Ok(());
    }
    Err(Stopped(format!(
        "{source} is one shard of a Redis Cluster, so the keys of the other shards would be missing. To move only this \
         shard, add --one-shard. To move all, see 'Hosted Redis and Redis Cluster' in docs/operating/migration.md"
    )))
}

/// Whether this reply to CLUSTER NODES gives no slot to any node but the one that answers, or its master.
fn is_only_shard(nodes: &str) -> bool {
    /// A line begins with the id, the address, the flags and the master's id. Slots follow after this many words.
    const SLOTS_FROM: usize = 8;
    let nodes: Vec<Vec<&str>> = nodes.lines().map(|line| line.split(' ').collect()).collect();
    let own = nodes.iter().find_map(|words| match words[..] {
        [id, _, flags, master, ..] if flags.contains("myself") => Some([id, master]),
        _ => None,
    });
    own.is_some_and(|own| {
        nodes.iter().all(|words| words.len() <= SLOTS_FROM || own.contains(&words[0]))
    })
}

fn require_pause(source: &mut Remote) -> Result<(), RemoteError> {
    source.pause_refusal()?.map_or(Ok(()), |refusal| {
        Err(Stopped(format!(
            "{source} refuses CLIENT PAUSE, which the cut-over needs: {refusal}. Nothing has changed. Allow that \
             command, or copy without --cut-over, stop your writers, and send REPLICAOF NO ONE to the target"
        )))
    })
}

/// A pause at a replica would stop no writes.
pub(super) fn require_master(source: &Remote, info: &Info) -> Result<(), RemoteError> {
    info.master().map_or(Ok(()), |master| {
        Err(Stopped(format!(
            "{source} is a replica of {master}, which takes the writes. The source must be the master"
        )))
    })
}

fn require_recent(target: &Remote, info: &Info) -> Result<(), RemoteError> {
    let major = info.get("redis_version").and_then(|text| text.split('.').next()?.parse().ok());
    if major.is_some_and(|major: u32| major < TARGET_MAJOR_MIN) {
        return Err(Stopped(format!(
            "{target} cannot load the data: upgrade it to Redis {TARGET_MAJOR_MIN} or later"
        )));
    }
    Ok(())
}

/// Sentinel takes a paused master for dead, and makes a promoted replica a replica again.
fn require_no_sentinel(server: &mut Remote) -> Result<(), RemoteError> {
    let reply = server.ask(&["PUBSUB", "NUMSUB", "__sentinel__:hello"])?;
    match reply.items().get(1).map(Reply::text) {
        Some("0") => {}
        None => report(&format!(
            "Make sure that no Sentinel watches {server}. It does not tell: {}",
            reply.text()
        )),
        Some(_) => {
            return Err(Stopped(format!(
                "Sentinel watches {server}, and would choose another master, which loses writes. Send SENTINEL REMOVE \
                 to each Sentinel first. From then on, clients that ask them find no master"
            )));
        }
    }
    Ok(())
}

fn require_matching_tls(source: &Remote, target: &mut Remote) -> Result<(), RemoteError> {
    // Where CONFIG is disabled, the copy shows whether the link works.
    let Some(value) = target.setting("tls-replication")? else { return Ok(()) };
    match (source.endpoint().tls.is_some(), value == "yes") {
        (true, false) => Err(Stopped(format!(
            "{source} uses TLS: give {target}, and any other nodes of its cluster, 'tls-replication yes', a \
             certificate, and the authority of {source} in tls-ca-cert-file"
        ))),
        (false, true) => Err(Stopped(format!(
            "{source} uses no TLS: give {target}, and any other nodes of its cluster, 'tls-replication no'"
        ))),
        _ => Ok(()),
    }
}

fn has_data(server: &mut Remote) -> Result<bool, RemoteError> {
    Ok(server.has_keys()? || !server.query(&["FUNCTION", "LIST"])?.items().is_empty())
}

fn report_left_behind(source: &mut Remote, at_target: &Info) -> Result<(), RemoteError> {
    let target = if at_target.is_holdfast() { Target::Holdfast } else { Target::Redis };
    let lines = left_behind::lines(source, target)?;
    if !lines.is_empty() {
        report(&format!("Warning: not everything of {source} can move:\n  {}", lines.join("\n  ")));
    }
    Ok(())
}

fn report_missing_settings(source: &mut Remote, target: &mut Remote) -> Result<(), RemoteError> {
    let lines = Values::read(source)?.lines_for(&Values::read(target)?);
    if !lines.is_empty() {
        report(&format!(
            "Applications can notice these settings of {source}, which are not carried over. Set them at {target}, \
             and any other nodes of its cluster:\n  {}",
            lines.join("\n  ")
        ));
    }
    Ok(())
}
