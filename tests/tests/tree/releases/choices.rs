//! A journal of version 2 opens, and replays what SPOP has chosen.

use std::path::{Path, PathBuf};

use holdfast_tests::feeds::run;
use holdfast_tests::server::{Kind, Server};

use super::data::{pack, unpack};

const JOURNAL: [&str; 2] = ["--appendonly", "yes"];
const MEMBERS: i64 = 200;

fn archive() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("releases/journal-2.tar.gz")
}

#[test]
#[ignore = "writes the fixture, which must stay as it is"]
fn write_fixture() {
    let mut server = Server::start(Kind::Ours, &JOURNAL);
    let mut client = server.client();
    let members: Vec<_> = (0..MEMBERS).map(|number| format!("m{number}")).collect();
    run(&mut client, &format!("SADD left {}", members.join(" ")));
    let popped = client.line(&format!("SPOP left {}", MEMBERS / 2)).texts();
    run(&mut client, &format!("SADD popped {}", popped.join(" ")));
    server.crash();
    pack(&server, &archive());
}

#[test]
fn a_journal_with_choices_opens() {
    let mut server = Server::start(Kind::Ours, &JOURNAL);
    server.crash();
    unpack(&server, &archive());
    server.start_again(&JOURNAL).unwrap();
    let mut client = server.client();
    assert_eq!(client.line("SCARD left").int(), MEMBERS / 2);
    assert_eq!(client.line("SUNIONSTORE all left popped").int(), MEMBERS);
}
