//! When a cluster is founded, and what nodes say while they wait.

use holdfast_tests::cluster::Node;
use holdfast_tests::server::{Kind, Server, free_port};

use super::{assert_waits_for, formed, planned, readiness, wait_until_whole};

#[test]
fn one_node_may_bring_data_and_the_others_say_for_whom_they_wait() {
    let (old, (mut cluster, peers)) = (Server::start(Kind::Ours, &[]), planned(3, &[]));
    assert!(old.client().line("SET k v").is_ok() && old.client().line("SAVE").is_ok());
    let ([a, b, c], admin) = (&mut cluster.nodes[..], free_port()) else { unreachable!() };
    for node in [&b, &c] {
        std::fs::copy(old.dir().join("dump.rdb"), node.dir().join("dump.rdb")).unwrap();
    }
    a.set_args(&["--raft-peers", &peers, "--admin-port", &admin.to_string()]);
    a.start();
    b.start();
    a.wait_logged(&format!("this node waits for {}: Connection refused", c.addr()));
    let page = readiness(admin);
    assert!(page.contains("503") && page.contains(&format!("waits for {}", c.addr())), "{page}");

    let shorter = format!("{} {}", a.addr(), c.addr());
    for (args, why) in [
        (&["--raft-peers", &peers, "--raft-secret", "another"][..], "another raft-secret"),
        (&["--raft-peers", &shorter], "equal raft-peers"),
        (&["--raft-peers", &peers], "have data, and only one"),
    ] {
        c.set_args(args);
        c.start();
        assert_waits_for(a, why);
    }
    [&b, &c].iter().for_each(|node| assert_waits_for(a, &node.addr().to_string()));
    std::fs::remove_file(b.dir().join("dump.rdb")).unwrap();
    b.start();
    wait_until_whole(&mut cluster);
    assert_eq!(cluster.nodes[0].client().line("GET k").text(), "v");
}

#[test]
fn empty_nodes_never_outvote_one_that_has_data() {
    let (mut cluster, _) = formed(3, &[]);
    assert!(cluster.client().line("SET k v").is_ok());
    cluster.settle();
    let (mut strangers, theirs) = planned(2, &[]);
    strangers.nodes[0]
        .set_args(&["--raft-peers", &format!("{theirs} {}", cluster.nodes[0].addr())]);
    strangers.nodes[0].start();
    assert_waits_for(&strangers.nodes[0], "belongs to another cluster");

    let [survivor, lost @ ..] = &mut cluster.nodes[..] else { unreachable!() };
    survivor.kill();
    lost.iter_mut().for_each(Node::wipe);
    lost.iter_mut().for_each(Node::start);
    assert_waits_for(&lost[1], &survivor.addr().to_string());
    survivor.start();
    lost.iter().for_each(|node| assert_waits_for(node, "a majority in cluster"));
    survivor.kill();
    assert!(
        holdfast_tests::program::run(&[
            "--force-new-cluster",
            "yes",
            "--dir",
            survivor.dir().to_str().unwrap()
        ])
        .status
        .success()
    );
    survivor.start();
    wait_until_whole(&mut cluster);
    assert_eq!(cluster.nodes[2].client().line("GET k").text(), "v");
}

#[test]
fn lists_that_could_found_two_clusters_are_refused() {
    for (args, why) in [
        ("--raft-peers localhost:1", "must say how many"),
        (
            "--raft-peers localhost:1 localhost:2 localhost:3 --raft-expect 2",
            "less than the length",
        ),
        ("--raft-peers localhost:1,LOCALHOST:1", "listed twice"),
        ("--raft-peers localhost", "no host:port"),
        ("--raft-peers a.invalid:1 b.invalid:1", "need 'raft-secret'"),
    ] {
        let told = holdfast_tests::program::run(
            &format!("--check --raft yes {args}").split(' ').collect::<Vec<_>>(),
        );
        assert!(String::from_utf8_lossy(&told.stderr).contains(why), "{told:?}");
    }
    let node = &mut planned(1, &[]).0.nodes[0];
    node.set_args(&["--raft-peers", &format!("localhost:{}", node.port), "--raft-expect", "3"]);
    node.start();
    assert_waits_for(node, "exactly 3 nodes (raft-expect), and raft-peers leads to 1");
}

#[test]
fn raft_join_waits_for_a_founding_by_command_and_leaves_the_autopilot_off() {
    let (mut cluster, peers) = planned(3, &[]);
    for node in &mut cluster.nodes {
        node.set_args(&["--raft-join", &peers]);
        node.start();
    }
    cluster.nodes[2].wait_logged("belongs to no cluster itself");
    assert!(!cluster.nodes[1].operate("RAFT.CLUSTER INIT").is_any_error());
    wait_until_whole(&mut cluster);
    assert_eq!(cluster.nodes[0].client().line("RAFT.AUTOPILOT STATUS").elements()[1].text(), "off");
}
