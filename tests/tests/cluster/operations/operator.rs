//! A random operator, on one server and on three members. After each act every node must run and have the data, the
//! latest change of each user must be in force, and fencing tokens must have grown.
//!
//! `HOLDFAST_OPERATOR_SEEDS` is the number of runs in each set-up, and `HOLDFAST_OPERATOR_SEED` is the first seed.
#![allow(clippy::unwrap_used)]

mod acts;
mod machine;
mod model;
mod site;

use std::time::{Duration, Instant};

use holdfast_tests::cluster::Place;

use acts::Act;
use machine::Layout;
use site::Site;

const ACTS: usize = 40;
/// Leaves time for the report, before the test runner ends a test that seems to hang.
const SHRINK_TIME: Duration = Duration::from_secs(80);

/// The number of acts up to the first fault, and that fault.
fn first_fault(nodes: usize, layout: Layout, acts: &[Act]) -> Option<(usize, String)> {
    let mut site = Site::start(nodes, layout);
    (1..).zip(acts).find_map(|(count, act)| Some((count, site.perform(act).err()?)))
}

/// Leaves out ever shorter runs of acts, as long as a fault remains.
fn shrink(
    nodes: usize,
    layout: Layout,
    mut acts: Vec<Act>,
    mut fault: String,
) -> (Vec<Act>, String) {
    let began = Instant::now();
    let mut len = acts.len() / 2;
    while len > 0 {
        let mut at = 0;
        while at + len < acts.len() && began.elapsed() < SHRINK_TIME {
            let fewer = [&acts[..at], &acts[at + len..]].concat();
            match first_fault(nodes, layout, &fewer) {
                Some((count, found)) => (acts, fault) = (fewer[..count].to_vec(), found),
                None => at += len,
            }
        }
        len /= 2;
    }
    (acts, fault)
}

fn explore(nodes: usize, layout: Layout, runs: u64) {
    if !(Place { loses_unsynced_writes: true, ..Place::default() }).is_possible() {
        return;
    }
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("HOLDFAST_OPERATOR_SEED").unwrap_or(1);
    for seed in first..first + number("HOLDFAST_OPERATOR_SEEDS").unwrap_or(runs) {
        let acts = acts::generate(seed, nodes, ACTS);
        if let Some((count, fault)) = first_fault(nodes, layout, &acts) {
            eprintln!("seed {seed} fails at act {count}: {fault}");
            let (acts, fault) = shrink(nodes, layout, acts[..count].to_vec(), fault);
            let steps: Vec<_> = acts.iter().map(|act| format!("  {act:?}")).collect();
            panic!("HOLDFAST_OPERATOR_SEED={seed}, in short:\n{}\n{fault}", steps.join("\n"));
        }
    }
}

#[test]
fn one_server_with_user_lines() {
    explore(1, Layout::UserLines, 6);
}

#[test]
fn one_server_with_an_aclfile() {
    explore(1, Layout::AclFile, 6);
}

#[test]
fn three_members_with_user_lines() {
    explore(3, Layout::UserLines, 1);
}

#[test]
fn three_members_with_an_aclfile() {
    explore(3, Layout::AclFile, 1);
}
