//! Members whose configurations differ say so, and delete nothing that one of them would keep.
#![allow(clippy::unwrap_used)]

use std::io::Write;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::wait::wait_until;

const LIMIT: [&str; 4] = ["--maxmemory", "16mb", "--maxmemory-policy", "allkeys-random"];

/// The first node leads. It has `odd` as further arguments, and the other one `usual`.
pub(crate) fn differing(common: &[&str], odd: &[&str], usual: &[&str]) -> Cluster {
    Cluster::form([odd, usual].into_iter().map(|own| Node::new(&[common, own].concat())))
}

fn wait_for_differences(cluster: &Cluster, names: &str) {
    wait_until(&format!("all nodes say that \"{names}\" differ"), || {
        cluster
            .nodes
            .iter()
            .all(|node| node.info("raft_differing_settings").as_deref() == Some(names))
    });
}

/// Writes 20 MB with a TTL. Returns whether a write was refused.
fn flood(client: &mut Client) -> bool {
    let value = "x".repeat(100_000);
    (0..200).any(|nth| {
        client.cmd(&["SET", &format!("cache:{nth}"), &value, "EX", "900"]).is_error("OOM")
    })
}

#[test]
fn a_member_that_alone_answers_for_sentinel_is_reported() {
    let cluster = differing(&[], &["--sentinel", "yes"], &[]);
    wait_for_differences(&cluster, "sentinel");
    assert!(cluster.nodes[1].client().line("CONFIG SET sentinel yes").is_ok());
    wait_for_differences(&cluster, "");
}

#[test]
fn a_leader_evicts_nothing_that_another_member_would_keep() {
    let cases: [(&[&str], &[&str], bool); 4] = [
        (&[], &["--evictable-keys", "cache:*"], false),
        (&["--evictable-keys", "job:*"], &["--evictable-keys", "cache:*"], true),
        (&[], &["--maxmemory-policy", "volatile-lru"], false),
        (&[], &["--maxmemory-policy", "noeviction"], true),
    ];
    for (odd, usual, is_refused) in cases {
        let mut cluster = differing(&LIMIT, odd, usual);
        let mut client = cluster.client();
        (0..100).for_each(|nth| assert!(client.line(&format!("SET job:{nth} v")).is_ok()));
        assert_eq!(flood(&mut client), is_refused, "{usual:?}");
        assert_eq!(client.line("KEYS job:*").elements().len(), 100, "{usual:?}");
        if !odd.is_empty() {
            assert!(client.line("CONFIG SET evictable-keys cache:*").is_ok());
            wait_until("the cache is evicted again", || !flood(&mut client));
        }
    }
}

#[test]
fn a_difference_shows_everywhere_until_it_is_settled() {
    let port = free_port();
    let admin = port.to_string();
    let odd = ["--raft-lease-reads", "yes", "--masterauth", "hush", "--evictable-keys", "a*", "b*"];
    let usual = ["--admin-port", &admin, "--user", "ann", "on", "--evictable-keys", "b*", "a*"];
    let mut cluster = differing(&[], &odd, &usual);
    wait_for_differences(&cluster, "masterauth,raft-lease-reads,users");
    let text =
        r#"'raft-lease-reads': node 1 has "yes", node 2 has "no". Until they agree, "no" holds"#;
    for node in &cluster.nodes {
        node.wait_logged(text);
        assert!(!node.log().contains("hush"));
        assert_eq!(node.info("raft_read_lease").unwrap(), "no");
    }
    for (path, text) in [("metrics", "raft_differing_settings 3"), ("status", "differ in 'users'")]
    {
        let mut http = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
        write!(http, "GET /{path} HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
        assert!(std::io::read_to_string(http).unwrap().contains(text), "{path}");
    }
    for line in ["CONFIG SET raft-lease-reads yes masterauth other", "ACL SETUSER ann on"] {
        assert!(cluster.nodes[1].operate(line).is_ok());
    }
    wait_for_differences(&cluster, "");
    wait_until("there is a lease", || cluster.client().info("raft", "raft_read_lease") == "yes");
}

#[test]
fn the_lease_is_one_setting_of_the_cluster() {
    let mut cluster = Cluster::new(2, &[]);
    assert!(cluster.nodes[1].operate("CONFIG SET raft-lease-reads yes").is_ok());
    cluster.catch_up();
    assert_eq!(cluster.nodes[0].operate("CONFIG GET raft-lease-reads").texts()[1], "yes");
}

#[test]
fn a_start_says_that_config_set_wins_over_its_file() {
    let mut cluster = Cluster::new(1, &[]);
    let node = &mut cluster.nodes[0];
    assert!(node.operate("CONFIG SET backup-retention 3d backup-lag 9 masterauth hush").is_ok());
    node.set_args(&["--backup-retention", "30d", "--backup-lag", "9s", "--masterauth", "hush2"]);
    node.start();
    node.wait_logged(
        "'backup-retention' is 259200 seconds by an earlier CONFIG SET, which wins over 2592000 \
         seconds of this node's configuration. CONFIG SET backup-retention VALUE changes it",
    );
    node.wait_logged("'masterauth' is (hidden)");
    assert!(!node.log().contains("backup-lag") && !node.log().contains("hush"));
}

#[test]
fn a_start_whose_data_does_not_fit_says_so_before_it_evicts() {
    let evicts = |client: &mut Client| {
        client.line("SET k v").is_ok() && client.info("stats", "evicted_keys") != "0"
    };
    let mut server = Server::start(Kind::Ours, &[]);
    assert!(!flood(&mut server.client()) && server.client().line("SAVE").is_ok());
    server.start_again(&LIMIT).unwrap();
    wait_until("it evicts", || evicts(&mut server.client()));
    // The warning needs memory above the limit, so it cannot have come after the evictions.
    server.wait_logged("the data does not fit");

    let mut cluster = Cluster::new(1, &[]);
    assert!(!flood(&mut cluster.client()));
    cluster.nodes[0].set_args(&LIMIT);
    cluster.nodes[0].start();
    wait_until("it evicts", || evicts(&mut cluster.client()));
    cluster.nodes[0].wait_logged("the data does not fit");
}
