//! The last stage of the Dockerfile, with this machine's BusyBox and `setpriv` in place of Alpine's.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use holdfast_tests::client::Client;
use holdfast_tests::process::Process;
use holdfast_tests::program::succeeded;
use holdfast_tests::server::{Kind, Server, free_port, is_available};
use holdfast_tests::skip;
use holdfast_tests::wait::{TIME_LIMIT, wait_until};

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../server/packaging/docker");
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Stands for the base image, its packages and the COPY instructions.
const BASE: &str = r#"
umask 022
chmod 755 .
mkdir -p bin dev etc proc usr/bin usr/local/bin
cp "$(command -v busybox)" "$(command -v install)" bin/
cp "$(command -v setpriv)" usr/bin/
cp "$SERVER" usr/bin/holdfast-server
cp "${SERVER%/*}/holdfast-take-volume" usr/bin/
ldd bin/* usr/bin/* | grep -o '[[:space:]]/[^ ]*' | sort -u | xargs cp -L --parents -t .
cp /etc/ld.so.cache etc/
for name in $(busybox --list); do [ -e "bin/$name" ] || ln -s busybox "bin/$name"; done
printf '#!/bin/sh\n' >usr/bin/apk
cp "$SOURCES/entrypoint" "$SOURCES/holdfast-member" usr/bin/
chmod 755 usr/bin/*
echo root:x:0:0::/root:/bin/sh >etc/passwd
echo root:x:0: >etc/group
touch dev/null
"#;

/// A service of a Compose file. Each field is text for the shell.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Service<'a> {
    pub(super) command: &'a str,
    pub(super) environment: &'a str,
    /// Replaces the `USER` of the Dockerfile.
    pub(super) user: Option<&'a str>,
    /// Options of `setpriv`.
    pub(super) limits: &'a str,
    /// Commands that run in the root directory, before the container enters it.
    pub(super) mounts: &'a str,
}

pub(super) struct Chroot {
    pub(super) process: Process,
    /// Has ended, and left a snapshot and an append-only file in which `n` is 10.
    redis: Server,
}

/// What follows an instruction in the Dockerfile's last stage.
fn instruction(name: &str) -> Option<String> {
    let file = fs::read_to_string(format!("{SOURCES}/Dockerfile")).unwrap().replace("\\\n", "");
    let (_, stage) = file.rsplit_once("\nFROM ").unwrap();
    stage.lines().find_map(|line| Some(line.strip_prefix(name)?.trim().to_owned()))
}

impl Chroot {
    /// `None`, reported as a skip, if this machine cannot run it.
    pub(super) fn new() -> Option<Self> {
        let works = |line| Command::new("sh").args(["-c", line]).output().unwrap().status.success();
        if !works("unshare --mount --net setpriv --reuid 6379 true") {
            skip::unsupported("the image in a chroot: it needs root and namespaces");
            return None;
        }
        if !works("busybox true") {
            skip::missing_tool("the image in a chroot: busybox is missing");
            return None;
        }
        let mut redis = is_available(Kind::Oracle)
            .then(|| Server::start(Kind::Oracle, &["--appendonly", "yes"]))?;
        assert!(redis.client().line("SET n 10").is_ok() && redis.client().line("SAVE").is_ok());
        redis.stop();

        let image = Self { process: Process::new("the image"), redis };
        fs::create_dir(image.root()).unwrap();
        let server = Kind::Ours.binary().unwrap().canonicalize().unwrap();
        let mut base = Command::new("sh");
        base.args(["-ec", BASE]).env("SOURCES", SOURCES).env("SERVER", server);
        succeeded(&base.current_dir(image.root()).output().unwrap());
        image.run(&instruction("RUN").unwrap());
        image.run("cp -a /data /new-volume");
        Some(image)
    }

    fn root(&self) -> PathBuf {
        self.process.dir().join("root")
    }

    /// Runs a script inside, as root.
    #[track_caller]
    pub(super) fn run(&self, script: &str) {
        let mut chroot = Command::new("chroot");
        chroot.arg(self.root()).args(["sh", "-ec", &format!("umask 022; {script}")]);
        succeeded(&chroot.env("PATH", PATH).output().unwrap());
    }

    /// Docker gives a new volume the owner and the mode that the image has there.
    pub(super) fn new_volume(&self) {
        self.run("rm -r /data; cp -a /new-volume /data");
    }

    /// Only the user of Redis's image can read the files that it leaves.
    pub(super) fn volume_of_redis(&self, dir: &str) {
        self.run(&format!("rm -rf '{dir}'; mkdir -p '{dir}'"));
        let mut copy = Command::new("cp");
        copy.args(["-r", "dump.rdb", "appendonlydir"]).arg(self.root().join(&dir[1..]));
        succeeded(&copy.current_dir(self.redis.dir()).output().unwrap());
        self.run(&format!("cd '{dir}'; chown -R 999:999 .; chmod -R go= *"));
    }

    fn spawn(&mut self, namespaces: &[&str], service: Service<'_>, variable: &str) {
        let Service { command, environment, user, limits, mounts } = service;
        let default_user = instruction("USER").unwrap_or("0:0".into());
        let (uid, gid) = user.unwrap_or(&default_user).split_once(':').unwrap();
        let dir = instruction("WORKDIR").unwrap();
        let entrypoint = instruction("ENTRYPOINT").unwrap().replace(['[', ']', ','], "");
        // Invariant: only the container sees these mounts, so deleting the directory never reaches into them.
        let script = format!(
            "mount -t proc proc proc
            mount --bind /dev/null dev/null
            mount --bind usr/bin usr/bin
            mount -o remount,bind,suid usr/bin
            {mounts}
            exec env -i PATH={PATH} {environment} {variable} unshare --root . --wd {dir} \
                setpriv --reuid {uid} --regid {gid} --clear-groups {limits} {entrypoint} {command}"
        );
        let mut unshare = Command::new("unshare");
        unshare.args(namespaces).args(["sh", "-ec", &script]).current_dir(self.root());
        self.process.spawn(&mut unshare);
    }

    /// Starts a service in a network that nobody reaches.
    pub(super) fn spawn_isolated(&mut self, service: Service<'_>) {
        self.spawn(&["--mount", "--net"], service, "");
    }

    /// Returns the log of a service that must not start.
    pub(super) fn fail(&mut self, service: Service<'_>) -> String {
        self.spawn_isolated(service);
        assert_eq!(self.process.wait_exit(TIME_LIMIT), Some(1));
        self.process.log()
    }

    /// Starts a service on loopback, and waits until it has its data.
    pub(super) fn start(&mut self, service: Service<'_>) -> Client {
        let port = free_port();
        let flags = format!("'REDIS_EXTRA_FLAGS=--bind 127.0.0.1 --port {port} --loglevel notice'");
        self.spawn(&["--mount"], service, &flags);
        wait_until("the service is ready", || {
            assert!(self.process.is_alive(), "{service:?}");
            self.process.log().contains("Ready to accept")
        });
        Client::connect(([127, 0, 0, 1], port).into()).unwrap()
    }

    /// The user of the container's first process.
    pub(super) fn uid(&self) -> u32 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.pid())).unwrap();
        let (_, ids) = status.split_once("Uid:").unwrap();
        ids.split_whitespace().next().unwrap().parse().unwrap()
    }
}
