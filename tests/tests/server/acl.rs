//! ACL users: files of users, and changes of rules while connections are busy.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use holdfast_tests::server::{Kind, Server, available};

/// A change of rules holds for every command that arrives after the reply to the change. So `B`
/// must be refused as soon as `A` has its OK.
#[test]
fn a_change_holds_for_all_that_comes_after_its_reply() {
    const ROUNDS: usize = 200;
    let server = Server::start(Kind::Ours, &[]);
    let mut admin = server.client();
    admin.line("ACL SETUSER b on nopass ~* +set +ping");
    let mut b = server.client();
    assert!(b.line("AUTH b x").is_ok());
    // Another connection sends pipelines all the time.
    let (done, mut hammer) = (AtomicBool::new(false), server.client());
    std::thread::scope(|scope| {
        let done = &done;
        scope.spawn(move || {
            hammer.line("AUTH b x");
            while !done.load(SeqCst) {
                for _ in 0..100 {
                    hammer.send(&["SET", "h", "v"]).unwrap();
                }
                for _ in 0..100 {
                    let reply = hammer.read();
                    assert!(reply.is_ok() || reply.is_error("NOPERM"), "{reply:?}");
                }
            }
        });
        for round in 0..ROUNDS {
            assert!(admin.line("ACL SETUSER b -set").is_ok());
            assert!(b.line("SET k v").is_error("NOPERM"), "round {round}");
            assert!(admin.line("ACL SETUSER b +@all ~* &*").is_ok());
            assert!(b.line("SET k v").is_ok(), "round {round}");
        }
        done.store(true, SeqCst);
    });
    assert_eq!(admin.line("ACL DELUSER b").int(), 1);
    assert!(b.closed_within(Duration::from_secs(5)));
}

#[test]
fn users_come_from_the_command_line_and_from_a_file_and_go_back_to_it() {
    for kind in available() {
        let args = ["--user", "alice", "on", ">pw", "~a*", "+get"];
        let server = Server::start(kind, &args);
        let mut client = server.client();
        assert!(client.line("AUTH alice pw").is_ok(), "{}", kind.name());
        assert!(client.line("GET a").is_nil());
        assert!(client.line("GET b").is_error("NOPERM"));

        let file = b"user alice on >pw ~a* +get +acl\nuser default on nopass ~* &* +@all\n";
        let mut server =
            Server::start_with_files(kind, &["--aclfile", "users.acl"], &[("users.acl", file)]);
        let mut client = server.client();
        assert_eq!(client.line("ACL USERS").texts(), ["alice", "default"]);
        assert!(client.line("ACL SETUSER bob on nopass +ping").is_ok());
        assert!(client.line("ACL SAVE").is_ok());
        assert!(server.start_again(&["--aclfile", "users.acl"]).is_ok());
        let mut client = server.client();
        assert_eq!(client.line("ACL USERS").texts(), ["alice", "bob", "default"]);
        assert!(client.line("AUTH bob x").is_ok());
        // A file with an error changes nothing. With a missing file the server does not start.
        let mut admin = server.client();
        std::fs::write(server.dir().join("users.acl"), "user alice +nosuch\n").unwrap();
        let told = admin.line("ACL LOAD");
        assert!(told.text().contains("Unknown command or category name in ACL"), "{told:?}");
        assert_eq!(admin.line("ACL USERS").elements().len(), 3);
        assert!(client.line("PING").text().contains("PONG"));
        assert!(server.start_again(&["--aclfile", "users.acl"]).is_err());
        assert!(server.start_again(&["--aclfile", "gone.acl"]).is_err());
        assert!(server.start_again(&["--user", "x", "on", "--aclfile", "users.acl"]).is_err());
        assert!(server.start_again(&["--user", "x", "+nosuch"]).is_err());
    }
}

