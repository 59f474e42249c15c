//! A node that may lack acknowledged writes hands out no dump.

use std::fs;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::{TIME_LIMIT, wait_until};

const IMPATIENT: [&str; 4] = ["--raft-wait-timeout", "500", "--rdbcompression", "no"];
/// What `redis-cli --rdb` and `--functions-rdb` send, and replicas.
const DOWNLOADS: [&str; 4] = [
    "REPLCONF rdb-only 1;SYNC",
    "REPLCONF rdb-only 1 rdb-filter-only functions;SYNC",
    "SYNC",
    "PSYNC ? -1",
];

#[track_caller]
fn assert_reply_begins(mut client: Client, lines: &str, code: &str) {
    let (first, last) = lines.split_once(';').unwrap_or(("PING", lines));
    assert!(!client.line(first).is_any_error());
    client.send_raw(format!("{last}\r\n").as_bytes()).unwrap();
    let start = client.receive_raw(code.len(), TIME_LIMIT);
    assert_eq!(String::from_utf8_lossy(&start), code, "{lines}");
}

#[track_caller]
fn assert_no_dump(node: &Node) {
    for lines in DOWNLOADS.into_iter().chain(["SAVE", "BGSAVE"]) {
        assert_reply_begins(node.client(), lines, "-CLUSTERDOWN");
    }
}

#[test]
fn a_member_that_is_cut_off_or_removed_refuses_dumps() {
    assert_no_dump(&Node::new(&IMPATIENT));
    let mut cluster = Cluster::new(3, &IMPATIENT);
    let removed = (cluster.leader() + 1) % 3;
    let id = cluster.nodes[removed].number("raft_node_id");
    let removed = cluster.nodes.remove(removed);
    let removal = format!("RAFT.NODE REMOVE {id}");
    wait_until("it is removed", || {
        cluster.client().attempt(&removal);
        !cluster.client().line("INFO raft").text().contains(&removed.addr().to_string())
    });
    assert_no_dump(&removed);

    let follower = 1 - cluster.leader();
    wait_until("it has a write", || cluster.client().succeeds("SET k acknowledged"));
    wait_until("it saves", || cluster.nodes[follower].client().succeeds("SAVE"));
    let file = fs::read(cluster.nodes[follower].dir().join("dump.rdb")).unwrap();
    assert!(String::from_utf8_lossy(&file).contains("acknowledged"));

    cluster.nodes[1 - follower].kill();
    let survivor = &cluster.nodes[follower];
    wait_until("it notices", || survivor.info("raft_quorum").as_deref() == Some("no"));
    assert_no_dump(survivor);
    assert!(survivor.client().line("CONFIG SET raft-stale-reads yes").is_ok());
    assert!(survivor.client().line("SAVE").is_ok());
}

#[test]
fn bgsave_in_a_transaction_does_not_wait_for_itself() {
    let cluster = Cluster::new(2, &[]);
    for (node, lines) in cluster.nodes.iter().zip(["MULTI;BGSAVE", "MULTI;SET k v;BGSAVE"]) {
        let mut client = node.client();
        lines.split(';').for_each(|line| assert!(!client.line(line).is_any_error()));
        assert_eq!(client.line("EXEC").texts().pop().unwrap(), "Background saving started");
    }
}

#[test]
fn a_replica_without_its_source_refuses_downloads() {
    let (single, cluster) = (Server::start(Kind::Ours, &[]), Cluster::new(1, &[]));
    let mut source = Server::start(Kind::Ours, &[]);
    let connect = |addr| Client::connect(addr).unwrap();
    let replicas = [single.addr(), cluster.nodes[0].addr()];
    let wait_for_link = |addr, status| {
        wait_until(status, || connect(addr).info("replication", "master_link_status") == status);
    };
    for addr in replicas {
        assert!(
            connect(addr).line(&format!("REPLICAOF 127.0.0.1 {}", source.addr().port())).is_ok()
        );
        wait_for_link(addr, "up");
        assert_reply_begins(connect(addr), DOWNLOADS[0], "$");
    }
    source.kill();
    for addr in replicas {
        wait_for_link(addr, "down");
        for lines in DOWNLOADS {
            assert_reply_begins(connect(addr), lines, "-NOMASTERLINK");
        }
    }
}
