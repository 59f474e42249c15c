//! The set-up that we recommend: three hosts with the unchanged files of `--new-cluster`, and a fourth with
//! the packaged HAProxy, in whose configuration only the addresses differ.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::netns::Net;
use holdfast_tests::process::Process;
use holdfast_tests::server::find;
use holdfast_tests::{firewall, program, skip, slow_names};

use super::tail::Tail;
use super::{APPLICATION_HOST, NODES};
use crate::faults::Needs;
use crate::machines::Machines;

const PROXY_CONFIGURATION: &str = include_str!("../../../../server/packaging/haproxy/haproxy.cfg");
/// The nodes in that file.
const NAMES: [&str; NODES] = ["a", "b", "c"];
/// The proxy runs on the host of its clients.
const PROXY: Ipv4Addr = Ipv4Addr::LOCALHOST;
const ADMIN_PORT: u16 = 9121;
/// Small, so that filling it and loading a snapshot cost little.
const MAXMEMORY: &str = "20mb";
const HEALTH_TIMEOUT: Duration = Duration::from_millis(300);

/// Reports it if this machine lacks something.
pub(super) fn is_possible() -> bool {
    let unsupported = |why: String| skip::unsupported(&format!("the application's hosts: {why}"));
    let Ok(net) = Net::new(2).map_err(unsupported) else { return false };
    if let Some(name) = ["haproxy", "nft", "unshare"].iter().find(|name| find(name).is_none()) {
        skip::missing_tool(&format!("the application's hosts: {name} is missing"));
        return false;
    }
    firewall::set(&net, 1, &[firewall::Filter::RefusesCalls]).map_err(unsupported).is_ok()
}

pub(super) struct Deployment {
    /// Its directory also has the output of `--new-cluster`.
    proxy: Process,
    proxy_log: Tail,
    pub(super) machines: Machines,
}

impl Deployment {
    /// Starts all processes, and does not wait for them.
    pub(super) fn start() -> Self {
        let mut proxy = Process::new("haproxy");
        let wanted = [Needs::Disks, Needs::Names, Needs::WallClocks, Needs::ClockRates];
        let machines = Machines::start(NODES, 1, &wanted, |places| install(places, proxy.dir()));
        // The name servers of this machine are never asked.
        let mut text =
            PROXY_CONFIGURATION.replace("parse-resolv-conf", "nameserver own 127.0.0.1:53");
        for (name, node) in NAMES.iter().zip(&machines.cluster.nodes) {
            text = text.replace(&format!("{name}.example.com"), &node.addr().ip().to_string());
        }
        let file = proxy.dir().join("haproxy.cfg");
        fs::write(&file, text).expect("writing the proxy's configuration");
        proxy.spawn(machines.client_command(0, Path::new("haproxy")).args(["-db", "-f"]).arg(file));
        Self { proxy_log: Tail::new(&proxy.dir().join("log")), proxy, machines }
    }

    fn addrs(&self) -> impl Iterator<Item = IpAddr> {
        self.machines.cluster.nodes.iter().map(|node| node.addr().ip())
    }

    fn password(&self) -> String {
        let text = fs::read_to_string(self.proxy.dir().join("password"));
        text.expect("reading the password").trim().to_owned()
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
        self.with_access(self.machines.client_command(APPLICATION_HOST - NODES, program))
    }

    /// Gives a client the addresses and the password, and makes it trust the cluster's authority.
    pub(super) fn with_access(&self, mut command: Command) -> Command {
        let authority = self.proxy.dir().join("ca.pem");
        let nodes: Vec<_> = self.addrs().map(|addr| addr.to_string()).collect();
        command.env("SSL_CERT_FILE", &authority).env("NODE_EXTRA_CA_CERTS", &authority);
        command.env("HOST", PROXY.to_string()).env("PORT", "6379").env("NODES", nodes.join(","));
        command.env("PASSWORD", self.password()).env("REDIS_URL", self.proxy_url());
        command
    }

    /// Whether a node passes `/health/CHECK`.
    pub(super) fn passes(&self, node: usize, check: &str) -> bool {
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

fn install(places: &[Place], out: &Path) -> Cluster {
    assert!(places[0].slow_names && !places[0].prefix.is_empty(), "hosts with names of their own");
    let hosts: Vec<_> = places.iter().map(|place| slow_names::name_of(place.host)).collect();
    let addrs: Vec<_> = places.iter().map(|place| place.host.to_string()).collect();
    let options = [
        ["--new-cluster", &hosts.join(",")],
        ["--out", &out.display().to_string()],
        ["--zones", "z1,z2,z3"],
        ["--maxmemory", MAXMEMORY],
        ["--client-names", &addrs.join(",")],
    ];
    program::succeeded(&program::run(options.as_flattened()));
    let start = |(place, host)| {
        let mut node = Node::installed(place, &out.join(host));
        node.spawn();
        node
    };
    Cluster { nodes: places.iter().zip(&hosts).map(start).collect() }
}
