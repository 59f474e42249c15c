//! The server that this node replicates (REPLICAOF), and how far the replication has come.
//!
//! Invariant: changes of the source are applied only inside [`Source::apply`]. REPLICAOF waits
//! until that has ended, so after `REPLICAOF NO ONE` the source cannot overwrite what a client
//! writes.

use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;

/// The address of a source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    /// Its name or IP address.
    pub host: String,
    /// Its port.
    pub port: u16,
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// What the link to the source is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// It has no connection and will try again.
    Down,
    /// It connects and logs in.
    Connecting,
    /// It receives a snapshot.
    Receiving {
        /// Length of the snapshot in bytes; `None` if the source does not know it.
        total: Option<u64>,
        /// Number of bytes received.
        received: u64,
    },
    /// It loads the snapshot.
    Loading,
    /// It applies the source's changes as they come.
    Up,
    /// It has ended, because a change of the source cannot be applied here. Only REPLICAOF starts
    /// it again.
    Stopped,
}

/// The link to the source, as INFO and ROLE show it.
#[derive(Debug, Clone)]
pub struct Link {
    /// The source.
    pub address: Address,
    /// What the link is doing.
    pub stage: Stage,
    /// The id of the source's history; empty before the first snapshot.
    pub history: String,
    /// The position in that history up to which everything is applied.
    pub offset: u64,
    /// When the source last sent anything, monotonic µs; `None` without a connection.
    pub last_io_us: Option<u64>,
    /// Since when changes of the source have not been applied, monotonic µs.
    pub down_since_us: u64,
    /// Why the last attempt failed.
    pub failure: Option<String>,
    /// Whether this server has all that the source had at `offset`, and could give it back to it.
    pub may_take_over: bool,
}

/// One REPLICAOF. Its link may change things only until the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Turn(u64);

/// The source of this node, if it has one.
#[derive(Debug, Default)]
pub struct Source {
    /// The number of the last REPLICAOF.
    turn: AtomicU64,
    is_set: AtomicBool,
    is_loading: AtomicBool,
    applying: Mutex<()>,
    link: Mutex<Option<Link>>,
    password: Mutex<Option<Password>>,
}

/// A value of `masterauth` that CONFIG SET has given a cluster.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Password {
    /// It grows with each CONFIG SET.
    pub version: u64,
    /// The password itself; empty for none.
    pub text: Vec<u8>,
}

impl std::fmt::Debug for Password {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Password of version {}", self.version)
    }
}

impl Source {
    /// The latest one that this member knows.
    pub fn password(&self) -> parking_lot::MutexGuard<'_, Option<Password>> {
        self.password.lock()
    }

    /// Whether this node is a replica.
    #[inline]
    #[must_use]
    pub fn is_set(&self) -> bool {
        self.is_set.load(Acquire)
    }

    /// Whether the data of this node's cluster is incomplete, because a snapshot of the source is
    /// being written to the log.
    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.is_loading.load(Acquire)
    }

    /// Sets whether the data of this node's cluster is incomplete.
    pub fn set_loading(&self, on: bool) {
        self.is_loading.store(on, Release);
    }

    /// The last REPLICAOF.
    #[must_use]
    pub fn turn(&self) -> Turn {
        Turn(self.turn.load(Acquire))
    }

    /// The state of the link; `None` if this node is no replica.
    #[must_use]
    pub fn link(&self) -> Option<Link> {
        self.link.lock().clone()
    }

    /// Whether this node's own link applies the source's changes as they come.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.link.lock().as_ref().is_some_and(|link| link.stage == Stage::Up)
    }

    /// Sets the source, or with `None` ends the replication. Waits until changes that are being
    /// applied are complete. `then` runs before any later change is applied.
    pub fn choose(&self, address: Option<Address>, now_us: u64, then: impl FnOnce()) -> Turn {
        let _no_changes = self.applying.lock();
        let turn = self.learn(address, now_us);
        then();
        turn
    }

    /// Sets the source as the log of a cluster names it. Waits for nothing, because the log orders
    /// the changes.
    pub fn learn(&self, address: Option<Address>, now_us: u64) -> Turn {
        let turn = Turn(self.turn.fetch_add(1, AcqRel) + 1);
        self.is_set.store(address.is_some(), Release);
        *self.link.lock() = address.map(|address| Link {
            address,
            stage: Stage::Connecting,
            history: String::new(),
            offset: 0,
            last_io_us: None,
            down_since_us: now_us,
            failure: None,
            may_take_over: false,
        });
        turn
    }

    /// Whether no other REPLICAOF has followed.
    #[must_use]
    pub fn is_current(&self, turn: Turn) -> bool {
        self.turn.load(Acquire) == turn.0
    }

    /// Runs `change`, which applies changes of the source. Returns `None` without running it if
    /// another REPLICAOF has followed.
    pub fn apply<T>(&self, turn: Turn, change: impl FnOnce() -> T) -> Option<T> {
        let _no_other_source = self.applying.lock();
        self.is_current(turn).then(change)
    }

    /// Changes what INFO shows, unless another REPLICAOF has followed.
    pub fn update(&self, turn: Turn, change: impl FnOnce(&mut Link)) {
        let mut link = self.link.lock();
        if self.is_current(turn)
            && let Some(link) = &mut *link
        {
            change(link);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_link_changes_nothing_any_more() {
        let source = Source::default();
        let address = Address { host: "a".to_owned(), port: 1 };
        let first = source.choose(Some(address.clone()), 0, || {});
        assert!(source.is_set());
        assert_eq!(source.apply(first, || 7), Some(7));
        let second = source.choose(Some(Address { port: 2, ..address }), 0, || {});
        assert_eq!(source.apply(first, || 7), None);
        source.update(first, |link| link.offset = 9);
        source.update(second, |link| link.offset += 1);
        assert_eq!(source.link().map(|link| (link.address.port, link.offset)), Some((2, 1)));
        source.choose(None, 0, || {});
        assert!(!source.is_set() && source.link().is_none() && !source.is_current(second));
    }
}
