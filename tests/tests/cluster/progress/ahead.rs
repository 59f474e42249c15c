//! A leader whose records cannot be committed.

use std::time::Instant;

use holdfast_tests::cluster::{Cluster, OUTAGE_ERRORS, Place};
use holdfast_tests::netns::Link;
use holdfast_tests::rig::Rig;
use holdfast_tests::slow_disk;
use holdfast_tests::wait::wait_until;

/// Cuts the leader off again and again, while it runs the increments of some clients.
fn depose(rounds: i64, data_mb: usize) {
    const CLIENTS: usize = 8;
    let Some(mut rig) = Rig::in_namespaces(3, 1, &Place::default()) else { return };
    let fill =
        "for i = 1, 100 do redis.call('set', ARGV[1] .. ':' .. i, string.rep('v', 10000)) end";
    let mut client = rig.cluster.client();
    for mb in 0..data_mb {
        assert!(client.cmd(&["EVAL", fill, "0", &mb.to_string()]).is_nil());
    }
    let mut times = Vec::new();
    for round in 1..=rounds {
        rig.cluster.catch_up();
        let old = rig.cluster.leader();
        let mut clients = [(); CLIENTS].map(|()| rig.cluster.nodes[old].client());
        assert_eq!(clients[0].line("INCR rounds").int(), round);
        let reloads = rig.cluster.nodes[old].number("raft_reloads");
        rig.net()
            .unwrap()
            .set_links(|from, to| if from == old || to == old { Link::CUT } else { Link::UP });
        for (nth, client) in clients.iter_mut().enumerate() {
            client.send(&["INCR", &format!("counter{nth}")]).unwrap();
        }
        rig.wait_served((old + 1) % 3);
        rig.net().unwrap().heal();
        let healed = Instant::now();
        clients.iter_mut().for_each(|client| assert_eq!(client.read().int(), round));
        assert_eq!(clients[0].line("GET counter1").int(), round);
        let answered = healed.elapsed();
        wait_until("it reloads", || rig.cluster.nodes[old].number("raft_reloads") == reloads + 1);
        rig.cluster.catch_up();
        times.push((healed.elapsed(), answered, rig.cluster.nodes[old].rss_bytes() >> 20));
    }
    times.sort();
    println!(
        "reloaded, answered, MiB: median {:.2?}, last {:.2?}",
        times[times.len() / 2],
        times.last()
    );
    rig.cluster.assert_alike();
}

#[test]
fn the_commands_of_a_deposed_leader_run_once() {
    depose(3, 10);
}

#[test]
#[ignore = "takes ten minutes and 5 GB of memory"]
fn a_leader_of_a_gigabyte_is_deposed_a_hundred_times() {
    depose(100, 1000);
}

#[test]
fn what_waits_for_a_commit_is_bounded_in_bytes() {
    const VALUE_MIB: usize = 8;
    let place = super::slow_disk();
    if !place.is_possible() {
        return;
    }
    let mut cluster =
        Cluster::at(&vec![place; 3], &[["--worker-threads", "2"], OUTAGE_ERRORS].concat());
    let leader = cluster.leader();
    let followers = [1, 2].map(|nth| &cluster.nodes[(leader + nth) % 3]);
    let mut clients = [(); 16].map(|()| cluster.nodes[leader].client());
    assert!(clients[0].line("SET first 1").is_ok());
    followers.iter().for_each(|node| slow_disk::stall(node.dir()));
    for (nth, client) in clients.iter_mut().enumerate() {
        client.send(&["SET", &nth.to_string(), &"v".repeat(VALUE_MIB << 20)]).unwrap();
    }
    let replies = clients.each_mut().map(|client| client.read());
    let taken = replies.iter().filter(|reply| reply.is_error("UNKNOWN")).count();
    assert!((1..=64 / VALUE_MIB).contains(&taken), "{replies:?}");
    followers.iter().for_each(|node| slow_disk::set_delay(node.dir(), 0));
    wait_until("it serves again", || clients[0].line("SET first 2").is_ok());
    for (nth, reply) in replies.iter().enumerate().filter(|(_, reply)| !reply.is_error("UNKNOWN")) {
        assert!(reply.is_error("CLUSTERDOWN"), "{reply:?}");
        assert_eq!(clients[0].line(&format!("EXISTS {nth}")).int(), 0);
    }
    cluster.assert_alike();
}
