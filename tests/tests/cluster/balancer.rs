//! How a load balancer finds the leader: `/health/leader`, and a real HAProxy with the packaged configuration.
#![allow(clippy::unwrap_used)]

mod hosts_file;
mod leaving;
mod name_server;
mod process;
mod restarts;
mod short_cuts;
mod stuck;

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::netns::{Link, Net};
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::skip;
use holdfast_tests::wait::{TIME_LIMIT, wait_until};
use name_server::NameServer;

const CONFIGURATION: &str = include_str!("../../../server/packaging/haproxy/haproxy.cfg");
/// The nodes in that file.
const NAMES: [&str; 3] = ["a", "b", "c"];
/// So many connections in a row do not reach the same node by chance.
const IN_A_ROW: usize = 6;

/// The ports by which a balancer knows a node.
#[derive(Clone, Copy)]
struct Endpoint {
    clients: SocketAddr,
    admin_port: u16,
}

impl Endpoint {
    /// The status and the text of `/health/leader`.
    fn health(self) -> String {
        self.get("/health/leader")
    }

    /// The status and the text of a page.
    fn get(self, path: &str) -> String {
        let mut http = TcpStream::connect((self.clients.ip(), self.admin_port)).unwrap();
        http.set_read_timeout(Some(TIME_LIMIT)).unwrap();
        http.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
        let mut answer = String::new();
        http.read_to_string(&mut answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        format!("{} {}", head.split(' ').nth(1).unwrap(), body.trim())
    }
}

/// Forms a cluster whose nodes have admin ports.
fn form(places: &[Place]) -> (Cluster, Vec<Endpoint>) {
    let mut endpoints = Vec::new();
    let cluster = Cluster::form(places.iter().map(|place| {
        let (host, admin_port) = (place.host.to_string(), free_port());
        let node =
            Node::at(place, &["--admin-bind", &host, "--admin-port", &admin_port.to_string()]);
        endpoints.push(Endpoint { clients: node.addr(), admin_port });
        node
    }));
    (cluster, endpoints)
}

fn form_on_loopback() -> (Cluster, Vec<Endpoint>) {
    form(&vec![Place::default(); 3])
}

fn hand_over(cluster: &mut Cluster, to: usize) {
    let id = cluster.nodes[to].number("raft_node_id").to_string();
    wait_until("leadership has moved", || {
        cluster.client().cmd(&["RAFT.TRANSFER_LEADER", &id]);
        cluster.leader() == to
    });
}

fn haproxy() -> Option<&'static str> {
    let runs = |program: &&str| Command::new(program).arg("-v").output().is_ok();
    let found = ["haproxy", "/usr/sbin/haproxy"].into_iter().find(runs);
    if found.is_none() {
        skip::missing_tool("the configuration for HAProxy: haproxy is missing");
    }
    found
}

/// HAProxy with the packaged configuration, in which only addresses, ports and the name server differ.
struct Balancer {
    addr: SocketAddr,
    process: Process,
}

impl Balancer {
    fn start(program: &str, endpoints: &[Endpoint]) -> Self {
        let mut text = CONFIGURATION.to_owned();
        for (name, Endpoint { clients, admin_port }) in NAMES.iter().zip(endpoints) {
            let packaged = format!("{name}.example.com:6379 port 9121");
            text = text.replace(&packaged, &format!("{clients} port {admin_port}"));
        }
        assert!(!text.contains("example.com"), "the test cannot replace an address in {text}");
        // Makes each warning about the configuration an error.
        Self::run(Command::new(program).arg("-dW"), &text, &NameServer::start())
    }

    fn run(haproxy: &mut Command, text: &str, names: &NameServer) -> Self {
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        // The name servers of this machine are never asked.
        let text = text
            .replace("bind :6379", &format!("bind {addr}"))
            .replace("parse-resolv-conf", &format!("nameserver own {}", names.addr));
        let mut process = Process::new("haproxy");
        let file = process.dir().join("haproxy.cfg");
        std::fs::write(&file, text).unwrap();
        process.spawn(haproxy.args(["-db", "-f"]).arg(file));
        wait_until("HAProxy listens", || TcpStream::connect(addr).is_ok());
        Self { addr, process }
    }

    /// A new connection, and the port of the node that it has reached. `None` if HAProxy closes it.
    fn connect(&self) -> Option<(Client, u16)> {
        let mut client = Client::connect(self.addr).unwrap();
        client.send(&["CONFIG", "GET", "port"]).ok()?;
        match client.receive(TIME_LIMIT) {
            Received::Reply(reply) => Some((client, reply.texts()[1].parse().unwrap())),
            Received::Closed => None,
            Received::Nothing => panic!("a connection through HAProxy got no reply"),
        }
    }

