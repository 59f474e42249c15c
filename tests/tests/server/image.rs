//! Services that were written for Redis's image, run in a chroot that is laid out as our Dockerfile says.
#![allow(clippy::unwrap_used)]

mod chroot;

use chroot::{Chroot, Service};
use holdfast_tests::client::Client;

const REDIS_SAVE_RULES: &str = "3600 1 300 100 60 10000";
/// Options of `setpriv` that stand for the `cap_drop` and `cap_add` of a service.
const NO_CAPABILITIES: &str = "--bounding-set -all --no-new-privs";
const NO_CHOWN: &str = "--bounding-set -all,+setuid,+setgid,+dac_override";

fn service(command: &str) -> Service<'_> {
    Service { command, environment: "ALLOW_EMPTY_PASSWORD=yes", ..Service::default() }
}

fn as_root(command: &str) -> Service<'_> {
    Service { user: Some("0:0"), ..service(command) }
}

fn save_rules(client: &mut Client) -> String {
    client.line("CONFIG GET save").texts().remove(1)
}

/// Starts and stops a service twice. The key `n` must count on from `before`.
#[track_caller]
fn assert_keeps_data(image: &mut Chroot, service: Service<'_>, before: i64, uid: u32) {
    for start in 1..=2 {
        let mut client = image.start(service);
        // A server without a password refuses this, and serves all the same.
        client.line("AUTH sesame");
        assert_eq!(client.line("INCR n").int(), before + start, "{service:?}");
        assert_eq!(image.uid(), uid, "{service:?}");
        assert_eq!(image.process.stop(), Some(0), "{service:?}");
    }
}

#[test]
fn a_service_keeps_its_data_on_a_new_volume_and_on_that_of_redis() {
    let Some(mut image) = Chroot::new() else { return };
    image.run("echo 'maxmemory 100mb' >/etc/redis.conf");
    for (service, uid) in [
        (service(""), 6379),
        (service("--save 60 1 --loglevel warning"), 6379),
        (service("redis-server /etc/redis.conf"), 6379),
        (service("sh -c 'exec valkey-server --appendonly yes --requirepass sesame'"), 6379),
        (as_root("sh -ec 'echo requirepass sesame >/own.conf; exec redis-server /own.conf'"), 6379),
        (Service { user: Some("redis:999"), limits: NO_CAPABILITIES, ..service("") }, 999),
    ] {
        image.new_volume();
        assert_keeps_data(&mut image, service, 0, uid);
        image.volume_of_redis("/data");
        assert_keeps_data(&mut image, service, 10, uid);
    }
}

