//! The rules for the lists under `redeliver-keys`.

use super::*;

const LOST: &str = "VIOLATION: covered job lost";
const REPEATED: &str = "VIOLATION: covered job repeated";

/// A worker at node 1 asks for the first of two jobs.
const FETCH: &str =
    "1 s@2 open 2; 1 w@proxy open 1; 9 s@2 supply queue:q 1-2; 9 s@2 ok; 10 w@proxy fetch queue:q";

fn death(node: usize, at: f64) -> Run {
    Run::calm().with(node, Trouble::Dying, at..at + 0.1)
}

#[test]
fn no_fault_of_a_node_excuses_a_loss() {
    let unanswered = format!("{FETCH}; 12 w@proxy close peer");
    let outage = || Run::outage(10.0..14.0);
    let runs = [
        Run::calm(),
        Run::calm().stopped(1, 10.0..12.0),
        death(1, 10.0),
        death(1, 10.0).with(1, Trouble::Severed, 10.0..14.0),
        outage().with(1, Trouble::Paused, 10.0..14.0).dropped(1, 12.0),
        outage().with(1, Trouble::Severed, 10.0..14.0),
    ];
    for (row, run) in runs.iter().enumerate() {
        assert_eq!(run.judge(&unanswered, "queue:q 2 1"), "", "row {row}");
        assert_eq!(run.judge(&unanswered, "queue:q 2"), LOST, "row {row}");
    }
}

#[test]
fn a_cut_from_a_healthy_node_excuses_one_loss_for_each_pop_that_it_meets() {
    let unanswered = format!("{FETCH}; 12 w@proxy close peer");
    let cut = |node, at: f64| Run::calm().severed_while_healthy(node, at..at + 2.0);
    assert!(cut(1, 10.0).judge(&unanswered, "queue:q 2").starts_with("excused"));
    assert!(cut(1, 10.0).judge(&unanswered, "queue:q").starts_with(LOST));
    for run in [cut(2, 10.0), cut(1, 2.0), cut(1, 20.0)] {
        assert_eq!(run.judge(&unanswered, "queue:q 2"), LOST);
    }
    let later = format!("{unanswered}; 50 s@2 supply queue:q 3-3; 50 s@2 ok");
    assert_eq!(cut(1, 10.0).judge(&later, "queue:q 2 1"), LOST);
}

#[test]
fn a_proxy_that_drops_a_lossy_link_excuses_only_a_pop_that_does_not_block() {
    let blocking = format!("{FETCH}; 10.5 w@proxy close peer");
    let polling = blocking.replace("w@", "polling-worker@");
    let lossy = Run::calm().with(1, Trouble::Lossy, 5.0..15.0).dropped(1, 10.5);
    assert!(lossy.judge(&polling, "queue:q 2").starts_with("excused"));
    assert_eq!(lossy.judge(&blocking, "queue:q 2"), LOST);
    assert_eq!(Run::calm().hindered(5.0..15.0).dropped(1, 10.5).judge(&polling, "queue:q 2"), LOST);
}

#[test]
fn a_hasty_worker_may_lose_a_late_reply_but_no_pop_that_it_has_given_up_during_a_cut() {
    let patient = format!("{FETCH}; 11 w@proxy close timeout");
    let hasty = patient.replace("w@", "hasty-worker@");
    let slow = || Run::calm().hindered(5.0..15.0);
    assert!(slow().judge(&hasty, "queue:q 2").starts_with("excused"));
    assert_eq!(slow().judge(&patient, "queue:q 2"), LOST);
    assert_eq!(Run::calm().judge(&hasty, "queue:q 2"), LOST);
    assert_eq!(slow().with(1, Trouble::Severed, 10.0..11.2).judge(&hasty, "queue:q 2"), LOST);
}

#[test]
fn a_repeat_needs_a_fault_of_the_node_that_has_just_delivered_the_job() {
    let once = format!("{FETCH}; 10 w@proxy ok 1");
    let twice = format!("{once}; 30 x@3 open 3; 30 x@3 fetch queue:q; 30 x@3 ok 1");
    let outage = || Run::outage(10.0..25.0);
    let table = [
        (death(1, 10.0), "excused: covered job repeated, its node died (fault)"),
        (
            outage().hindered(10.0..25.0),
            "excused: covered job repeated, its node could not serve (fault)",
        ),
        (Run::calm(), REPEATED),
        (Run::calm().hindered(5.0..25.0), REPEATED),
        (outage(), REPEATED),
        (outage().stopped(1, 10.0..11.0).dropped(1, 11.0), REPEATED),
        (death(2, 10.0), REPEATED),
        (death(1, 15.0), REPEATED),
        (death(3, 30.0), REPEATED),
    ];
    for (row, (run, expected)) in table.iter().enumerate() {
        assert_eq!(run.judge(&once, "queue:q 2"), "", "row {row}");
        assert_eq!(run.judge(&once, "queue:q 2 1"), *expected, "row {row}");
        assert_eq!(run.judge(&twice, "queue:q 2"), *expected, "row {row}");
        assert_eq!(run.judge(&twice, "queue:q 2 1"), REPEATED, "row {row}");
    }
}

#[test]
fn a_job_that_no_worker_has_got_goes_back_once() {
    assert_eq!(death(1, 10.0).judge(FETCH, "queue:q 2 1 1"), REPEATED);
}

#[test]
fn a_job_may_be_missing_if_it_was_not_acknowledged_and_must_be_if_it_was_refused() {
    let answer = |code| format!("1 s@1 open 1; 2 s@1 supply queue:q 1-1; 3 s@1 error {code}");
    assert_eq!(Run::calm().judge(&answer("UNKNOWN"), "queue:q"), "");
    assert_eq!(Run::calm().judge(&answer("UNKNOWN"), "queue:q 1"), "");
    assert_eq!(Run::calm().judge(&answer("OOM"), "queue:q 1"), "VIOLATION: invented");
}
