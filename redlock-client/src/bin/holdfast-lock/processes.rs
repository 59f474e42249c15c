//! The table of processes, where the system has Linux's `/proc`.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::{fmt, fs};

use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group};

/// The path of this program. It must be read at the start: once an upgrade has replaced the file, Linux names a
/// deleted one.
pub(crate) static OWN_PATH: LazyLock<PathBuf> =
    LazyLock::new(|| std::env::current_exe().unwrap_or_default());

/// One process, as it was when the table was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) pid: Pid,
    /// These ids are `None` if they belong to another PID namespace.
    pub(crate) parent: Option<Pid>,
    pub(crate) group: Option<Pid>,
    pub(crate) session: Option<Pid>,
    pub(crate) is_stopped: bool,
}

impl Process {
    /// This process. `None` if there is no `/proc` of its PID namespace.
    pub(crate) fn own() -> Option<Self> {
        Self::parse(&fs::read("/proc/self/stat").ok()?).filter(|own| own.pid == getpid())
    }

    pub(crate) fn of(pid: Pid) -> Option<Self> {
        Self::parse(&fs::read(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?)
    }

    fn parse(stat: &[u8]) -> Option<Self> {
        let stat = String::from_utf8_lossy(stat);
        // The name in parentheses may contain any character.
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        Some(Self {
            pid: parse_pid(stat.split_once(' ')?.0)?,
            is_stopped: fields.next()? == "T",
            parent: parse_pid(fields.next()?),
            group: parse_pid(fields.next()?),
            session: parse_pid(fields.next()?),
        })
    }

    /// Whether it was started with this variable in its environment.
    pub(crate) fn has_variable(&self, name: &str) -> bool {
        let all = fs::read(format!("/proc/{}/environ", self.pid.as_raw_nonzero()));
        let start = format!("{name}=");
        all.is_ok_and(|all| {
            all.split(|byte| *byte == 0).any(|one| one.starts_with(start.as_bytes()))
        })
    }
}

/// Whom a signal goes to. Its text is the argument for `kill`.
#[derive(Clone, Copy)]
pub(crate) enum Target {
    Nobody,
    Process(Pid),
    Group(Pid),
}

impl Target {
    pub(crate) fn parse(text: &str) -> Self {
        let target = match text.strip_prefix('-') {
            Some(group) => parse_pid(group).map(Self::Group),
            None => parse_pid(text).map(Self::Process),
        };
        target.unwrap_or(Self::Nobody)
    }

    pub(crate) fn process(self) -> Option<Pid> {
        match self {
            Self::Process(process) => Some(process),
            Self::Nobody | Self::Group(_) => None,
        }
    }

    /// Ignores errors, because a process may just have ended.
    pub(crate) fn send(self, signal: Signal) {
        let _ = match self {
            Self::Nobody => Ok(()),
            Self::Process(process) => kill_process(process, signal),
            Self::Group(group) => kill_process_group(group, signal),
        };
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nobody => Ok(()),
            Self::Process(process) => write!(f, "{}", process.as_raw_nonzero()),
            Self::Group(group) => write!(f, "-{}", group.as_raw_nonzero()),
        }
    }
}

pub(crate) fn parse_pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok().filter(|id| *id > 0)?)
}

/// The processes that `is_root` accepts and their descendants, parents first. Includes zombies.
pub(crate) fn trees(is_root: impl Fn(&Process) -> bool) -> Vec<Process> {
    let all = fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| Process::of(parse_pid(entry.file_name().to_str()?)?));
    let (mut found, mut others): (Vec<_>, Vec<_>) = all.partition(is_root);
    let mut next = 0;
    while let Some(&Process { pid, .. }) = found.get(next) {
        found.extend(others.extract_if(.., |other| other.parent == Some(pid)));
        next += 1;
    }
    found
}