#[test]
fn what_cannot_be_taken_over_is_used_as_its_owner() {
    let Some(mut image) = Chroot::new() else { return };
    image.volume_of_redis("/data");
    assert_keeps_data(&mut image, Service { limits: NO_CHOWN, ..as_root("") }, 10, 999);

    image.run("umask 077; echo 'hz 20' >/private.conf; chown 999 /private.conf");
    let log = image.fail(service("/private.conf"));
    assert!(log.contains(r#"cannot read /private.conf. Add user: "999:0""#), "{log}");
    assert_keeps_data(&mut image, as_root("/private.conf"), 12, 999);

    image.new_volume();
    assert_keeps_data(&mut image, Service { limits: NO_CAPABILITIES, ..as_root("") }, 0, 0);
}

#[test]
fn taking_a_volume_over_changes_nothing_outside_it() {
    let Some(mut image) = Chroot::new() else { return };
    image.volume_of_redis("/data");
    image.run("ln -s /etc /data/folder; ln -s /etc/passwd /data/soft; ln /etc/group /data/hard");
    assert_keeps_data(&mut image, service(""), 10, 6379);
    image.run(r#"[ -z "$(find /etc ! -user 0)" ]"#);
}

#[test]
fn a_volume_in_another_place_keeps_its_data() {
    let Some(mut image) = Chroot::new() else { return };
    image.run(r#"printf 'DIR "/my store/"\r\n' >/etc/redis.conf"#);
    for command in ["--dir '/my store'", "/etc/redis.conf"] {
        image.volume_of_redis("/my store");
        let mounts = "mount --bind 'my store' 'my store'";
        assert_keeps_data(&mut image, Service { mounts, ..as_root(command) }, 10, 6379);
    }
    image.volume_of_redis("/bitnami/redis/data");
    image.run("rm /bitnami/redis/data/dump.rdb");
    assert_keeps_data(&mut image, service(""), 10, 6379);
}

#[test]
fn a_volume_of_the_released_image_opens() {
    let Some(mut image) = Chroot::new() else { return };
    image.run("chmod 750 /data");
    // Our released Compose files drop all capabilities, and name no user.
    let journal = service("--appendonly yes");
    assert_keeps_data(&mut image, Service { limits: NO_CAPABILITIES, ..journal }, 0, 6379);
    assert_keeps_data(&mut image, journal, 2, 6379);

    // Root without capabilities can neither read it nor become its owner, and must not start empty.
    let log = image.fail(Service { user: Some("0:0"), limits: NO_CAPABILITIES, ..journal });
    assert!(log.contains(r#"user: "6379:6379""#), "{log}");
}

#[test]
fn it_keeps_what_a_server_outside_the_image_keeps() {
    let Some(mut image) = Chroot::new() else { return };
    image.run(r#"echo 'save ""' >/inner.conf; echo 'include /inner.conf' >/outer.conf"#);
    for (command, rules) in [
        ("", ""),
        ("--appendonly no", REDIS_SAVE_RULES),
        ("--save ''", ""),
        ("--save", ""),
        ("--save 60 1", "60 1"),
        ("/outer.conf", ""),
        ("--raft yes --raft-port RAFT_PORT", ""),
    ] {
        let command =
            command.replace("RAFT_PORT", &holdfast_tests::server::free_port().to_string());
        assert_eq!(save_rules(&mut image.start(service(&command))), rules, "{command}");
    }
}

#[test]
fn where_it_cannot_keep_data_it_serves_only_as_a_cache() {
    let Some(mut image) = Chroot::new() else { return };
    for service in [
        Service { mounts: "mount --bind -o ro data data", ..service("") },
        Service { limits: NO_CAPABILITIES, ..service("") },
    ] {
        image.volume_of_redis("/data");
        image.run("rm -rf /data/appendonlydir; chmod -R go+rX /data");
        let log = image.fail(service);
        assert!(log.contains("cannot be kept in /data") && log.contains("--save"), "{log}");
        let mut client = image.start(Service { command: "--save ''", ..service });
        assert_eq!(client.line("INCR n").int(), 11, "{service:?}");
        assert_eq!(image.uid(), 6379, "{service:?}");
        assert_eq!(image.process.stop(), Some(0), "{service:?}");
    }
    image.volume_of_redis("/data");
    let mounts = "mount --bind data/dump.rdb data/dump.rdb";
    assert_keeps_data(&mut image, Service { mounts, ..service("") }, 10, 6379);
}

#[test]
fn without_a_password_the_first_lines_say_what_to_add() {
    let Some(mut image) = Chroot::new() else { return };
    // With a network of its own, the server can listen on all addresses as it does in a container.
    for (command, environment, is_told) in [
        ("", "", true),
        ("", "ALLOW_EMPTY_PASSWORD=yes", false),
        ("", "REDIS_PASSWORD=sesame", false),
        ("--user default on '>sesame'", "", false),
    ] {
        image.spawn_isolated(Service { command, environment, ..Service::default() });
        image.process.wait_logged("Ready to accept");
        let log = image.process.log();
        let told = log.lines().take(5).any(|line| line.contains("ALLOW_EMPTY_PASSWORD=yes"));
        assert_eq!(told, is_told, "{log}");
    }
}
