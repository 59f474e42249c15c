//! Passwords and `raft-secret` in a cluster: which one counts, and how they are replaced.
#![allow(clippy::unwrap_used)]

use std::fs;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node, Place, SECRET};
use holdfast_tests::feeds::run;
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::wait::{TIME_LIMIT, wait_until};

use super::upgrade::previous_release;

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

/// Restarts a node with other arguments. It must refuse, and name the user and the command.
#[track_caller]
fn assert_refuses(node: &mut Node, args: &[&str], user: &str, command: &str) {
    if node.is_alive() {
        assert_eq!(node.stop(), Some(0));
    }
    node.set_args(args);
    node.spawn();
    assert_eq!(node.wait_exit(TIME_LIMIT), Some(1));
    let log = node.log();
    let last = log.lines().rfind(|line| line.contains("would have no effect")).unwrap();
    assert!(last.contains(&format!("the user '{user}' ")) && last.contains(command), "{log}");
}

/// Starts a node that has refused to, and waits until it serves.
fn resume(node: &mut Node, args: &[&str], password: &str) {
    node.set_args(args);
    node.start();
    wait_until("it serves", || {
        let mut client = node.client();
        client.cmd(&["AUTH", "default", password]);
        client.succeeds("SET k v")
    });
}

#[test]
fn a_new_requirepass_that_the_log_overrides_stops_the_start_until_the_command_has_run() {
    let mut cluster = Cluster::new(3, &[]);
    let new = ["--requirepass", "new"];
    run(&mut cluster.client(), "ACL SETUSER default -flushall");
    cluster.catch_up();
    // The refusal holds at every attempt, and without a majority.
    for place in [0, 0, 1, 2] {
        assert_refuses(&mut cluster.nodes[place], &new, "default", "CONFIG SET requirepass");
    }
    cluster.nodes[1].set_args(&[]);
    cluster.nodes[1].start();
    resume(&mut cluster.nodes[2], &[], "");
    run(&mut cluster.nodes[2].client(), "CONFIG SET requirepass new");
    resume(&mut cluster.nodes[0], &new, "new");
    assert!(cluster.nodes[0].client().line("GET k").is_error("NOAUTH"));

    // A file that has missed a rotation is no edit, although no start has seen it.
    let operator = &mut log_in(&cluster.nodes[2], "default", "new");
    run(operator, "CONFIG SET requirepass second;CONFIG SET requirepass third");
    restart(&mut cluster.nodes[0], &["--requirepass", "second"], ("default", "third"));
    for args in [&["--requirepass", "fourth"][..], &[]] {
        assert_refuses(&mut cluster.nodes[0], args, "default", "CONFIG SET requirepass");
    }
}

#[test]
fn a_member_that_has_missed_a_rotation_starts_first_with_the_new_password() {
    let mut cluster = Cluster::new(3, &[]);
    run(&mut cluster.client(), "CONFIG SET requirepass old");
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let mut operator = log_in(&cluster.nodes[1], "default", "old");
    wait_until("it is rotated", || operator.succeeds("CONFIG SET requirepass new"));
    for node in &mut cluster.nodes[1..] {
        node.kill();
    }
    cluster.nodes.iter_mut().for_each(|node| node.set_args(&["--requirepass", "new"]));
    cluster.nodes[0].start();
    wait_until("it has its own users", || admits(&cluster.nodes[0], "default", "old"));
    cluster.nodes[1..].iter_mut().for_each(Node::start);
    wait_until("it has the cluster's", || admits(&cluster.nodes[0], "default", "new"));
    let mut client = log_in(&cluster.nodes[0], "default", "new");
    wait_until("it serves", || client.succeeds("SET k v"));
}

#[test]
fn config_rewrite_after_a_rotation_is_no_edit() {
    for (lines, more, rotation) in [
        ("requirepass old\naclfile users.acl\n", &[][..], "ACL SETUSER default >new <old"),
        ("", &["--requirepass", "old"], "CONFIG SET requirepass new"),
    ] {
        let mut server = Server::start(Kind::Ours, &[]);
        let path = server.dir().join("member.conf");
        fs::write(&path, format!("raft yes\n{lines}")).unwrap();
        fs::write(server.dir().join("users.acl"), "").unwrap();
        let port = free_port().to_string();
        let args = [&[path.to_str().unwrap(), "--raft-port", &port], more].concat();
        server.start_again(&args).unwrap();
        let mut client = server.client();
        run(&mut client, "AUTH old;RAFT.CLUSTER INIT;SET k v");
        run(&mut client, &format!("{rotation};CONFIG REWRITE"));
        server.start_again(&args).unwrap();
        let mut client = server.client();
        wait_until("it serves", || client.succeeds("AUTH new") && client.succeeds("GET k"));
    }
}

