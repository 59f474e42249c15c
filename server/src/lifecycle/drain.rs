//! Closes the connections of clients when the process ends.
//!
//! Invariant: a command that has run is answered before its connection closes. So a client may send
//! its unanswered commands again, unless `shutdown-timeout` has run out.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use holdfast_engine::popped::is_pop;

use crate::node::Node;
use crate::route::table;
use crate::session::{Client, Kill};

/// How often the open connections are counted.
const STEP: Duration = Duration::from_millis(5);
/// Limit on each of the two waits for popped jobs. Without a fault they take some milliseconds.
const JOBS_TIMEOUT: Duration = Duration::from_secs(2);

/// Lets no connection begin a further command, and waits until all have sent their replies.
pub async fn close_clients(node: &Node) {
    let until = Instant::now() + Duration::from_secs(node.settings.shutdown_timeout_s().into());
    if node.settings.redeliver_keys().is_some() {
        // Workers get no further job first, because Celery records its last one on another connection.
        close(node, is_popping, until.min(Instant::now() + JOBS_TIMEOUT)).await;
    }
    // Replicas get the changes of the others to the last.
    let open = close(node, |client| !client.shown.replica.load(Relaxed), until).await;
    if open > 0 {
        tracing::warn!("{open} clients have not got all replies within shutdown-timeout");
    }
    // The cluster would repeat the jobs that this node has not confirmed.
    let until = Instant::now() + JOBS_TIMEOUT;
    while node.groups.get().is_some_and(|cluster| !cluster.router.deliveries.are_reported())
        && Instant::now() < until
    {
        tokio::time::sleep(STEP).await;
    }
}

fn is_popping(client: &Client) -> bool {
    let id = (client.shown.last_command.load(Relaxed) as usize).checked_sub(1);
    id.and_then(|id| table().names().get(id)).is_some_and(|name| is_pop(name))
}

/// Closes the chosen connections. Returns how many are still open when the time is up.
async fn close(node: &Node, is_chosen: fn(&Client) -> bool, until: Instant) -> usize {
    loop {
        let mut open = 0;
        node.clients.each(|client| {
            if is_chosen(client) {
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
