//! An operator's ordinary work on a cluster while clients write: grow it, restart every member,
//! replace one, and shrink it again. No acknowledged write may be lost.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::net::SocketAddr;

use holdfast_tests::cluster::Cluster;
use holdfast_tests::load::Load;
use holdfast_tests::wait::wait_until;

fn addrs(cluster: &Cluster) -> Vec<SocketAddr> {
    cluster.nodes.iter().map(|node| node.addr()).collect()
}

#[test]
fn a_cluster_grows_restarts_and_shrinks_under_load() {
    let mut cluster = Cluster::new(1, &[]);
    let load = Load::begin(addrs(&cluster), None);
    while cluster.nodes.len() < 5 {
        cluster.add(&[]);
        load.meet(addrs(&cluster));
    }
    println!("longest pause while it grew: {:?}", load.longest_pause());
    for place in 0..cluster.nodes.len() {
        assert_eq!(cluster.nodes[place].stop(), Some(0));
        cluster.nodes[place].start();
        cluster.catch_up();
    }
    println!("longest pause while all were restarted: {:?}", load.longest_pause());
    // One member loses its disk. A new node takes its place.
    while cluster.nodes.len() > 3 {
        let mut gone = cluster.nodes.remove(0);
        let id = gone.number("raft_node_id").to_string();
        load.meet(addrs(&cluster));
        gone.kill();
        let mut client = cluster.client();
        wait_until("the lost member is removed", || {
            client.cmd(&["RAFT.NODE", "REMOVE", &id]).is_ok()
        });
    }
    cluster.add(&[]);
    println!("longest pause while members were lost: {:?}", load.longest_pause());
    let leader = cluster.leader();
    let written = load.end(cluster.nodes[leader].addr());
    println!("{written} writes");
    cluster.assert_alike();
}
