//! Workers that send commands before they begin a task, and drop the task if one of those fails.
#![allow(clippy::unwrap_used)]

use std::net::TcpStream;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use holdfast_tests::client::Received;
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::process::Process;
use holdfast_tests::wait::{TIME_LIMIT, wait_until, wait_until_blocked};

const SETTING: &[&str] = &["--redeliver-keys", "*tasks"];
const HELD_UP: Duration = Duration::from_millis(500);
/// A slow machine can hold the worker up for longer than the test intends. A loss then proves nothing.
const HELD_UP_MAX: Duration = Duration::from_millis(750);
/// Like Celery, it records its task on a second connection.
const RECORDING_WORKER: &str = r#"
    exec 3<>"/dev/tcp/$0/$1" 4<>"/dev/tcp/$0/$1"
    echo PING >&4; read -r <&4
    echo BRPOP tasks 0 >&3; read -r <&3
    echo INCR recorded >&4; read -r <&4"#;
/// Like huey and RQ, it goes on with the same connection. Then it asks for the next task.
const ASKING_WORKER: &str = r#"
    exec 3<>"/dev/tcp/$0/$1"
    echo BRPOP tasks 0 >&3; for _ in {1..5}; do read -r <&3; done
    echo INCR recorded >&3; read -r <&3
    echo BRPOP more-tasks 0 >&3; read -r <&3"#;

/// Starts a worker at this node, stops it by SIGSTOP, and sends it a task. Also returns a time before that reply.
fn stopped_worker(node: &Node, script: &str) -> (Process, Instant) {
    let client = &mut node.client();
    let mut worker = Process::new("worker");
    let place = [node.addr().ip().to_string(), node.port.to_string()];
    worker.spawn(Command::new("bash").args(["-c", script]).args(place));
    wait_until_blocked(client, 1);
    worker.signal("STOP");
    let sent_at = Instant::now();
    client.line("RPUSH tasks task");
    (worker, sent_at)
}

#[test]
fn its_task_returns_if_its_node_crashes_while_it_is_held_up() {
    wait_until("the worker is held up for no longer than intended", || {
        let mut cluster = Cluster::new(3, SETTING);
        let leader = cluster.leader();
        let (_worker, sent_at) = stopped_worker(&cluster.nodes[leader], RECORDING_WORKER);
        sleep(HELD_UP);
        cluster.nodes[leader].kill();
        if sent_at.elapsed() > HELD_UP_MAX {
            return false;
        }
        let client = &mut cluster.client();
        wait_until("the task is back", || client.line("LLEN tasks").int() == 1);
        true
    });
}

fn assert_records_once_in_a_planned_stop(script: &str, args: &[&str]) {
    wait_until("the worker is held up for no longer than intended", || {
        let mut cluster = Cluster::new(3, &[SETTING, args].concat());
        let leader = cluster.leader();
        cluster.client().line("RPUSH more-tasks task");
        let (mut worker, sent_at) = stopped_worker(&cluster.nodes[leader], script);
        let resume_at = Instant::now() + HELD_UP;
        cluster.nodes[leader].signal("TERM");
        sleep(resume_at.saturating_duration_since(Instant::now()));
        let is_open = TcpStream::connect(cluster.nodes[leader].addr()).is_ok();
        worker.signal("CONT");
        if sent_at.elapsed() > HELD_UP_MAX {
            return false;
        }
        assert!(is_open, "a proxy would begin to drop the clients that the node still serves");
        worker.wait_exit(TIME_LIMIT);
        assert_eq!(cluster.nodes[leader].wait_exit(TIME_LIMIT), Some(0));
        let client = &mut cluster.client();
        assert_eq!(client.line("EXISTS recorded").int(), 1, "the task is lost");
        assert_eq!(client.line("LLEN more-tasks").int(), 1, "a node that stops hands out no task");
        for field in ["unconfirmed_jobs", "returned_jobs"] {
            assert_eq!(client.info("stats", field), "0", "the task is repeated");
        }
        true
    });
}

