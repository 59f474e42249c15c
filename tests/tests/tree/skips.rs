//! CI fails at a skipped test, unless the list of allowed skips has its reason.
#![allow(clippy::unwrap_used)]

use std::process::Command;

/// Whether the tiers pass after these results.
fn passes(require_tools: &str, results: &str) -> bool {
    Command::new("bash")
        .args(["-c", &format!("source scripts/checks/results.bash; {results}; conclude")])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .env("HOLDFAST_REQUIRE_TOOLS", require_tools)
        .env_remove("HOLDFAST_RESULTS")
        .output()
        .unwrap()
        .status
        .success()
}

/// The command that records what cargo prints for one test with these skips.
fn of_cargo(reasons: &[&str]) -> String {
    let lines: Vec<_> = reasons.iter().map(|why| format!("!!! SKIPPED: a::b: {why}\n")).collect();
    format!("record_cargo_tests <<<'{}test result: ok. 1 passed; 0 failed'", lines.concat())
}

#[test]
fn only_a_listed_skip_passes_in_ci() {
    const LISTED: &str = "no IPv6 loopback on this machine";
    const OTHER: &str = "power failures: no compiler";
    for (results, is_allowed) in [
        (of_cargo(&[]), true),
        (of_cargo(&[LISTED]), true),
        (of_cargo(&[OTHER]), false),
        (of_cargo(&[LISTED, OTHER]), false),
        (format!("unsupported name '{OTHER}'"), false),
    ] {
        assert_eq!(passes("1", &results), is_allowed, "{results}");
        assert!(passes("0", &results), "{results}");
    }
}
