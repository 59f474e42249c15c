//! Looks for a member that serves, while the main connection to a cluster is stalled.
//!
//! A leader that hangs or is cut off looks like one with a slow disk, and leaving the latter would
//! only lose its answers. So the connection stays open until another has answered a write first.

use std::time::Duration;

use bytes::BytesMut;
use tokio::time::{Instant, sleep, sleep_until};

use crate::net::address::first_success;
use crate::net::connection::link::Link;
use crate::net::connection::locate::cluster::Member;
use crate::net::connection::locate::in_chosen_dialect;
use crate::net::connection::settings::NodeConfig;
use crate::net::denial::LinkError;
use crate::net::protocol::{Form, Reply, Request, encode, is_not_here, script};

/// `holdfast-lock` allows a renewal a third of the TTL, and the election needs most of that.
const TTL_DIVISOR: u32 = 16;
/// No election is over sooner, so an earlier search would only open connections.
const STALL_MIN: Duration = Duration::from_millis(100);
/// A load balancer leads to the old leader until its checks fail, so routes are tried repeatedly.
const ATTEMPTS_MIN: usize = 8;
/// A member answers this many commands about as fast as one.
const KEYS_PER_TIMEOUT: usize = 32;
/// Real owners have another length.
const NOBODY: &[u8] = b"redlock-probe";

/// How long `request` may go unanswered before the search begins.
///
/// Even on a healthy member the probe can overtake a request with a command for each key. So that
/// gets more time, or causes no search if it would then fail.
pub(crate) fn stall_timeout(config: &NodeConfig, request: &Request) -> Option<Duration> {
    if request.subject.claim().is_some_and(|claim| claim.by_key) && !request.is_repeatable() {
        return None;
    }
    let longest = config.silence_timeout / 4;
    let share = request.verb.ttl().map_or(longest, |ttl| ttl.as_duration() / TTL_DIVISOR);
    // Distance is no stall. But the measure includes the last failover, so its weight is limited.
    let usual = config.round_trip.allowance() / 2;
    let timeout = usual.clamp(share, 2 * share).max(STALL_MIN).min(longest);
    Some(timeout * u32::try_from(1 + request.subject.keys().len() / KEYS_PER_TIMEOUT).ok()?)
}

/// A write that changes nothing, and that needs the same Raft group as the `stalled` request.
pub(crate) fn probe_for(config: &NodeConfig, stalled: &Request) -> BytesMut {
    let mut probe = BytesMut::new();
    match stalled.subject.keys().first() {
        // This user may be without the permission for lock commands.
        Some(_) if config.is_classic => {
            script::EXTEND.write(
                &mut probe,
                Form::Source,
                &stalled.subject.keys()[..1],
                &[NOBODY, b"1"],
            );
        }
        Some(key) => encode(&mut probe, &[b"LOCK.RELEASE", key, NOBODY]),
        // No lease has this id.
        None if stalled.subject.is_session() => encode(&mut probe, &[b"LEASE.RENEW", b"0"]),
        None => encode(&mut probe, &[b"PING"]),
    }
    probe
}

/// Returns the first new connection that answers `probe`. Another is opened in each `interval`.
/// The caller must bound the time.
pub(crate) async fn find_serving(
    config: &NodeConfig,
    probe: BytesMut,
    interval: Duration,
) -> Option<Link> {
    let mut routes: Vec<_> =
        config.addresses.iter().flat_map(|it| config.names.known(it)).collect();
    config.routes.rank_alternatives(&mut routes);
    let mut attempts = Vec::new();
    let mut not_before = Instant::now();
    while !routes.is_empty() && attempts.len() < ATTEMPTS_MIN {
        for route in &routes {
            let mut probe = probe.clone();
            attempts.push(async move {
                sleep_until(not_before).await;
                let mut link = Member::connect(config, route).await?.into_link();
                link.send(&mut probe).await?;
                match link.reply().await? {
                    Reply::Error(text) if is_not_here(&text) => Err(LinkError::from(text)),
                    _ => Ok(link),
                }
            });
        }
        not_before += interval;
    }
    let link = first_success(attempts, interval).await.ok()?;
    // If the whole cluster had paused, the old connection is about to answer too.
    sleep(interval / 8).await;
    Some(in_chosen_dialect(config, link))
}
