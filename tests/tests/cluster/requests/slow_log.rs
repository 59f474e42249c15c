//! The leader's SLOWLOG has the slow commands that it has run for the clients of other nodes.
#![allow(clippy::unwrap_used)]

use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::feeds::run;
use holdfast_tests::followers::{followers, receive, send, until_parked};
use holdfast_tests::wire::Reply;

const SLOW: &str = "for i = 1, 2e7 do end return 1";

/// The commands that came from the node at `addr`, oldest first. Empties the log.
fn forwarded(leader: &mut Client, addr: &str) -> Vec<String> {
    let log = leader.line("SLOWLOG GET -1");
    run(leader, "SLOWLOG RESET");
    let entries = log.elements().iter().rev().map(Reply::elements);
    let entries = entries.filter(|entry| entry[5].text() == "(forwarded)");
    let command = |entry: &[Reply]| {
        assert_eq!(entry[4].text(), addr);
        entry[3].texts().join(" ")
    };
    entries.map(command).collect()
}

#[test]
fn a_slow_script_function_or_transaction_shows_where_it_ran() {
    let mut cluster = Cluster::new(2, &["--slowlog-log-slower-than", "20000"]);
    let at = followers(&mut cluster)[0];
    let (leader, follower) = (&mut cluster.client(), &cluster.nodes[at]);
    let (mut client, addr) = (follower.client(), follower.addr().to_string());
    let library = format!("#!lua name=slow\nredis.register_function('f', function() {SLOW} end)");
    assert_eq!(leader.cmd(&["FUNCTION", "LOAD", &library]).text(), "slow");

    assert_eq!(client.cmd(&["EVAL", SLOW, "1", "a"]).int(), 1);
    run(&mut client, "FCALL f 1 b;MULTI;FCALL f 1 c;EXEC");
    // The leader's own clients are logged once, under their own addresses.
    run(leader, "FCALL f 1 d");
    let eval = format!("EVAL {SLOW} 1 a");
    assert_eq!(forwarded(leader, &addr), [eval.as_str(), "FCALL f 1 b", "FCALL f 1 c"]);
    let own = client.line("SLOWLOG GET");
    assert!(own.elements().iter().any(|entry| entry.elements()[3].texts()[0] == "EVAL"));

    run(leader, "CONFIG SET slowlog-log-slower-than 10000000");
    run(&mut client, "FCALL f 1 e");
    assert!(forwarded(leader, &addr).is_empty());
}

#[test]
fn so_do_reads_at_the_leader_and_commands_that_have_waited() {
    let mut cluster = Cluster::new(2, &["--slowlog-log-slower-than", "0"]);
    let at = followers(&mut cluster)[0];
    let (leader, follower) = (&mut cluster.client(), &cluster.nodes[at]);
    let (mut client, addr) = (follower.client(), follower.addr().to_string());
    run(&mut client, "LOCK.INFO job;RAFT.ONCE worker 1 INCR n");
    send(&mut client, "BLPOP list 0");
    until_parked(&mut cluster, 1);
    run(leader, "RPUSH list 1");
    assert_eq!(receive(&mut client, "the pop").texts(), ["list", "1"]);
    assert_eq!(forwarded(leader, &addr), ["LOCK.INFO job", "INCR n", "BLPOP list 0"]);
}
