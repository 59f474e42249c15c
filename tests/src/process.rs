//! The process of a server under test, with its directory, log and environment.
//!
//! [`Server`](crate::server::Server) and [`Node`](crate::cluster::Node) dereference to it, so both
//! have its methods. They add the address and the command line.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::client::{Client, Received};
use crate::preload::Environment;
use crate::wait::{TIME_LIMIT, is_true_within, wait_until, wait_until_within};

/// What redis-server and ours log once their data is loaded.
const READY: &str = "Ready to accept";
/// Number of log lines that a failed test prints.
const TAIL_LINES: usize = 20;

/// A server's process, which may not be running. Dropping it kills the process and deletes its
/// directory.
pub struct Process {
    /// Marks the log lines that a failed test prints.
    name: String,
    dir: TempDir,
    /// Additional environment variables for every start.
    pub(crate) environment: Environment,
    /// Whether a server gets `enable-debug-command`, which Redis 6 does not know.
    pub(crate) enables_debug: bool,
    /// Whether a server gets `lock-token-floor 0`, so that its tokens are 1, 2, 3 and do not begin at the clock.
    pub counts_tokens_from_one: bool,
    child: Option<Child>,
}

impl Process {
    /// Creates the directory of a process that does not run yet. `name` marks the log lines that a
    /// failed test prints.
    ///
    /// # Panics
    /// When the directory cannot be created.
    #[must_use]
    pub fn new(name: &str) -> Self {
        let dir = TempDir::with_prefix("holdfast-tests-").expect("a directory for the server");
        Self {
            name: name.to_owned(),
            dir,
            environment: Environment::new(),
            child: None,
            enables_debug: true,
            counts_tokens_from_one: true,
        }
    }

    /// Starts a server that listens at `addr`. `command` names the program. It gets the directives
    /// that all servers get, then `args`, which may override them.
    pub(crate) fn spawn_server(
        &mut self,
        command: &mut Command,
        addr: SocketAddr,
        args: impl IntoIterator<Item = impl AsRef<OsStr>>,
    ) {
        command
            .args(["--port", &addr.port().to_string(), "--bind", &addr.ip().to_string()])
            .arg("--dir")
            .arg(self.dir.path())
            .args(["--save", ""]);
        if self.enables_debug {
            command.args(["--enable-debug-command", "yes"]);
        }
        if self.counts_tokens_from_one {
            command.args(["--lock-token-floor", "0"]);
        }
        self.spawn(command.args(args));
    }

    /// Starts `command` with a new log, and does not wait for it. A process that still runs is
    /// killed first.
    ///
    /// # Panics
    /// When it cannot be started.
    pub fn spawn(&mut self, command: &mut Command) {
        self.kill();
        let log = File::create(self.log_path()).expect("a log file");
        let child = command
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second log handle"))
            .stderr(log)
            .spawn();
        self.child = Some(child.expect("starting the server"));
    }

    /// Waits until the server at `addr` answers and has loaded its data.
    ///
    /// # Errors
    /// The log, if the process ends or does not answer in time.
    pub(crate) fn wait_ready(&mut self, addr: SocketAddr) -> Result<(), String> {
        let mut is_ready = false;
        let is_decided = is_true_within(TIME_LIMIT, || {
            let is_alive = self.is_alive();
            is_ready = is_alive && self.answers(addr);
            is_ready || !is_alive
        });
        match (is_ready, is_decided) {
            (true, _) => Ok(()),
            (false, true) => Err(self.log()),
            (false, false) => Err(format!("not ready in {TIME_LIMIT:?}\n{}", self.log())),
        }
    }

    /// Whether the server at `addr` answers PING and has loaded its data.
    fn answers(&self, addr: SocketAddr) -> bool {
        let Ok(mut client) = Client::connect(addr) else { return false };
        if client.send(&["PING"]).is_err() {
            return false;
        }
        let Received::Reply(reply) = client.receive(Duration::from_secs(5)) else { return false };
        // Who has not logged in is not told whether the server is still loading. Under Wine, the log
        // is that of a stand-in.
        !reply.is_error("LOADING")
            && (!reply.is_error("NOAUTH") || cfg!(windows) || self.log().contains(READY))
    }

    /// Sets the further environment variables of the next start.
    pub fn set_environment(&mut self, environment: Environment) {
        self.environment = environment;
    }

