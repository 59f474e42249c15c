//! Keeps a repeated command from erasing what the target has taken since its cut-over.
//!
//! Redis keeps no trace of a promotion across restarts. So each side that is Holdfast records its last cut-over: the
//! word `from` or `to`, and the names of the other side. A cut-over in the other direction replaces that record.

use std::net::ToSocketAddrs;

use crate::node::source::Address;
use crate::settings::last_cut_over::SETTING;
use crate::tools::remote::error::RemoteError::{self, Stopped, Unanswered};
use crate::tools::remote::info::Info;
use crate::tools::remote::{Remote, report};

const FROM: &str = "from";
const TO: &str = "to";

/// Call this only if the target does not replicate the source. Making it a replica is how an operator starts over.
pub(super) fn refuse_repeat(source: &mut Remote, target: &mut Remote) -> Result<(), RemoteError> {
    let (at_source, at_target) = (source.info()?, target.info()?);
    let source_knows = match read(source)? {
        Some(record) => mentions(&record, TO, target, &at_target),
        None => at_source.is_holdfast() && at_target.was_promoted_from(&at_source),
    };
    let target_knows =
        read(target)?.is_some_and(|record| mentions(&record, FROM, source, &at_source));
    if !source_knows && !target_knows {
        return Ok(());
    }
    // An empty target was flushed after a rehearsal, unless the source still waits: then its queues may just be drained.
    if !target.has_keys()? && !source.is_paused()? {
        return Ok(());
    }
    let Address { host, port } = &source.endpoint().address;
    Err(Stopped(format!(
        "{source} is already cut over to {target}, and another copy would erase all writes since. Nothing has \
         changed. If that was only a rehearsal, send REPLICAOF {host} {port} to {target}, which erases its data, and \
         run this command again"
    )))
}

/// Whether its last cut-over had this server as the source, and so paused it.
pub(super) fn has_handed_over(server: &mut Remote) -> Result<bool, RemoteError> {
    Ok(read(server)?.is_some_and(|record| record.starts_with(TO)))
}

/// Runs `cut_over`. The records come first, because this process may end right after the promotion.
pub(super) fn record_around(
    source: &mut Remote,
    target: &mut Remote,
    cut_over: impl FnOnce(&Remote, &mut Remote) -> Result<String, RemoteError>,
) -> Result<String, RemoteError> {
    let earlier = [read(source)?, read(target)?];
    let records = [describe(TO, target)?, describe(FROM, source)?];
    write(source, &records[0]);
    write(target, &records[1]);
    let outcome = cut_over(source, target);
    match &outcome {
        Ok(_) => {
            // The promotion has given the target a new replication id, which its own replicas inherit.
            if let Ok(record) = describe(TO, target) {
                write(source, &record);
            }
        }
        // The target may have been promoted.
        Err(Unanswered(_)) => {}
        Err(_) => {
            for (server, record) in [source, target].into_iter().zip(earlier) {
                write(server, &record.unwrap_or_default());
            }
        }
    }
    outcome
}

/// Returns `None` for Redis, and if the login may not read it.
fn read(server: &mut Remote) -> Result<Option<String>, RemoteError> {
    server.setting(SETTING)
}

/// A migration works without the record, so a failure is only reported.
fn write(server: &mut Remote, record: &str) {
    let written = server.fresh_info().and_then(|info| match info.is_holdfast() {
        true => server.order(&["CONFIG", "SET", SETTING, record]),
        false => Ok(()),
    });
    if let Err(error) = written {
        report(&format!("{error}. Without that record, never repeat a cut-over with --replace"));
    }
}

fn describe(direction: &str, server: &mut Remote) -> Result<String, RemoteError> {
    let info = server.info()?;
    // After a failover, one of its replicas has its place.
    let names = [names(server, &info), info.replicas()].concat();
    Ok(format!("{direction} {}", names.join(" ")))
}

fn mentions(record: &str, direction: &str, server: &Remote, info: &Info) -> bool {
    let mut names = names(server, info);
    names.extend(info.id("master_replid2").map(str::to_owned));
    let mut words = record.split(' ');
    words.next() == Some(direction) && words.any(|word| names.iter().any(|name| name == word))
}

/// Its addresses outlast a restart, and its ids a change of address.
fn names(server: &Remote, info: &Info) -> Vec<String> {
    let Address { host, port } = &server.endpoint().address;
    let resolved = (host.as_str(), *port).to_socket_addrs().into_iter().flatten();
    let ids = ["run_id", "master_replid", "raft_cluster_id"].map(|field| info.id(field));
    let mut names = vec![server.to_string()];
    names.extend(resolved.map(|address| format!("{}:{port}", address.ip())));
    names.extend(ids.into_iter().flatten().map(str::to_owned));
    names.dedup();
    names
}
