//! How the watchers, which are not the job's ancestors, recognise its processes.

use std::collections::HashSet;
use std::process::Command;
use std::time::UNIX_EPOCH;

use rustix::process::{Pid, Signal, kill_process};

use crate::processes::{Process, parse_pid, trees};

/// Whether the orphans that have moved to another session count.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Daemons {
    Spared,
    Included,
}

/// What the processes of a job inherit.
pub(crate) struct Signature {
    /// The name of a variable in their environment.
    variable: String,
    /// Their process group, if they have their own.
    group: Option<Pid>,
}

impl Signature {
    /// Marks the command, which will start in `group`.
    pub(crate) fn apply(command: &mut Command, group: Option<Pid>) -> Self {
        // The name is unique, so that a nested job has the marks of both.
        let now_us = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
        let variable = format!("HOLDFAST_JOB_{}_{now_us}", std::process::id());
        command.env(&variable, "1");
        Self { variable, group }
    }

    pub(crate) fn to_args(&self) -> [String; 2] {
        [self.variable.clone(), Pid::as_raw(self.group).to_string()]
    }

    pub(crate) fn from_args(variable: &str, group: &str) -> Self {
        Self { variable: variable.to_owned(), group: parse_pid(group) }
    }

    /// The `command`, the processes with this signature, and their descendants. Empty without `/proc`.
    pub(crate) fn processes(&self, command: Option<Pid>, daemons: Daemons) -> Vec<Process> {
        let Some(own) = Process::own() else { return Vec::new() };
        trees(|process| {
            let is_in_group = self.group.is_some() && process.group == self.group;
            let counts = daemons == Daemons::Included
                || process.session == own.session
                || command.is_some() && process.session == command;
            Some(process.pid) == command
                || is_in_group && process.session == own.session
                || counts && process.has_variable(&self.variable)
        })
    }

    /// Sends SIGKILL until no new process is found, since one may fork while they are listed.
    pub(crate) fn kill(&self, command: Option<Pid>, daemons: Daemons) {
        let mut killed = HashSet::new();
        loop {
            let before = killed.len();
            for process in self.processes(command, daemons) {
                if killed.insert(process.pid) {
                    let _ = kill_process(process.pid, Signal::KILL);
                }
            }
            if killed.len() == before {
                return;
            }
        }
    }
}
