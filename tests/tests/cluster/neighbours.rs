//! The keys of other clients change no reply, and delay none that changes nothing.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod differential;
mod waits;
mod watches;

use holdfast_tests::client::{Client, encode};
use holdfast_tests::wire::Reply;

/// Sends commands that are separated by `;` as one pipeline. Returns their number.
fn send(client: &mut Client, lines: &str) -> usize {
    let words = |line| str::split_whitespace(line).collect::<Vec<_>>();
    let commands: Vec<_> = lines.split(';').map(|line| encode(&words(line))).collect();
    client.send_raw(&commands.concat()).unwrap();
    commands.len()
}

/// Returns the last reply of such a pipeline.
fn run(client: &mut Client, lines: &str) -> Reply {
    let mut replies: Vec<_> = (0..send(client, lines)).map(|_| client.read()).collect();
    replies.pop().unwrap()
}

/// Absent keys share 8,192 deletion marks, so two of these lists nearly always have one in common.
fn many_keys(prefix: &str) -> String {
    (0..200).map(|nth| format!("{prefix}:{nth}")).collect::<Vec<_>>().join(" ")
}

/// Creates and deletes such a list of keys.
fn come_and_go(prefix: &str) -> String {
    let keys = many_keys(prefix);
    format!("MSET {} 1; DEL {keys}", keys.replace(' ', " 1 "))
}
