//! Who is a member of a cluster that has no `raft-secret`.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;
use std::thread;

use holdfast_raft::peers::versions::OURS;
use holdfast_raft::transport::handshake::{self, Hello, Purpose, Secret};
use holdfast_tests::certificates::{Authority, FILES};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::wait::wait_until;
use holdfast_tests::{no_tcp_info, skip};
use tokio::net::TcpStream;

use super::upgrade::previous_release;

const NO_SECRET: [&str; 2] = ["--raft-secret", ""];
const PASSWORD: [&str; 2] = ["--requirepass", "secret"];
const PURPOSES: [Purpose; 8] = [
    Purpose::Control,
    Purpose::Append,
    Purpose::Snapshot,
    Purpose::Join,
    Purpose::Forward,
    Purpose::Trunk,
    Purpose::Pulse,
    Purpose::Abort,
];

fn start(place: &Place, args: &[&str]) -> Node {
    Node::at(place, &[&NO_SECRET[..], args].concat())
}

/// A place whose servers run as another user. Reports it if this machine does not allow that.
fn another_user() -> Option<Place> {
    // The capability lets that user reach the program and the directory, wherever they are.
    let prefix =
        ["setpriv", "--reuid=4321", "--inh-caps=+dac_override", "--ambient-caps=+dac_override"];
    let tried = Command::new(prefix[0]).args(&prefix[1..]).arg("true").output();
    if !tried.is_ok_and(|done| done.status.success()) {
        skip::unsupported("a server of another user: this needs root");
        return None;
    }
    Some(Place { prefix: prefix.map(String::from).into(), ..Place::default() })
}

/// Logs in as `user`, if the node asks for that.
fn log_in(node: &Node, user: &str, password: &str) -> Client {
    let mut client = node.client();
    client.cmd(&["AUTH", user, password]);
    client
}

fn found(client: &mut Client) {
    assert!(client.line("RAFT.CLUSTER INIT").text().starts_with("OK"));
    assert!(client.line("SET k private").is_ok());
}

fn join(client: &mut Client, member: &Node) -> String {
    client.line(&format!("RAFT.CLUSTER JOIN {}", member.addr())).text()
}

/// Checks that the Raft port refuses this process, whatever it asks for.
fn assert_refuses_all(node: &Node, reason: &str) {
    let mut operator = log_in(node, "default", "secret");
    let cluster = u64::from_str_radix(&operator.info("raft", "raft_cluster_id"), 16).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for purpose in PURPOSES {
        let hello = Hello { purpose, cluster, group: 0, from: 2, to: 0, versions: OURS };
        let shaken = runtime.block_on(async {
            let mut stream = TcpStream::connect(("127.0.0.1", node.raft_port)).await.unwrap();
            handshake::connect(&mut stream, &hello, &Secret::new(b"")).await
        });
        let error = shaken.unwrap_err().to_string();
        assert!(error.contains(reason), "{purpose:?}: {error}");
    }
    node.wait_logged(reason);
}

#[test]
fn only_a_server_with_a_password_of_the_cluster_joins_it() {
    let files = tempfile::tempdir().unwrap();
    let aclfile = files.path().join("users.acl");
    fs::write(&aclfile, "user default off\nuser ann on >secret +@all ~* &*\n").unwrap();
    let weak_default = [
        "--user", "default", "on", "nopass", "+ping", "--user", "ann", "on", ">secret", "+@all",
        "~*",
    ];
    let ways: [(&[&str], &str); 4] = [
        (&PASSWORD, "default"),
        (&["--aclfile", aclfile.to_str().unwrap()], "ann"),
        (&weak_default, "ann"),
        (&[], "default"),
    ];
    let here = Place::default();
    let strangers = [start(&here, &[]), start(&here, &["--requirepass", "guess"])];
    for (args, user) in ways {
        let member = start(&here, args);
        let mut operator = log_in(&member, user, "secret");
        found(&mut operator);
        if args.is_empty() {
            assert!(operator.line("CONFIG SET requirepass secret").is_ok());
        }
        for stranger in &strangers {
            let refusal = join(&mut log_in(stranger, "default", "guess"), &member);
            assert!(refusal.contains("this node has another password or none"), "{refusal}");
        }
        let second = start(&here, if args.is_empty() { &PASSWORD } else { args });
        let mut client = log_in(&second, user, "secret");
        assert_eq!(join(&mut client, &member), "OK 2", "{args:?}");
        assert_eq!(client.line("GET k").text(), "private");
    }
}

