//! A shell that runs `holdfast-lock` as a user would, with or without a terminal.

use std::fs::{self, File};
use std::io::Write as _;
use std::process::{Child, Command, Stdio};

use crate::common::eventually;
use crate::common::server::{Server, ours};

/// Runs until the file `run` is removed, as it is with the server's directory.
const WORKER: &str = "echo $$ > ${1:-worker}; while [ -e run ]; do sleep 0.05; done";

/// Its scripts run in the server's directory, where `./lock` is the program and `sh work` a worker.
pub(super) struct Shell {
    pub(super) server: Server,
    process: Child,
}

impl Shell {
    /// Runs a script without a controlling terminal, as cron does.
    pub(super) async fn detached(script: &str) -> Self {
        Self::start(&["setsid", "bash", "-c", script]).await
    }

    /// Types a line into an interactive shell.
    pub(super) async fn on_terminal(line: &str) -> Self {
        let bash = "exec bash --norc --noediting +o history -i";
        let mut shell = Self::start(&["script", "-qfec", bash, "/dev/null"]).await;
        shell.press(&format!("{line}\n"));
        shell
    }

    async fn start(words: &[&str]) -> Self {
        let server = ours(1).await.remove(0);
        let dir = server.dir();
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_holdfast-lock"), dir.join("lock")).unwrap();
        fs::write(dir.join("work"), WORKER).unwrap();
        fs::write(dir.join("run"), "").unwrap();
        let output = File::create(dir.join("output")).unwrap();
        // Tests that run in the background inherit ignored signals.
        let mut command = Command::new("env");
        command.arg("--default-signal").args(words).current_dir(dir);
        command.env("HOLDFAST_NODES", server.url()).env("SHELL", "/bin/sh").env("LC_ALL", "C");
        command.stdin(Stdio::piped()).stderr(output.try_clone().unwrap()).stdout(output);
        Self { process: command.spawn().unwrap(), server }
    }

    pub(super) fn press(&mut self, keys: &str) {
        self.process.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
    }

    pub(super) fn id(&self) -> u32 {
        self.process.id()
    }

    /// Waits until a script has written a number to a file.
    pub(super) async fn number(&self, file: &str) -> u32 {
        super::read(&self.server.dir().join(file)).await.parse().unwrap()
    }

    pub(super) fn output(&self) -> String {
        fs::read_to_string(self.server.dir().join("output")).unwrap()
    }

    pub(super) async fn shows(&self, text: &str) {
        eventually(text, || self.output().contains(text)).await;
    }

    pub(super) fn end_workers(&self) {
        fs::remove_file(self.server.dir().join("run")).unwrap();
    }

    pub(super) async fn exit_code(&mut self) -> Option<i32> {
        eventually("it exits", || self.process.try_wait().unwrap().is_some()).await;
        self.process.wait().unwrap().code()
    }

    /// Waits until the lock `job` has been renewed, and asserts that it is held until then.
    pub(super) async fn assert_renewed(&self) {
        let mut before_ms = i64::MAX;
        crate::common::eventually_async("a renewal", async || {
            let left_ms: i64 = self.server.call("PTTL job").await[1..].trim().parse().unwrap();
            assert!(left_ms > 0, "the lock is free");
            std::mem::replace(&mut before_ms, left_ms) < left_ms
        })
        .await;
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.output());
        }
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The letter of a process's state; `None` if it has ended.
pub(super) fn state(process: u32) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.chars().next().filter(|state| *state != 'Z')
}
