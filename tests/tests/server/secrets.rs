//! Passwords and other secrets must not reach the process list, errors, logs or snapshots.
#![allow(clippy::unwrap_used)]

use std::fs;

use holdfast_tests::program::run;
use holdfast_tests::server::{Kind, Server};

const SECRET: &str = "sesame";

/// What the program prints when it refuses these arguments.
#[track_caller]
fn refusal(args: &[&str]) -> String {
    let output = run(args);
    let told = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!output.status.success(), "{args:?}: {told}");
    told
}

#[test]
fn errors_in_the_configuration_do_not_print_passwords() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("holdfast.conf");
    for (lines, reason) in [
        ("user ann on >sesame\nuser ann on >sesame", "Duplicate user"),
        ("user ann on <sesame", "user 'ann': Error in rule number 2: The password you are"),
        ("user ann on #sesame", "rule number 2: The password hash"),
        ("user ann on >open sesame", "rule number 3: Syntax error"),
        ("user ann on (>sesame", "Unmatched parenthesis"),
        ("user ann on >sesame +nosuch", "'+nosuch': Unknown command"),
        ("user \"ann on >sesame\"", "can't contain spaces"),
        ("rename-command NOSUCH sesame", "No such command"),
        ("loadmodule a.so password sesame", "loadmodule a.so"),
        ("port 6379 requirepass sesame", "wrong number of arguments"),
    ] {
        fs::write(&path, lines).unwrap();
        let told = refusal(&["--check", path.to_str().unwrap()]);
        assert!(told.contains(reason) && !told.contains(SECRET), "{lines}: {told}");
    }
    for (args, reason) in [
        ("--check --user ann >sesame --user ann >sesame", "Duplicate user"),
        ("--check --logfile --requirepass sesame", "wrong number of arguments"),
        ("--check --port 6379 -a sesame", "wrong number of arguments"),
        ("--check -requirepass=sesame", "an option begins with --"),
        ("--migrate a b --pass=sesame", "--pass (hidden) is no option here"),
        ("--new-cluster a b c --requirepass=sesame", "does not take --requirepass"),
    ] {
        let told = refusal(&args.split(' ').collect::<Vec<_>>());
        assert!(told.contains(reason) && !told.contains(SECRET), "{args}: {told}");
    }
}

#[test]
fn a_source_that_repeats_the_password_does_not_bring_it_into_the_log() {
    let source = Server::start(Kind::Ours, &["--rename-command", "AUTH", ""]);
    let port = source.addr().port().to_string();
    let args = ["--masterauth", SECRET, "--replicaof", "127.0.0.1", &port];
    let replica = Server::start(Kind::Ours, &args);
    replica.wait_logged("it refused masterauth");
    let shown = replica.log() + &replica.client().line("INFO").text();
    assert!(!shown.contains(SECRET), "{shown}");
}
