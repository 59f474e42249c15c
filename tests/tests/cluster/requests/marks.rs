//! Replies that wait for their commit, and commands that wait at the leader.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::client::Received;
use holdfast_tests::cluster::{Cluster, OUTAGE_ERRORS, Place};
use holdfast_tests::followers::{SOON, followers, in_one_packet, receive, until_blocked};
use holdfast_tests::wait::wait_until;

use crate::operations::upgrade::{make_leader, previous_release};

/// A leader whose followers have just died still runs commands, and their clients wait for its successor.
const PATIENT: [&str; 4] = ["--raft-election-timeout", "1000", "--raft-wait-timeout", "60000"];

#[test]
fn a_pipeline_whose_records_are_lost_runs_once_and_in_order() {
    let mut cluster = Cluster::new(3, &PATIENT);
    // By default a node that is cut off or paused for long would disconnect the waiting clients.
    cluster.configure(OUTAGE_ERRORS);
    let (leader, others) = (cluster.leader(), followers(&mut cluster));
    let [mut client, mut subscriber, mut operator] =
        [(); 3].map(|()| cluster.nodes[leader].client());
    subscriber.line("SUBSCRIBE news");
    assert_eq!(client.line("INCR n").int(), 1);
    cluster.settle();
    others.iter().for_each(|nth| cluster.nodes[*nth].kill());

    let lines = "INCR n;SELECT 1;INCR n;MULTI;INCR n;PUBLISH news once;EXEC;GET n;SELECT 0;CLIENT REPLY SKIP;INCR n;INCR n";
    in_one_packet(&mut client, &lines.split(';').collect::<Vec<_>>());
    wait_until("the leader has run ahead", || {
        operator.line("INFO keyspace").text().contains("db1:")
    });
    cluster.nodes[leader].signal("STOP");
    others.iter().for_each(|nth| cluster.nodes[*nth].spawn());
    wait_until("another node leads", || {
        others.iter().any(|nth| cluster.nodes[*nth].info("raft_role").as_deref() == Some("leader"))
    });
    cluster.nodes[leader].signal("CONT");

    let replies = [(); 10].map(|()| receive(&mut client, "a reply"));
    assert_eq!([0, 2, 9].map(|nth| replies[nth].int()), [2, 1, 4], "{replies:?}");
    assert_eq!(replies[6].elements()[0].int(), 2);
    assert_eq!(replies[7].text(), "2");
    in_one_packet(&mut client, &["INCR n", "PUBLISH news end"]);
    for message in ["once", "end"] {
        match subscriber.receive(SOON) {
            Received::Reply(reply) => assert_eq!(reply.texts(), ["message", "news", message]),
            // The election may take so long that the paused node cannot rule out a lost message.
            Received::Closed => {
                cluster.nodes[leader].wait_logged("may have missed a message");
                break;
            }
            Received::Nothing => panic!("no message {message}"),
        }
    }
    wait_until("it has dropped its records", || cluster.nodes[leader].number("raft_reloads") == 1);
}

#[test]
fn replies_count_towards_the_output_limit_before_their_commit() {
    let mut cluster = Cluster::new(3, &PATIENT);
    let (leader, others) = (cluster.leader(), followers(&mut cluster));
    let mut client = cluster.nodes[leader].client();
    assert!(client.cmd(&["CONFIG", "SET", "client-output-buffer-limit", "normal 1mb 0 0"]).is_ok());
    assert_eq!(client.line("SETRANGE long 599999 x").int(), 600_000);
    others.iter().for_each(|nth| cluster.nodes[*nth].kill());
    in_one_packet(&mut client, &["SET a 1", "GET long", "GET long"]);
    assert!(client.closed_within(Duration::from_secs(20)));
    cluster.nodes[leader].wait_logged("output buffer limits");
}

#[test]
fn a_blocking_command_works_between_members_of_two_releases() {
    let Some(program) = previous_release() else { return };
    let old = Place { program: Some(program), ..Place::default() };
    for leader in 0..2 {
        let mut cluster = Cluster::at(&[old.clone(), Place::default()], &PATIENT);
        cluster.nodes.swap(0, leader);
        make_leader(&mut cluster, 0);
        let [mut producer, mut worker] = [0, 1].map(|nth| cluster.nodes[nth].client());
        assert!(worker.line("SET text 1").is_ok());
        for job in ["first", "second"] {
            in_one_packet(&mut worker, &["BLPOP jobs 0", "BLPOP text 0"]);
            until_blocked(&cluster.nodes[1], 1);
            assert_eq!(producer.cmd(&["RPUSH", "jobs", job]).int(), 1);
            assert_eq!(receive(&mut worker, "a job").texts(), ["jobs", job]);
            assert!(receive(&mut worker, "an error").is_error("WRONGTYPE"));
        }
    }
}
