//! Short runs of the same checks as `scripts/torture`.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::time::Duration;

use holdfast_tests::torture::{Plan, run};

fn short_run(nodes: usize, seconds: u64, seed: u64) {
    let report = run(&Plan::new(nodes, 1, Duration::from_secs(seconds), seed));
    println!("{report:?}");
    report.assert_sound();
    assert!(report.tokens > 5, "seed {seed}: {report:?}");
    assert!(report.answered > 200, "seed {seed}: {report:?}");
    assert!(report.pipelines.answered > 200 && report.jobs.taken > 10, "seed {seed}: {report:?}");
}

#[test]
fn three_nodes_serve_and_are_linearizable_under_faults() {
    short_run(3, 15, 1);
}

#[test]
fn five_nodes_serve_and_are_linearizable_under_faults() {
    short_run(5, 12, 2);
}
