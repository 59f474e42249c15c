//! What a command may wait for when it cannot answer at once.

use std::fs::File;
use std::pin::Pin;
use std::time::Duration;

use holdfast_engine::{CommandError, Reply};
use tokio::sync::oneshot;

use crate::node::backlog::Place;
use crate::session::Session;

/// Work that ends with a reply, unless another result is named.
pub struct Later<T = Reply>(pub Pin<Box<dyn Future<Output = T> + Send>>);

impl<T> std::fmt::Debug for Later<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Later")
    }
}

/// The rest of a command that changes its session after a wait.
pub type Continuation = Box<dyn FnOnce(&mut Session) -> Reply + Send>;

/// Work that ends with a file for the client, or with an error.
pub struct LaterFile(pub Pin<Box<dyn Future<Output = Result<File, CommandError>> + Send>>);

impl std::fmt::Debug for LaterFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LaterFile")
    }
}

/// How the feeding of a replica begins.
#[derive(Debug)]
pub enum Feeding {
    /// With the changes that it lacks, of the history with this id.
    GoesOn(String),
    /// With a snapshot.
    Begins {
        /// Where the changes after the snapshot begin, if the replica is told (PSYNC).
        place: Option<oneshot::Receiver<Place>>,
        /// The snapshot.
        file: LaterFile,
    },
}

/// What WAIT or WAITAOF asks for. The first synced copy in a cluster stands for Redis's master, and the others for its
/// replicas, so that every node gives the same answer.
#[derive(Debug, Clone, Copy)]
pub struct WantedCopies {
    /// `numlocal`, which only WAITAOF has.
    pub local: Option<u64>,
    /// `numreplicas`.
    pub replicas: u64,
}

impl WantedCopies {
    /// Whether so many synced copies end the wait.
    #[must_use]
    pub fn is_met_by(self, copies: u64) -> bool {
        copies >= self.local.unwrap_or(0) && copies.saturating_sub(1) >= self.replicas
    }

    /// The reply for so many synced copies.
    #[must_use]
    pub fn reply(self, copies: u64) -> Reply {
        let replicas = Reply::Integer(i64::try_from(copies.saturating_sub(1)).unwrap_or(i64::MAX));
        match self.local {
            Some(_) => Reply::Array(vec![Reply::Integer(i64::from(copies > 0)), replicas]),
            None => replicas,
        }
    }
}

/// A reply that comes later; the connection waits without holding a thread.
#[derive(Debug)]
pub enum Waiting {
    /// For this long (DEBUG SLEEP).
    Sleep(Duration, Reply),
    /// Until there are enough copies of what this client wrote, or until the timeout. Only a cluster counts any.
    Replicas {
        /// How many are enough.
        wanted: WantedCopies,
        /// `None` means no timeout.
        timeout: Option<Duration>,
    },
    /// Until what this client wrote is on disk, or until the timeout (WAITAOF).
    Journal {
        /// The position that must be durable.
        target: holdfast_store::journal::Target,
        /// `None` means no timeout.
        timeout: Option<Duration>,
        /// Whether the client also waits for replicas. There are none, so it waits for the timeout.
        replicas: bool,
    },
    /// Until one of the command's keys can serve it, or until the timeout.
    Keys {
        /// `None` means no timeout.
        timeout: Option<Duration>,
        /// The command with ids in the place of `$`, if it has any.
        fixed: Option<Vec<Vec<u8>>>,
    },
    /// Until this future is done, which returns the reply.
    Later(Later),
    /// Until this future is done, which returns the rest of the command.
    Then(Later<Continuation>),
    /// Until this future is done, which returns a file. It is sent in parts: `$length`, a line
    /// break and its bytes, without a line break at the end (SYNC).
    File(LaterFile),
    /// Until the client disconnects: from now on it gets every change of this server (PSYNC).
    Feed(Feeding),
    /// Until CLIENT PAUSE has ended. Then the command runs.
    Pause,
}

impl Waiting {
    /// Whether the wait has a timeout.
    #[must_use]
    pub fn is_timed(&self) -> bool {
        match self {
            Self::Replicas { timeout, .. }
            | Self::Journal { timeout, .. }
            | Self::Keys { timeout, .. } => timeout.is_some(),
            Self::Sleep(..)
            | Self::Later(_)
            | Self::Then(_)
            | Self::File(_)
            | Self::Feed(_)
            | Self::Pause => false,
        }
    }
}
