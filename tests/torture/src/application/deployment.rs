//! The set-up that we recommend: three hosts with the unchanged files of `--new-cluster`, and a fourth with
//! the packaged HAProxy, in whose configuration only the addresses differ.
//!
//! A calm day adds a continuous backup, and a fifth host for a further member. The `calibration` has one Redis instead.

mod admin;
mod calibration;

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::netns::{Link, Net};
use holdfast_tests::process::Process;
use holdfast_tests::server::find;
use holdfast_tests::{firewall, program, skip, slow_names};

use super::tail::Tail;
use super::{Mode, NODES, Options};
use crate::conditions::Conditions;
use crate::faults::Needs;
use crate::machines::Machines;
pub(super) use admin::Admin;

const PROXY_CONFIGURATION: &str = include_str!("../../../../server/packaging/haproxy/haproxy.cfg");
/// The variable that names another file, such as that of the release in `HOLDFAST_SERVER_BIN`.
const OTHER_PROXY_CONFIGURATION: &str = "HOLDFAST_HAPROXY_CFG";
/// The nodes in that file.
const NAMES: [&str; NODES] = ["a", "b", "c"];
/// The proxy runs on the host of its clients.
const PROXY: Ipv4Addr = Ipv4Addr::LOCALHOST;
const ADMIN_PORT: u16 = 9121;
/// Small, so that filling it and loading a snapshot cost little.
const MAXMEMORY: &str = "26mb";
/// For runs that must meet no OOM. As in Redis the clients' buffers count, and they reach 8 MB at one node.
const ROOMY_MAXMEMORY: &str = "64mb";
/// A crowd's replies need much more.
const CALM_MAXMEMORY: &str = "1gb";
/// Between zones, without any fault.
const ROUND_TRIP_MS: u16 = 4;
const HEALTH_TIMEOUT: Duration = Duration::from_millis(300);

/// Reports it if this machine lacks something.
pub(super) fn is_possible() -> bool {
    let unsupported = |why: String| skip::unsupported(&format!("the application's hosts: {why}"));
    let Ok(net) = Net::new(2).map_err(unsupported) else { return false };
    let programs = ["haproxy", "nft", "unshare", "redis-cli", "redis-server"];
    if let Some(name) = programs.iter().find(|name| find(name).is_none()) {
        skip::missing_tool(&format!("the application's hosts: {name} is missing"));
        return false;
    }
    firewall::set(&net, 1, &[firewall::Filter::RefusesCalls]).map_err(unsupported).is_ok()
}

pub(super) struct Deployment {
    /// Its directory also has the output of `--new-cluster`.
    proxy: Process,
    proxy_log: Tail,
    mode: Mode,
    /// The further member, once it has been started. Declared before `machines`, so that it ends before its namespace.
    guest: Option<Node>,
    pub(super) machines: Machines,
}

impl Deployment {
    /// Starts all processes, and does not wait for them.
    pub(super) fn start(options: &Options) -> Self {
        let mode = options.mode;
        let maxmemory = match mode {
            Mode::Faults if options.fills_memory() => MAXMEMORY,
            Mode::Faults => ROOMY_MAXMEMORY,
            Mode::Calm | Mode::Calibration => CALM_MAXMEMORY,
        };
        let mut proxy = Process::new("haproxy");
        let launch = |places: &[Place]| install(mode, maxmemory, places, proxy.dir());
        let faults = [Needs::Disks, Needs::Names, Needs::WallClocks, Needs::ClockRates];
        let machines = match mode {
            Mode::Faults => Machines::start(NODES, 1, &faults, launch),
            Mode::Calm => Machines::start(NODES, 2, &[Needs::Names], launch),
            Mode::Calibration => Machines::start(1, 1, &[Needs::Names], launch),
        };
        let nodes = &machines.cluster.nodes;
        let text = match mode {
            Mode::Faults | Mode::Calm => proxy_configuration(nodes),
            Mode::Calibration => calibration::proxy_configuration(nodes[0].addr().ip()),
        };
        let file = proxy.dir().join("haproxy.cfg");
        fs::write(&file, text).expect("writing the proxy's configuration");
        proxy.spawn(machines.client_command(0, Path::new("haproxy")).args(["-db", "-f"]).arg(file));
        Self { proxy_log: Tail::new(&proxy.dir().join("log")), proxy, mode, guest: None, machines }
    }

