//! Passwords and `raft-secret` in a cluster: which one counts, and how they are replaced.
#![allow(clippy::unwrap_used)]

use std::fs;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node, Place, SECRET};
use holdfast_tests::feeds::run;
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::wait::wait_until;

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

/// Which of these passwords of `default` work on every node. None may work on only some.
#[track_caller]
fn working<'a>(cluster: &Cluster, passwords: &[&'a str]) -> Vec<&'a str> {
    let on = |node| passwords.iter().copied().filter(|one| admits(node, "default", one)).collect();
    let each: Vec<Vec<&str>> = cluster.nodes.iter().map(on).collect();
    assert!(each.iter().all(|found| *found == each[0]), "{each:?}");
    each[0].clone()
}

const EDITED: &str = "an edit of this node's files has";

#[test]
fn a_new_requirepass_changes_all_members_also_after_a_power_cut() {
    let mut cluster = Cluster::new(3, &[]);
    run(&mut cluster.client(), "ACL SETUSER default -flushall");
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    cluster.nodes[0].set_args(&["--requirepass", "new"]);
    // The first one finds no majority.
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.nodes[0].wait_logged(&format!("{EDITED} changed the user 'default' on all members"));
    for node in &cluster.nodes {
        wait_until("it asks for a password", || node.client().line("PING").is_error("NOAUTH"));
        assert!(log_in(node, "default", "new").line("FLUSHALL").is_error("NOPERM"));
    }
}

#[test]
fn a_file_that_commands_have_left_behind_brings_no_password_back() {
    const ALL: [&str; 5] = ["first", "second", "third", "fourth", "fifth"];
    let mut cluster = Cluster::new(3, &[]);
    let addr = cluster.nodes[2].addr();
    let change = |line: &str| {
        wait_until("it is changed", || {
            let mut operator = Client::connect(addr).unwrap();
            ALL.iter().any(|one| operator.cmd(&["AUTH", "default", one]).is_ok())
                && operator.succeeds(line)
        });
    };
    change("CONFIG SET requirepass first");
    change("CONFIG SET requirepass second");
    restart(&mut cluster.nodes[0], &["--requirepass", "first"], ("default", "second"));
    assert_eq!(working(&cluster, &ALL), ["second"]);

    // The member is down while both commands run.
    cluster.nodes[0].kill();
    change("CONFIG SET requirepass third");
    change("CONFIG SET requirepass fourth");
    cluster.nodes[0].set_args(&["--requirepass", "third"]);
    cluster.nodes[0].start();
    assert_eq!(working(&cluster, &ALL), ["fourth"]);

    // Members and clients read one Secret, which gets the new password while both must work.
    change("ACL SETUSER default >fifth");
    restart(&mut cluster.nodes[0], &["--requirepass", "fifth"], ("default", "fifth"));
    assert_eq!(working(&cluster, &ALL), ["fourth", "fifth"]);

    // A rollback of the deployment brings an old file back.
    restart(&mut cluster.nodes[0], &["--requirepass", "first"], ("default", "fifth"));
    assert_eq!(working(&cluster, &ALL), ["fourth", "fifth"]);

    restart(&mut cluster.nodes[0], &[], ("default", "fifth"));
    assert_eq!(working(&cluster, &ALL), ["fourth", "fifth"], "a missing line opens nothing");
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

/// What a user is, with the first digits of its hashes; empty if it is missing.
fn shown(node: &Node, name: &str) -> String {
    let lines = node.client().line("ACL LIST").texts();
    let line = lines.iter().find_map(|line| line.strip_prefix(&format!("user {name} ")));
    let words = line.unwrap_or_default().split(' ');
    let words = words.filter(|word| !["sanitize-payload", "resetchannels", "-@all"].contains(word));
    words.map(|word| format!("{word:.5}")).collect::<Vec<_>>().join(" ")
}

#[test]
fn every_edit_of_a_user_takes_effect_on_all_members() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("users.acl");
    let args = ["--aclfile", path.to_str().unwrap()];
    fs::write(&path, "user ann on >a +get\nuser bob on >b +get\n").unwrap();
    let mut cluster = Cluster::new(2, &args);
    let edit = |cluster: &mut Cluster, from: &str, to: &str| {
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.contains(from), "{text}");
        fs::write(&path, text.replace(from, to)).unwrap();
        restart(&mut cluster.nodes[1], &args, ("default", ""));
    };
    run(&mut cluster.client(), "ACL SETUSER bob +set;ACL SETUSER eve on >e;ACL DELUSER joe");
    // The hashes of b, c and e begin with 3e23, 2e7d and 3f79.
    for (from, to, user, expected) in [
        ("bob on", "bob off", "bob", "off #3e23 +get +set"),
        ("bob off", "bob on", "bob", "on #3e23 +get +set"),
        (">b", ">b >c", "bob", "on #3e23 #2e7d +get +set"),
        (">b >c", ">c", "bob", "on #2e7d +get +set"),
        (">c", ">b", "bob", "on #3e23 +get +set"),
        (">b", ">c", "bob", "on #2e7d +get +set"),
        (">c +get", ">c +del", "bob", "on #2e7d +del"),
        ("user bob on >c +del", "user eve off", "bob", ""),
        ("user eve off", "user eve off\nuser joe on >e", "joe", "on #3f79"),
    ] {
        edit(&mut cluster, from, to);
        assert!(cluster.nodes[1].log().contains(EDITED), "{to}");
        cluster.nodes.iter().for_each(|node| assert_eq!(shown(node, user), expected, "{to}"));
    }
    assert_eq!(shown(&cluster.nodes[0], "eve"), "off");

    // No command has changed her, so each member's file counts.
    edit(&mut cluster, ">a", ">other");
    assert!(admits(&cluster.nodes[1], "ann", "other") && admits(&cluster.nodes[0], "ann", "a"));

    // The line of a removed user stays without effect.
    run(&mut cluster.client(), "ACL DELUSER joe");
    edit(&mut cluster, "joe on >e", "joe on >e +get");
    assert_eq!(shown(&cluster.nodes[1], "joe"), "");

    // What ACL SAVE has written or ACL LOAD has read can be edited too.
    run(&mut cluster.nodes[1].client(), "ACL SETUSER kim on >k;ACL SAVE");
    edit(&mut cluster, "user kim", "#");
    assert_eq!(shown(&cluster.nodes[0], "kim"), "");
    fs::write(&path, "user lee on >l\n").unwrap();
    run(&mut cluster.nodes[1].client(), "ACL LOAD");
    edit(&mut cluster, "user lee", "#");
    assert_eq!(shown(&cluster.nodes[0], "lee"), "");
}