    /// Waits until all new connections go to this node, and returns one.
    #[track_caller]
    fn wait_until_it_prefers(&self, node: &Node) -> Client {
        let mut clients = Vec::new();
        wait_until("all new connections reach the leader", || {
            let reached = || self.connect().filter(|(_, port)| *port == node.port);
            clients = std::iter::from_fn(reached).take(IN_A_ROW).collect();
            clients.len() == IN_A_ROW
        });
        clients.remove(0).0
    }
}

#[test]
fn only_the_leader_of_a_majority_passes_the_check() {
    let (mut cluster, endpoints) = form_on_loopback();
    let wait_until_only = |leader: usize| {
        let expected = |at| if at == leader { "200 leader" } else { "503 not the leader" };
        wait_until("only the leader passes", || {
            endpoints.iter().enumerate().all(|(at, node)| node.health() == expected(at))
        });
    };
    let first = cluster.leader();
    wait_until_only(first);
    let second = (first + 1) % 3;
    hand_over(&mut cluster, second);
    wait_until_only(second);

    (0..3).filter(|at| *at != second).for_each(|at| cluster.nodes[at].kill());
    wait_until("it fails alone", || endpoints[second].health().starts_with("503 not ready: "));
}

#[test]
fn a_single_server_passes_the_check_and_a_node_without_a_cluster_does_not() {
    let ports = [free_port(), free_port()];
    let server = Server::start(Kind::Ours, &["--admin-port", &ports[0].to_string()]);
    assert_eq!(Endpoint { clients: server.addr(), admin_port: ports[0] }.health(), "200 leader");
    let node = Node::new(&["--admin-port", &ports[1].to_string()]);
    let health = Endpoint { clients: node.addr(), admin_port: ports[1] }.health();
    assert!(health.starts_with("503 not ready: it belongs to no cluster"), "{health}");
}

#[test]
fn haproxy_follows_the_leader_through_a_hand_over_and_a_failover() {
    let Some(program) = haproxy() else { return };
    let (mut cluster, endpoints) = form_on_loopback();
    let balancer = Balancer::start(program, &endpoints);
    let first = cluster.leader();
    let mut early = balancer.wait_until_it_prefers(&cluster.nodes[first]);
    assert_eq!(early.line("INCR n").int(), 1);

    let second = (first + 1) % 3;
    hand_over(&mut cluster, second);
    balancer.wait_until_it_prefers(&cluster.nodes[second]);
    assert_eq!(early.line("INCR n").int(), 2, "the former leader keeps its clients");

    cluster.nodes[second].kill();
    let (_, port) = balancer.connect().expect("a survivor takes over before any check has failed");
    assert_ne!(port, cluster.nodes[second].port);
    let third = cluster.leader();
    assert_eq!(balancer.wait_until_it_prefers(&cluster.nodes[third]).line("INCR n").int(), 3);
    assert_eq!(early.line("INCR n").int(), 4, "a survivor keeps its clients");
}

/// HAProxy pauses for `timeout connect` between attempts if it knows the nodes only by their second entries.
#[test]
fn haproxy_retries_soon_and_for_long() {
    let value = |name| CONFIGURATION.lines().find_map(|line| line.trim().strip_prefix(name));
    let attempt_ms: u32 =
        value("timeout connect ").unwrap().trim_end_matches("ms").parse().unwrap();
    let retries: u32 = value("retries ").unwrap().parse().unwrap();
    assert!(attempt_ms <= 250);
    assert!(attempt_ms * (1 + retries) >= 4000);
}

#[test]
fn haproxy_uses_the_followers_while_it_cannot_reach_the_leader() {
    let Some(program) = haproxy() else { return };
    let (mut cluster, mut endpoints) = form_on_loopback();
    let leader = cluster.leader();
    endpoints[leader].clients.set_port(free_port());
    endpoints[leader].admin_port = free_port();
    let balancer = Balancer::start(program, &endpoints);
    let mut clients = Vec::new();
    for follower in (0..3).filter(|at| *at != leader) {
        // At its start HAProxy takes all nodes for healthy. One that returns must pass the check.
        cluster.nodes[follower].kill();
        balancer.process.wait_logged(&format!("holdfast/{} is DOWN", NAMES[follower]));
        cluster.nodes[follower].start();
        wait_until("a connection reaches this follower", || {
            clients.extend(balancer.connect());
            clients.last().is_some_and(|(_, port)| *port == cluster.nodes[follower].port)
        });
        assert!(clients.last_mut().unwrap().0.line("SET k v").is_ok());
    }
}

