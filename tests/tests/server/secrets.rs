//! Passwords and other secrets must not reach the process list, errors, logs or snapshots.
#![allow(clippy::unwrap_used)]

use std::fs;

use holdfast_tests::client::Client;
use holdfast_tests::process::signal;
use holdfast_tests::program::{run, succeeded};
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::wait::{TIME_LIMIT, wait_until};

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
        ("sentinel auth-pass primary sesame", "sentinel (hidden)"),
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
        ("--migrate a b --pass=sesame", "unexpected argument '--pass'"),
        ("--migrate a b --pass:sesame", "unexpected argument '--pass (hidden)'"),
        ("--migrate a b -asesame", "unexpected argument '-a'"),
        ("--migrate a b sesame", "unexpected argument '(hidden)'"),
        ("--migrate a b --replace=sesame", "unexpected value '(hidden)'"),
        ("--migrate a b --pause sesame", "at least 60 seconds"),
        ("--new-cluster a b c --out new sesame", "unexpected argument '(hidden)'"),
        ("--new-cluster a b c --requirepass=sesame", "unexpected argument '--requirepass'"),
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

fn listed(pid: &str) -> String {
    fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap().replace('\0', " ")
}

#[test]
fn the_process_list_has_no_secret_and_all_other_arguments() {
    let password = "--sesame, and long enough to leave room for all placeholders \"\u{e9}\\\n";
    let others = "--masterauth sesame1 --admin-token sesame2 --metrics-token sesame3 \
                  --user ann on >sesame4 +ping --raft-secret sesame5sesame5sesame5 \
                  --raft-secret-alternate sesame6sesame6sesame6";
    for mode in [["--rename-command", "KEYS", "sesame7"], ["--raft", "yes", "--masterauth sesame8"]]
    {
        let args: Vec<_> =
            ["--requirepass", password].into_iter().chain(others.split(' ')).chain(mode).collect();
        let server = Server::start(Kind::Ours, &args);
        let shown = listed(&server.pid().to_string());
        assert!(!shown.contains(SECRET), "{shown}");
        let port = server.addr().port();
        assert!(shown.contains(&format!("holdfast-server --port {port} ")), "{shown}");
        assert!(shown.contains("--requirepass (hidden) --masterauth (hidden) "), "{shown}");
        let mut client = server.client();
        assert!(client.line("AUTH (hidden)").is_error("WRONGPASS"));
        assert!(client.cmd(&["AUTH", password]).is_ok());
        assert_eq!(client.line("CONFIG GET admin-token").texts(), ["admin-token", "sesame2"]);
        assert!(client.line("AUTH ann sesame4").is_ok());
    }
    for placeholder in ["(hidden)", "*"] {
        let told = refusal(&["--check", "--requirepass", placeholder]);
        assert!(told.contains("give the real value"), "{told}");
    }
}

#[test]
fn a_short_secret_is_hidden_through_the_loader_and_a_closed_pipe_stays_harmless() {
    let mut server = Server::start(Kind::Ours, &[]);
    let maps = fs::read_to_string(format!("/proc/{}/maps", server.pid())).unwrap();
    let loader = maps.split_whitespace().find(|path| path.contains("/ld-")).unwrap();
    server.kill();
    server.start_again_under(&[loader], &["--requirepass", "zq", "--hz", "11"]).unwrap();
    let shown = listed(&server.pid().to_string());
    assert!(shown.contains("--requirepass * --hz 11") && !shown.contains(" zq"), "{shown}");
    server.signal("PIPE");
    assert!(server.client().line("AUTH zq").is_ok());
}

#[test]
fn a_server_in_the_background_has_its_password_and_hides_it() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_port();
    let args = format!(
        "--port {port} --bind 127.0.0.1 --daemonize yes --pidfile pid --requirepass open-{SECRET} --dir"
    );
    succeeded(&run(&args.split(' ').chain(dir.path().to_str()).collect::<Vec<_>>()));
    let connect = || Client::connect(([127, 0, 0, 1], port).into());
    wait_until("it listens", || connect().is_ok());
    let mut client = connect().unwrap();
    let login = client.line(&format!("AUTH open-{SECRET}"));
    let pid = client.info("server", "process_id");
    let shown = listed(&pid);
    signal(pid.parse().unwrap(), "KILL");
    assert!(login.is_ok(), "{login:?}");
    assert!(shown.contains("--requirepass (hidden)") && !shown.contains(SECRET), "{shown}");
}

#[test]
fn the_dump_of_a_single_server_has_no_users() {
    let args = ["--requirepass", SECRET, "--save", "3600 1", "--rdbcompression", "no"];
    let mut server = Server::start(Kind::Ours, &args);
    let path = server.dir().join("dump.rdb");
    let mut client = server.client();
    assert!(client.cmd(&["AUTH", SECRET]).is_ok());
    let users = client.line("ACL LIST").texts().concat();
    let hash = users.split(' ').find_map(|word| word.strip_prefix('#')).unwrap();
    let take = || {
        wait_until("the file is saved", || path.exists());
        let file = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        String::from_utf8_lossy(&file).into_owned()
    };
    for line in ["SAVE", "FLUSHALL", "BGSAVE"] {
        assert!(!client.line(line).is_any_error(), "{line}");
        assert!(!take().contains(hash), "{line}");
    }
    wait_until("BGSAVE has ended", || client.info("persistence", "rdb_bgsave_in_progress") == "0");
    assert!(client.cmd(&["CONFIG", "SET", "save", "1 1"]).is_ok());
    assert!(client.line("SET k v").is_ok());
    assert!(!take().contains(hash), "by the rules");
    assert_eq!(server.stop(), Some(0));
    assert!(!take().contains(hash), "at a stop");
}

#[test]
fn a_download_has_users_only_for_those_who_may_list_them() {
    let server = Server::start(Kind::Ours, &["--rdbcompression", "no"]);
    for (rights, has_users) in [("+sync +replconf", false), ("+acl|list +config|get", true)] {
        let mut client = server.client();
        assert!(client.line(&format!("ACL SETUSER copier on >pw {rights}")).is_ok());
        assert!(
            client.line("AUTH copier pw").is_ok() && client.line("REPLCONF rdb-only 1").is_ok()
        );
        client.send_raw(b"SYNC\r\nQUIT\r\n").unwrap();
        let file = String::from_utf8_lossy(&client.receive_raw(1 << 20, TIME_LIMIT)).into_owned();
        assert!(file.contains("REDIS"), "{file}");
        assert_eq!(file.contains("copier"), has_users, "{rights}");
    }
}
