//! Clients that close their sending side behind HAProxy.

use std::time::Duration;

use holdfast_tests::cluster::Place;
use holdfast_tests::slow_disk;
use holdfast_tests::wait::wait_until;

use super::{Balancer, form, haproxy};
use crate::requests::leaving::{assert_has_pushes, half_closed, pushes, replies_on};

#[test]
fn haproxy_waits_for_the_replies_to_an_import_that_has_closed() {
    const COUNT: usize = 5_000;
    let Some(program) = haproxy() else { return };
    let place = Place { slow_disk: true, ..Place::default() };
    if !place.is_possible() {
        return;
    }
    let (mut cluster, endpoints) = form(&vec![place; 3]);
    let balancer = Balancer::start(program, &endpoints);
    let leader = cluster.leader();
    let mut client = balancer.wait_until_it_prefers(&cluster.nodes[leader]);

    cluster.nodes.iter().for_each(|node| slow_disk::set_delay(node.dir(), 1_500));
    let import = half_closed(balancer.addr, &pushes("jobs", COUNT));
    wait_until("the first sync has ended", || import.peek(&mut [0]).is_ok());
    cluster.nodes.iter().for_each(|node| slow_disk::set_delay(node.dir(), 0));
    let expected: String = (1..=COUNT).map(|len| format!(":{len}\r\n")).collect();
    assert!(replies_on(import) == Ok(expected));
    assert_has_pushes(&mut client, "jobs", COUNT);
}

#[test]
fn a_job_goes_back_if_its_worker_has_left_haproxy_while_the_node_stalled() {
    let Some(program) = haproxy() else { return };
    let (mut cluster, endpoints) = form(&[Place::default()]);
    let balancer = Balancer::start(program, &[endpoints[0]; 3]);
    let client = &mut cluster.client();
    assert!(client.line("CONFIG SET redeliver-keys kept").is_ok());
    let node = &cluster.nodes[0];
    for key in ["kept", "other"] {
        client.cmd(&["RPUSH", key, "job"]);
        let mut worker = balancer.wait_until_it_prefers(node);
        node.signal("STOP");
        worker.send(&["BRPOP", key, "1"]).unwrap();
        drop(worker);
        // The proxy passes the close on meanwhile, and does not yet mark the node as down.
        std::thread::sleep(Duration::from_millis(300));
        node.signal("CONT");
        wait_until("the worker has left", || client.info("clients", "connected_clients") == "1");
        wait_until("the job is back", || client.cmd(&["LLEN", key]).int() == 1);
    }
}
