//! The command and the processes that it starts: starting, signalling and awaiting them.
//!
//! On Linux this program adopts the command's orphans, so all these processes stay its descendants.
//! An orphan in another session is a daemon, and no part of the job. Without `/proc` the job is the
//! command's process group, or on a terminal the command alone.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, kill_process_group,
    test_kill_process_group, wait,
};
use tokio::signal::unix::{self, SignalKind};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::processes::{Process, trees};
use crate::report::warn;
use crate::signals::Received;
use crate::watcher::Watcher;

const NOT_WATCHED: &str = "if this program is killed, the command will go on without the lock";
/// No signal tells of `setsid` or of a grandchild's state, so the processes are polled: at first
/// often, because most follow the command at once.
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_secs(1);
/// How long a program may take to restore the terminal before it suspends itself.
const SUSPEND_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Job {
    command: Pid,
    /// Set once the command has been reaped, after which its id may be reused.
    status: Cell<Option<WaitStatus>>,
    /// Whether the command leads its own process group.
    has_group: bool,
    /// This process, if it adopts orphans and can list them.
    reaper: Option<Process>,
    /// Children from before the command: the watcher, and those of a shell that ran `exec`.
    strangers: Vec<Pid>,
    child_signals: Mutex<unix::Signal>,
    /// `None` if the system has no shell.
    watcher: Option<Watcher>,
}

#[cfg(target_os = "linux")]
fn adopt_orphans() -> Option<Process> {
    Process::own().filter(|own| rustix::process::set_child_subreaper(Some(own.pid)).is_ok())
}

#[cfg(not(target_os = "linux"))]
fn adopt_orphans() -> Option<Process> {
    None
}

impl Job {
    pub(crate) fn start(mut command: Command) -> io::Result<Self> {
        let reaper = adopt_orphans();
        // In its own process group the command could not read from the terminal, as ssh and sudo
        // do even in a pipeline.
        let has_group = match reaper {
            Some(_) => File::open("/dev/tty").is_err(),
            None => !io::stdin().is_terminal(),
        };
        if has_group {
            command.process_group(0);
        }
        let child_signals = Mutex::new(unix::signal(SignalKind::child())?);
        // Start the watcher first, so that the command is never without it.
        let watcher = Watcher::start(&mut command)
            .inspect_err(|error| warn(&format!("{NOT_WATCHED}: cannot run /bin/sh: {error}")))
            .ok();
        let strangers = trees(|process| process.parent == Some(getpid()));
        let strangers = strangers.iter().map(|process| process.pid).collect();
        let command = Pid::from_child(&command.spawn()?);
        if let Some(Err(error)) = watcher.as_ref().map(|watcher| watcher.watch(command, has_group))
        {
            warn(&format!("{NOT_WATCHED}: {error}"));
        }
        let status = Cell::new(None);
        Ok(Self { command, status, has_group, reaper, strangers, child_signals, watcher })
    }

    fn is_in_session(&self, process: &Process) -> bool {
        process.session == Some(self.command)
            || self.reaper.is_some_and(|own| own.session == process.session)
    }

    /// Its processes, if they can be listed.
    ///
    /// Invariant: nothing is reaped meanwhile. So if a process forks and exits during the scan, at
    /// least its zombie is found.
    pub(crate) fn processes(&self) -> Vec<Process> {
        let Some(own) = self.reaper else { return Vec::new() };
        trees(|process| {
            process.parent == Some(own.pid)
                && self.is_in_session(process)
                && !self.strangers.contains(&process.pid)
        })
    }

    /// Reaps the children that have ended. Returns the command's status once it is among them.
    fn reap(&self) -> Option<WaitStatus> {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if pid == self.command && self.status.get().is_none() {
                self.status.set(Some(status));
                self.watcher
                    .iter()
                    .filter(|_| self.reaper.is_some())
                    .for_each(Watcher::forget_command);
            }
        }
        self.status.get()
    }

    fn has_ended(&self) -> bool {
        self.reap().is_some()
            && match self.reaper {
                Some(_) => self.processes().is_empty(),
                None => !self.has_group || test_kill_process_group(self.command).is_err(),
            }
    }

    async fn child_changed(&self) {
        self.child_signals.lock().await.recv().await;
    }

    /// Waits for the command itself to end.
    pub(crate) async fn command_ended(&self) -> WaitStatus {
        loop {
            if let Some(status) = self.reap() {
                return status;
            }
            self.child_changed().await;
        }
    }

    /// Waits for all its processes to end.
    pub(crate) async fn ended(&self) {
        let mut pause = POLL_MIN;
        while !self.has_ended() {
            let _ = timeout(pause, self.child_changed()).await;
            pause = (pause * 2).min(POLL_MAX);
        }
    }

    /// Passes a signal on, unless the terminal has sent it to the command already.
    pub(crate) fn forward(&self, Received { signal, is_from_terminal }: Received) {
        if [Signal::USR1, Signal::USR2].contains(&signal) {
            // These are messages for the command, and would kill its helpers.
            if self.status.get().is_none() {
                let _ = kill_process(self.command, signal);
            }
        } else if self.has_group || !is_from_terminal {
            self.send_to(signal, |process| self.is_in_session(process));
        }
    }

    /// Sends a signal to all its processes.
    pub(crate) fn send(&self, signal: Signal) {
        self.send_to(signal, |_| true);
    }

    /// Ignores errors, because a process may just have ended.
    fn send_to(&self, signal: Signal, is_wanted: impl Fn(&Process) -> bool) {
        let (processes, runs) = (self.processes(), self.status.get().is_none());
        let is_reached = |process: &Process| match self.has_group {
            true => process.group == Some(self.command),
            false => runs && process.pid == self.command,
        };
        if self.has_group && (runs || self.reaper.is_none() || processes.iter().any(is_reached)) {
            let _ = kill_process_group(self.command, signal);
        } else if runs {
            let _ = kill_process(self.command, signal);
        }
        for process in processes.iter().filter(|one| !is_reached(one) && is_wanted(one)) {
            let _ = kill_process(process.pid, signal);
        }
    }

    /// Sends SIGKILL until no process is left, since one may fork while they are listed.
    pub(crate) async fn kill(&self) {
        let mut pause = POLL_MIN;
        loop {
            self.send(Signal::KILL);
            if timeout(pause, self.ended()).await.is_ok() {
                return;
            }
            pause = (pause * 2).min(POLL_MAX);
        }
    }

    /// To be called after SIGTSTP. If that stops one of its processes, stops them all and returns true.
    pub(crate) async fn complete_suspension(&self) -> bool {
        let all_stopped = async {
            while !self.processes().iter().all(|process| process.is_stopped) {
                sleep(POLL_MIN).await;
            }
        };
        let is_suspended = timeout(SUSPEND_TIMEOUT, all_stopped).await.is_ok()
            || self.processes().iter().any(|process| process.is_stopped);
        if is_suspended {
            self.send(Signal::STOP);
        }
        is_suspended
    }
}
