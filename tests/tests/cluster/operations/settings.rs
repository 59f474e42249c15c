//! Settings that decide what an entry does are the same on all members, however they were given.
#![allow(clippy::unwrap_used)]

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::wait::wait_until;

#[track_caller]
fn ok(node: &Node, line: &str) {
    let reply = node.operate(line);
    assert!(reply.text().starts_with("OK"), "{line}: {reply:?}");
}

fn node_with(line: &str) -> Node {
    let node = Node::new(&[]);
    ok(&node, line);
    node
}

/// The reply of each member. Reads run on the member's own data.
fn everywhere(cluster: &Cluster, line: &str) -> Vec<String> {
    cluster.nodes.iter().map(|node| node.client().line(line).text()).collect()
}

/// The length of a stream of ten entries on each member, after whole blocks were trimmed.
fn trimmed_len(cluster: &Cluster, key: &str) -> Vec<String> {
    let mut client = cluster.nodes[0].client();
    (0..10).for_each(|_| assert!(!client.line(&format!("XADD {key} * f v")).is_any_error()));
    assert!(!client.line(&format!("XTRIM {key} MAXLEN ~ 4")).is_any_error());
    everywhere(cluster, &format!("XLEN {key}"))
}

fn restart(cluster: &mut Cluster, place: usize) {
    assert_eq!(cluster.nodes[place].stop(), Some(0));
    cluster.nodes[place].start();
    wait_until("it has caught up", || {
        cluster.nodes[place].info("raft_caught_up").as_deref() == Some("yes")
    });
}

#[test]
fn what_a_founder_was_given_holds_for_all_members() {
    for init in ["RAFT.CLUSTER INIT", "RAFT.CLUSTER INIT GROUPS 2"] {
        let founder = node_with("CONFIG SET stream-node-max-entries 2 notify-keyspace-events Kg");
        ok(&founder, init);
        let mut cluster = Cluster { nodes: vec![founder] };
        cluster.add(&[]);
        cluster.add(&[]);
        for key in ["a", "b"] {
            assert_eq!(trimmed_len(&cluster, key), ["4"; 3], "{init}");
        }
        let events = cluster.nodes[2].client().line("CONFIG GET notify-keyspace-events");
        assert_eq!(events.texts()[1], "gK");
        restart(&mut cluster, 0);
        assert_eq!(everywhere(&cluster, "XLEN a"), ["4"; 3], "{init}, after a replay");
    }
}

#[test]
fn a_node_that_joins_takes_the_settings_of_the_cluster() {
    let joining = node_with("CONFIG SET stream-node-max-entries 2");
    let in_file = Node::new(&["--stream-node-max-entries", "3"]);
    let cluster = Cluster::form([Node::new(&[]), joining, in_file].into_iter());
    assert_eq!(trimmed_len(&cluster, "s"), ["10"; 3]);
    cluster.nodes[1].wait_logged("CONFIG SET of 'stream-node-max-entries' is undone");
}

#[test]
fn a_snapshot_has_the_last_value_of_a_setting_with_two_names() {
    let mut cluster = Cluster::new(3, &[]);
    ok(&cluster.nodes[0], "CONFIG SET hash-max-ziplist-entries 1");
    ok(&cluster.nodes[0], "CONFIG SET hash-max-listpack-entries 10");
    cluster.settle();
    assert!(!cluster.nodes[2].client().line("BGREWRITEAOF").is_any_error());
    wait_until("there is a snapshot", || cluster.nodes[2].number("raft_snapshot_index") > 0);
    restart(&mut cluster, 2);
    assert_eq!(cluster.client().line("HSET h a 1 b 2").int(), 2);
    assert_eq!(everywhere(&cluster, "OBJECT ENCODING h"), ["listpack"; 3]);
}

#[test]
fn the_floor_of_tokens_holds_on_members_that_were_restarted() {
    let mut cluster = Cluster::new(3, &[]);
    cluster.nodes[1].set_args(&["--lock-token-floor", "5000"]);
    restart(&mut cluster, 1);
    ok(&cluster.nodes[0], "CONFIG SET lock-token-floor 5000");
    let token = cluster.client().line("LOCK.ACQUIRE lock owner 1000000").elements()[0].int();
    assert!(token > 5000, "{token}");
    restart(&mut cluster, 2);
    for node in &cluster.nodes {
        assert!(node.client().line(&format!("LOCK.CHECK lock {token}")).is_ok());
    }
    cluster.assert_alike();
}

#[test]
fn a_founder_keeps_no_limit_of_the_journal_that_it_has_replayed() {
    let journal = ["--appendonly", "yes"];
    let mut founder =
        Node::new(&[&journal[..], &["--raft", "no", "--proto-max-bulk-len", "1mb"]].concat());
    ok(&founder, "SET before 1");
    assert_eq!(founder.stop(), Some(0));
    founder.set_args(&journal);
    founder.start();
    let cluster = Cluster::form([founder, Node::new(&[])].into_iter());
    assert_eq!(cluster.nodes[0].client().line("SETRANGE long 2000000 x").text(), "2000001");
    assert_eq!(everywhere(&cluster, "STRLEN long"), ["2000001"; 2]);
}

#[test]
fn what_a_script_writes_by_the_leaders_own_policy_is_equal_everywhere() {
    let nodes = [Node::new(&[]), node_with("CONFIG SET maxmemory-policy allkeys-lfu")];
    let mut cluster = Cluster::form(nodes.into_iter());
    ok(&cluster.nodes[0], "SET k v");
    let script = "local idle = redis.pcall('object', 'idletime', KEYS[1]) \
                  return redis.call('set', KEYS[1], type(idle))";
    assert!(cluster.client().cmd(&["EVAL", script, "1", "k"]).is_ok());
    assert_eq!(everywhere(&cluster, "GET k"), ["number"; 2]);
}