#[test]
fn it_records_its_task_once_if_its_node_stops_while_it_is_held_up() {
    assert_records_once_in_a_planned_stop(RECORDING_WORKER, &[]);
}

#[test]
fn it_may_go_on_with_the_connection_of_its_pop_while_its_node_stops() {
    assert_records_once_in_a_planned_stop(ASKING_WORKER, &[]);
}

#[test]
fn the_pause_for_sentinel_clients_does_not_cost_it_the_task() {
    assert_records_once_in_a_planned_stop(RECORDING_WORKER, &["--sentinel", "yes"]);
}

/// Celery puts its running tasks back as soon as one of its connections is closed.
#[test]
fn a_further_pop_at_a_stopping_node_closes_nothing_while_others_are_served() {
    wait_until("the worker is held up for no longer than intended", || {
        let mut cluster = Cluster::new(1, SETTING);
        let node = &mut cluster.nodes[0];
        let (_worker, sent_at) = stopped_worker(node, RECORDING_WORKER);
        let [mut popping, mut other] = [(); 2].map(|()| node.client());
        node.signal("TERM");
        node.wait_logged("Received SIGTERM");
        sleep(HELD_UP / 2);
        let is_sent = popping.send(&["RPOP", "more-tasks"]).is_ok();
        let is_closed = popping.closed_within(HELD_UP / 4);
        if sent_at.elapsed() > HELD_UP_MAX {
            return false;
        }
        assert!(is_sent && !is_closed);
        assert_eq!(other.line("PING").text(), "PONG");
        assert_eq!(node.wait_exit(TIME_LIMIT), Some(0));
        true
    });
}

#[test]
fn a_blocked_pop_at_a_stopping_node_keeps_its_connection_and_gets_no_job() {
    wait_until("the worker is held up for no longer than intended", || {
        let mut cluster = Cluster::new(1, SETTING);
        let node = &mut cluster.nodes[0];
        let (_worker, sent_at) = stopped_worker(node, RECORDING_WORKER);
        let [mut popping, mut other] = [(); 2].map(|()| node.client());
        popping.send(&["BRPOP", "more-tasks", "0"]).unwrap();
        wait_until_blocked(&mut other, 1);
        node.signal("TERM");
        node.wait_logged("Received SIGTERM");
        sleep(HELD_UP / 2);
        let is_sent = other.send(&["RPUSH", "more-tasks", "task"]).is_ok();
        let heard = popping.receive(HELD_UP / 4);
        if sent_at.elapsed() > HELD_UP_MAX {
            return false;
        }
        assert!(is_sent && matches!(heard, Received::Nothing), "the pop has ended");
        assert_eq!(other.read().int(), 1);
        assert!(matches!(popping.receive(TIME_LIMIT), Received::Closed));
        assert_eq!(node.wait_exit(TIME_LIMIT), Some(0));
        true
    });
}

#[test]
fn a_client_that_has_gone_on_does_not_wait_for_the_end_of_its_connection() {
    let mut cluster = Cluster::new(1, SETTING);
    let operator = &mut cluster.client();
    wait_until("QUIT behind a pop closes at once", || {
        let mut client = cluster.client();
        client.send_raw(b"RPUSH tasks task\r\nRPOP tasks\r\nQUIT\r\n").unwrap();
        let replies = [(); 3].map(|()| client.read());
        assert_eq!(replies[1].text(), "task");
        client.closed_within(HELD_UP)
    });
    wait_until("a killed client gets the close for its next command", || {
        let mut client = cluster.client();
        let id = client.line("CLIENT ID").int();
        client.line("RPUSH tasks task");
        assert_eq!(client.line("RPOP tasks").text(), "task");
        assert_eq!(operator.line(&format!("CLIENT KILL ID {id}")).int(), 1);
        client.send(&["PING"]).is_ok() && client.closed_within(HELD_UP)
    });
    wait_until("all are confirmed", || operator.info("stats", "unconfirmed_jobs") == "0");
    assert_eq!(operator.info("stats", "returned_jobs"), "0");
}
