//! The server's program as a command-line tool, such as `--check` and `--restore`.

use std::process::{Command, Output};

use crate::server::{Kind, NOT_BUILT, Server};

/// Runs the program to its end.
///
/// # Panics
/// If it cannot be started.
#[must_use]
pub fn run(args: &[&str]) -> Output {
    let program = Kind::Ours.binary().expect(NOT_BUILT);
    Command::new(program).args(args).output().expect("running the server's program")
}

/// Returns the standard output of a program.
///
/// # Panics
/// If the program has failed.
#[track_caller]
pub fn succeeded(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Starts a server on what `--restore` with these arguments writes. It grants locks at once.
///
/// # Panics
/// If either fails.
#[must_use]
pub fn restored(args: &[&str]) -> Server {
    let mut server = Server::start(Kind::Ours, &[]);
    server.kill();
    let dir = server.dir().display().to_string();
    succeeded(&run(&[&["--dir", &dir, "--restore"], args].concat()));
    server.start_again(&["--lock-quarantine", "no"]).expect("starting on the restored data");
    server
}
