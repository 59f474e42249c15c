//! What `--new-cluster`, `--add-machine` and `--remove-machine` write and refuse. `tree::documents` runs their cluster.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use holdfast_tests::process::Process;
use holdfast_tests::program;
use holdfast_tests::server::Kind;

fn run(desk: &Process, line: &str) -> Result<String, String> {
    let mut command = Command::new(Kind::Ours.binary().unwrap());
    let output = command.args(line.split(' ')).current_dir(desk.dir()).output().unwrap();
    match output.status.code() {
        Some(0) => Ok(String::from_utf8(output.stdout).unwrap()),
        Some(1) => Err(String::from_utf8(output.stderr).unwrap()),
        _ => panic!("{line}: {output:?}"),
    }
}

/// All files and folders below `dir`, with the texts of the files.
fn contents(dir: &Path) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path()) {
        found.extend(contents(&path));
        found.insert(path.clone(), fs::read_to_string(path).unwrap_or_default());
    }
    found
}

#[test]
fn secrets_are_fresh_private_and_not_printed() {
    let desk = Process::new("a desk");
    let printed = run(&desk, "--new-cluster a b c --out one").unwrap();
    run(&desk, "--out two --new-cluster a,b,c").unwrap();
    let files = contents(desk.dir());
    for path in
        files.keys().filter(|path| path.extension().is_none_or(|end| end != "pem" && end != "cfg"))
    {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0, "{path:?}");
    }
    for name in ["password", "admin-token", "metrics-token", "backup.key", "ca.key", "a/server.key"]
    {
        let secret = files[&desk.dir().join("one").join(name)].trim();
        assert!(!printed.contains(secret), "{name}");
        let copies = files.values().filter(|text| text.contains(secret)).count();
        assert_eq!(copies, if secret.contains("PRIVATE KEY") { 1 } else { 4 }, "{name}");
    }
}

#[test]
fn a_mistake_is_named_and_changes_nothing() {
    let desk = Process::new("a desk");
    run(&desk, "--new-cluster a b c --out old --zones x y z").unwrap();
    fs::create_dir_all(desk.dir().join("taken/c")).unwrap();
    let before = contents(desk.dir());
    for (line, told) in [
        ("--new-cluster a b c", "--out <DIR>"),
        ("--new-cluster --out new", "value is required for '--new-cluster"),
        ("--new-cluster a b --out new", "at least 3"),
        ("--new-cluster a b A --out new", "names a twice"),
        ("--new-cluster a b ../c --out new", "no host name"),
        ("--new-cluster a b c:6379 --out new", "without a port"),
        ("--new-cluster a b 10.0.0.256 --out new", "no host name"),
        ("--new-cluster a b localhost --out new", "scripts/cluster"),
        ("--new-cluster a b c --out new --zones x y", "3, not 2"),
        ("--new-cluster a b c --out new --zones x y z --preferred-zone w", "one of --zones"),
        ("--new-cluster a b c --out new --maxmemory 4", "such as 4gb"),
        ("--new-cluster a b c --out new --memory 4gb", "--maxmemory"),
        ("--new-cluster a b c --out new --redeliver-keys queue:*,celery*", "spaces between them"),
        (
            "--new-cluster a b c --out new --redeliver-keys",
            "value is required for '--redeliver-keys",
        ),
        ("--new-cluster a b c --out new --backup-url bucket", "s3://bucket/prefix"),
        ("--new-cluster a b c --out new --backup-url ", "'--backup-url <BACKUP_URL>': it is empty"),
        ("--new-cluster a b c --out new --backup-url=", "it is empty"),
        ("--new-cluster a b c --out new --zones x y --zones z", "cannot be used multiple times"),
        ("--add-machine d --out old --zones x --maxmemory 4gb", "cannot be used with '--maxmemory"),
        ("--new-cluster a b c --out=~/cluster", "the shell does not expand"),
        ("--renew-certificates --out old --zones x", "cannot be used with"),
        ("--new-cluster a b c --out new --backup-region north", "need --backup-url"),
        ("--new-cluster a b c --out taken", "taken/c cannot be created"),
        ("--new-cluster a b c d --out old", "--add-machine"),
        ("--add-machine , --out old", "--add-machine needs a value"),
        ("--new-cluster a b a. --out new", "names a twice"),
        ("--renew-certificates", "--out <DIR>"),
        ("--renew-certificates a --out old", "unexpected argument"),
        ("--renew-certificates --out new", "that --new-cluster has written"),
        ("--renew-certificates --out old --client-names lb:6379", "without a port"),
        ("--add-machine d --out new", "that --new-cluster has written"),
        ("--remove-machine c --out old", "first add the replacement"),
        ("--remove-machine d --out old", "has no machine d, but a, b, c"),
        ("--remove-machine c --add-machine d --out old", "cannot be used with"),
        ("--add-machine d --out old --zones x --sentinel", "cannot be used with '--sentinel"),
        ("--new-cluster a b c --out new --sentinel näme", "such as mymaster"),
        ("--add-machine d --out old", "give --zones"),
        ("--add-machine d c --out old --zones x y", "old/c exists"),
    ] {
        let error = run(&desk, line).unwrap_err();
        assert!(error.contains(told), "{line}: {error}");
        assert_eq!(contents(desk.dir()), before, "{line}");
    }
}

