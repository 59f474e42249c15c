//! Connections that break around the reply of a covered pop, while their node stays healthy.
#![allow(clippy::unwrap_used)]

use std::process::Command;
use std::time::{Duration, Instant};

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Place};
use holdfast_tests::netns::{Link, Net};
use holdfast_tests::process::Process;
use holdfast_tests::skip;
use holdfast_tests::wait::{wait_until, wait_until_blocked};
use holdfast_tests::wire::Reply;

/// The namespaces.
const NODE: usize = 0;
const WORKER: usize = 1;
const SCRIPT: &str = r#"exec 3<>"/dev/tcp/$0/$1"; echo BRPOP jobs 0 >&3; exec sleep 600"#;
/// A node keeps a job for a second after its reply. A loss after a longer time than this proves nothing.
const RECORDING_MAX: Duration = Duration::from_millis(750);

/// A node, and a silent worker on another machine that is blocked in a pop there.
struct Stage {
    _worker: Process,
    cluster: Cluster,
    net: Net,
}

impl Stage {
    fn new() -> Option<Self> {
        let net = Net::new(2).map_err(|why| skip::unsupported(&format!("faults of links: {why}")));
        let net = net.ok()?;
        let places = net.places(&Place::default());
        let cluster = Cluster::at(&places[NODE..=NODE], &["--redeliver-keys", "jobs"]);
        let node = &cluster.nodes[0];
        let mut probe = node.client();
        net.forget_connections(NODE);
        if !probe.closed_within(Duration::from_secs(1)) {
            skip::unsupported("dropped connections: `ss --kill` has no effect");
            return None;
        }
        let mut worker = Process::new("worker");
        worker.spawn(
            Command::new("ip")
                .args(["netns", "exec", &net.space(WORKER), "bash", "-c", SCRIPT])
                .args([node.addr().ip().to_string(), node.port.to_string()]),
        );
        wait_until_blocked(&mut node.client(), 1);
        Some(Self { _worker: worker, cluster, net })
    }

    fn client(&self) -> Client {
        self.cluster.nodes[0].client()
    }

    /// Pushes a job, and waits until the kernel of this namespace tells `sign` of the worker's connection.
    fn send_job(&self, place: usize, sign: &str) {
        assert_eq!(self.client().line("RPUSH jobs job").int(), 1);
        let other = self.net.addr(NODE + WORKER - place).to_string();
        let args = ["--net", &self.net.space(place), "-Htni", "dst", &other];
        wait_until(&format!("the socket shows {sign}"), || {
            let sockets = Command::new("ss").args(args).output().unwrap().stdout;
            String::from_utf8_lossy(&sockets).contains(sign)
        });
    }

    fn assert_job_returns(&self) {
        let client = &mut self.client();
        wait_until("the delivery has ended", || client.info("stats", "unconfirmed_jobs") == "0");
        assert_eq!(client.line("LRANGE jobs 0 -1").texts(), ["job"]);
    }
}

#[test]
fn a_job_returns_if_the_machine_of_its_node_drops_the_connection_before_it_arrives() {
    let Some(mut stage) = Stage::new() else { return };
    stage.net.set_links(|_, _| Link::CUT);
    stage.send_job(NODE, " unacked:");
    stage.net.forget_connections(NODE);
    stage.assert_job_returns();
}

#[test]
fn a_job_returns_if_that_machine_drops_the_connections_before_the_worker_can_record_it() {
    wait_until("the connections are dropped in time", || {
        let Some(stage) = Stage::new() else { return true };
        let sent_at = Instant::now();
        stage.send_job(WORKER, " bytes_received:");
        stage.net.forget_connections(NODE);
        if sent_at.elapsed() > RECORDING_MAX {
            return false;
        }
        stage.assert_job_returns();
        true
    });
}

#[test]
fn a_job_returns_if_its_reply_is_lost_and_the_worker_resets_the_connection() {
    let Some(mut stage) = Stage::new() else { return };
    stage.net.set_links(|from, _| if from == NODE { Link::CUT } else { Link::UP });
    stage.send_job(NODE, " backoff:");
    stage.net.forget_connections(WORKER);
    stage.assert_job_returns();
}

#[test]
fn a_node_that_stops_does_not_wait_for_a_worker_whose_link_is_cut() {
    // The second job exceeds the socket's buffer.
    for len in [3, 8 << 20] {
        let Some(mut stage) = Stage::new() else { return };
        let client = &mut stage.client();
        assert!(client.line("CONFIG SET shutdown-timeout 3600").is_ok());
        stage.net.set_links(|_, _| Link::CUT);
        assert_eq!(client.cmd(&["RPUSH", "jobs", &"j".repeat(len)]).int(), 1);
        wait_until("the reply is written", || client.info("stats", "covered_pops") == "1");
        let node = &mut stage.cluster.nodes[0];
        assert_eq!(node.stop(), Some(0));
        node.start();
        wait_until("the job is back", || {
            stage.client().attempt("LLEN jobs") == Some(Reply::Int(1))
        });
    }
}
