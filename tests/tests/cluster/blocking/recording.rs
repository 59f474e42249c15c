//! Workers that lose their job unless they can record it: at another node, or with their next command.
#![allow(clippy::unwrap_used)]

use std::thread::sleep;
use std::time::{Duration, Instant};

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::wait::{TIME_LIMIT, wait_until, wait_until_within};
use holdfast_tests::wire::Reply;

/// A node confirms the job of a silent worker after a second.
const OVER_A_SECOND: Duration = Duration::from_millis(1500);
/// A slow machine can hold the test up for longer than it intends. A loss then proves nothing.
const PROMPT: Duration = Duration::from_millis(750);
/// The job of a dead node returns after about 10 s.
const RETURN_LIMIT: Duration = Duration::from_secs(40);

fn field<'a>(record: &'a Reply, name: &str) -> &'a Reply {
    &record.elements().chunks(2).find(|pair| pair[0].text() == name).unwrap()[1]
}

/// Returns three members that have probed each other, and their places with the leader's first.
fn three() -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::new(3, &["--availability-zone", "probed"]);
    for node in &cluster.nodes {
        // Only probes tell the zones of the others.
        wait_until("the members know each other", || {
            let status = node.client().line("RAFT.STATUS");
            let members = field(&status, "members").elements();
            members.iter().filter(|member| field(member, "zone").text() == "probed").count() == 3
        });
    }
    let leader = cluster.leader();
    (cluster, [0, 1, 2].map(|nth| (leader + nth) % 3))
}

fn worker_with_task(node: &Node) -> Client {
    let mut worker = node.client();
    assert_eq!(worker.line("LPUSH celery task").int(), 1);
    assert_eq!(worker.line("BRPOP celery 0").texts(), ["celery", "task"]);
    worker
}

/// Waits for the end of all deliveries, and returns how many jobs have gone back.
fn returned_jobs(node: &Node) -> u64 {
    let client = &mut node.client();
    // A read waits until this node has applied the pop.
    wait_until("the node serves", || !node.operate("EXISTS celery").is_any_error());
    wait_until_within(RETURN_LIMIT, "no job is unconfirmed", || {
        client.info("stats", "unconfirmed_jobs") == "0"
    });
    client.info("stats", "returned_jobs").parse().unwrap()
}

#[test]
fn a_task_returns_if_its_worker_closes_as_another_node_is_killed() {
    wait_until("the worker closes in time", || {
        let (mut cluster, [_, own, other]) = three();
        let began = Instant::now();
        let worker = worker_with_task(&cluster.nodes[own]);
        cluster.nodes[other].kill();
        drop(worker);
        if began.elapsed() > PROMPT {
            return false;
        }
        assert_eq!(returned_jobs(&cluster.nodes[own]), 1);
        assert_eq!(cluster.nodes[own].operate("LRANGE celery 0 -1").texts(), ["task"]);
        true
    });
}

#[test]
fn while_another_node_hangs_only_the_next_command_confirms_a_task() {
    let (cluster, [_, own, other]) = three();
    cluster.nodes[other].signal("STOP");
    let own = &cluster.nodes[own];
    let [mut goes_on, gives_up] = [(); 2].map(|()| worker_with_task(own));
    sleep(3 * OVER_A_SECOND);
    assert_eq!(own.client().info("stats", "unconfirmed_jobs"), "2");
    assert_eq!(goes_on.line("PING").text(), "PONG");
    drop(gives_up);
    assert_eq!(returned_jobs(own), 1);
}

#[test]
fn the_failure_of_another_node_repeats_no_job_of_other_workers_that_close() {
    // On a slow machine the worker's own node can lose its majority for a moment, which repeats a job.
    wait_until("no job is repeated", || {
        let (mut cluster, [leader, _, other]) = three();
        cluster.nodes[other].kill();
        let own = &cluster.nodes[leader];
        own.client().line("LPUSH queue:mail job");
        assert_eq!(own.client().line("BRPOP queue:mail 0").texts(), ["queue:mail", "job"]);
        returned_jobs(own) == 0
    });
}

