//! Passwords and `raft-secret` in a cluster: which one counts, and how they are replaced.
#![allow(clippy::unwrap_used)]

use std::fs;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node, SECRET};
use holdfast_tests::wait::wait_until;

fn admits(node: &Node, user: &str, password: &str) -> bool {
    node.client().cmd(&["AUTH", user, password]).is_ok()
}

fn log_in(node: &Node, user: &str, password: &str) -> Client {
    let mut client = node.client();
    assert!(client.cmd(&["AUTH", user, password]).is_ok(), "{user} {password}");
    client
}

fn requirepass(client: &mut Client) -> String {
    client.line("CONFIG GET requirepass").texts().remove(1)
}

/// Restarts a node with other arguments, and waits until it has caught up.
fn restart(node: &mut Node, args: &[&str], (user, password): (&str, &str)) {
    assert_eq!(node.stop(), Some(0));
    node.set_args(args);
    node.start();
    wait_until("it has caught up", || {
        let mut client = node.client();
        client.cmd(&["AUTH", user, password]);
        client.line("INFO raft").text().contains("raft_caught_up:yes")
    });
}

#[test]
fn the_password_is_replaced_on_all_members_while_both_work() {
    let mut cluster = Cluster::new(3, &[]);
    let everywhere = |cluster: &Cluster, expected: [bool; 2]| {
        for node in &cluster.nodes {
            wait_until("the passwords are as expected", || {
                ["old", "new"].map(|password| admits(node, "default", password)) == expected
            });
        }
    };
    let mut operator = cluster.nodes[1].client();
    assert!(operator.line("CONFIG SET requirepass old").is_ok());
    everywhere(&cluster, [true, false]);
    let mut connected = log_in(&cluster.nodes[2], "default", "old");
    assert!(operator.line("ACL SETUSER default >new").is_ok());
    everywhere(&cluster, [true, true]);
    assert!(operator.line("CONFIG SET requirepass new").is_ok());
    everywhere(&cluster, [false, true]);
    assert!(connected.line("SET k v").is_ok(), "a client that has logged in stays");
    assert_eq!(requirepass(&mut connected), "new");

    // An outdated file does not bring the old password back.
    restart(&mut cluster.nodes[0], &["--requirepass", "old"], ("default", "new"));
    cluster.nodes[0].wait_logged("'requirepass' of this node's configuration is not in effect");
    everywhere(&cluster, [false, true]);
    let shown = requirepass(&mut log_in(&cluster.nodes[0], "default", "new"));
    assert_eq!(shown, "", "the log has only the hash");
}

#[test]
fn a_changed_requirepass_is_reported_and_the_command_in_the_log_works() {
    let mut cluster = Cluster::new(1, &[]);
    let node = &mut cluster.nodes[0];
    assert!(node.client().line("ACL SETUSER default >old").is_ok());
    restart(node, &["--requirepass", "new"], ("default", "old"));
    node.wait_logged("run CONFIG SET requirepass PASSWORD");
    let mut client = log_in(node, "default", "old");
    assert_eq!(requirepass(&mut client), "", "the password of the file does not work");
    assert!(client.line("CONFIG SET requirepass new").is_ok());
    assert!(admits(node, "default", "new") && !admits(node, "default", "old"));
}

#[test]
fn a_changed_aclfile_is_reported_and_the_command_in_the_log_works() {
    let mut cluster = Cluster::new(2, &[]);
    let args = ["--aclfile", "users.acl"];
    let restart_with = |cluster: &mut Cluster, users: &str| {
        for node in &mut cluster.nodes {
            fs::write(node.dir().join("users.acl"), users).unwrap();
            restart(node, &args, ("default", ""));
        }
    };
    restart_with(&mut cluster, "user ann on >a\nuser bob on >b\n");
    assert!(cluster.nodes.iter().all(|node| !node.log().contains("not in effect")));
    assert!(cluster.client().line("ACL SETUSER bob +get").is_ok());
    cluster.catch_up();
    restart_with(&mut cluster, "");
    for node in &cluster.nodes {
        node.wait_logged("the cluster still has, and the file lacks, the user 'bob'. Run ACL LOAD");
        assert!(!admits(node, "ann", "a"), "no command has changed her, so the file counts");
    }
    assert!(cluster.nodes[0].client().line("ACL LOAD").is_ok());
    cluster.catch_up();
    assert!(cluster.nodes.iter().all(|node| !admits(node, "bob", "b")));
}

#[test]
fn a_node_joins_by_raft_secret_alone() {
    let hardened = ["--user", "default", "off", "--user", "operator", "on", ">pw", "+@all", "~*"];
    let (first, second) = (Node::new(&hardened), Node::new(&hardened));
    assert!(log_in(&first, "operator", "pw").line("RAFT.CLUSTER INIT").text().starts_with("OK"));
    let join = format!("RAFT.CLUSTER JOIN {}", first.addr());
    let stranger = Node::new(&["--raft-secret", "another one"]).client().line(&join).text();
    assert!(stranger.contains("does not know this node's raft-secret"), "{stranger}");
    assert!(first.client().line("RAFT.CLUSTER LOCATE 0").is_error("WRONGPASS"));
    let mut operator = log_in(&second, "operator", "pw");
    assert_eq!(operator.line(&join).text(), "OK 2");
    assert!(operator.line("SET k v").is_ok());
}

#[test]
fn raft_secret_is_replaced_one_member_at_a_time() {
    let mut cluster = Cluster::new(3, &[]);
    let rounds: [&[&str]; 3] = [
        &["--raft-secret-alternate", "new"],
        &["--raft-secret", "new", "--raft-secret-alternate", SECRET],
        &["--raft-secret", "new"],
    ];
    for args in rounds {
        for place in 0..3 {
            restart(&mut cluster.nodes[place], args, ("default", ""));
            // Each member serves, so each reaches the leader.
            for node in &cluster.nodes {
                wait_until("a write succeeds", || node.client().succeeds("SET k v"));
            }
            assert!(cluster.nodes.iter().all(|node| !node.log().contains("does not know")));
        }
    }
    let refused = cluster.join(&Node::new(&[])).text();
    assert!(refused.contains("raft-secret"), "{refused}");
    // The order of keys follows from the first secret, so a new node must start again with it.
    let mut new = Node::new(rounds[2]);
    wait_until("it is told", || cluster.join(&new).text().contains("restart it and let it join"));
    assert_eq!(new.stop(), Some(0));
    new.start();
    wait_until("it joins", || cluster.join(&new).text().starts_with("OK"));
}
