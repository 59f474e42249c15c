//! Clients that close their sending side behind HAProxy.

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
