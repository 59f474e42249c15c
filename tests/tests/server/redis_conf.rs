//! Configuration files of Redis and Valkey start this server unmodified.
#![allow(clippy::unwrap_used)]

use std::io::ErrorKind;
use std::process::Command;

use holdfast_tests::client::Client;
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server, free_port, other_releases};
use holdfast_tests::skip;
use holdfast_tests::wait::wait_until;

#[test]
fn the_file_of_debians_redis_starts_the_server() {
    let file = "/etc/redis/redis.conf";
    let text = match std::fs::read_to_string(file) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return skip::missing_tool("Debian's package redis-server is not installed");
        }
        Err(error) => return skip::unsupported(&format!("{file} cannot be read: {error}")),
    };
    let mut server = Process::new(file);
    let (port, dir) = (free_port(), server.dir().to_owned());
    // The places in the file belong to the other server, which may run.
    let dir = dir.to_str().unwrap();
    let own = ["--port", &port.to_string(), "--dir", dir, "--logfile", "", "--pidfile", ""];
    let own = [&own[..], &["--unixsocket", "", "--daemonize", "no"]].concat();
    let program = Kind::Ours.binary().unwrap();
    server.spawn(Command::new(program).arg(file).args(own));
    let connect = || Client::connect(([127, 0, 0, 1], port).into());
    wait_until("the server answers", || {
        assert!(server.is_alive(), "{}", server.log());
        connect().is_ok()
    });
    let mut client = connect().unwrap();
    assert_eq!(client.line("PING").text(), "PONG");
    assert_eq!(client.info("server", "config_file"), file);
    // What the file says is in force.
    let databases = text.lines().find_map(|line| line.strip_prefix("databases ")).unwrap();
    assert_eq!(client.line("CONFIG GET databases").texts()[1], databases.trim());
    assert!(client.line("SET k v").is_ok());
}

/// Runs `--check` on a file in a directory that has these files. Returns whether it is valid, and
/// the output. `{dir}` stands for the directory.
fn check(conf: &[u8], files: &[(&str, &[u8])]) -> (bool, String) {
    let place = Process::new("a check of a configuration");
    let dir = place.dir().to_str().unwrap();
    let conf = match std::str::from_utf8(conf) {
        Ok(text) => text.replace("{dir}", dir).into_bytes(),
        Err(_) => conf.to_vec(),
    };
    for (name, content) in files.iter().chain(&[("redis.conf", &conf[..])]) {
        std::fs::write(place.dir().join(name), content).unwrap();
    }
    let mut server = Command::new(Kind::Ours.binary().unwrap());
    let ran = server.arg("--check").arg(place.dir().join("redis.conf")).output().unwrap();
    (ran.status.success(), String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned())
}

#[test]
fn a_file_with_every_setting_of_redis_or_valkey_is_valid() {
    for program in other_releases() {
        let theirs = Server::start_release(&program, &[]);
        let settings = theirs.client().line("CONFIG GET *").texts();
        assert!(settings.len() > 200, "{settings:?}");
        // Redis 7 refuses this one too.
        let kept = settings.chunks(2).filter(|pair| pair[0] != "gopher-enabled");
        let lines: Vec<_> = kept.map(|pair| format!("{} {:?}", pair[0], pair[1])).collect();
        let (is_valid, said) = check(lines.join("\n").as_bytes(), &[]);
        assert!(is_valid, "{}: {said}", program.display());
    }
}

#[test]
fn what_redis_8_starts_with_is_valid() {
    let files: [(&str, &[u8]); 2] = [
        ("more.conf", b"maxmemory 1gb"),
        ("users.acl", b"\xef\xbb\xbf# The workers\nuser w on nopass +@all -vadd\n  # more\n"),
    ];
    for conf in [
        "loglevel nothing",
        "dir {dir}\ninclude more.conf",
        "dir {dir}\naclfile users.acl",
        "notify-keyspace-events KEAoc",
        "user w on nopass +@all -vadd -@array -json.set +VSIM -cluster|syncslots",
        "\u{feff}port 1",
    ] {
        let (is_valid, text) = check(conf.as_bytes(), &files);
        assert!(is_valid, "{conf}: {text}");
    }
}

#[test]
fn an_error_names_its_cause_and_no_password() {
    let cases: [(&[u8], &str); 9] = [
        (b"\xff\xfep\0o\0r\0t\0", "UTF-16"),
        (b"p\0o\0r\0t\0", "UTF-16"),
        ("requirepass\u{a0}hunter2".as_bytes(), "no-break space"),
        (b"maxmemory 1gb # half of it", "A comment cannot follow a value"),
        (b"bind 127.0.0.1 # here", "A comment cannot follow a value"),
        (b"requirpass hunter2", "did you mean 'requirepass'?"),
        (b"requirpass \"hunter2", "Unbalanced quotes"),
        (b"requirepass=hunter2", "Bad directive"),
        (b"user w +@all -flushal", "Unknown command"),
    ];
    for (conf, cause) in cases {
        let (is_valid, text) = check(conf, &[]);
        assert!(!is_valid && text.contains(cause) && !text.contains("hunter2"), "{cause}: {text}");
    }
}

#[test]
fn the_check_gives_the_warnings_of_a_start() {
    let (is_valid, text) = check(b"bind *\nprotected-mode no", &[]);
    assert!(is_valid && text.contains("warning: anybody who reaches"), "{text}");
}

#[test]
fn the_level_nothing_logs_nothing() {
    let server = Server::start(Kind::Ours, &["--loglevel", "nothing"]);
    assert_eq!(server.client().line("CONFIG GET loglevel").texts()[1], "nothing");
    assert_eq!(server.log(), "");
}
