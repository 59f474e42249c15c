//! The warnings of `--check`. Those about names and addresses are in `tree::documents`.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use holdfast_tests::certificates::Authority;
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::skip;

fn printed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn each_step_away_from_the_recommended_file_is_named() {
    let desk = Process::new("a desk");
    let server = || {
        let mut command = Command::new(Kind::Ours.binary().unwrap());
        command.current_dir(desk.dir());
        command
    };
    // Addresses for documentation. Neither option contacts them.
    let new = "--new-cluster 192.0.2.11 192.0.2.12 192.0.2.13 --out . --backup-url file:///backups";
    printed(server().args(new.split(' ')));
    let recommended = fs::read_to_string(desk.dir().join("192.0.2.11/holdfast.conf")).unwrap();
    let recommended =
        recommended.replace("/etc/holdfast", "192.0.2.11").replace("/var/lib/holdfast", ".");
    let check = |more: &str| {
        fs::write(desk.dir().join("192.0.2.11/holdfast.conf"), format!("{recommended}{more}"))
            .unwrap();
        printed(server().args(["192.0.2.11/holdfast.conf", "--check"]))
    };
    fs::write(desk.dir().join("other.pem"), Authority::new().pem).unwrap();
    let public =
        std::path::Path::new("/tmp").join(desk.dir().file_name().unwrap()).with_extension("key");
    fs::copy(desk.dir().join("backup.key"), &public).unwrap();
    fs::set_permissions(&public, fs::Permissions::from_mode(0o644)).unwrap();
    let of_public_key = check(&format!("backup-key-file {}", public.display()));
    fs::remove_file(public).unwrap();
    assert!(of_public_key.contains("every user of this machine can read"), "{of_public_key}");

    let sound = check("");
    for (line, told) in [
        ("raft-tls no", "between members UNENCRYPTED"),
        ("raft-tls optional", "between members UNENCRYPTED"),
        ("port 6380", "clients can send values and passwords UNENCRYPTED"),
        ("port 6379", "'port' and 'tls-port' are both 6379"),
        ("admin-port 16379", "'raft-port' and 'admin-port' are both 16379"),
        ("tls-port 6380", "at their 'tls-port', which is 6380"),
        ("admin-tls-only no", "over UNENCRYPTED HTTP"),
        ("admin-port 0", "set 'admin-port'"),
        ("tls-ca-cert-file other.pem", "no trusted authority has signed it"),
        ("raft-secret ''", "can pose as a member"),
        ("requirepass ''", "protected mode refuses"),
        ("backup-url ''", "no continuous backup"),
        ("backup-key-file ''", "stored UNENCRYPTED"),
        ("maxmemory 0", "run out of memory together"),
        ("activedefrag no", "set 'activedefrag yes'"),
        ("maxmemory-policy allkeys-lru", "may evict jobs"),
        ("appendonly yes", "no effect on a member"),
        ("maxclients 2000000000", "needs 2000000256 open files"),
        ("raft-peers ''", "does not heal by itself"),
        ("raft-peers ''\nraft-peers 192.0.2.11:6379 192.0.2.12:6379", "fewer than three"),
        ("raft-peers 192.0.2.14:6379", "set 'availability-zone'"),
    ] {
        let text = check(line);
        assert!(
            text.contains(told) && text.ends_with("see the warnings above.\n"),
            "{line}: {text}"
        );
        assert!(!sound.contains(told), "{sound}");
    }
    assert_eq!(check("maxmemory-policy allkeys-lru\nevictable-keys *"), sound);
}

#[test]
fn maxmemory_must_leave_room_below_the_limit_of_every_control_group() {
    /// In a mount namespace of its own, plain files stand in for the kernel's.
    const IN_GROUP: &str = r#"
        mount -t tmpfs none /sys/fs/cgroup
        cd /sys/fs/cgroup
        mkdir -p pod/server memory/pod/server
        printf '4:memory:/pod/server\n0::/pod/server\n' >own
        mount --bind own /proc/$$/cgroup
        echo 536870912 >"$1"
        exec "$0" --check --maxmemory "$2""#;
    if !Command::new("unshare").args(["--mount", "true"]).status().is_ok_and(|it| it.success()) {
        return skip::unsupported("limits of control groups: no mount namespace");
    }
    let server = Kind::Ours.binary().unwrap().canonicalize().unwrap();
    for file in [
        "memory.max",
        "pod/server/memory.max",
        "pod/memory.max",
        "memory/pod/memory.limit_in_bytes",
    ] {
        for (maxmemory, is_named) in [("500mb", true), ("0", true), ("1gb", true), ("384mb", false)]
        {
            let mut command = Command::new("unshare");
            command.args(["--mount", "sh", "-ec", IN_GROUP]).arg(&server).args([file, maxmemory]);
            let text = printed(&mut command);
            assert_eq!(
                text.contains("Set 'maxmemory 384mb'"),
                is_named,
                "{file}, {maxmemory}: {text}"
            );
        }
    }
}

#[test]
fn a_maxmemory_that_is_raised_too_far_is_logged() {
    let server = Server::start(Kind::Ours, &[]);
    assert!(server.client().line("CONFIG SET maxmemory 1000000000000000").is_ok());
    server.wait_logged("WARNING 'maxmemory' is 1000000000000000");
}