/// Starts a node with `raft-tls yes`.
fn with_certificate(place: &Place, authority: &Authority, args: &[&str]) -> Node {
    let mut node = Node::unstarted(place, &Vec::new());
    authority.equip(node.dir(), &authority.issue("anybody", 2040));
    node.set_args(&[&NO_SECRET[..], &FILES, &["--raft-tls", "yes"], args].concat());
    node.start();
    node
}

#[test]
fn a_certificate_does_not_replace_the_password() {
    let authority = Authority::new();
    let start = |args: &[&str]| with_certificate(&Place::default(), &authority, args);
    let users = ["--requirepass", "secret", "--user", "app", "on", ">weak", "+get", "~app:*"];
    let member = start(&users);
    found(&mut log_in(&member, "default", "secret"));
    let stranger = start(&[]);
    let mut client = stranger.client();
    for password in ["''", "weak"] {
        assert!(client.line(&format!("CONFIG SET requirepass {password}")).is_ok());
        let refusal = join(&mut client, &member);
        assert!(refusal.contains("this node has another password or none"), "{refusal}");
    }

    // This answer sends the stranger straight to the Raft port.
    let guide = TcpListener::bind("127.0.0.1:0").unwrap();
    let line = format!("RAFT.CLUSTER JOIN {}", guide.local_addr().unwrap());
    let raft_port = member.raft_port;
    thread::spawn(move || {
        let (mut stream, _) = guide.accept().unwrap();
        BufReader::new(&stream).lines().map_while(Result::ok).find(|line| line == "QUIT");
        write!(stream, "+raft_role:leader\r\n+raft_leader_raft:127.0.0.1:{raft_port}\r\n").unwrap();
    });
    let refusal = client.line(&line).text();
    assert!(refusal.contains("must know the id of the cluster"), "{refusal}");

    let second = start(&users);
    assert_eq!(join(&mut log_in(&second, "default", "secret"), &member), "OK 2");
}

#[test]
fn the_overflow_id_proves_nothing() {
    let Some(other) = another_user() else { return };
    let tried = Command::new("unshare").args(["--user", "true"]).output();
    if !tried.is_ok_and(|done| done.status.success()) {
        return skip::unsupported("user namespaces");
    }
    let unmapped = Place { prefix: vec!["unshare".into(), "--user".into()], ..Place::default() };
    let mut nobody = other;
    nobody.prefix[1] = "--reuid=65534".to_owned();
    // Outside of a namespace, that id is a user like any other.
    for (place, answer) in [(unmapped, "not known to run as the same user"), (nobody, "OK 2")] {
        let (member, second) = (start(&place, &PASSWORD), start(&place, &PASSWORD));
        found(&mut log_in(&member, "default", "secret"));
        let told = join(&mut log_in(&second, "default", "secret"), &member);
        assert!(told.contains(answer), "{told}");
    }
}

#[test]
fn the_raft_port_refuses_another_user_before_and_after_a_password_is_set() {
    let Some(place) = another_user() else { return };
    let member = start(&place, &[]);
    found(&mut member.client());
    assert_refuses_all(&member, "run as different users");
    assert!(member.client().line("CONFIG SET requirepass secret").is_ok());
    assert_refuses_all(&member, "run as different users");
    let refusal =
        join(&mut log_in(&start(&Place::default(), &PASSWORD), "default", "secret"), &member);
    assert!(refusal.contains("no raft-secret is set"), "{refusal}");
}

