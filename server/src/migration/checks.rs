//! Refuses a migration that would lose data, or could not finish. These checks change nothing.

use holdfast_config::migration::{Direction, Migration};

use super::error::MigrationError::{self, Stopped};
use super::info::Info;
use super::progress::report;
use super::remote::Remote;
use crate::outbound::Reply;

/// Older releases of Redis cannot load Holdfast's snapshot.
const TARGET_MAJOR_MIN: u32 = 7;

pub(super) fn before_copy(
    migration: &Migration,
    source: &mut Remote,
    target: &mut Remote,
) -> Result<(), MigrationError> {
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
        Direction::In => {}
        Direction::Back => {
            require_master(source, &at_source)?;
            require_recent(target, &at_target)?;
            require_no_sentinel(target)?;
        }
    }
    require_matching_tls(source, target)?;
    if migration.cuts_over {
        before_cut_over(source)?;
    }
    let is_resumed = at_target.master().as_ref() == Some(&source.endpoint().address)
        || at_target.shares_history(&at_source);
    if !migration.replaces && !is_resumed && has_data(target)? {
        return Err(Stopped(format!(
            "{target} has data of its own, which the data of {source} would replace. Nothing has changed. \
             To erase it, add --replace"
        )));
    }
    report_missing_users(source, target)
}

pub(super) fn before_cut_over(source: &mut Remote) -> Result<(), MigrationError> {
    let info = source.info()?;
    require_master(source, &info)?;
    require_no_sentinel(source)
}

/// A pause at a replica would stop no writes.
pub(super) fn require_master(source: &Remote, info: &Info) -> Result<(), MigrationError> {
    info.master().map_or(Ok(()), |master| {
        Err(Stopped(format!(
            "{source} is a replica of {master}, which takes the writes. The source must be the master"
        )))
    })
}

fn require_recent(target: &Remote, info: &Info) -> Result<(), MigrationError> {
    let major = info.get("redis_version").and_then(|text| text.split('.').next()?.parse().ok());
    if major.is_some_and(|major: u32| major < TARGET_MAJOR_MIN) {
        return Err(Stopped(format!(
            "{target} cannot load the data: upgrade it to Redis {TARGET_MAJOR_MIN} or later"
        )));
    }
    Ok(())
}

/// Sentinel takes a paused master for dead, and makes a promoted replica a replica again.
fn require_no_sentinel(server: &mut Remote) -> Result<(), MigrationError> {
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

fn require_matching_tls(source: &Remote, target: &mut Remote) -> Result<(), MigrationError> {
    let reply = target.ask(&["CONFIG", "GET", "tls-replication"])?;
    // Where CONFIG is disabled, the copy shows whether the link works.
    let Reply::List(pair) = reply else { return Ok(()) };
    let is_on = pair.get(1).is_some_and(|value| value.text() == "yes");
    match (source.endpoint().tls.is_some(), is_on) {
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

fn has_data(server: &mut Remote) -> Result<bool, MigrationError> {
    // INFO comes after a read, so that a follower has caught up with its leader.
    Ok(server.query(&["DBSIZE"])?.text() != "0"
        || !server.query(&["FUNCTION", "LIST"])?.items().is_empty()
        || server.info()?.keys() > 0)
}

fn report_missing_users(source: &mut Remote, target: &mut Remote) -> Result<(), MigrationError> {
    let (wanted, present) = (source.ask(&["ACL", "USERS"])?, target.ask(&["ACL", "USERS"])?);
    let missing = wanted.items().iter().filter(|user| !present.items().contains(user));
    let missing: Vec<_> = missing.map(Reply::text).filter(|name| *name != "default").collect();
    if !missing.is_empty() {
        let names = missing.join(" ");
        report(&format!(
            "These ACL users of {source} are not carried over; create them at {target}: {names}"
        ));
    }
    Ok(())
}
