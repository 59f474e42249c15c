//! Tells systemd why a member cannot serve, for `systemctl status`.

use std::sync::Arc;
use std::time::Duration;

use crate::admin_port::unready;
use crate::node::Node;
use crate::process::supervise;

const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Runs until the process ends, if this is a node with Raft under systemd.
pub(super) async fn report(node: Arc<Node>) {
    if !node.settings.raft() || supervise::manager(&node.settings) != "systemd" {
        return;
    }
    let mut told = String::new();
    loop {
        // A damaged member waits for its peers before it loads. `systemctl start` must return meanwhile,
        // because the operator's next step may be to start them.
        let started = if node.presence.waits_for().is_some() { "READY=1\n" } else { "" };
        let state = match unready(&node) {
            Some(reason) => format!("{started}STATUS=Not ready: {}", reason.replace('\n', " ")),
            None => "STATUS=Ready".to_owned(),
        };
        if state != told {
            supervise::notify(&node.settings, &state);
            told = state;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
