//! A machine with a wrong MTU, whose heartbeats pass while its entries do not.

use std::time::{Duration, Instant};

use holdfast_tests::certificates::{Authority, FILES};
use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::netns::{Link, Net};
use holdfast_tests::server::free_port;
use holdfast_tests::skip;
use holdfast_tests::wait::{TIME_LIMIT, wait_until};

use super::{Balancer, Endpoint, haproxy};

const NOT_READY: &str = "503 not ready: its links carry heartbeats, but no entries";

fn large() -> String {
    "x".repeat(2000)
}

/// Forms a cluster with TLS between its members, as `--new-cluster` does.
fn form(net: &Net) -> (Cluster, Vec<Endpoint>) {
    let authority = Authority::new();
    let mut endpoints = Vec::new();
    let cluster = Cluster::form(net.places(&Place::default()).iter().map(|place| {
        let mut node = Node::unstarted(place, &Vec::new());
        authority.equip(node.dir(), &authority.issue("member", 2090));
        let (host, admin_port) = (place.host.to_string(), free_port());
        let admin = ["--admin-bind", &host, "--admin-port", &admin_port.to_string()];
        node.set_args(&[&FILES[..], &["--raft-tls", "yes"], &admin].concat());
        node.start();
        endpoints.push(Endpoint { clients: node.addr(), admin_port });
        node
    }));
    (cluster, endpoints)
}

fn namespaces() -> Option<Net> {
    Net::new(3).map_err(|why| skip::unsupported(&format!("a wrong MTU: {why}"))).ok()
}

fn give_wrong_mtu(net: &mut Net, ill: usize) {
    net.set_links(|from, to| if from == ill || to == ill { Link::NARROW } else { Link::UP });
}

/// Whether the value was set. A client that has lost its connection gets a new one for its next attempt.
fn try_set(balancer: &Balancer, client: &mut Client) -> bool {
    let sent = client.send(&["SET", "large", &large()]);
    match sent.map(|()| client.receive(TIME_LIMIT)) {
        Ok(Received::Reply(reply)) => reply.is_ok(),
        _ => {
            *client = Client::connect(balancer.addr).unwrap();
            false
        }
    }
}

fn assert_heals(net: &mut Net, cluster: &mut Cluster, endpoints: &[Endpoint]) {
    net.heal();
    wait_until("all are ready, and report no stuck link", || {
        endpoints.iter().all(|node| node.get("/health/ready") == "200 ready")
            && cluster.nodes.iter().all(|node| node.info("raft_stuck_links").as_deref() == Some(""))
    });
    cluster.assert_alike();
}

#[test]
fn clients_of_haproxy_write_again_after_the_leader_has_got_a_wrong_mtu() {
    /// The manual says about 5 s.
    const LIMIT: Duration = Duration::from_secs(10);
    let Some(program) = haproxy() else { return };
    let Some(mut net) = namespaces() else { return };
    let (mut cluster, endpoints) = form(&net);
    let balancer = Balancer::start(program, &endpoints);
    let ill = cluster.leader();
    let mut client = balancer.wait_until_it_prefers(&cluster.nodes[ill]);
    give_wrong_mtu(&mut net, ill);
    assert_eq!(client.line("INCR small").int(), 1);

    let began = Instant::now();
    wait_until("a large value is set", || try_set(&balancer, &mut client));
    assert!(began.elapsed() < LIMIT, "it has taken {:?}", began.elapsed());
    assert_eq!(client.line("INCR small").int(), 2);
    assert!(endpoints[ill].get("/health/ready").starts_with("503 not ready"));
    let healthy = &cluster.nodes[(ill + 1) % 3];
    let (id, addr) = (healthy.number("raft_node_id"), healthy.addr().ip());
    cluster.nodes[ill].wait_logged(&format!("the link to node {id} at {addr}:"));
    cluster.nodes[ill].wait_logged("compare the MTU");
    assert!(endpoints[ill].get("/metrics").contains("\nholdfast_raft_stuck_links 2"));
    assert_heals(&mut net, &mut cluster, &endpoints);
}

#[test]
fn a_follower_with_a_wrong_mtu_is_not_ready() {
    let Some(mut net) = namespaces() else { return };
    let (mut cluster, endpoints) = form(&net);
    let leader = cluster.leader();
    let [ill, healthy] = [1, 2].map(|nth| (leader + nth) % 3);
    cluster.settle();
    give_wrong_mtu(&mut net, ill);
    assert!(cluster.nodes[leader].client().cmd(&["SET", "large", &large()]).is_ok());

    wait_until("it is not ready", || endpoints[ill].get("/health/ready").starts_with(NOT_READY));
    assert_eq!(cluster.nodes[ill].info("raft_caught_up").as_deref(), Some("no"));
    for (node, other) in [(leader, ill), (ill, leader)] {
        let id = cluster.nodes[other].info("raft_node_id");
        assert_eq!(cluster.nodes[node].info("raft_stuck_links"), id);
        cluster.nodes[node].wait_logged("compare the MTU");
    }
    wait_until("the others are ready", || {
        [leader, healthy].iter().all(|node| endpoints[*node].get("/health/ready") == "200 ready")
    });
    assert_heals(&mut net, &mut cluster, &endpoints);
}