#[test]
fn rewriting_the_configuration_keeps_the_users() {
    let server = Server::start(Kind::Ours, &[]);
    let path = server.dir().join("users.conf");
    std::fs::write(&path, "# mine\nuser bob on nopass +get\nhz 20\n").unwrap();
    let conf = path.to_str().unwrap().to_owned();
    let mut server = Server::start(Kind::Ours, &[&conf]);
    let mut client = server.client();
    client.line("ACL SETUSER bob -get +set ~b*");
    client.cmd(&["ACL", "SETUSER", "eve", "on", ">a\"b", "~'*"]);
    client.line("CONFIG SET requirepass pw");
    assert!(client.line("CONFIG REWRITE").is_ok());
    let before = client.line("ACL LIST").texts();
    let text = std::fs::read_to_string(&path).unwrap();
    assert!(text.starts_with("# mine\nuser bob on nopass sanitize-payload ~b*"), "{text}");
    assert!(!text.contains("user default"), "requirepass alone says it: {text}");
    assert!(server.start_again(&[&conf]).is_ok());
    let mut client = server.client();
    assert!(client.line("AUTH pw").is_ok());
    assert_eq!(client.line("ACL LIST").texts(), before);
}

#[test]
fn an_aclfile_may_have_tabs_and_leaves_default_to_requirepass() {
    let args = ["--aclfile", "users.acl", "--requirepass", "secret"];
    let file = b"# users\r\nuser\talice on >pw\t~a*\t+get\r\n";
    let mut server = Server::start_with_files(Kind::Ours, &args, &[("users.acl", file)]);
    for _ in 0..2 {
        let mut client = server.client();
        assert!(client.line("GET a").is_error("NOAUTH"));
        assert!(client.line("AUTH alice pw").is_ok() && client.line("GET a").is_nil());
        assert!(client.line("AUTH default secret").is_ok() && client.line("ACL LOAD").is_ok());
    }
    std::fs::write(server.dir().join("users.acl"), "user default on nopass +@all\n").unwrap();
    let mut client = server.client();
    assert!(client.line("AUTH secret").is_ok());
    assert!(
        client.line("ACL LOAD").is_error("ERR 'user default on nopass' in line 1 of users.acl")
    );
    assert!(server.client().line("GET a").is_error("NOAUTH"));
    let log = server.start_again(&args).unwrap_err();
    assert!(log.contains("line 1 of users.acl"), "{log}");
    assert!(log.contains("'requirepass' in the command line"), "{log}");
    std::fs::write(server.dir().join("users.acl"), "user default on >other +@all\n").unwrap();
    let log = server.start_again(&args).unwrap_err();
    assert!(log.contains("'user default' in line 1 of users.acl lacks the password"), "{log}");

    std::fs::write(server.dir().join("users.acl"), "").unwrap();
    server.start_again(&args).unwrap();
    std::fs::write(server.dir().join("users.acl"), "user default on >other +@all\n").unwrap();
    let mut client = server.client();
    assert!(client.line("AUTH secret").is_ok());
    let refusal = client.line("ACL LOAD");
    assert!(format!("{refusal:?}").contains("Run CONFIG SET requirepass"), "{refusal:?}");
    holdfast_tests::feeds::run(&mut client, "CONFIG SET requirepass other;ACL LOAD");
}

#[test]
fn the_passwords_of_the_user_default_cannot_cancel_a_new_requirepass() {
    let mut server = Server::start(Kind::Ours, &[]);
    let path = server.dir().join("redis.conf");
    let conf = path.to_str().unwrap();
    std::fs::write(&path, "requirepass sesame\nuser default on >leaked ~* &* +@all\n").unwrap();
    for raft in ["no", "yes"] {
        let log = Server::start(Kind::Ours, &[]).start_again(&[conf, "--raft", raft]).unwrap_err();
        assert!(log.contains(&format!("'user default' in line 2 of {conf}")), "{log}");
        assert!(log.contains(&format!("'requirepass' in line 1 of {conf}")), "{log}");
        assert!(!log.contains("sesame") && !log.contains("leaked"), "{log}");
    }
    assert!(!holdfast_tests::program::run(&["--check", conf]).status.success());
    server.start_again(&[conf, "--requirepass", "leaked"]).unwrap();

    // A password that was replaced by a command leaves files that start, and never open ones.
    std::fs::write(server.dir().join("users.acl"), "").unwrap();
    for (more, save, password) in [
        ("", "PING", "new"),
        ("aclfile users.acl", "PING", "old"),
        ("aclfile users.acl", "ACL SAVE", "new"),
    ] {
        std::fs::write(&path, format!("requirepass old\n{more}\n")).unwrap();
        server.start_again(&[conf]).unwrap();
        let lines = format!("AUTH old;ACL SETUSER default >new <old;{save};CONFIG REWRITE");
        holdfast_tests::feeds::run(&mut server.client(), &lines);
        server.start_again(&[conf]).unwrap();
        assert!(server.client().cmd(&["AUTH", password]).is_ok(), "{more} {save}");
    }
}

