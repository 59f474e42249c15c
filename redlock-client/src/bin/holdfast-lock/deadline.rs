//! Stops the job before its lease ends, if this program cannot because it has got SIGSTOP.
//!
//! A second process of this program learns each new deadline through a pipe. It has another name, so
//! that `pkill -STOP holdfast-lock` misses it. It ends when the pipe is closed.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;
use std::{fs, thread};

use rustix::process::{Signal, getppid, kill_process};
use rustix::time::{ClockId, clock_gettime};

use crate::processes::{OWN_PATH, Process, Target};
use crate::signature::{Daemons, Signature};

/// The first argument of the second process.
pub(crate) const OPTION: &str = "--watch-deadline";
const NAME: &str = "lock-deadline";
/// How often it checks that a suspended job whose lease has ended is still suspended.
const SUSPENDED_INTERVAL: Duration = Duration::from_secs(1);

/// When the job gets its signals unless the lock is renewed, as readings of [`now`].
#[derive(Clone, Copy)]
pub(crate) struct Deadlines {
    pub(crate) terminate_at: Duration,
    pub(crate) kill_at: Duration,
    /// Until then a program that is not stopped may still report a renewal, or kill the job itself.
    pub(crate) overdue_at: Duration,
}

/// Reads a clock that all processes share.
pub(crate) fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}

pub(crate) struct DeadlineWatcher(Child);

impl DeadlineWatcher {
    pub(crate) fn start(signature: &Signature, deadlines: Deadlines) -> io::Result<Self> {
        let mut program = Command::new(&*OWN_PATH);
        program.arg0(NAME).arg(OPTION).args(signature.to_args());
        program.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let watcher = Self(program.process_group(0).spawn()?);
        if let Some(pipe) = &watcher.0.stdin {
            // If the watcher is stopped itself, its full pipe must not stop this program.
            rustix::io::ioctl_fionbio(pipe, true)?;
        }
        watcher.watch(deadlines, Target::Nobody);
        Ok(watcher)
    }

    /// Replaces the deadlines, and what to signal besides the processes with the signature.
    pub(crate) fn watch(&self, deadlines: Deadlines, target: Target) {
        let times = [deadlines.terminate_at, deadlines.kill_at, deadlines.overdue_at];
        let [terminate_ms, kill_ms, overdue_ms] = times.map(|time| time.as_millis());
        let line = format!("{terminate_ms} {kill_ms} {overdue_ms} {target}\n");
        if let Some(mut pipe) = self.0.stdin.as_ref() {
            // An error means that the watcher has ended or is stopped.
            let _ = pipe.write_all(line.as_bytes());
        }
    }
}

/// The work of the second process.
pub(crate) fn enforce(signature: &Signature) {
    // Linux takes the name that `pkill` matches from the file, and not from the first argument.
    let _ = fs::write("/proc/self/comm", NAME);
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || {
        io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    let mut next = lines.recv().ok();
    while let Some((deadlines, target)) = next.as_deref().and_then(parse) {
        next = enforce_until_next(signature, deadlines, target, &lines);
    }
}

fn parse(line: &str) -> Option<(Deadlines, Target)> {
    let mut words = line.split(' ');
    let mut time = || words.next()?.parse().ok().map(Duration::from_millis);
    let deadlines = Deadlines { terminate_at: time()?, kill_at: time()?, overdue_at: time()? };
    Some((deadlines, Target::parse(words.next()?)))
}

/// Returns the next line, or `None` when the pipe is closed.
fn enforce_until_next(
    signature: &Signature,
    deadlines: Deadlines,
    target: Target,
    lines: &Receiver<String>,
) -> Option<String> {
    let receive = |until: Duration| lines.recv_timeout(until.saturating_sub(now()));
    let processes = || signature.processes(target.process(), Daemons::Included);
    let is_stopped = || getppid().and_then(Process::of).is_some_and(|program| program.is_stopped);
    let mut received = receive(deadlines.terminate_at);
    if received == Err(RecvTimeoutError::Timeout) {
        // A program that runs sends SIGTERM itself.
        if is_stopped() {
            for process in processes().iter().filter(|process| !process.is_stopped) {
                let _ = kill_process(process.pid, Signal::TERM);
            }
        }
        received = receive(deadlines.kill_at);
    }
    if received == Err(RecvTimeoutError::Timeout) && !is_stopped() {
        received = receive(deadlines.overdue_at);
    }
    while received == Err(RecvTimeoutError::Timeout) {
        // After Ctrl-Z the job does no work, and the program kills it when it is continued.
        let found = processes();
        if found.is_empty() || found.iter().any(|process| !process.is_stopped) {
            // On a busy machine, the lease could end while the processes are listed again.
            for process in found {
                let _ = kill_process(process.pid, Signal::KILL);
            }
            signature.kill(target.process(), Daemons::Included);
            target.send(Signal::KILL);
            return lines.recv().ok();
        }
        received = lines.recv_timeout(SUSPENDED_INTERVAL);
    }
    received.ok()
}
