//! The procedures of `docs/recovery.md` that need a fault first, on three machines with `raft-peers`.

use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use holdfast_tests::cluster::Node;
use holdfast_tests::wait::wait_until;
use holdfast_tests::{skip, wall_clock};

use super::hosts::Hosts;

const MEMBERS: usize = 3;
const KEYS: i64 = 100;
const TWO_HOURS_S: i64 = 7200;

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

/// Forms a cluster with some keys, on machines whose clocks are this far ahead.
fn form(hosts: &mut Hosts, ahead_s: i64) {
    let peers: Vec<_> = members(hosts).iter().map(|node| node.addr().to_string()).collect();
    for node in &mut hosts.cluster.nodes[..MEMBERS] {
        node.kill();
        for name in ["raft", "user/raft.old-clock"] {
            let _ = fs::remove_dir_all(node.dir().join(name));
        }
        let _ = fs::remove_file(node.dir().join("dump.rdb"));
        fs::write(node.dir().join("holdfast.conf"), format!("raft-peers {}", peers.join(" ")))
            .unwrap();
        if ahead_s != 0 {
            wall_clock::set(node.dir(), ahead_s);
        }
    }
    hosts.run_well("for host in a b c; do ssh $host systemctl start holdfast; done");
    wait_for_keys(hosts, 0);
    let mut client = members(hosts)[1].client();
    for key in 0..KEYS {
        wait_until("the write is acknowledged", || client.succeeds(&format!("SET {key} v")));
    }
}

pub(super) fn recover_deleted_files(blocks: &[String], hosts: &mut Hosts) {
    form(hosts, 0);
    hosts.run_well("for host in b c; do ssh $host rm -r /var/lib/holdfast/raft; done");
    members(hosts)[1..].iter().for_each(|node| node.wait_logged("are gone"));
    assert!(members(hosts)[2].client().line("SET last v").is_ok());
    hosts.run_well(&blocks[0]);
    members(hosts).iter().for_each(|node| node.wait_logged("has saved its data"));
    hosts.run_well(&blocks[1]);
    wait_for_keys(hosts, KEYS + 1);
}

pub(super) fn correct_the_clock(block: &str, hosts: &mut Hosts) {
    for node in &mut hosts.cluster.nodes[..MEMBERS] {
        let Ok(environment) = wall_clock::environment(node.dir()) else {
            return skip::missing_tool("a wrong clock: there is no C compiler");
        };
        node.set_environment(environment);
    }
    for (ahead_s, direction) in [(TWO_HOURS_S, "ahead of"), (-TWO_HOURS_S, "behind")] {
        form(hosts, ahead_s);
        members(hosts).iter().for_each(|node| wall_clock::set(node.dir(), 0));
        for node in members(hosts) {
            node.wait_logged(&format!(" s {direction} the system clocks of most members"));
            assert!(!node.log().contains("was set, too"), "{}", node.log());
        }
        hosts.run_well(block);
        wait_for_keys(hosts, KEYS);
        let mut client = members(hosts)[2].client();
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        assert_eq!(client.line(&format!("EXPIREAT 0 {}", now_s + 1800)).int(), 1);
        assert!((1700..=1810).contains(&client.line("TTL 0").int()));
    }
    wall_clock::set(members(hosts)[0].dir(), TWO_HOURS_S);
    members(hosts)[0].wait_logged("behind this machine's system clock");
    assert!(!members(hosts)[1].log().contains("system clock"));
}
