//! Short runs of the lock workload. Without a mutant it must find no violation, with one it must.

use std::process::Command;

use holdfast_tests::skip;

/// Runs the lock workload, which must succeed and print `wanted`.
fn torture(args: &str, wanted: &str) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_torture"));
    let output = command.arg("locks").args(args.split(' ')).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success() && text.contains(wanted), "{text}");
    text.lines()
        .filter_map(|line| line.strip_prefix("!!! SKIPPED: main: "))
        .for_each(skip::unsupported);
}

#[test]
fn locks_stay_sound_under_faults() {
    torture("--part leases --seconds 25", "verdict: sound");
}

#[test]
fn locks_of_a_cluster_stay_sound_under_faults() {
    torture("--part leases --servers raft --seconds 12", "verdict: sound");
}

#[test]
fn work_never_overlaps() {
    torture("--part work --seconds 0", "verdict: sound");
}

#[test]
fn work_on_a_cluster_never_overlaps_and_outlasts_failovers() {
    torture("--part work --servers raft --seconds 0", "verdict: sound");
}

#[test]
fn a_register_that_checks_no_token_is_found_to_lose_writes() {
    torture("--mutant no-fencing --seed 1", "VIOLATION: I3");
}

#[test]
fn servers_that_forget_and_grant_at_once_are_found() {
    // The TTL is long, so that the servers restart well before the forgotten lock would have
    // expired.
    torture("--mutant no-quarantine --seed 1 --ttl-ms 8000", "VIOLATION: I1");
}

#[test]
fn servers_that_lose_their_disks_and_count_anew_are_found() {
    torture("--mutant volatile-counter --seed 1", "VIOLATION: I2");
}
