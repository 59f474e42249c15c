//! Kills the job if this program dies without having stopped it, for example by SIGKILL.
//!
//! The watcher is a shell that reads from a pipe. The kernel closes the pipe when this program
//! ends, whatever ended it. This works on every Unix, and survives `killall holdfast-lock`. The
//! parent-death signal would reach the command but not the processes that it has started. For those
//! the shell runs this program again, which finds them by their [`Signature`].

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use crate::processes::{OWN_PATH, Target};
use crate::signature::{Daemons, Signature};

/// The first argument with which the shell runs this program.
pub(crate) const OPTION: &str = "--kill-orphans";

/// Each line replaces the argument for `kill`. SIGSTOP keeps the tree together while it is listed.
const SCRIPT: &str = r#"target=
while read -r line; do [ "$line" = end ] && exit; target=$line; done
kill -s STOP -- $target; "$PROGRAM" "$@" "$target"; kill -9 $target"#;

pub(crate) struct Watcher(Child);

impl Watcher {
    pub(crate) fn start(signature: &Signature) -> io::Result<Self> {
        let mut shell = Command::new("/bin/sh");
        // The program is no argument, or `pkill -f holdfast-lock` would end the watcher too.
        shell.env("PROGRAM", &*OWN_PATH);
        shell.args(["-c", SCRIPT, "sh", OPTION]).args(signature.to_args());
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // A signal to the process group of this program must not end the watcher.
        shell.process_group(0).spawn().map(Self)
    }

    /// Sets what to kill besides the processes with the signature.
    pub(crate) fn watch(&self, target: Target) -> io::Result<()> {
        self.send(&format!("{target}\n"))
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

/// The work of the process that the shell starts.
pub(crate) fn kill_orphans(signature: &Signature, target: Target) {
    signature.kill(target.process(), Daemons::Spared);
}
