//! The entry point of the container image, with the real server behind it.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use holdfast_tests::certificates::Authority;
use holdfast_tests::client::Client;
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, free_port, is_available};

/// The programs of the image.
struct Container {
    process: Process,
    path: String,
}

impl Container {
    fn new() -> Self {
        let process = Process::new("a container");
        // As in the image: links to the entry point come before the server on the PATH.
        let [first, second] = ["local", "bin"].map(|name| process.dir().join(name));
        [&first, &second].into_iter().try_for_each(fs::create_dir).unwrap();
        let script =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../server/packaging/docker/entrypoint");
        let entrypoint = second.join("entrypoint");
        // Another process copies it: a file that this one has open for writing cannot be executed.
        assert!(Command::new("cp").arg(script).arg(&entrypoint).status().unwrap().success());
        fs::set_permissions(&entrypoint, fs::Permissions::from_mode(0o755)).unwrap();
        for name in ["holdfast-server", "redis-server", "valkey-server"] {
            symlink(&entrypoint, first.join(name)).unwrap();
        }
        let server = Kind::Ours.binary().unwrap().canonicalize().unwrap();
        symlink(server, second.join("holdfast-server")).unwrap();
        let path =
            format!("{}:{}:{}", first.display(), second.display(), std::env::var("PATH").unwrap());
        Self { process, path }
    }

    /// Runs a line of the shell. Returns the port that it has put in for `OPTIONS`.
    fn spawn(&mut self, start: &str, environment: &[(&str, &str)]) -> u16 {
        let port = free_port();
        let line = start.replace("OPTIONS", &format!("--bind 127.0.0.1 --port {port}"));
        let mut command = Command::new("sh");
        command.args(["-c", &line]).current_dir(self.process.dir());
        self.process.spawn(command.env("PATH", &self.path).envs(environment.iter().copied()));
        port
    }

    fn start(&mut self, start: &str, environment: &[(&str, &str)]) -> Client {
        let port = self.spawn(start, environment);
        self.process.wait_logged("Ready to accept connections");
        Client::connect(([127, 0, 0, 1], port).into()).unwrap()
    }
}

const PLAIN: &str = "exec entrypoint OPTIONS";

#[test]
fn the_password_holds_however_the_server_is_started() {
    let mut container = Container::new();
    for start in [
        PLAIN,
        "exec entrypoint holdfast-server OPTIONS",
        "exec entrypoint sh -c 'exec holdfast-server OPTIONS'",
        "echo 'hz 20' >more; exec holdfast-server - OPTIONS <more",
        "exec entrypoint /usr/local/bin/valkey-server OPTIONS",
        "exec entrypoint /bin/sh -c 'exec redis-server OPTIONS'",
        "exec entrypoint env 'VALKEY_EXTRA_FLAGS=--hz 20' valkey-server OPTIONS",
        "echo 'hz 20' >redis.conf; exec entrypoint redis-server redis.conf OPTIONS",
        "echo 'hz 20' >mounted; chmod +x mounted; exec entrypoint ./mounted OPTIONS",
        "exec entrypoint redis-server --appendonly no OPTIONS",
    ] {
        let mut client = container.start(start, &[("HOLDFAST_PASSWORD", "sesame")]);
        assert!(client.line("PING").is_error("NOAUTH"), "{start}");
        assert!(client.line("AUTH sesame").is_ok(), "{start}");
        assert_eq!(client.info("server", "hz") == "20", start.contains("hz"), "{start}");
        let lacks_journal = client.info("persistence", "aof_enabled") == "0";
        assert_eq!(lacks_journal, start.contains("appendonly"), "{start}");
    }
}

#[test]
fn a_password_may_have_any_character_and_come_from_a_file() {
    const ODD: &str = "-a \"b\" 'c' \\n $HOME `id` * #é%s\nEND\nport 1 ";
    let mut container = Container::new();
    fs::write(container.process.dir().join("a secret"), format!("{ODD}\r\n")).unwrap();
    for environment in [
        &[("REDIS_PASSWORD", ODD), ("ALLOW_EMPTY_PASSWORD", "yes")][..],
        &[("VALKEY_PASSWORD", ODD), ("HOLDFAST_PASSWORD", "")],
        &[("REDIS_PASSWORD_FILE", "a secret")],
        &[("HOLDFAST_PASSWORD_FILE", "a secret"), ("REDIS_PASSWORD", "other")],
    ] {
        let mut client = container.start(PLAIN, environment);
        assert!(client.cmd(&["AUTH", ODD]).is_ok(), "{environment:?}");
        assert_eq!(client.line("CONFIG GET protected-mode").texts()[1], "yes");
    }
    for unusable in [("REDIS_PASSWORD_FILE", "missing"), ("HOLDFAST_RAFT_SECRET_FILE", "/dev/null")]
    {
        container.spawn(PLAIN, &[unusable]);
        assert_eq!(container.process.wait_exit(Duration::from_secs(30)), Some(1));
        container.process.wait_logged(unusable.0);
    }
}

#[test]
fn without_a_password_others_get_in_only_on_request() {
    let mut container = Container::new();
    for (allowed, protected) in [("", "yes"), ("no", "yes"), ("yes", "no")] {
        let mut client = container.start(PLAIN, &[("ALLOW_EMPTY_PASSWORD", allowed)]);
        assert_eq!(client.line("CONFIG GET protected-mode").texts()[1], protected);
    }
}

#[test]
fn the_health_check_finds_the_server_wherever_it_listens() {
    if !is_available(Kind::Oracle) {
        return;
    }
    let mut container = Container::new();
    let dir = container.process.dir().to_owned();
    let authority = Authority::new();
    authority.equip(&dir, &authority.issue("server", 2040));
    let environment = [("HOLDFAST_ADDRESS_FILE", "address"), ("REDIS_PASSWORD", "sesame")];
    let is_healthy = || {
        let script =
            concat!(env!("CARGO_MANIFEST_DIR"), "/../server/packaging/docker/holdfast-member");
        let mut check = Command::new("sh");
        check
            .args([script, "answers"])
            .current_dir(&dir)
            .envs(environment)
            .status()
            .unwrap()
            .success()
    };
    let tls = format!(
        "--port 0 --tls-port {} --tls-cert-file cert.pem --tls-key-file key.pem --tls-ca-cert-file ca.pem",
        free_port()
    );
    for options in ["", "--port 0 --unixsocket 'my socket'", &tls] {
        container.spawn(&format!("{PLAIN} {options}"), &environment);
        container.process.wait_logged("Ready to accept connections");
        assert!(is_healthy(), "{options}");
        container.process.kill();
        assert!(!is_healthy(), "{options}");
    }
    let mut client = container.start(PLAIN, &environment);
    client.line("AUTH sesame");
    assert!(client.line(&format!("CONFIG SET port {}", free_port())).is_ok());
    // A second server in the container must not take the check with it.
    let mut second = Container::new();
    second.start(PLAIN, &[("HOLDFAST_ADDRESS_FILE", dir.join("address").to_str().unwrap())]);
    second.process.kill();
    assert!(is_healthy());
}
