//! A tree of processes under `holdfast-lock`, and the successor that waits for its lock.
//!
//! The kernel is the witness: all processes of the tree inherit one `flock`, which the successor can
//! take only when the last of them has ended. So no clock and no sampling is involved.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use holdfast_tests::process::Process;
use holdfast_tests::wait::is_true_within;

use super::zones::{Client, Zones};

pub(super) const LOCK: &str = "job";
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
/// Time for a successor to get a lock that was released too early.
const LINGER: Duration = Duration::from_millis(500);

/// Starts a child, an orphan, and a worker in another process group. They survive SIGTERM, and each
/// process runs for as long as its file exists.
const TREE: &str = r#"cd "$1" && exec 9>witness && flock 9 && touch command workers || exit
worker='trap "echo got-sigterm" TERM; echo working; while [ -e workers ]; do sleep 0.1; done'
sh -c "$worker" &
(sh -c "$worker" &)
timeout 600 sh -c "$worker" &
while [ -e command ]; do sleep 0.1; done"#;
const WORKERS: usize = 3;
const SUCCESSOR: &str = r#"flock -n "$1/witness" echo found-nobody || echo found-somebody"#;

pub(super) struct Job {
    holder: Process,
    successor: Process,
}

/// `HOLDFAST_LOCK_BIN`, or the program beside this one.
fn program() -> Result<PathBuf, String> {
    let beside = || Some(std::env::current_exe().ok()?.with_file_name("holdfast-lock"));
    let program = std::env::var_os("HOLDFAST_LOCK_BIN").map(PathBuf::from).or_else(beside);
    let missing = || "no holdfast-lock: build it, or name it in HOLDFAST_LOCK_BIN".to_owned();
    program.and_then(|program| program.canonicalize().ok()).ok_or_else(missing)
}

fn wait_for(process: &Process, text: &str, count: usize) -> Result<(), String> {
    match is_true_within(TIMEOUT, || process.log().matches(text).count() >= count) {
        true => Ok(()),
        false => Err(format!("no {text:?} within {TIMEOUT:?}: {:?}", process.log())),
    }
}

impl Job {
    /// Returns when the workers run.
    pub(super) fn start(zones: &Zones<'_>, ttl: Duration) -> Result<Self, String> {
        let (mut holder, mut successor) = (Process::new("holder"), Process::new("successor"));
        let (program, dir) = (program()?, holder.dir().to_owned());
        let command = |client, script| {
            let mut command = zones.command(client, &program, &[]);
            command.arg(format!("--ttl={}ms", ttl.as_millis()));
            command.args([LOCK, "--", "sh", "-c", script, "sh"]).arg(&dir);
            command
        };
        holder.spawn(&mut command(Client::Holder, TREE));
        wait_for(&holder, "working", WORKERS)?;
        successor.spawn(&mut command(Client::Successor, SUCCESSOR));
        Ok(Self { holder, successor })
    }

    /// Sends a signal to the holder's `holdfast-lock`.
    pub(super) fn signal(&self, name: &str) {
        self.holder.signal(name);
    }

    pub(super) fn got_sigterm(&self) -> bool {
        self.holder.log().contains("got-sigterm")
    }

    pub(super) fn wait_for_sigterm(&self) -> Result<(), String> {
        wait_for(&self.holder, "got-sigterm", 1)
    }

    fn remove(&self, file: &str) -> Result<(), String> {
        fs::remove_file(self.holder.dir().join(file)).map_err(|error| format!("{file}: {error}"))
    }

    pub(super) fn end_command(&self) -> Result<(), String> {
        self.remove("command")
    }

    pub(super) fn end_workers_slowly(&self) -> Result<(), String> {
        std::thread::sleep(LINGER);
        self.remove("workers")
    }

    /// Lets the job end by itself, which nothing must have prevented.
    pub(super) fn finish(&mut self) -> Result<(), String> {
        self.remove("workers")?;
        self.end_command()?;
        match self.holder.wait_exit(TIMEOUT) {
            Some(0) if !self.got_sigterm() => Ok(()),
            code => Err(format!("W2: the job was stopped ({code:?}): {:?}", self.holder.log())),
        }
    }

    /// Waits until the successor has run.
    pub(super) fn judge_successor(&mut self) -> Result<(), String> {
        wait_for(&self.successor, "found-", 1)?;
        self.successor.wait_exit(TIMEOUT);
        match self.successor.log().contains("found-nobody") {
            true => Ok(()),
            false => Err("W1: the next job began beside a process of the last one".to_owned()),
        }
    }
}
