//! The procedure of `docs/operating/recovery.md` that needs a fault first, on three machines with `raft-peers`.

use std::fs;

use holdfast_tests::cluster::Node;
use holdfast_tests::wait::wait_until;

use super::hosts::Hosts;

const MEMBERS: usize = 3;
const KEYS: i64 = 100;

fn members(hosts: &Hosts) -> &[Node] {
    &hosts.cluster.nodes[..MEMBERS]
}

fn wait_for_keys(hosts: &Hosts, count: i64) {
    for node in members(hosts) {
        wait_until("the member has every key", || {
            node.info("raft_members").is_some_and(|members| members == MEMBERS.to_string())
                && node.info("raft_caught_up").is_some_and(|word| word == "yes")
                && node.client().line("DBSIZE").text() == count.to_string()
        });
    }
}

/// Forms a cluster with some keys.
fn form(hosts: &mut Hosts) {
    let peers: Vec<_> = members(hosts).iter().map(|node| node.addr().to_string()).collect();
    for node in &mut hosts.cluster.nodes[..MEMBERS] {
        node.kill();
        let _ = fs::remove_dir_all(node.dir().join("raft"));
        let _ = fs::remove_file(node.dir().join("dump.rdb"));
        fs::write(node.dir().join("holdfast.conf"), format!("raft-peers {}", peers.join(" ")))
            .unwrap();
    }
    hosts.run_well("for host in a b c; do ssh $host systemctl start holdfast; done");
    wait_for_keys(hosts, 0);
    let mut client = members(hosts)[1].client();
    for key in 0..KEYS {
        wait_until("the write is acknowledged", || client.succeeds(&format!("SET {key} v")));
    }
}

pub(super) fn recover_deleted_files(blocks: &[String], hosts: &mut Hosts) {
    form(hosts);
    hosts.run_well("for host in b c; do ssh $host rm -r /var/lib/holdfast/raft; done");
    members(hosts)[1..].iter().for_each(|node| node.wait_logged("are gone"));
    assert!(members(hosts)[2].client().line("SET last v").is_ok());
    hosts.run_well(&blocks[0]);
    members(hosts).iter().for_each(|node| node.wait_logged("has saved its data"));
    hosts.run_well(&blocks[1]);
    wait_for_keys(hosts, KEYS + 1);
}