#[test]
fn a_default_user_without_a_password_cannot_cancel_requirepass() {
    let mut server = Server::start(Kind::Ours, &[]);
    let path = server.dir().join("redis.conf");
    let conf = path.to_str().unwrap();
    let open = "user default on nopass sanitize-payload ~* &* +@all";
    std::fs::write(&path, format!("requirepass sesame\n# Generated by CONFIG REWRITE\n{open}\n"))
        .unwrap();
    for raft in ["no", "yes"] {
        let log = Server::start(Kind::Ours, &[]).start_again(&[conf, "--raft", raft]).unwrap_err();
        assert!(log.contains(&format!("'user default on nopass' in line 3 of {conf}")), "{log}");
        assert!(log.contains(&format!("'requirepass' in line 1 of {conf}")), "{log}");
        assert!(!log.contains("sesame"), "{log}");
    }
    assert!(!holdfast_tests::program::run(&["--check", conf]).status.success());
    // Neither of these contradicts the other line.
    server.start_again(&[conf, "--requirepass", ""]).unwrap();
    std::fs::write(&path, "requirepass sesame\nuser default off nopass\n").unwrap();
    server.start_again(&[conf]).unwrap();

    // A password that was removed on purpose leaves a file that starts.
    std::fs::write(&path, "requirepass sesame\n").unwrap();
    server.start_again(&[conf]).unwrap();
    let mut client = server.client();
    for line in ["AUTH sesame", "ACL SETUSER default nopass -keys", "CONFIG REWRITE"] {
        assert!(client.line(line).is_ok(), "{line}");
    }
    server.start_again(&[conf]).unwrap();
    assert!(server.client().line("GET a").is_nil());
}

#[test]
fn a_save_leaves_files_that_start_with_the_new_password() {
    for (lines, options, commands) in [
        ("requirepass old\naclfile users.acl", &[][..], "CONFIG SET requirepass new;ACL SAVE"),
        ("aclfile users.acl", &["--requirepass", "old"], "ACL SETUSER default >new <old;ACL SAVE"),
        (
            "requirepass old\naclfile users.acl",
            &[],
            "ACL SAVE;CONFIG SET requirepass new;CONFIG REWRITE",
        ),
        ("", &["--requirepass", "old"], "ACL SETUSER default >new <old;CONFIG REWRITE"),
    ] {
        let mut server = Server::start_with_files(Kind::Ours, &[], &[("users.acl", b"")]);
        let path = server.dir().join("redis.conf");
        std::fs::write(&path, format!("{lines}\n")).unwrap();
        let args = [&[path.to_str().unwrap()], options].concat();
        server.start_again(&args).unwrap();
        holdfast_tests::feeds::run(&mut server.client(), &format!("AUTH old;{commands}"));
        let mut works = |args: &[&str]| {
            server.start_again(args).unwrap();
            ["old", "new", "edited"].map(|one| server.client().cmd(&["AUTH", one]).is_ok())
        };
        let edited = [&args[..1], &["--requirepass", "edited"]].concat();
        for _ in 0..2 {
            assert_eq!(works(&args), [false, true, false], "{commands}");
        }
        for _ in 0..2 {
            assert_eq!(works(&edited), [false, false, true], "{commands}");
        }
    }
}

#[test]
fn an_old_requirepass_does_not_override_a_saved_password() {
    let mut server = Server::start_with_files(Kind::Ours, &[], &[("users.acl", b"")]);
    let args = |password| ["--aclfile", "users.acl", "--requirepass", password];
    server.start_again(&args("old")).unwrap();
    holdfast_tests::feeds::run(
        &mut server.client(),
        "AUTH old;CONFIG SET requirepass new;ACL SAVE",
    );
    for in_file in ["new", "old", "old"] {
        server.start_again(&args(in_file)).unwrap();
        assert!(server.client().line("AUTH new").is_ok(), "{in_file}");
    }
}
