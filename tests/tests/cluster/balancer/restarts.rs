//! Workers behind HAProxy while their node restarts.

use std::net::SocketAddr;
use std::thread;

use holdfast_tests::client::{Client, Received};
use holdfast_tests::wait::{TIME_LIMIT, wait_until, wait_until_blocked};

use super::{Balancer, form_on_loopback, haproxy};

const WORKERS: usize = 10;
const POP: &[&str] = &["BRPOP", "jobs", "0"];

/// Waits until the worker's connection ends, and pops again on a new one. Returns whether that brings a job.
fn gets_a_job_by_one_retry(mut worker: Client, proxy: SocketAddr) -> bool {
    assert!(matches!(worker.receive(TIME_LIMIT), Received::Closed));
    let mut worker = Client::connect(proxy).unwrap();
    worker.send(POP).is_ok()
        && matches!(worker.receive(TIME_LIMIT), Received::Reply(job) if !job.is_any_error())
}

#[test]
fn idle_workers_need_one_reconnect_when_their_leader_stops() {
    let Some(program) = haproxy() else { return };
    let (mut cluster, endpoints) = form_on_loopback();
    let balancer = Balancer::start(program, &endpoints);
    assert!(cluster.client().line("CONFIG SET redeliver-keys jobs").is_ok());
    wait_until("the setting acts", || cluster.client().info("stats", "redelivery") == "on");
    let (leader, proxy) = (cluster.leader(), balancer.addr);
    let mut operator = balancer.wait_until_it_prefers(&cluster.nodes[leader]);
    let served = thread::scope(|scope| {
        let workers = [(); WORKERS].map(|()| {
            let mut worker = balancer.wait_until_it_prefers(&cluster.nodes[leader]);
            worker.send(POP).unwrap();
            scope.spawn(move || gets_a_job_by_one_retry(worker, proxy))
        });
        wait_until_blocked(&mut operator, WORKERS);
        cluster.nodes[leader].signal("TERM");
        assert_eq!(cluster.nodes[leader].wait_exit(TIME_LIMIT), Some(0));
        let mut producer = cluster.client();
        for _ in 0..WORKERS {
            assert!(producer.line("LPUSH jobs job").int() > 0);
        }
        workers.map(|worker| worker.join().unwrap())
    });
    assert_eq!(served, [true; WORKERS]);
}