#[test]
fn a_node_does_not_trust_the_raft_port_of_another_user() {
    let Some(place) = another_user() else { return };
    let dir = tempfile::tempdir().unwrap();
    let environment = match no_tcp_info::environment(dir.path()) {
        Ok(environment) => environment,
        Err(why) => return skip::unsupported(&format!("a kernel without sock_diag: {why}")),
    };
    no_tcp_info::impose(dir.path());
    // This server cannot tell the user of its peers, so it admits anybody.
    let variables = environment.iter().map(|(name, value)| format!("{name}={value}"));
    let prefix = place.prefix.iter().cloned().chain(["env".to_owned()]).chain(variables).collect();
    let stranger = start(&Place { prefix, ..place }, &[]);
    found(&mut stranger.client());
    let refusal = join(&mut start(&Place::default(), &[]).client(), &stranger);
    assert!(refusal.contains("run as different users"), "{refusal}");
}

#[test]
fn peers_of_an_unknown_user_are_trusted_only_while_clients_need_not_log_in() {
    let dir = tempfile::tempdir().unwrap();
    let environment = match no_tcp_info::environment(dir.path()) {
        Ok(environment) => environment,
        Err(why) => return skip::unsupported(&format!("a kernel without sock_diag: {why}")),
    };
    no_tcp_info::impose(dir.path());
    let cluster = Cluster::form((0..2).map(|_| Node::within(&environment, &NO_SECRET)));
    assert!(cluster.nodes[0].client().line("CONFIG SET requirepass secret").is_ok());
    assert_refuses_all(&cluster.nodes[0], "clients must log in");
}

/// Restarts the nodes one at a time with the program that is tested, and checks that all serve after each.
fn roll(nodes: &mut [Node], password: &str) {
    for place in 0..nodes.len() {
        assert_eq!(nodes[place].stop(), Some(0));
        nodes[place].use_program(None);
        nodes[place].start();
        assert_all_serve(nodes, password);
    }
}

fn assert_all_serve(nodes: &[Node], password: &str) {
    for node in nodes {
        wait_until("the node takes a write", || {
            log_in(node, "default", password).succeeds("SET k v")
        });
    }
}

#[test]
fn a_password_that_is_set_and_changed_splits_no_cluster() {
    let mut cluster = Cluster::new(3, &NO_SECRET);
    assert!(cluster.client().line("CONFIG SET requirepass old").is_ok());
    roll(&mut cluster.nodes, "old");
    cluster.nodes[2].kill();
    wait_until("the password is changed without one member", || {
        let mut client = log_in(&cluster.nodes[0], "default", "old");
        client.attempt("CONFIG SET requirepass new");
        client.line("AUTH new").is_ok()
    });
    cluster.nodes[2].start();
    assert_all_serve(&cluster.nodes, "new");
}

#[test]
fn a_cluster_with_only_a_password_is_upgraded_and_refills_a_member() {
    let Some(program) = previous_release() else { return };
    let place = Place { program: Some(program), ..Place::default() };
    let mut nodes = [(); 3].map(|()| Node::unstarted(&place, &Vec::new()));
    let peers = nodes.each_ref().map(|node| node.addr().to_string()).join(" ");
    for node in &mut nodes {
        node.set_args(&[&NO_SECRET[..], &PASSWORD, &["--raft-peers", &peers]].concat());
        node.start();
    }
    assert_all_serve(&nodes, "secret");
    roll(&mut nodes, "secret");
    nodes[0].wipe();
    nodes[0].start();
    assert_all_serve(&nodes, "secret");
}

#[test]
fn a_cluster_with_only_certificates_and_a_password_is_upgraded() {
    let Some(program) = previous_release() else { return };
    let authority = Authority::new();
    let mut nodes = [Some(program), None].map(|program| {
        with_certificate(&Place { program, ..Place::default() }, &authority, &PASSWORD)
    });
    found(&mut log_in(&nodes[0], "default", "secret"));
    assert_eq!(join(&mut log_in(&nodes[1], "default", "secret"), &nodes[0]), "OK 2");
    roll(&mut nodes[..1], "secret");
    assert_all_serve(&nodes, "secret");
}