#[test]
fn every_edit_of_a_user_takes_effect_or_stops_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("users.acl");
    let args = ["--aclfile", path.to_str().unwrap()];
    let first = "user ann on >a +get\nuser bob on >b +get\n";
    fs::write(&path, first).unwrap();
    let mut cluster = Cluster::new(1, &args);
    run(&mut cluster.client(), "ACL SETUSER bob +set;ACL SETUSER eve on >e;ACL DELUSER joe");
    let node = &mut cluster.nodes[0];
    for (user, edited) in [
        ("bob", first.replace("bob on", "bob off")),
        ("bob", first.replace(">b", ">other")),
        ("bob", first.replace(">b +get", ">b")),
        ("bob", first.replace("user bob", "#")),
        ("eve", format!("{first}user eve off\n")),
        ("joe", format!("{first}user joe on >j\n")),
    ] {
        fs::write(&path, edited).unwrap();
        assert_refuses(node, &args, user, "ACL LOAD");
    }
    fs::write(&path, first.replace(">a", ">other")).unwrap();
    resume(node, &args, "");
    assert!(admits(node, "ann", "other") && !admits(node, "ann", "a"));

    // What ACL SAVE has written may be left behind, but not edited.
    run(&mut node.client(), "ACL SAVE;ACL SETUSER eve +get");
    let saved = fs::read_to_string(&path).unwrap();
    fs::write(&path, saved.replace("user eve", "#")).unwrap();
    assert_refuses(node, &args, "eve", "ACL LOAD");
    fs::write(&path, &saved).unwrap();
    resume(node, &args, "");

    // The same goes for what ACL LOAD has read.
    fs::write(&path, format!("{first}user kim on >k\n")).unwrap();
    run(&mut node.client(), "ACL LOAD");
    fs::write(&path, first).unwrap();
    assert_refuses(node, &args, "kim", "ACL LOAD");
}

#[test]
fn an_upgrade_stops_only_a_member_whose_password_hides_an_open_cluster() {
    let Some(program) = previous_release() else { return };
    let (place, old) =
        (Place { program: Some(program), ..Place::default() }, ["--requirepass", "old"]);
    for (rule, starts) in [(">new", true), ("-flushall", false)] {
        let mut cluster = Cluster::at(std::slice::from_ref(&place), &[]);
        run(&mut cluster.client(), &format!("ACL SETUSER default {rule}"));
        let node = &mut cluster.nodes[0];
        node.use_program(None);
        match starts {
            true => restart(node, &old, ("default", "new")),
            false => assert_refuses(node, &old, "default", "CONFIG SET requirepass"),
        }
    }
}

#[test]
fn a_file_without_the_user_default_does_not_open_the_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("users.acl");
    fs::write(&path, "user ann on >a\n").unwrap();
    let mut cluster = Cluster::new(1, &["--aclfile", path.to_str().unwrap()]);
    run(&mut cluster.client(), "CONFIG SET requirepass old;ACL SETUSER default >new <old;ACL LOAD");
    assert!(cluster.nodes[0].client().line("GET k").is_error("NOAUTH"));
}

#[test]
fn deluser_removes_a_user_that_only_another_member_has() {
    let mut cluster = Cluster::new(1, &[]);
    cluster.add(&["--user", "ann", "on", ">a"]);
    assert!(admits(&cluster.nodes[1], "ann", "a"));
    run(&mut cluster.nodes[0].client(), "ACL DELUSER ann");
    assert!(!admits(&cluster.nodes[1], "ann", "a"));
}

#[test]
fn an_outdated_aclfile_is_reported_and_the_command_in_the_log_works() {
    let mut cluster = Cluster::new(2, &[]);
    let args = ["--aclfile", "users.acl"];
    let restart_with = |cluster: &mut Cluster, users: &str| {
        for node in &mut cluster.nodes {
            fs::write(node.dir().join("users.acl"), users).unwrap();
            restart(node, &args, ("default", ""));
        }
    };
    restart_with(&mut cluster, "user ann on >a\n");
    assert!(cluster.nodes.iter().all(|node| !node.log().contains("not in effect")));
    assert!(cluster.client().line("ACL SETUSER bob on >b +get").is_ok());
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
