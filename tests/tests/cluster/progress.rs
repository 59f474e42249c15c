//! A cluster with default settings serves while a fault lasts: on partial and slow networks, on slow
//! disks, and while members load or have lost data.
//!
//! No fault is healed before the cluster has served. `--nocapture` prints how long it took.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod ahead;
mod disks;
mod links;
mod members;

use holdfast_tests::cluster::Place;
use holdfast_tests::progress::Traffic;
use holdfast_tests::rig::Rig;

/// The numbers of groups with which most tests run.
const GROUPS: [usize; 2] = [1, 4];

fn slow_disk() -> Place {
    Place { slow_disk: true, ..Place::default() }
}

/// Kills the leader of the first group, and waits until another node serves all groups.
#[track_caller]
fn fail_over(rig: &mut Rig, condition: &str) {
    // The fault may have moved the leadership.
    rig.wait_served(0);
    let leader = rig.cluster.leader();
    rig.cluster.nodes[leader].kill();
    let time = rig.wait_served((leader + 1) % rig.cluster.nodes.len());
    println!("{condition}, {} groups: served {time:.2?} after the leader died", rig.groups.len());
}

#[track_caller]
fn assert_no_error(traffic: &Traffic, condition: &str, groups: usize) {
    let Traffic { served, errors, longest_wait } = traffic;
    let summary = format!("{condition}, {groups} groups: {served} served, {} failed", errors.len());
    println!("{summary}, longest wait {longest_wait:.2?}");
    assert!(errors.is_empty(), "{summary}, the first with {}", errors[0]);
    assert!(*served > 0, "{summary}");
}