    /// Its directory, which is deleted on drop.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    fn log_path(&self) -> PathBuf {
        self.dir().join("log")
    }

    /// Returns what it has logged since it was last started.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// Waits until its log contains `text`.
    ///
    /// # Panics
    /// When it does not within [`TIME_LIMIT`].
    #[track_caller]
    pub fn wait_logged(&self, text: &str) {
        wait_until(&format!("the log contains '{text}'"), || self.log().contains(text));
    }

    /// The process id.
    ///
    /// # Panics
    /// When there is no process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("a process").id()
    }

    /// Whether it was started, and has not been killed or awaited since.
    #[must_use]
    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// Whether it is running.
    pub fn is_alive(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Ends it with SIGKILL, as a crash would.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends it a signal, given by its name without `SIG`. `STOP` has taken effect when this returns.
    ///
    /// # Panics
    /// When there is no process.
    #[track_caller]
    pub fn signal(&self, name: &str) {
        signal(self.pid(), name);
    }

    /// Ends it with SIGTERM. Returns its exit code.
    ///
    /// # Panics
    /// When it does not end within [`TIME_LIMIT`].
    #[track_caller]
    pub fn stop(&mut self) -> Option<i32> {
        self.signal("TERM");
        self.wait_exit(TIME_LIMIT)
    }

    /// Waits until it ends by itself. Returns its exit code; `None` if a signal ended it.
    ///
    /// # Panics
    /// When it does not end within `limit`.
    #[track_caller]
    pub fn wait_exit(&mut self, limit: Duration) -> Option<i32> {
        wait_until_within(limit, "the process has ended", || !self.is_alive());
        self.child.take()?.wait().ok()?.code()
    }

    /// Limits the size of files that it may write; `unlimited` removes the limit. Writes beyond it
    /// fail as on a full disk. Returns false, and reports it, if there is no `prlimit`.
    #[must_use]
    pub fn limit_files(&self, bytes: &str) -> bool {
        let limited = Command::new("prlimit")
            .args(["--pid", &self.pid().to_string(), &format!("--fsize={bytes}:unlimited")])
            .status();
        let done = limited.is_ok_and(|status| status.success());
        if !done {
            crate::skip::missing_tool("prlimit cannot limit the size of files here");
        }
        done
    }

    /// Limits its address space, so that an endless allocation ends the process and not the machine.
    ///
    /// # Panics
    /// If `prlimit` fails.
    pub fn limit_memory(&self, bytes: u64) {
        let limited = Command::new("prlimit")
            .args(["--pid", &self.pid().to_string(), &format!("--as={bytes}")])
            .status();
        assert!(limited.is_ok_and(|status| status.success()), "prlimit cannot limit the memory");
    }

    /// Returns its resident memory in bytes, from the operating system.
    ///
    /// # Panics
    /// When the process is gone.
    #[must_use]
    pub fn rss_bytes(&self) -> u64 {
        self.status_bytes("VmRSS:")
    }

    /// The greatest [`Self::rss_bytes`] so far.
    #[must_use]
    pub fn peak_rss_bytes(&self) -> u64 {
        self.status_bytes("VmHWM:")
    }

    fn status_bytes(&self, field: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid()))
            .expect("the process's status");
        status
            .lines()
            .find_map(|line| line.strip_prefix(field))
            .and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok())
            .expect(field)
            * 1024
    }
}

/// Like [`Process::signal`], for a process that the test has started in another way.
///
/// # Panics
/// When there is no such process.
#[track_caller]
pub fn signal(pid: u32, name: &str) {
    let sent = Command::new("kill").args([format!("-{name}"), pid.to_string()]).status();
    assert!(sent.is_ok_and(|status| status.success()), "signal {name} to {pid}");
    // Its other threads go on serving until the one that got the signal has a processor. Under Wine,
    // `kill` has waited for them.
    if cfg!(unix) && name == "STOP" {
        wait_until("the process has stopped", || !may_run(pid));
    }
}

/// Whether one of its threads runs or can be woken. Without `/proc`, none does.
fn may_run(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten();
    threads
        .filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("status")).ok())
        .any(|status| status.contains("State:\tR") || status.contains("State:\tS"))
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = self.log();
            let tail: Vec<_> = log.lines().rev().take(TAIL_LINES).collect();
            for line in tail.iter().rev() {
                eprintln!("[{}] {line}", self.name);
            }
        }
    }
}
