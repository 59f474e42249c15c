//! The signals that end the process, and those that must not.

use std::io;
use std::sync::Arc;

use holdfast_config::settings::ShutdownFlags;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::node::{Node, Shutdown};
use crate::task;

/// SIGXFSZ, which a write beyond the process's file size limit causes. If the signal is handled,
/// the write fails with an error instead, as on a full disk.
const FILE_SIZE_EXCEEDED: SignalKind = SignalKind::from_raw(25);

/// Handles the signals that would otherwise end the process. A handler stays for the life of the process.
pub(super) fn survive_harmless() {
    let _ = signal(FILE_SIZE_EXCEEDED);
    task::spawn(log_hangups());
}

/// Keeps SIGHUP, which programs that rotate logs send, from ending the server.
async fn log_hangups() {
    let Ok(mut hangups) = signal(SignalKind::hangup()) else { return };
    while hangups.recv().await.is_some() {
        // The log's file is opened for each line, so this line is in the new file already.
        tracing::info!("Received SIGHUP: the log goes on here");
    }
}

/// What ends the process: SIGTERM, SIGINT and SHUTDOWN.
pub(super) struct Ends {
    node: Arc<Node>,
    shutdown: tokio::sync::watch::Receiver<Shutdown>,
    terminate: Signal,
    interrupt: Signal,
}

impl Ends {
    pub(super) fn new(node: &Arc<Node>) -> io::Result<Self> {
        Ok(Self {
            node: Arc::clone(node),
            shutdown: node.shutdown_signal(),
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for the next one. Returns the flags that are configured for a signal, or `None` after
    /// SHUTDOWN, which has already saved.
    pub(super) async fn next(&mut self) -> Option<ShutdownFlags> {
        tokio::select! {
            _ = self.terminate.recv() => {
                tracing::warn!("Received SIGTERM scheduling shutdown...");
                Some(self.node.settings.shutdown_on_sigterm())
            }
            _ = self.interrupt.recv() => {
                tracing::warn!("Received SIGINT scheduling shutdown...");
                Some(self.node.settings.shutdown_on_sigint())
            }
            _ = self.shutdown.wait_for(|state| *state != Shutdown::No) => {
                tracing::warn!("User requested shutdown...");
                None
            }
        }
    }
}
