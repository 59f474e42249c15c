//! Closes the connections of clients when the process ends.
//!
//! Invariant: a command that has run is answered before its connection closes. So a client may send
//! its unanswered commands again, unless `shutdown-timeout` has run out.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use holdfast_cluster::{Cluster, Deliveries, Majority, RedeliveryState};
use holdfast_engine::popped::is_pop;

use crate::node::Node;
use crate::route::table;
use crate::session::client::Unblock;
use crate::session::{Client, Kill};

/// How often the open connections are counted.
const STEP: Duration = Duration::from_millis(5);
/// Limit on each of the two waits for popped jobs. Without a fault, the first takes up to a second and the other a
/// tenth. `shutdown-timeout` does not shorten them, because jobs would then be lost or repeated.
const JOBS_TIMEOUT: Duration = Duration::from_secs(2);
/// Limit on the wait for the jobs of other members. It allows for a signal that reaches them a second later.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(3);
/// A worker's first command confirms its job. It gets this time for the others that it sends before it begins the job.
const FOLLOW_UP_TIME: Duration = Duration::from_millis(100);

/// Lets no connection begin a further command, and waits until all have sent their replies.
pub(super) async fn close_clients(node: &Node) {
    if let Some(cluster) = node.groups.get()
        && cluster.home().leader.redelivery().state() == RedeliveryState::On
        && (withdraw_blocked_pops(node) || cluster.home().peers().workers().any())
    {
        cluster.home().peers().workers().note_present();
        let_workers_begin(node, &cluster.router.deliveries).await;
    }
    // Only now is the node not ready. HAProxy drops its clients 1.2 s later, and their last writes need that time.
    node.request_shutdown();
    let until = Instant::now() + Duration::from_secs(node.settings.shutdown_timeout_s().into());
    let open = close(node, until).await;
    if open > 0 {
        tracing::warn!("{open} clients have not got all replies within shutdown-timeout");
    }
    if let Some(cluster) = node.groups.get() {
        let_jobs_be_confirmed(cluster).await;
    }
}

/// The cluster would repeat the jobs that this node has not confirmed, and some more if it seemed to have failed. It would
/// also repeat those of other members that stop at the same time, if this node took their majority away.
async fn let_jobs_be_confirmed(cluster: &Cluster) {
    let peers = cluster.home().peers();
    wait_until(JOBS_TIMEOUT, || cluster.router.deliveries.are_reported() && peers.is_stop_known())
        .await;
    peers.workers().note_gone();
    wait_until(OTHERS_TIMEOUT, || !Majority::of(cluster.home()).is_needed_for_jobs()).await;
}

async fn wait_until(limit: Duration, is_done: impl Fn() -> bool) {
    let until = Instant::now() + limit;
    while !is_done() && Instant::now() < until {
        tokio::time::sleep(STEP).await;
    }
}

/// Serves all commands but pops, until the workers have begun their last jobs. A worker drops its job if a command fails
/// before that: Celery records it on another connection, and huey asks whether it is revoked.
///
/// A pop that is blocked or comes later waits for the end of its connection. Closing that at once would make Celery put back
/// the tasks that it is running. The client would also come back to this node, which is still ready, and lose its one retry.
async fn let_workers_begin(node: &Node, deliveries: &Deliveries) {
    let began = Instant::now();
    // A leader that stops has just paused writes for its Sentinel clients, and so holds those commands back.
    let paused = node.pause.remaining().filter(|left| *left < JOBS_TIMEOUT).unwrap_or_default();
    let mut until = began + paused + FOLLOW_UP_TIME;
    while began.elapsed() < JOBS_TIMEOUT && !node.scripts.any_busy() {
        if withdraw_blocked_pops(node) || deliveries.any_pending() {
            until = until.max(Instant::now() + FOLLOW_UP_TIME);
        } else if Instant::now() >= until {
            return;
        }
        tokio::time::sleep(STEP).await;
    }
}

/// Takes the blocked pops out of the leader's queues. Returns whether any pop may still get a job.
fn withdraw_blocked_pops(node: &Node) -> bool {
    let mut has_pops = false;
    node.clients.each(|client| {
        if is_popping(client) && client.shown.in_flight.load(Relaxed) {
            has_pops = true;
            client.unblock(Unblock::Timeout);
        }
    });
    has_pops
}

fn is_popping(client: &Client) -> bool {
    let id = (client.shown.last_command.load(Relaxed) as usize).checked_sub(1);
    id.and_then(|id| table().names().get(id)).is_some_and(|name| is_pop(name))
}

/// Closes the connections of all but replicas, which get the changes of the others to the last.
/// Returns how many are still open when the time is up.
async fn close(node: &Node, until: Instant) -> usize {
    loop {
        let mut open = 0;
        node.clients.each(|client| {
            if !client.shown.replica.load(Relaxed) {
                open += 1;
                if client.killed() == Kill::No {
                    client.kill(Kill::AfterReply);
                }
            }
        });
        // SHUTDOWN NOSAVE is the way to end a script that never does.
        if open == 0 || node.scripts.any_busy() {
            return 0;
        }
        if Instant::now() >= until {
            return open;
        }
        tokio::time::sleep(STEP).await;
    }
}
