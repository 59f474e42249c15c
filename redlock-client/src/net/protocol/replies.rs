//! Reads the replies and errors of Holdfast's lock commands.

use std::time::{Duration, SystemTime};

use bytes::Bytes;

use crate::net::protocol::cause::Cause;
use crate::net::protocol::codec::Reply;

/// A lock's holder, as one node reports it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Sighting {
    pub(crate) owner: Bytes,
    pub(crate) token: Option<u64>,
    pub(crate) data: Option<Bytes>,
    /// Since when, by the node's clock.
    pub(crate) since: Option<SystemTime>,
    /// How long it holds the lock without a renewal.
    pub(crate) remaining: Option<Duration>,
    /// Number of clients in the node's queue.
    pub(crate) waiters: usize,
}

/// The token in a reply of LOCK.ACQUIRE: `[token, pttl]`, or a map of both in RESP3.
pub(crate) fn granted(reply: &Reply) -> Option<u64> {
    let Reply::List(items) = reply else { return None };
    let token = match items.as_slice() {
        [token, _] => token,
        fields => field(fields, "token")?,
    };
    match token {
        Reply::Int(token) => u64::try_from(*token).ok(),
        _ => None,
    }
}

/// The value of a field in a map, which is a flat list here.
pub(crate) fn field<'a>(fields: &'a [Reply], name: &str) -> Option<&'a Reply> {
    let is_it = |key: &Reply| matches!(key, Reply::Text(text) if text.as_ref() == name.as_bytes());
    fields.as_chunks().0.iter().find_map(|[key, value]| is_it(key).then_some(value))
}

/// The holders in a reply of LOCK.INFO, which sorts them by token.
pub(crate) fn sightings(fields: &[Reply]) -> Vec<Sighting> {
    let Some(Reply::List(holders)) = field(fields, "holders") else { return Vec::new() };
    let waiters = match field(fields, "waiters") {
        Some(Reply::List(waiters)) => waiters.len(),
        _ => 0,
    };
    holders.iter().filter_map(|holder| sighting(holder, waiters)).collect()
}

fn sighting(holder: &Reply, waiters: usize) -> Option<Sighting> {
    let Reply::List(holder) = holder else { return None };
    let text = |name| match field(holder, name) {
        Some(Reply::Text(text)) => Some(text.clone()),
        _ => None,
    };
    let number = |name| match field(holder, name) {
        Some(Reply::Int(number)) => u64::try_from(*number).ok(),
        _ => None,
    };
    let since = number("since").map(Duration::from_millis);
    let since = since.and_then(|since| SystemTime::UNIX_EPOCH.checked_add(since));
    let (owner, data) = (text("owner")?, text("data"));
    let remaining = number("pttl").map(Duration::from_millis);
    Some(Sighting { owner, token: number("token"), data, since, remaining, waiters })
}

/// The cause for which a node answered with this error.
pub(crate) fn refusal(text: &str) -> Cause {
    // Another client uses the semaphore with another limit: trying again does not help.
    match text.strip_prefix("ERR the semaphore has LIMIT ") {
        Some(limit) => Cause::Unsupported(format!(
            "the semaphore is in use with a limit of {limit}: every client must name the same limit"
        )),
        None => Cause::Refused(text.to_owned()),
    }
}

/// The remaining time in an error `QUARANTINE <ms> ...`.
pub(crate) fn quarantine(text: &str) -> Option<Duration> {
    let mut words = text.split_ascii_whitespace();
    if words.next()? != "QUARANTINE" {
        return None;
    }
    // An unreadable time still means a quarantine.
    let left_ms = words.next().and_then(|ms| ms.parse().ok()).unwrap_or(0);
    Some(Duration::from_millis(left_ms))
}

/// Whether the error says that this server does not take writes now, and has done nothing. The
/// node's address may lead to another one by now.
pub(crate) fn is_not_master(text: &str) -> bool {
    const CODES: [&str; 6] =
        ["READONLY", "MASTERDOWN", "LOADING", "NOREPLICAS", "MOVED", "REDIRECT"];
    // Before version 7, Redis puts its own words before the error of a script's command.
    let wrapped =
        text.strip_prefix("ERR Error running script").and_then(|rest| rest.split_once(" -"));
    let text = wrapped.map_or(text, |(_, inner)| inner);
    CODES.iter().any(|code| text.starts_with(code))
}

/// Whether the error is a reason to connect anew: the server is no master, or has lost its leader.
pub(crate) fn is_not_here(text: &str) -> bool {
    is_not_master(text) || text.starts_with("CLUSTERDOWN") || text.starts_with("UNKNOWN")
}