#[test]
fn a_tool_that_writes_the_file_anew_after_a_rewrite_changes_no_user() {
    const LINES: &str = "raft yes\nrequirepass old\nuser ann on >a +get\n";
    let mut server = Server::start(Kind::Ours, &[]);
    let (path, port) = (server.dir().join("member.conf"), free_port().to_string());
    let args = [path.to_str().unwrap(), "--raft-port", &port];
    fs::write(&path, LINES).unwrap();
    server.start_again(&args).unwrap();
    let mut client = server.client();
    run(
        &mut client,
        "AUTH old;RAFT.CLUSTER INIT;ACL SETUSER shop on >s;ACL SETUSER ann <a >b -get",
    );
    run(&mut client, "CONFIG SET requirepass new;CONFIG SET maxmemory 1gb;CONFIG REWRITE");
    let (users, rewritten) = (client.line("ACL LIST"), fs::read_to_string(&path).unwrap());
    assert!(
        rewritten.contains("user ann on sanitize") && !rewritten.contains("shop"),
        "{rewritten}"
    );
    for text in [&rewritten, &rewritten, LINES, LINES] {
        fs::write(&path, text).unwrap();
        server.start_again(&args).unwrap();
        let mut client = server.client();
        run(&mut client, "AUTH new");
        assert_eq!(client.line("ACL LIST"), users, "{text}");
    }
}

#[test]
fn the_first_start_after_an_upgrade_tells_an_edit_from_an_old_file() {
    let Some(program) = previous_release() else { return };
    let place = Place { program: Some(program), ..Place::default() };
    for (in_files, expected) in [("old", "new"), ("edited", "edited")] {
        let mut cluster =
            Cluster::at(std::slice::from_ref(&place), &["--user", "ann", "on", ">old"]);
        run(&mut cluster.client(), "ACL SETUSER ann <old >new");
        let node = &mut cluster.nodes[0];
        node.use_program(None);
        restart(node, &["--user", "ann", "on", &format!(">{in_files}")], ("default", ""));
        for password in ["old", "new", "edited"] {
            assert_eq!(
                admits(node, "ann", password),
                password == expected,
                "{in_files} {password}"
            );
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