#[test]
fn a_deploy_during_the_stop_of_another_node_repeats_nothing() {
    // On a slow machine a node can be silent for a second, which is a failure.
    wait_until("no job is repeated", || {
        let (mut cluster, [leader, own, _]) = three();
        assert_eq!(cluster.nodes[leader].stop(), Some(0));
        let own = &cluster.nodes[own];
        let _busy = worker_with_task(own);
        drop(worker_with_task(own));
        returned_jobs(own) == 0
    });
}

#[test]
fn members_that_stop_together_repeat_nothing() {
    // On a slow machine a signal can come late, or a node can be silent for a second.
    wait_until("no job is repeated", || {
        let (mut cluster, [leader, one, other]) = three();
        // The leader hands over to the other follower, so this one needs both of them for its report.
        let own = one.min(other);
        let began = Instant::now();
        let _worker = worker_with_task(&cluster.nodes[own]);
        cluster.nodes.iter().for_each(|node| node.signal("TERM"));
        if began.elapsed() > PROMPT {
            return false;
        }
        for node in &mut cluster.nodes {
            assert_eq!(node.wait_exit(TIME_LIMIT), Some(0));
        }
        cluster.nodes.iter_mut().for_each(Node::start);
        returned_jobs(&cluster.nodes[leader]) == 0
    });
}

/// Symfony moves a delayed message with ZPOPMIN and XADD.
fn assert_returns_if_its_node_dies_before(answered: &[&str], unanswered: &[u8]) {
    wait_until("the next command is sent in time", || {
        let (mut cluster, [leader, own, _]) = three();
        let operator = &mut cluster.nodes[leader].client();
        let worker = &mut cluster.nodes[own].client();
        assert_eq!(worker.line("ZADD messages__queue 1 message").int(), 1);
        let began = Instant::now();
        assert_eq!(worker.line("ZPOPMIN messages__queue").texts(), ["message", "1"]);
        assert!(operator.line("CLIENT PAUSE 600000 WRITE").is_ok());
        answered.iter().for_each(|line| assert!(!worker.line(line).is_any_error()));
        worker.send_raw(unanswered).unwrap();
        if began.elapsed() > PROMPT {
            return false;
        }
        sleep(OVER_A_SECOND);
        cluster.nodes[own].kill();
        assert_eq!(returned_jobs(&cluster.nodes[leader]), 1);
        assert_eq!(operator.line("ZRANGE messages__queue 0 -1").texts(), ["message"]);
        true
    });
}

#[test]
fn a_message_returns_if_its_node_dies_while_the_next_command_waits() {
    assert_returns_if_its_node_dies_before(&[], b"XADD messages * body message\r\n");
}

#[test]
fn a_message_returns_if_its_node_dies_while_the_next_command_arrives() {
    assert_returns_if_its_node_dies_before(&[], b"XADD messages * body mess");
}

#[test]
fn a_message_returns_if_its_node_dies_while_the_next_transaction_waits() {
    assert_returns_if_its_node_dies_before(&["MULTI", "XADD messages * body message"], b"EXEC\r\n");
}

#[test]
fn a_worker_that_waits_for_more_has_done_with_its_job() {
    let mut cluster = Cluster::new(1, &[]);
    let operator = &mut cluster.client();
    let node = &cluster.nodes[0];
    let mut reader = worker_with_task(node);
    reader.send(&["XREAD", "BLOCK", "0", "STREAMS", "events", "$"]).unwrap();
    assert_eq!(returned_jobs(node), 0);

    let mut popper = worker_with_task(node);
    assert!(operator.line("CLIENT PAUSE 600000 WRITE").is_ok());
    popper.send(&["RPOP", "celery"]).unwrap();
    assert_eq!(returned_jobs(node), 0);
}
