//! The processes of the application. Their logs and reports are files in one directory.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use holdfast_tests::process::Process;
use holdfast_tests::skip;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
/// Once this file exists, clients finish their calls and exit.
const STOP: &str = "stop";
/// While this file exists, clients do not pause.
const RUSH: &str = "rush";
/// While this file exists, a crowd is there, and the other clients wait longer.
const CROWD: &str = "crowd";

/// A path below the directory into which `scripts/applications` installs libraries.
fn installed(path: &str) -> PathBuf {
    Path::new(ROOT).join(".peers/applications").join(path)
}

/// Reports it if the libraries are missing.
pub(super) fn are_installed() -> bool {
    let exist = ["python/installed", "node/installed"].iter().all(|path| installed(path).exists());
    if !exist {
        skip::missing_tool(
            "the application's libraries: run `scripts/applications prepare --outages`",
        );
    }
    exist
}

/// The interpreter for these arguments.
pub(super) fn interpreter(args: &[&str]) -> PathBuf {
    if args[0].ends_with(".js") { "node".into() } else { installed("python/bin/python") }
}

/// When a process is meant to end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ends {
    /// By itself, after [`Clients::stop`].
    WhenTold,
    /// Once its work is done.
    ByItself,
    WithTheRun,
}

struct Client {
    name: String,
    child: Child,
    ends: Ends,
}

impl Drop for Client {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(super) struct Clients {
    running: Vec<Client>,
    scratch: Process,
}

impl Clients {
    pub(super) fn new() -> Self {
        Self { running: Vec::new(), scratch: Process::new("clients") }
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.scratch.dir().join(name)
    }

    /// Starts a command in `tests/applications`, with its output in the file `NAME.log`.
    pub(super) fn start(&mut self, name: &str, command: &Command, ends: Ends) {
        let log = File::create(self.file(&format!("{name}.log"))).expect("a log file");
        // Workers fork. In a namespace of their own, their children end with them.
        let child = Command::new("unshare")
            .args(["--pid", "--kill-child"])
            .arg(command.get_program())
            .args(command.get_args())
            .envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))))
            .current_dir(Path::new(ROOT).join("tests/applications"))
            .env("STOP", self.file(STOP))
            .env("RUSH", self.file(RUSH))
            .env("CROWD", self.file(CROWD))
            .env("NODE_PATH", installed("node/node_modules"))
            .env("PYTHONPATH", ".:queues")
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second log handle"))
            .stderr(log)
            .spawn();
        self.running.push(Client {
            name: name.to_owned(),
            child: child.expect("starting a client"),
            ends,
        });
    }

    pub(super) fn log(&self, name: &str) -> String {
        fs::read_to_string(self.file(&format!("{name}.log"))).unwrap_or_default()
    }

    pub(super) fn rush(&self) {
        fs::write(self.file(RUSH), "").expect("telling the clients to rush");
    }

    pub(super) fn end_rush(&self) {
        let _ = fs::remove_file(self.file(RUSH));
    }

    pub(super) fn stop(&self) {
        fs::write(self.file(STOP), "").expect("telling the clients to stop");
    }

    /// The names of the processes that have yet to end by themselves.
    pub(super) fn unfinished(&self) -> Vec<String> {
        let ending = self.running.iter().filter(|client| client.ends != Ends::WithTheRun);
        ending.map(|client| client.name.clone()).collect()
    }

    /// Forgets the processes that have ended, and returns those that should not have.
    pub(super) fn reap(&mut self) -> Vec<(String, ExitStatus)> {
        let stop = self.file(STOP);
        let mut failed = Vec::new();
        self.running.retain_mut(|client| {
            let Ok(Some(status)) = client.child.try_wait() else { return true };
            let is_due = match client.ends {
                Ends::WhenTold => stop.exists(),
                Ends::ByItself => true,
                Ends::WithTheRun => false,
            };
            if !(status.success() && is_due) {
                failed.push((client.name.clone(), status));
            }
            false
        });
        failed
    }

    pub(super) fn copy_files(&self, to: &Path) {
        for entry in fs::read_dir(self.scratch.dir()).into_iter().flatten().flatten() {
            // The socket of the locks' store cannot be copied.
            let _ = fs::copy(entry.path(), to.join(entry.file_name()));
        }
    }
}