#[test]
fn an_added_machine_gets_the_edits_and_knows_all_others() {
    let desk = Process::new("a desk");
    run(&desk, "--new-cluster a b c --redeliver-keys queue:* celery* --out .").unwrap();
    let file = |host: &str| desk.dir().join(host).join("holdfast.conf");
    let edited = fs::read_to_string(file("a")).unwrap() + "evictable-keys cache:*\n";
    assert!(edited.contains("\nredeliver-keys queue:* celery*\n"));
    fs::write(file("a"), &edited).unwrap();
    run(&desk, "--add-machine fd00::4 --out .").unwrap();
    run(&desk, "--add-machine e --out .").unwrap();
    let expected = edited
        .replace("announce a", "announce e")
        .replace("c:6379", "c:6379 [fd00::4]:6379 e:6379");
    assert_eq!(fs::read_to_string(file("e")).unwrap(), expected);

    fs::copy(desk.dir().join("a/server.key"), desk.dir().join("ca.key")).unwrap();
    assert!(
        run(&desk, "--add-machine f --out .").unwrap_err().contains("ca.key in . cannot be used")
    );
}

#[test]
fn no_read_of_a_new_cluster_relies_on_clocks() {
    let desk = Process::new("a desk");
    run(&desk, "--new-cluster a b c --out .").unwrap();
    let text = fs::read_to_string(desk.dir().join("a/holdfast.conf")).unwrap();
    assert!(text.contains("\nraft yes\n") && !text.contains("raft-lease-reads"), "{text}");
}

#[test]
fn all_machines_get_the_preferred_zone() {
    let desk = Process::new("a desk");
    run(&desk, "--new-cluster a b c --zones x y z --preferred-zone y --out .").unwrap();
    run(&desk, "--add-machine d --zones x --out .").unwrap();
    for host in ["a", "b", "c", "d"] {
        let text = fs::read_to_string(desk.dir().join(host).join("holdfast.conf")).unwrap();
        assert!(text.contains("\nraft-preferred-zone y\n"), "{host}");
    }
}

#[test]
fn lists_are_read_as_people_type_and_extend_them() {
    let desk = Process::new("a desk");
    run(&desk, "--new-cluster a.example., b , c, --zones x, y, z --client-names lb. --out .")
        .unwrap();
    assert_eq!(fs::read_to_string(desk.dir().join("client-names")).unwrap(), "lb\n");
    let file = desk.dir().join("a.example/holdfast.conf");
    let mut expected = "raft-peers a.example:6379 b:6379 c:6379".to_owned();
    for host in ["d", "e"] {
        let printed = run(&desk, &format!("--add-machine {host}. --zones x --out .")).unwrap();
        expected += &format!(" {host}:6379");
        assert_eq!(printed.lines().last().unwrap().trim(), expected);
        fs::write(&file, fs::read_to_string(&file).unwrap() + &expected + "\n").unwrap();
    }
}

#[test]
fn a_renewal_replaces_only_the_certificates_and_their_keys() {
    let desk = Process::new("a desk");
    run(&desk, "--new-cluster a b c --out . --client-names lb").unwrap();
    let before = contents(desk.dir());
    assert!(run(&desk, "--out . --renew-certificates").unwrap().contains("own: lb."));
    for (path, text) in contents(desk.dir()) {
        assert_eq!(text != before[&path], path.file_stem().unwrap() == "server", "{path:?}");
    }
    let key = desk.dir().join("a/server.key").metadata().unwrap();
    assert_eq!(key.permissions().mode() & 0o077, 0);
}

