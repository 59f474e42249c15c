//! Kills the job if this program dies without having stopped it, for example by SIGKILL.
//!
//! The watcher is a shell that reads from a pipe. The kernel closes the pipe when this program
//! ends, whatever ended it. This works on every Unix, and survives `killall holdfast-lock`. The
//! parent-death signal would reach the command but not the processes that it has started. For those
//! outside the command's process group the shell runs this program again, which finds them by a
//! variable in their environment.

use std::collections::HashSet;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::UNIX_EPOCH;

use rustix::process::{Pid, Signal, kill_process};

use crate::processes::{Process, parse_pid, trees};

/// The first argument with which the shell runs this program.
const KILL_ORPHANS: &str = "--kill-orphans";

/// Each line replaces the argument for `kill`. SIGSTOP keeps the tree together while it is listed.
const SCRIPT: &str = r#"target=
while read -r line; do [ "$line" = end ] && exit; target=$line; done
kill -s STOP -- $target; "$PROGRAM" "$@" "${target#-}"; kill -9 $target"#;

pub(crate) struct Watcher(Child);

impl Watcher {
    /// Starts a watcher, and marks the command for it.
    pub(crate) fn start(command: &mut Command) -> io::Result<Self> {
        // The name is unique, so that a nested job has the marks of both.
        let now_us = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
        let mark = format!("HOLDFAST_JOB_{}_{now_us}", std::process::id());
        command.env(&mark, "1");
        let mut shell = Command::new("/bin/sh");
        // The program is no argument, or `pkill -f holdfast-lock` would end the watcher too.
        shell.env("PROGRAM", std::env::current_exe().unwrap_or_default());
        shell.args(["-c", SCRIPT, "sh", KILL_ORPHANS, &mark]);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // A signal to the process group of this program must not end the watcher.
        shell.process_group(0).spawn().map(Self)
    }

    /// Sets the command to kill, or its process group.
    pub(crate) fn watch(&self, command: Pid, is_group: bool) -> io::Result<()> {
        let sign = if is_group { "-" } else { "" };
        self.send(&format!("{sign}{}\n", command.as_raw_nonzero()))
    }

    /// Keeps the watcher from killing another process that gets the id of the ended command.
    pub(crate) fn forget_command(&self) {
        // An error means that the watcher has ended.
        let _ = self.send("\n");
    }

    fn send(&self, line: &str) -> io::Result<()> {
        self.0.stdin.as_ref().map_or(Ok(()), |mut pipe| pipe.write_all(line.as_bytes()))
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        // After a panic the job may still run, and the watcher must kill it.
        if !std::thread::panicking() {
            let _ = self.send("end\n");
        }
        let _ = self.0.wait();
    }
}

/// If a watcher has started this process, kills what is left of its job and returns true.
pub(crate) fn kill_orphans_if_asked() -> bool {
    let args: Vec<_> = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned()).collect();
    let [_, option, mark, command] = &args[..] else { return false };
    let Some(own) = Process::own().filter(|_| option == KILL_ORPHANS) else { return false };
    let is_of_job = |process: &Process| {
        Some(process.pid) == parse_pid(command)
            || process.session == own.session && process.has_variable(mark)
    };
    let mut killed = HashSet::new();
    loop {
        let before = killed.len();
        for process in trees(is_of_job).iter().filter(|process| killed.insert(process.pid)) {
            let _ = kill_process(process.pid, Signal::KILL);
        }
        if killed.len() == before {
            return true;
        }
    }
}
