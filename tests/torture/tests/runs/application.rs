//! The main workload: two minutes under faults, and a minute without any.

use std::process::Command;

use holdfast_torture::application;

/// What the clients without a library do, each behind the proxy and directly.
const HABITS: [&str; 7] = [
    "Write closed",
    "Write half-closed",
    "Write read-slowly",
    "Write slow-script",
    "Import half-closed",
    "Import pipelined",
    "Import without-replies",
];

/// Returns the output of a run that has passed, or `None` if this machine cannot run it.
fn passed(args: &[&str]) -> Option<String> {
    if !application::is_possible() {
        return None;
    }
    let output = Command::new(env!("CARGO_BIN_EXE_torture")).args(args).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    // The failures come first, because logs of CI are cut.
    let failures = text.split_once(": FAILED").map_or("", |(_, failures)| failures);
    assert!(output.status.success() && text.contains("nothing was lost"), "{failures}\n{text}");
    Some(text)
}

/// The summary must count each of these lines, and some reads, imports, messages and jobs.
fn assert_counted(text: &str, lines: &[&str]) {
    let work = [
        "work: reads checked",
        "work: commands imported",
        "work: messages heard",
        "work: covered jobs delivered",
    ];
    for what in work.iter().chain(lines) {
        let count = text.lines().find_map(|line| line.strip_prefix(what)?.trim().parse().ok());
        assert!(count > Some(0_u64), "no {what} in {text}");
    }
}

#[test]
fn stock_clients_lose_and_repeat_nothing_without_an_excuse() {
    let Some(text) = passed(&["--minutes", "2", "--seed", "1"]) else { return };
    assert_counted(&text, &["faults in all", "habit: Await busy, directly"]);
}

#[test]
fn on_a_calm_day_no_client_notices_what_an_operator_does() {
    let Some(text) = passed(&["--calm", "--minutes", "1", "--seed", "1"]) else { return };
    let operations = [
        "operation: transfer of leadership",
        "operation: restart",
        "operation: member added",
        "operation: member removed",
        "operation: snapshot",
        "operation: backup",
    ];
    assert_counted(&text, &operations);
    assert_counted(&text, &["work: keys created under WATCH", "work: keys of the neighbour"]);
    for habit in HABITS {
        let lines =
            ["behind the proxy", "directly"].map(|route| format!("habit: {habit}, {route}"));
        assert_counted(&text, &lines.each_ref().map(String::as_str));
    }
}
