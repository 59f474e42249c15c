//! The command and the processes that it starts: starting, signalling and awaiting them.
//!
//! On Linux this program adopts the command's orphans, so all these processes stay its descendants.
//! An orphan in another session is a daemon, and no part of the job unless the lock is lost. Without
//! `/proc` the job is the command's process group, or on a terminal the command alone.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, test_kill_process,
    test_kill_process_group, wait,
};
use tokio::signal::unix::{self, SignalKind};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::deadline::{DeadlineWatcher, Deadlines};
use crate::processes::{Process, Target, trees};
use crate::report::warn;
use crate::signals::Received;
use crate::signature::{Daemons, Signature};
use crate::watcher::Watcher;

const NOT_WATCHED: &str = "if this program is killed, the command will go on without the lock";
const NOT_TIMED: &str = "if this program is stopped, the command will go on without the lock";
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
    /// The process group in which the command has started, unless it is that of this program.
    group: Option<Pid>,
    daemons: Cell<Daemons>,
    /// This process, if it adopts orphans and can list them.
    reaper: Option<Process>,
    /// Children from before the command: the watchers, and those of a shell that ran `exec`.
    strangers: Vec<Pid>,
    child_signals: Mutex<unix::Signal>,
    /// `None` if the system has no shell.
    watcher: Option<Watcher>,
    deadline_watcher: Option<DeadlineWatcher>,
}

#[cfg(target_os = "linux")]
fn adopt_orphans() -> Option<Process> {
    Process::own().filter(|own| rustix::process::set_child_subreaper(Some(own.pid)).is_ok())
}

#[cfg(not(target_os = "linux"))]
fn adopt_orphans() -> Option<Process> {
    None
}

/// Starts a process that leads a new group, and ends when it is dropped.
///
/// The command joins that group. As its leader, it could not call `setsid`, and the program of that
/// name would fork and exit, which looks like the start of a daemon.
fn start_group_leader() -> io::Result<Child> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", "read -r line"]).process_group(0);
    shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
}

impl Job {
    pub(crate) fn start(mut command: Command, deadlines: Deadlines) -> io::Result<Self> {
        let reaper = adopt_orphans();
        // In its own process group the command could not read from the terminal, as ssh and sudo
        // do even in a pipeline.
        let has_group = match reaper {
            Some(_) => File::open("/dev/tty").is_err(),
            None => !io::stdin().is_terminal(),
        };
        let child_signals = Mutex::new(unix::signal(SignalKind::child())?);
        // Without `/proc`, a command that left its group could not be found.
        let leader = if has_group && reaper.is_some() { start_group_leader().ok() } else { None };
        let joined = leader.as_ref().map(Pid::from_child);
        if has_group {
            command.process_group(Pid::as_raw(joined));
        }
        // Start the watchers first, so that the command is never without them.
        let signature = Signature::apply(&mut command, joined);
        let watcher = Watcher::start(&signature)
            .inspect_err(|error| warn(&format!("{NOT_WATCHED}: cannot run /bin/sh: {error}")))
            .ok();
        let deadline_watcher = DeadlineWatcher::start(&signature, deadlines)
            .inspect_err(|error| warn(&format!("{NOT_TIMED}: {error}")))
            .ok();
        let strangers = trees(|process| process.parent == Some(getpid()));
        let strangers = strangers.iter().map(|process| process.pid).collect();
        let command = Pid::from_child(&command.spawn()?);
        let job = Self {
            command,
            status: Cell::new(None),
            group: has_group.then_some(joined.unwrap_or(command)),
            daemons: Cell::new(Daemons::Spared),
            reaper,
            strangers,
            child_signals,
            watcher,
            deadline_watcher,
        };
        if let Some(Err(error)) = job.watcher.as_ref().map(|watcher| watcher.watch(job.target())) {
            warn(&format!("{NOT_WATCHED}: {error}"));
        }
        job.set_deadlines(deadlines);
        Ok(job)
    }

    /// What can be signalled without a list of processes. It is no id that may have been reused.
    fn target(&self) -> Target {
        match self.group {
            Some(group) if self.reaper.is_none() => Target::Group(group),
            _ if self.status.get().is_none() => Target::Process(self.command),
            _ => Target::Nobody,
        }
    }

    /// Sets when the job ends if this program is stopped.
    pub(crate) fn set_deadlines(&self, deadlines: Deadlines) {
        if let Some(watcher) = &self.deadline_watcher {
            watcher.watch(deadlines, self.target());
        }
    }

    /// From now on its daemons belong to the job. A process that has lost its parent to SIGTERM
    /// looks like one of them.
    pub(crate) fn include_daemons(&self) {
        self.daemons.set(Daemons::Included);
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
        // Another user's daemon cannot be killed, and would be awaited for ever.
        let is_wanted_daemon = |process: &Process| {
            self.daemons.get() == Daemons::Included && test_kill_process(process.pid).is_ok()
        };
        trees(|process| {
            process.parent == Some(own.pid)
                && !self.strangers.contains(&process.pid)
                && (self.is_in_session(process) || is_wanted_daemon(process))
        })
    }

    /// Reaps the children that have ended. Returns the command's status once it is among them.
    fn reap(&self) -> Option<WaitStatus> {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if pid == self.command && self.status.get().is_none() {
                self.status.set(Some(status));
                if let Some(watcher) = &self.watcher {
                    // An error means that the watcher has ended.
                    let _ = watcher.watch(self.target());
                }
            }
        }
        self.status.get()
    }

    fn has_ended(&self) -> bool {
        self.reap().is_some()
            && match self.reaper {
                Some(_) => self.processes().is_empty(),
                None => self.group.is_none_or(|group| test_kill_process_group(group).is_err()),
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
        } else if self.group.is_some() || !is_from_terminal {
            self.send_to(signal, |process| self.is_in_session(process));
        }
    }

    /// Sends a signal to all its processes.
    pub(crate) fn send(&self, signal: Signal) {
        self.send_to(signal, |_| true);
    }

    /// Ignores errors, because a process may just have ended.
    fn send_to(&self, signal: Signal, is_wanted: impl Fn(&Process) -> bool) {
        let processes = self.processes();
        // One signal to the group also reaches what has been forked since the list was made.
        let target = match self.group {
            Some(group) if processes.iter().any(|process| process.group == Some(group)) => {
                Target::Group(group)
            }
            _ => self.target(),
        };
        target.send(signal);
        let is_reached = |process: &Process| match target {
            Target::Nobody => false,
            Target::Process(command) => process.pid == command,
            Target::Group(group) => process.group == Some(group),
        };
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
