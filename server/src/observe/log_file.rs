//! Writes `logfile` on a thread of its own. A write waits while the file system is frozen, and a task that logs may be
//! one on which the whole node depends.
//!
//! The file is opened for each line, as in Redis, so that log rotation needs no signal. Lines are rare enough for that.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::mpsc::{SyncSender, sync_channel};

use holdfast_raft::runtime::threads::run_long;

/// With this many lines unwritten, a task that logs waits, so that none is lost and they cannot fill the memory.
const QUEUED_MAX: usize = 4096;

enum Order {
    Write(String),
    /// Dropped once all earlier lines are written.
    Confirm(SyncSender<()>),
}

static ORDERS: OnceLock<SyncSender<Order>> = OnceLock::new();

/// Each line is one write in append mode, so that the lines of two processes do not mix.
fn append(path: &Path, line: &str) -> io::Result<()> {
    File::options().append(true).create(true).open(path)?.write_all(line.as_bytes())
}

/// The file of the log.
pub(super) struct LogFile(PathBuf);

impl LogFile {
    /// Checks that the file can be written, and starts its thread.
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        append(&path, "")?;
        let (orders, received) = sync_channel(QUEUED_MAX);
        let own = path.clone();
        let write = move || {
            for order in received {
                match order {
                    Order::Write(line) => drop(append(&own, &line)),
                    Order::Confirm(done) => drop(done),
                }
            }
        };
        if std::thread::Builder::new().name("log".into()).spawn(write).is_ok() {
            ORDERS.get_or_init(|| orders);
        }
        Ok(Self(path))
    }

    /// A log that cannot be written must not stop the server, and there is nowhere to report it.
    pub(super) fn write(&self, line: String) {
        match ORDERS.get() {
            Some(orders) => drop(orders.send(Order::Write(line))),
            None => drop(append(&self.0, &line)),
        }
    }
}

/// Waits until `logfile` has all lines so far, because the process may end.
pub fn flush() {
    let Some(orders) = ORDERS.get() else { return };
    let (done, written) = sync_channel(0);
    let _ = run_long(|| orders.send(Order::Confirm(done)).map(|()| written.recv()));
}
