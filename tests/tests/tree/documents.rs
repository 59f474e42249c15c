//! Runs the commands in the `sh` blocks of README.md and OPERATIONS.md, as a reader would.
//!
//! `redis-cli` reaches a server that holds nothing yet; with `-h` one of the machines in [`hosts`],
//! where the procedures for clusters run for real while clients write. The server's TLS port, 6380
//! in the documents, accepts the certificate that the reader has. On the reader's own machine
//! `holdfast-server …` is started with `--check`, and the project's own scripts only have to exist,
//! because other tests run them. The programs that install and start packages do nothing, but the
//! files that they are given must exist.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod groups;
mod hosts;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use holdfast_tests::certificates::Authority;
use holdfast_tests::load::Load;
use holdfast_tests::server::{Kind, Server, is_available};
use holdfast_tests::skip_loudly;
use hosts::{Hosts, PASSWORD, write_program};

/// Clients write from the first block with one of these words to the first with the other. What
/// follows makes clusters without the writes of this one.
const LOAD: [&str; 2] = ["RAFT.CLUSTER INIT", "--restore"];

/// The text of every `sh` block, in order.
fn blocks(document: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut rest = document;
    while let Some((_, after)) = rest.split_once("\n```sh\n") {
        let (block, after) = after.split_once("\n```").unwrap();
        found.push(block.to_owned());
        rest = after;
    }
    found
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// Writes programs that stand in for those on a reader's machine.
fn write_programs(dir: &Path) {
    fs::create_dir_all(dir.join("scripts")).unwrap();
    for script in fs::read_dir(root().join("scripts")).unwrap() {
        write_program(&dir.join("scripts").join(script.unwrap().file_name()), "#!/bin/sh\n");
    }
    symlink(root().join("server"), dir.join("server")).unwrap();
    for installer in ["docker", "kubectl"] {
        let program = "#!/bin/sh\nfor arg; do\ncase \"$arg\" in\n\
                       server/*) [ -e \"$arg\" ] || { echo \"no file $arg\"; exit 1; } ;;\nesac\ndone\n";
        write_program(&dir.join(installer), program);
    }
}

/// Waits for the other test, because each has six servers. `None` if a program is missing.
fn turn() -> Option<MutexGuard<'static, ()>> {
    static ALONE: Mutex<()> = Mutex::new(());
    if Command::new("redis-cli").arg("--version").stdout(Stdio::null()).status().is_err() {
        skip_loudly("the commands in README.md and OPERATIONS.md: redis-cli is missing");
        return None;
    }
    is_available(Kind::Ours).then(|| ALONE.lock().unwrap_or_else(PoisonError::into_inner))
}

/// The section of OPERATIONS.md that needs a cluster of its own.
fn section_on_groups() -> String {
    let document = fs::read_to_string(root().join("OPERATIONS.md")).unwrap();
    let mut sections = document.split("\n## ");
    sections.find(|text| text.starts_with("Several Raft groups")).unwrap().to_owned()
}

#[test]
fn procedures_for_several_groups_work() {
    let Some(_turn) = turn() else { return };
    let server = Server::start(Kind::Ours, &[]);
    let mut hosts =
        Hosts::new(&server.dir().join("reader"), (server.addr().port(), 0), groups::ARGS);
    groups::run(&section_on_groups(), &mut hosts);
}

#[test]
fn commands_in_documents_work() {
    let Some(_turn) = turn() else { return };
    let authority = Authority::new();
    let pair = authority.issue("reader", 2040);
    let (server, tls_port) = authority.server(&pair, &[]);
    let dir: PathBuf = server.dir().join("reader");
    fs::create_dir_all(&dir).unwrap();
    write_programs(&dir);
    authority.equip(&dir, &pair);
    let mut hosts =
        Hosts::new(&dir, (server.addr().port(), tls_port), &["--requirepass", PASSWORD]);
    let addrs: Vec<_> = hosts.cluster.nodes.iter().map(|node| node.addr()).collect();
    let (mut ran, mut written, mut load) = (0, 0, None::<Load>);
    for name in ["README.md", "OPERATIONS.md"] {
        let document = fs::read_to_string(root().join(name)).unwrap();
        for block in blocks(&document.replace(&section_on_groups(), "")) {
            if block.contains(LOAD[1])
                && let Some(load) = load.take()
            {
                written = load.end(addrs[0]);
            }
            // A name that this machine knows.
            hosts.run_well(&block.replace("d.new.example", "localhost"));
            ran += 1;
            if let Some(load) = &load {
                println!(
                    "longest pause of a client {:?}, during:\n{block}\n",
                    load.longest_pause()
                );
            } else if written == 0 && block.contains("-h a ") && block.contains(LOAD[0]) {
                load = Some(Load::begin(addrs.clone(), Some(PASSWORD)));
            }
        }
    }
    assert!(ran >= 15, "only {ran} blocks were found");
    assert!(written > 0, "no clients wrote while the members changed");
    println!("{written} writes, and none was lost");
}