#[test]
fn haproxy_drops_a_node_that_has_lost_its_majority() {
    let Some(program) = haproxy() else { return };
    let (mut cluster, endpoints) = form_on_loopback();
    let balancer = Balancer::start(program, &endpoints);
    let alone = cluster.leader();
    let mut client = balancer.wait_until_it_prefers(&cluster.nodes[alone]);
    assert!(client.line("SET k v").is_ok());

    (0..3).filter(|at| *at != alone).for_each(|at| cluster.nodes[at].kill());
    assert!(client.closed_within(TIME_LIMIT), "its clients must look for another node");
    wait_until("no connection reaches it", || balancer.connect().is_none());
    // The usual check for Redis would have kept it.
    let mut direct = cluster.nodes[alone].client();
    assert_eq!(direct.line("PING").text(), "PONG");
    assert_eq!(direct.info("replication", "role"), "master");

    cluster.nodes[(alone + 1) % 3].start();
    let leader = cluster.leader();
    assert_eq!(balancer.wait_until_it_prefers(&cluster.nodes[leader]).line("GET k").text(), "v");
}

#[test]
fn haproxy_moves_the_clients_of_a_leader_that_is_cut_off_to_the_majority() {
    let Some(program) = haproxy() else { return };
    let mut net = match Net::new(3) {
        Ok(net) => net,
        Err(why) => return skip::unsupported(&format!("HAProxy beside a partition: {why}")),
    };
    let (mut cluster, endpoints) = form(&net.places(&Place::default()));
    let balancer = Balancer::start(program, &endpoints);
    let old = cluster.leader();
    let mut client = balancer.wait_until_it_prefers(&cluster.nodes[old]);
    assert_eq!(client.line("INCR n").int(), 1);

    net.set_links(|from, to| if from == old || to == old { Link::CUT } else { Link::UP });
    assert!(client.closed_within(TIME_LIMIT), "its clients must look for another node");
    let new = cluster.leader();
    assert_ne!(new, old);
    assert_eq!(balancer.wait_until_it_prefers(&cluster.nodes[new]).line("INCR n").int(), 2);

    net.heal();
    hand_over(&mut cluster, old);
    assert_eq!(balancer.wait_until_it_prefers(&cluster.nodes[old]).line("INCR n").int(), 3);
}

#[test]
fn haproxy_frees_the_clients_of_a_leader_that_hangs() {
    /// The manual says about 2 s. The rest is for a slow machine.
    const LIMIT: Duration = Duration::from_millis(4500);
    let Some(program) = haproxy() else { return };
    let (mut cluster, endpoints) = form_on_loopback();
    let balancer = Balancer::start(program, &endpoints);
    // Until a node has passed a check, one failure is enough. A new leader has passed some.
    let first = cluster.leader();
    let mut survivor = balancer.wait_until_it_prefers(&cluster.nodes[first]);
    let leader = (first + 1) % 3;
    hand_over(&mut cluster, leader);
    let mut client = balancer.wait_until_it_prefers(&cluster.nodes[leader]);

    cluster.nodes[leader].signal("STOP");
    let began = Instant::now();
    assert!(client.closed_within(TIME_LIMIT));
    assert!(began.elapsed() < LIMIT, "its clients have waited for {:?}", began.elapsed());
    assert!(survivor.line("SET k v").is_ok());
}

#[test]
fn haproxy_starts_without_names_and_follows_a_replaced_machine() {
    let Some(program) = haproxy() else { return };
    let names = NameServer::start();
    let [port, admin_port] = [free_port(), free_port()].map(|port| port.to_string());
    let text = CONFIGURATION.replace(":6379 port 9121", &format!(":{port} port {admin_port}"));
    // The C library would ask the name servers of this machine.
    let text = text.replace("init-addr libc,", "init-addr ");
    let balancer = Balancer::run(&mut Command::new(program), &text, &names);
    for host in ["127.0.0.2", "127.0.0.3"] {
        let mut machine = Process::new(host);
        let mut server = Command::new(Kind::Ours.binary().unwrap());
        server.args([
            "--bind",
            host,
            "--port",
            &port,
            "--admin-bind",
            host,
            "--admin-port",
            &admin_port,
        ]);
        machine.spawn(server.current_dir(machine.dir()));
        machine.wait_logged("Ready to accept");
        names.set(host.parse().unwrap());
        wait_until("a connection reaches the new machine", || balancer.connect().is_some());
    }
}
