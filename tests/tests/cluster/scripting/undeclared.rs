//! Scripts that use keys which they have not declared.
#![allow(clippy::unwrap_used)]

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Place};
use holdfast_tests::server::{Kind, Server};

/// Two scripts write their own key, and then the other's. `add` returns one more each time.
fn assert_both_run_whole(clients: &mut [Client; 2], add: &str, filled: i64) {
    let add = format!("local function add(key, n) {add} end");
    let [a, b] = ["a", "b"].map(|name| format!("{name}{filled}"));
    let fills = format!("{add} for i = 1, {filled} do add(KEYS[1], i) add(KEYS[2], i) end");
    assert!(clients[0].cmd(&["EVAL", &fills, "2", &a, &b]).is_nil());
    // A text of its own, because later runs of a script lock all keys from the start.
    let crosses = format!(
        "{add} redis.call('publish', 'runs', {filled}) local own = add(KEYS[1], 'own') for i = 1, 2e7 do end \
         return own + add(ARGV[1], 'other')"
    );
    clients[0].send(&["EVAL", &crosses, "1", &a, &b]).unwrap();
    clients[1].send(&["EVAL", &crosses, "1", &b, &a]).unwrap();
    let mut sums = clients.each_mut().map(|client| client.read().int() - 2 * filled);
    sums.sort_unstable();
    assert_eq!(sums, [2, 4], "one after the other: {add}");
}

fn assert_scripts_cross(mut clients: [Client; 2], mut listener: Client) {
    listener.line("SUBSCRIBE runs");
    assert_both_run_whole(&mut clients, "return redis.call('incr', key)", 0);
    assert_both_run_whole(&mut clients, "return redis.call('rpush', key, n)", 5);
    assert_both_run_whole(
        &mut clients,
        "redis.call('hset', key, n, 1) return redis.call('hlen', key)",
        2000,
    );
    for filled in ["0", "0", "5", "5", "2000", "2000"] {
        assert_eq!(listener.read().texts()[2], filled, "each message comes once");
    }
}

#[test]
fn two_scripts_that_need_each_others_keys_both_run_whole() {
    let args = ["--appendonly", "yes", "--appendfsync", "always"];
    let mut server = Server::start(Kind::Ours, &args);
    assert_scripts_cross([server.client(), server.client()], server.client());
    server.crash();
    server.start_again(&args).unwrap();
    assert_eq!(server.client().line("MGET a0 b0").texts(), ["2", "2"]);

    let mut cluster = Cluster::new(2, &[]);
    assert_scripts_cross([0, 1].map(|nth| cluster.nodes[nth].client()), cluster.client());
    cluster.assert_alike();
}

#[test]
fn what_a_read_only_script_reads_is_tracked() {
    const READS: &str = "return redis.call('get', ARGV[1])";
    for (groups, args) in [(1, &[][..]), (4, &["--raft-replicas", "1"])] {
        let mut cluster = Cluster::with_groups(&vec![Place::default(); 2], groups, args);
        cluster.rebalance();
        let mut writer = cluster.client();
        for mut client in cluster.nodes.iter().map(|node| node.client()) {
            client.line("HELLO 3");
            assert!(client.line("CLIENT TRACKING ON").is_ok());
            for (declared, read) in
                [("a", "{a}x"), ("b", "{b}x"), ("c", "{c}x"), ("d", "{d}x"), ("a", "{c}y")]
            {
                assert!(!client.cmd(&["EVAL_RO", READS, "1", declared, read]).is_any_error());
                writer.cmd(&["INCR", read]);
                assert_eq!(client.read().elements()[1].texts(), [read], "{groups} groups");
            }
        }
    }
}
