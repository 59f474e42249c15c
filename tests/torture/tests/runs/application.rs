//! Two minutes of the main workload.

use std::process::Command;

use holdfast_torture::application;

#[test]
fn stock_clients_lose_and_repeat_nothing_without_an_excuse() {
    if !application::is_possible() {
        return;
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_torture"));
    let output = command.args(["--minutes", "2", "--seed", "1"]).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success() && text.contains("nothing was lost"), "{text}");
}
