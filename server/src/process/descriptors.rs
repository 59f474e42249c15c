//! The limit of open files, and the number of clients that it allows.
//!
//! A client that cannot be accepted waits in the kernel's queue without any error, and a server
//! without free descriptors can neither save nor reach the other members. So `maxclients` always
//! leaves some descriptors free.

use std::sync::Arc;

use holdfast_config::Settings;
use holdfast_config::commands::set;
use holdfast_config::settings::Origin;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::node::Node;

/// Descriptors reserved for listeners, the journal and snapshots. Redis reserves as many.
const RESERVED: u64 = 32;
/// Descriptors that a cluster member reserves for its Raft log, snapshots and connections to other
/// members.
const RESERVED_BY_MEMBER: u64 = 256;
/// The admin port gets this many connections for each address even if no descriptors are spare.
const ADMIN_CONNECTIONS_MIN: u64 = 64;
/// Each HAProxy has up to four checks open at a node, and after a short pause all of them arrive at once. This is enough
/// for 200 proxies, beside scrapers and consoles.
pub const ADMIN_CONNECTIONS_MAX: u32 = 1024;

/// Number of descriptors reserved for other purposes than clients.
fn reserved(settings: &Settings) -> u64 {
    if settings.raft() { RESERVED_BY_MEMBER } else { RESERVED }
}

/// Descriptors that the admin port gets if the limit allows. `maxclients` is never lowered for them.
fn wanted_by_admin_port(settings: &Settings) -> u64 {
    let addresses = if settings.admin_port() == 0 { 0 } else { settings.admin_bind().len() };
    addresses as u64 * u64::from(ADMIN_CONNECTIONS_MAX)
}

/// How many connections each address of the admin port may have, so that strangers cannot use up the descriptors.
pub fn admin_connections(settings: &Settings) -> u64 {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let spare = limit.saturating_sub(u64::from(settings.maxclients()) + reserved(settings));
    let addresses = settings.admin_bind().len().max(1) as u64;
    (spare / addresses).clamp(ADMIN_CONNECTIONS_MIN, ADMIN_CONNECTIONS_MAX.into())
}

/// Says so if a start would have to lower `maxclients`.
pub(crate) fn shortage(settings: &Settings) -> Option<String> {
    let needed = u64::from(settings.maxclients()) + reserved(settings);
    let limit = getrlimit(Resource::Nofile).maximum.filter(|limit| *limit < needed)?;
    Some(format!(
        "'maxclients' needs {needed} open files, and the limit here is {limit}: raise 'ulimit -n' for the server"
    ))
}

/// Raises the limit of open files to `files`, as far as the hard limit allows. Returns the
/// resulting limit and, if it is lower than `files`, the reason.
fn raise(files: u64) -> (u64, Option<String>) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let Some(before) = current.filter(|current| *current < files) else {
        return (current.unwrap_or(u64::MAX), None);
    };
    let wanted = maximum.map_or(files, |maximum| files.min(maximum));
    let limit = Rlimit { current: Some(wanted), maximum };
    match setrlimit(Resource::Nofile, limit) {
        Ok(()) if wanted == files => {
            tracing::info!(
                "Increased maximum number of open files to {files} (it was originally set to \
                 {before})."
            );
            (files, None)
        }
        Ok(()) => (wanted, Some(format!("the hard limit is {wanted}"))),
        Err(error) => (before, Some(std::io::Error::from(error).to_string())),
    }
}

/// Raises the limit of open files so that `maxclients` clients can connect, now and after each
/// CONFIG SET. If that fails at the start, lowers `maxclients`.
///
/// # Errors
/// When the limit is too low for even one client.
pub fn begin(node: &Arc<Node>) -> Result<(), String> {
    let reserved = reserved(&node.settings);
    let clients = u64::from(node.settings.maxclients());
    let files = clients.saturating_add(reserved);
    let (limit, reason) = raise(files + wanted_by_admin_port(&node.settings));
    if limit < files {
        let fit = limit.saturating_sub(reserved);
        if fit == 0 {
            return Err(format!(
                "Your current 'ulimit -n' of {limit} is not enough for the server to start. Please \
                 increase your open file limit to at least {}. Exiting.",
                reserved + 1
            ));
        }
        tracing::warn!(
            "You requested maxclients of {clients} requiring at least {files} max file descriptors."
        );
        if let Some(reason) = reason {
            tracing::warn!(
                "Server can't set maximum open files to {files} because of OS error: {reason}."
            );
        }
        set(&node.config, &[b"maxclients", fit.to_string().as_bytes()], Origin::Local)
            .map_err(|error| error.text().to_owned())?;
        tracing::warn!(
            "Current maximum open files is {limit}. maxclients has been reduced to {fit} to \
             compensate for low ulimit. If you need higher maxclients increase 'ulimit -n'."
        );
    }
    node.config.on_change(&["maxclients"], move |settings| {
        let files = u64::from(settings.maxclients()).saturating_add(reserved);
        let (limit, _) = raise(files + wanted_by_admin_port(settings));
        if limit >= files {
            return Ok(());
        }
        Err(format!(
            "The operating system is not able to handle the specified number of clients, try with \
             {}",
            limit.saturating_sub(reserved)
        ))
    });
    Ok(())
}
