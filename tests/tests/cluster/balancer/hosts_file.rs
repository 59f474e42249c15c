//! HAProxy with names that DNS does not know.

use std::process::Command;

use super::{Balancer, CONFIGURATION, NAMES, NameServer, form_on_loopback, hand_over, haproxy};

#[test]
fn haproxy_keeps_the_clients_and_the_leader_of_names_from_the_hosts_file() {
    let Some(program) = haproxy() else { return };
    let (mut cluster, endpoints) = form_on_loopback();
    let mut text = CONFIGURATION.to_owned();
    for (name, node) in NAMES.iter().zip(&endpoints) {
        let local = format!("localhost:{} port {}", node.clients.port(), node.admin_port);
        text =
            text.replace(&format!("{name}.example.com:6379 port 9121"), &format!("ipv4@{local}"));
    }
    // The weeks for which a name may be unknown pass in seconds. The witness shows when they have.
    text = text.replace("hold nx 24d", "hold nx 2s");
    text += "backend witness\n    server w localhost:1 resolvers dns init-addr 127.0.0.1\n";
    let balancer = Balancer::run(&mut Command::new(program), &text, &NameServer::start());
    let first = cluster.leader();
    let mut client = balancer.wait_until_it_prefers(&cluster.nodes[first]);
    balancer.process.wait_logged("witness/w is going DOWN for maintenance");

    let second = (first + 1) % 3;
    hand_over(&mut cluster, second);
    assert_eq!(client.line("INCR n").int(), 1);
    assert_eq!(balancer.wait_until_it_prefers(&cluster.nodes[second]).line("INCR n").int(), 2);
}
