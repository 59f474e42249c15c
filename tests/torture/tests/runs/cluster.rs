//! Short runs of the same checks as `scripts/torture`.

use std::time::Duration;

use holdfast_torture::cluster::{Plan, run};

fn short_run(plan: &Plan) {
    let (report, seed) = (run(plan), plan.seed);
    println!("{report:?}");
    report.assert_sound();
    assert!(report.tokens > 5, "seed {seed}: {report:?}");
    assert!(report.answered > 200, "seed {seed}: {report:?}");
    assert!(report.pipelines.answered > 200 && report.jobs.taken > 10, "seed {seed}: {report:?}");
}

#[test]
fn three_nodes_serve_and_are_linearizable_under_faults() {
    short_run(&Plan::new(3, 1, Duration::from_secs(15), 1));
}

#[test]
fn five_nodes_with_lease_reads_serve_and_are_linearizable_under_faults() {
    short_run(&Plan { lease_reads: true, ..Plan::new(5, 1, Duration::from_secs(12), 2) });
}

#[test]
fn transactions_are_serializable_under_faults_splits_and_moves() {
    let report = run(&Plan::new(4, 3, Duration::from_secs(15), 5));
    println!("{report:?}");
    report.assert_sound();
    assert!(report.transactions.done > 0, "{report:?}");
}