    pub(super) fn node_count(&self) -> usize {
        self.machines.cluster.nodes.len()
    }

    /// The ordinary round trips between the members. The application's host comes right after the nodes.
    pub(super) fn without_faults(&self) -> Conditions {
        let mut conditions = self.machines.healthy();
        conditions.set_links(|from, to| match [from, to].contains(&self.node_count()) {
            true => Link::UP,
            false => Link::with_round_trip(ROUND_TRIP_MS),
        });
        conditions
    }

    /// The address of each direct route. With one Redis, they all lead to it.
    fn addrs(&self) -> impl Iterator<Item = IpAddr> {
        self.machines.cluster.nodes.iter().map(|node| node.addr().ip()).cycle().take(NODES)
    }

    /// A file in the directory that the operator keeps.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.proxy.dir().join(name)
    }

    fn password(&self) -> String {
        read_password(self.proxy.dir())
    }

    pub(super) fn admin(&self, node: usize) -> Admin {
        self.admin_at(self.machines.cluster.nodes[node].addr().ip())
    }

    fn admin_at(&self, host: IpAddr) -> Admin {
        Admin { host, authority: self.file("ca.pem"), password: self.password() }
    }

    /// What a node has logged since its last start.
    pub(super) fn log(&self, node: usize) -> String {
        self.machines.cluster.nodes[node].log()
    }

    /// The highest term of any node.
    pub(super) fn term(&self) -> u64 {
        let terms = (0..self.node_count()).filter_map(|node| self.admin(node).number("raft_term"));
        terms.max().unwrap_or(0)
    }

    pub(super) fn leader(&self) -> Option<usize> {
        (0..self.node_count()).find(|node| self.passes(*node, "leader"))
    }

    pub(super) fn is_ready(&self, node: usize) -> bool {
        match self.mode {
            Mode::Faults | Mode::Calm => self.passes(node, "ready"),
            Mode::Calibration => self.admin(node).is_serving(),
        }
    }

    /// Whether the continuous backup restores some keys.
    pub(super) fn has_backup(&self) -> bool {
        let key = self.file("backup.key").display().to_string();
        let url = backup_url(self.proxy.dir());
        let output = program::run(&["--verify-backup", &url, "--backup-key-file", &key]);
        let text = String::from_utf8_lossy(&output.stdout);
        output.status.success() && text.contains("restores ") && !text.contains("restores 0")
    }

    /// Deletes the data of a node that has ended.
    pub(super) fn wipe(&self, node: usize) {
        wipe(&self.machines.cluster.nodes[node]);
    }

    /// Starts an empty further member with the files of `--add-machine`, and does not wait for it.
    pub(super) fn start_guest(&mut self) -> Admin {
        let place = &self.machines.places[NODES + 1];
        let out = self.proxy.dir();
        let guest = self.guest.get_or_insert_with(|| {
            let host = slow_names::name_of(place.host);
            let out_text = out.display().to_string();
            let options = ["--add-machine", &host, "--out", &out_text, "--zones", "z4"];
            program::succeeded(&program::run(&options));
            Node::installed(place, &out.join(host))
        });
        wipe(guest);
        guest.spawn();
        self.admin_at(place.host.into())
    }

    pub(super) fn stop_guest(&mut self) {
        let guest = self.guest.as_mut().expect("a further member");
        assert_eq!(guest.stop(), Some(0), "the further member has failed: {}", guest.log());
    }

    fn url(&self, host: IpAddr) -> String {
        format!("rediss://:{}@{host}:6379", self.password())
    }

    pub(super) fn proxy_url(&self) -> String {
        self.url(PROXY.into())
    }

    pub(super) fn node_urls(&self) -> Vec<String> {
        self.addrs().map(|addr| self.url(addr)).collect()
    }

    /// A command for a client on the application's host.
    pub(super) fn client_command(&self, program: &Path) -> Command {
        self.with_access(self.machines.client_command(0, program))
    }

    /// Gives a client the addresses and the password, and makes it trust the cluster's authority.
    pub(super) fn with_access(&self, mut command: Command) -> Command {
        let authority = self.file("ca.pem");
        let nodes: Vec<_> = self.addrs().map(|addr| addr.to_string()).collect();
        command.env("SSL_CERT_FILE", &authority).env("NODE_EXTRA_CA_CERTS", &authority);
        command.env("HOST", PROXY.to_string()).env("PORT", "6379").env("NODES", nodes.join(","));
        command.env("PASSWORD", self.password()).env("REDIS_URL", self.proxy_url());
        command
    }

    /// Whether a node passes `/health/CHECK`.
    fn passes(&self, node: usize, check: &str) -> bool {
        let addr = (self.machines.cluster.nodes[node].addr().ip(), ADMIN_PORT).into();
        let ask = || -> io::Result<String> {
            let mut http = TcpStream::connect_timeout(&addr, HEALTH_TIMEOUT)?;
            http.set_read_timeout(Some(HEALTH_TIMEOUT))?;
            http.write_all(format!("GET /health/{check} HTTP/1.0\r\n\r\n").as_bytes())?;
            let mut answer = String::new();
            http.read_to_string(&mut answer).map(|_| answer)
        };
        ask().is_ok_and(|answer| answer.split(' ').nth(1) == Some("200"))
    }

    /// The nodes whose clients the proxy has cut since the last call, each with the line of its log.
    pub(super) fn newly_dropped(&mut self) -> Vec<(usize, String)> {
        assert!(self.proxy.is_alive(), "HAProxy has ended: {}", self.proxy.log());
        let dropped = |line: &str| {
            let (_, news) = line.split_once("Server holdfast/")?;
            let node = NAMES.iter().position(|name| news.starts_with(name))?;
            news.contains(" is DOWN").then(|| (node, news.split(". ").take(1).collect()))
        };
        self.proxy_log.read().lines().filter_map(dropped).collect()
    }
}