#[test]
fn the_file_for_haproxy_has_every_machine_and_keeps_edits() {
    let desk = Process::new("a desk");
    let file = |dir: &str| desk.dir().join(dir).join("haproxy.cfg");
    let text = |dir: &str| fs::read_to_string(file(dir)).unwrap();
    run(&desk, "--new-cluster a b c --out grown").unwrap();
    let packaged = include_str!("../../../server/packaging/haproxy/haproxy.cfg");
    assert_eq!(text("grown"), packaged.replace(".example.com", ""));

    let edit =
        |text: String| text.replace("port 9121", "port 9122") + "backend web\n    server w w:80\n";
    fs::write(file("grown"), edit(text("grown")).replace('\n', "\r\n")).unwrap();
    run(&desk, "--add-machine fd00::1 --out grown").unwrap();
    run(&desk, "--add-machine db.example --out grown").unwrap();
    run(&desk, "--new-cluster a b c fd00::1 db.example --out whole").unwrap();
    assert_eq!(text("grown"), edit(text("whole")));
    assert_eq!(text("whole").matches(" [fd00::1]:6379 ").count(), 4);
}

#[test]
fn a_removed_machine_leaves_the_files_as_if_it_had_never_been_there() {
    let desk = Process::new("a desk");
    let text = |path: &str| fs::read_to_string(desk.dir().join(path)).unwrap();
    let foreign = "backend web\n    server c c:80\n";
    run(&desk, "--new-cluster a b c --out .").unwrap();
    run(&desk, "--add-machine d --out .").unwrap();
    fs::write(desk.dir().join("haproxy.cfg"), text("haproxy.cfg") + foreign).unwrap();
    let own = text("c/holdfast.conf");
    assert!(run(&desk, "--remove-machine C --out .").unwrap().contains("RAFT.NODE REMOVE"));
    assert_eq!(text(".removed-c/holdfast.conf"), own);
    run(&desk, "--add-machine e --out .").unwrap();
    run(&desk, "--new-cluster a b d e --out whole").unwrap();
    assert_eq!(text("haproxy.cfg"), text("whole/haproxy.cfg") + foreign);
    for (host, last) in [("a", ""), ("b", ""), ("d", ""), ("e", " e:6379")] {
        let line = format!("\nraft-peers a:6379 b:6379 d:6379{last}\n");
        assert!(text(&format!("{host}/holdfast.conf")).contains(&line), "{host}");
    }
    assert!(run(&desk, "--renew-certificates --out .").unwrap().contains("in a b d e;"));
    assert_eq!(
        desk.dir().join("a/holdfast.conf").metadata().unwrap().permissions().mode() & 0o077,
        0
    );
}

#[test]
fn one_option_makes_all_machines_answer_for_sentinel() {
    let desk = Process::new("a desk");
    for (nth, (option, lines)) in [
        ("--sentinel", "sentinel yes\nsentinel-master-name mymaster"),
        ("--sentinel yes", "sentinel yes\nsentinel-master-name mymaster"),
        ("--sentinel Orders", "sentinel yes\nsentinel-master-name Orders"),
        ("--sentinel no", "#sentinel yes"),
    ]
    .into_iter()
    .enumerate()
    {
        run(&desk, &format!("--new-cluster a b c {option} --out {nth}")).unwrap();
        let text = fs::read_to_string(desk.dir().join(format!("{nth}/c/holdfast.conf"))).unwrap();
        assert!(text.replace('"', "").contains(&format!("\n{lines}\n")), "{text}");
    }
}

#[test]
fn the_operator_is_told_what_to_do_with_the_proxies() {
    let desk = Process::new("a desk");
    run(&desk, "--new-cluster a b c --out .").unwrap();
    let printed = run(&desk, "--add-machine d --out .").unwrap();
    assert!(printed.contains("reload HAProxy") && printed.contains("reconnect once"));
    assert!(printed.contains("workers first"));

    fs::remove_file(desk.dir().join("haproxy.cfg")).unwrap();
    let printed = run(&desk, "--add-machine e --out .").unwrap();
    assert!(
        printed.contains("proxies yourself, because ./haproxy.cfg cannot be read"),
        "{printed}"
    );
}

#[test]
fn certificates_of_an_authority_that_ends_soon_come_with_a_warning() {
    let desk = Process::new("a desk");
    run(&desk, "--new-cluster a b c --out .").unwrap();
    let warning = |args: &[&str]| {
        let output = program::run(&[args, &["--out", desk.dir().to_str().unwrap()]].concat());
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    assert_eq!(warning(&["--renew-certificates"]), "");
    let key = rcgen::KeyPair::generate().unwrap();
    let mut authority = rcgen::CertificateParams::default();
    authority.not_after = (SystemTime::now() + Duration::from_secs(10 * 86_400 + 3600)).into();
    fs::write(desk.dir().join("ca.pem"), authority.self_signed(&key).unwrap().pem()).unwrap();
    fs::write(desk.dir().join("ca.key"), key.serialize_pem()).unwrap();
    assert!(warning(&["--renew-certificates"]).contains("expires in 10 days"));
    assert!(warning(&["--add-machine", "d"]).contains("expires in 10 days"));
}
