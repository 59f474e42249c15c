//! Where the source's password is during a migration, and afterwards.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::Command;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;

use super::cut_over::{cut_over, expect, spawn};

const LOGIN: [(&str, &str); 1] = [("SOURCE_AUTH", "sesame")];

fn source() -> (Server, Client) {
    let server = Server::start(Kind::Ours, &["--requirepass", "sesame"]);
    let mut client = server.client();
    assert!(client.line("AUTH sesame").is_ok());
    (server, client)
}

fn masterauth(mut client: Client) -> String {
    client.line("CONFIG GET masterauth").texts().remove(1)
}

/// The names of the files that contain the password.
fn files_with_password(dir: &Path) -> String {
    let found = Command::new("grep").args(["-rl", "sesame", "."]).current_dir(dir).output();
    String::from_utf8(found.unwrap().stdout).unwrap()
}

#[test]
fn members_share_it_outside_the_log_until_the_cut_over() {
    let (old, mut theirs) = source();
    let mut cluster = Cluster::new(3, &[]);
    let away = (cluster.leader() + 1) % 3;
    let target = cluster.nodes[(away + 1) % 3].addr();
    cluster.nodes[away].kill();
    expect(spawn(&format!("--migrate {} {target}", old.addr()), &LOGIN), 0, "has caught up");
    cluster.nodes[away].start();
    wait_until("the absent member has it", || masterauth(cluster.nodes[away].client()) == "sesame");

    cluster.nodes.iter_mut().for_each(|node| node.kill());
    assert!(theirs.line("SET k later").is_ok());
    for node in &mut cluster.nodes {
        assert_eq!(files_with_password(node.dir()), "./raft/masterauth\n");
        node.start();
    }
    wait_until("the copy goes on", || {
        cluster.client().attempt("GET k").is_some_and(|reply| reply.text() == "later")
    });

    let away = (cluster.leader() + 1) % 3;
    let target = cluster.nodes[(away + 1) % 3].addr();
    cluster.nodes[away].kill();
    expect(spawn(&cut_over(old.addr(), target), &LOGIN), 0, "accepts writes");
    cluster.nodes[away].start();
    for node in &cluster.nodes {
        wait_until("no file has it", || files_with_password(node.dir()).is_empty());
        wait_until("CONFIG GET lacks it", || masterauth(node.client()).is_empty());
    }
}

#[test]
fn a_founder_does_not_log_it() {
    let founder = Node::new(&[]);
    assert!(founder.client().line("CONFIG SET masterauth sesame").is_ok());
    let cluster = Cluster::form([founder, Node::new(&[])].into_iter());
    for node in &cluster.nodes {
        wait_until("the member has it", || masterauth(node.client()) == "sesame");
        assert_eq!(files_with_password(node.dir()), "./raft/masterauth\n");
    }
}

#[test]
fn a_single_server_forgets_it_in_either_direction() {
    for option in ["--migrate", "--migrate-back"] {
        let ((old, _), new) = (source(), Server::start(Kind::Ours, &[]));
        let line = format!("{option} {} {} --cut-over", old.addr(), new.addr());
        expect(spawn(&line, &LOGIN), 0, "accepts writes");
        assert_eq!(masterauth(new.client()), "", "{option}");
    }
}