fn proxy_configuration(nodes: &[Node]) -> String {
    let text = match std::env::var_os(OTHER_PROXY_CONFIGURATION) {
        Some(file) => fs::read_to_string(file).expect("reading the other proxy configuration"),
        None => PROXY_CONFIGURATION.to_owned(),
    };
    // The name servers of this machine are never asked.
    let mut text = text.replace("parse-resolv-conf", "nameserver own 127.0.0.1:53");
    for (name, node) in NAMES.iter().zip(nodes) {
        text = text.replace(&format!("{name}.example.com"), &node.addr().ip().to_string());
    }
    text
}

fn read_password(out: &Path) -> String {
    fs::read_to_string(out.join("password")).expect("reading the password").trim().to_owned()
}

fn backup_url(out: &Path) -> String {
    format!("file://{}", out.join("backups").display())
}

fn wipe(node: &Node) {
    let data = node.dir().join("lib/holdfast");
    fs::remove_dir_all(&data).and_then(|()| fs::create_dir(&data)).expect("deleting a node's data");
}

fn install(mode: Mode, maxmemory: &str, places: &[Place], out: &Path) -> Cluster {
    assert!(places[0].slow_names && !places[0].prefix.is_empty(), "hosts with names of their own");
    let mut hosts: Vec<_> = places.iter().map(|place| slow_names::name_of(place.host)).collect();
    // Redis needs only the certificate of the first.
    hosts.extend((hosts.len()..NODES).map(|nth| format!("unused-{nth}.holdfast.test")));
    let addrs: Vec<_> = places.iter().map(|place| place.host.to_string()).collect();
    let options = [
        ["--new-cluster", &hosts.join(",")],
        ["--out", &out.display().to_string()],
        ["--zones", "z1,z2,z3"],
        ["--maxmemory", maxmemory],
        ["--client-names", &addrs.join(",")],
    ];
    let backup = ["--backup-url", &backup_url(out)];
    let backup = if mode == Mode::Calm { &backup[..] } else { &[] };
    fs::create_dir(out.join("backups")).expect("a directory for the backup");
    program::succeeded(&program::run(&[options.as_flattened(), backup].concat()));
    let start = |(place, host)| {
        // The operator keeps the folders, from which `--add-machine` takes the settings.
        let copy = out.join("copy");
        let copied = Command::new("cp").arg("-a").args([&out.join(host), &copy]).status();
        assert!(copied.is_ok_and(|status| status.success()), "copying a machine's folder");
        let mut node = Node::installed(place, &copy);
        if mode == Mode::Calibration {
            calibration::replace_by_redis(&mut node, &read_password(out));
        }
        node.spawn();
        node
    };
    Cluster { nodes: places.iter().zip(&hosts).map(start).collect() }
}
