//! Closes the connections of clients when the process ends.
//!
//! Invariant: a command that has run is answered before its connection closes. So a client may send
//! its unanswered commands again, unless `shutdown-timeout` has run out.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::node::Node;
use crate::session::Kill;

/// How often the open connections are counted.
const STEP: Duration = Duration::from_millis(5);

/// Lets no connection begin a further command, and waits until all have sent their replies.
pub async fn close_clients(node: &Node) {
    let until = Instant::now() + Duration::from_secs(node.settings.shutdown_timeout_s().into());
    loop {
        let mut open = 0;
        node.clients.each(|client| {
            // Replicas get the changes of the others to the last.
            if !client.shown.replica.load(Relaxed) {
                open += 1;
                if client.killed() == Kill::No {
                    client.kill(Kill::AfterReply);
                }
            }
        });
        // SHUTDOWN NOSAVE is the way to end a script that never does.
        if open == 0 || node.scripts.any_busy() {
            return;
        }
        if Instant::now() >= until {
            tracing::warn!("{open} clients have not got all replies within shutdown-timeout");
            return;
        }
        tokio::time::sleep(STEP).await;
    }
}
