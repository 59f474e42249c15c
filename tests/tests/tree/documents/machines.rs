//! Machines with the Debian package, on which a page runs with its own names, paths and ports.
//!
//! Each has a network namespace, and its own `/etc` and `/var/lib`. They share `/var/backups`.
//! `ssh` enters one, and `systemctl` there runs the unit's command as the unit's user.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use holdfast_tests::netns::{Link, Net};
use holdfast_tests::process::Process;
use holdfast_tests::server::Kind;
use holdfast_tests::skip;

use super::hosts::write_program;

/// The last one is the reader's.
const NAMES: [&str; 11] = ["a", "b", "c", "d", "x", "y", "z", "app1", "app2", "old", "desk"];
const BLOCK_TIMEOUT: Duration = Duration::from_secs(90);
const PACKAGED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../holdfast.conf");
const POSTINST: &str = include_str!("../../../../server/packaging/debian/postinst");
const UNIT: &str = include_str!("../../../../server/packaging/debian/holdfast.service");

const SSH: &str = r#"#!/bin/sh -e
export MACHINE="$MACHINES/$1"
shift
exec $(cat "$MACHINE/enter") unshare --mount sh -ec '
mount --bind "$MACHINE/etc" /etc
mount --bind "$MACHINE/lib" /var/lib
mount --bind "$MACHINES/backups" /var/backups
cd "$MACHINE/home"
exec sh -ec "$0"' "$*"
"#;

/// The server holds the lock on `running` until it has ended. HAProxy gets the variable of Debian's unit.
const SYSTEMCTL: &str = r#"#!/bin/sh -e
if [ "$2" = haproxy ]; then
    export PIDFILE=/run/haproxy.pid
    exec haproxy -q -D -f /etc/haproxy/haproxy.cfg -p "$MACHINE/pid" -st $(cat "$MACHINE/pid" 2>/dev/null)
fi
[ "$1" != disable ] || set -- stop
if [ "$1" = stop ] || [ "$1" = restart ]; then
    flock -n "$MACHINE/running" true || kill "$(cat "$MACHINE/pid")"
    flock "$MACHINE/running" true
fi
[ "$1" != stop ] || exit 0
cd /var/lib/holdfast
: >"$MACHINE/log"
flock --no-fork "$MACHINE/running" setpriv --reuid holdfast --regid holdfast --clear-groups \
    EXEC_START >>"$MACHINE/log" 2>&1 &
echo $! >"$MACHINE/pid"
until grep -q 'Ready to accept' "$MACHINE/log"; do kill -0 $!; sleep 0.05; done
"#;

pub(super) struct Machines {
    shell: Process,
    net: Net,
}

impl Machines {
    /// `None` without the right to create namespaces.
    pub(super) fn new() -> Option<Self> {
        let net = Net::new(NAMES.len())
            .inspect_err(|why| skip::unsupported(&format!("a page on several machines: {why}")))
            .ok()?;
        let mut machines = Self { shell: Process::new("the reader"), net };
        machines.write_programs();
        for (at, name) in NAMES.iter().enumerate() {
            machines.install(at, name);
        }
        fs::create_dir_all(machines.path("backups/holdfast")).unwrap();
        fs::write(
            machines.path("postinst"),
            POSTINST.replace("/usr/share/holdfast/holdfast.conf", PACKAGED),
        )
        .unwrap();
        machines.run("for host in a b c d; do ssh $host sh $MACHINES/postinst configure; done");
        machines.run("chown holdfast: /var/backups/holdfast");
        Some(machines)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.shell.dir().join(name)
    }

    fn write_programs(&self) {
        fs::create_dir(self.path("bin")).unwrap();
        write_program(&self.path("bin/ssh"), SSH);
        let start = UNIT.lines().find_map(|line| line.strip_prefix("ExecStart=/usr/bin/")).unwrap();
        write_program(&self.path("bin/systemctl"), &SYSTEMCTL.replace("EXEC_START", start));
        // The user holdfast may have no access to the build directory.
        let server = Kind::Ours.binary().unwrap();
        let copied = Command::new("cp").arg(server).arg(self.path("bin/holdfast-server")).status();
        assert!(copied.unwrap().success());
    }

    fn install(&self, at: usize, name: &str) {
        let root = self.path(name);
        for dir in ["etc/haproxy", "etc/redis", "etc/ssl", "lib/haproxy", "home"] {
            fs::create_dir_all(root.join(dir)).unwrap();
        }
        // Debian gives a machine's own name a loopback address.
        let line = |(other, name)| match other == at {
            true => format!("127.0.0.1 localhost\n127.0.1.1 {name}\n"),
            false => format!("{} {name}\n", self.net.addr(other)),
        };
        let hosts: String = NAMES.iter().enumerate().map(line).collect();
        let network = format!("nsenter --net=/run/netns/{}", self.net.space(at));
        for (file, text) in [
            ("enter", network.as_str()),
            ("etc/hosts", &hosts),
            ("etc/nsswitch.conf", "hosts: files\n"),
            (
                "etc/passwd",
                "root:x:0:0:::\nholdfast:x:987:987:::\nredis:x:986:986:::\nhaproxy:x:985:985:::\n",
            ),
            ("etc/group", "root:x:0:\nholdfast:x:987:\nhaproxy:x:985:\n"),
            ("etc/resolv.conf", "nameserver 127.0.0.1\n"),
            ("etc/ssl/openssl.cnf", "[req]\ndistinguished_name = name\n[name]\n"),
        ] {
            fs::write(root.join(file), text).unwrap();
        }
    }

    /// Runs commands at the reader's desk, which must succeed. Returns what they have printed.
    #[track_caller]
    pub(super) fn run(&mut self, block: &str) -> String {
        let path = format!("{}:{}", self.path("bin").display(), std::env::var("PATH").unwrap());
        let mut ssh = Command::new("sh");
        ssh.arg(self.path("bin/ssh")).args(["desk", block]).env_clear().env("PATH", path);
        ssh.env("MACHINES", self.shell.dir()).env("URL", "file:///var/backups/holdfast/first");
        ssh.env("OLD_PASSWORD", "that of Redis");
        self.shell.spawn(&mut ssh);
        assert_eq!(self.shell.wait_exit(BLOCK_TIMEOUT), Some(0), "{block}");
        self.shell.log()
    }

    /// Cuts all links of this machine, and restores those of the others.
    pub(super) fn cut_off(&mut self, name: &str) {
        let is_cut = |from: usize, to: usize| NAMES[from] == name || NAMES[to] == name;
        self.net.set_links(|from, to| if is_cut(from, to) { Link::CUT } else { Link::UP });
    }

    pub(super) fn heal(&mut self) {
        self.net.heal();
    }

    /// What the server of a machine has logged since its start.
    pub(super) fn log(&self, name: &str) -> String {
        fs::read_to_string(self.path(name).join("log")).unwrap_or_default()
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for (at, name) in NAMES.iter().enumerate() {
            // All processes in these namespaces are the test's own.
            let end = format!("ip netns pids {} | xargs -r kill -KILL", self.net.space(at));
            let _ = Command::new("sh").args(["-c", &end]).status();
            if std::thread::panicking() {
                eprintln!("[{name}]\n{}", self.log(name));
            }
        }
    }
}
