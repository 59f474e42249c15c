//! Runs the commands in the `sh` blocks of README.md and `docs/`, as a reader would.
//!
//! `redis-cli` reaches a server that holds nothing yet; with `-h` one of the machines in [`hosts`],
//! where the procedures for clusters run for real while clients write. The server's TLS port, 6380
//! in the documents, accepts the certificate that the reader has. On the reader's own machine
//! `holdfast-server …` is started with `--check`, and the project's own scripts only have to exist,
//! because other tests run them. The programs that install and start packages do nothing, but the
//! files that they are given must exist.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod conversion;
mod groups;
mod hosts;
mod machines;
mod migration;
mod production;
mod proxies;
mod recovery;
mod second_year;
mod staging;
mod undo;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use holdfast_tests::certificates::Authority;
use holdfast_tests::load::Load;
use holdfast_tests::server::{Kind, Server, is_available};
use holdfast_tests::skip;
use hosts::{Hosts, PASSWORD, write_program};
use machines::Machines;
use parking_lot::{Mutex, MutexGuard};

/// Clients write from the first block with one of these words to the first with the other. What
/// follows makes clusters without the writes of this one.
const LOAD: [&str; 2] = ["RAFT.CLUSTER INIT", "--restore"];

/// The pages in the order in which they run: each finds the machines as the one before left them.
const PAGES: [&str; 13] = [
    "README.md",
    "docs/concepts/modes.md",
    "docs/using/locks.md",
    "docs/using/queues.md",
    CLUSTER_PAGE,
    "docs/operating/install.md",
    "server/packaging/helm/holdfast/README.md",
    "docs/operating/monitoring.md",
    MEMBERS_PAGE,
    "docs/operating/upgrade.md",
    BACKUP_PAGE,
    RECOVERY_PAGE,
    "docs/operating/tls-and-users.md",
];
/// This page needs a cluster of its own.
const GROUPS_PAGE: &str = "docs/operating/groups.md";
/// These need [`machines`].
const PRODUCTION_PAGE: &str = "docs/operating/production.md";
const MIGRATION_PAGE: &str = "docs/operating/migration.md";
/// One section of this page continues that for production, and runs on its cluster.
const MEMBERS_PAGE: &str = "docs/operating/members.md";
const PRODUCTION_SECTION: &str = "With the autopilot";
/// One section of this page needs a fault, and a cluster of its own.
const RECOVERY_PAGE: &str = "docs/operating/recovery.md";
const DELETION_SECTION: &str = "Deleted files";
/// One section of this page needs a backup of its own, on [`machines`].
const BACKUP_PAGE: &str = "docs/operating/backup.md";
const UNDO_SECTION: &str = "Undo one mistake";
/// One section of this page begins with a single server, on [`machines`].
const CLUSTER_PAGE: &str = "docs/concepts/cluster.md";
const CONVERSION_SECTION: &str = "From one server to a cluster";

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
    for installer in ["cargo", "docker", "helm", "kubectl"] {
        let program = "#!/bin/sh\nfor arg; do\ncase \"$arg\" in\n\
                       server|server/*) [ -e \"$arg\" ] || { echo \"no file $arg\"; exit 1; } ;;\nesac\ndone\n";
        write_program(&dir.join(installer), program);
    }
}

/// Waits for the other tests, because each has many servers. `None` if a program is missing.
fn turn() -> Option<MutexGuard<'static, ()>> {
    static ALONE: Mutex<()> = Mutex::new(());
    if Command::new("redis-cli").arg("--version").stdout(Stdio::null()).status().is_err() {
        skip::missing_tool("the commands in the documents: redis-cli is missing");
        return None;
    }
    Some(ALONE.lock())
}

fn page(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

fn section(name: &str, title: &str) -> String {
    let text = page(name);
    let section = text.split("\n## ").find(|section| section.starts_with(title));
    section.unwrap_or_else(|| panic!("{name} has no section '{title}'")).to_owned()
}

fn members_section(title: &str) -> String {
    section(MEMBERS_PAGE, title)
}

/// The block of the backup page that makes a separate cluster from copies of the disks.
fn staging_block() -> String {
    blocks(&page(BACKUP_PAGE)).into_iter().find(|block| block.contains("staging")).unwrap()
}

/// A page without the sections that run on another cluster.
fn common_part(name: &str) -> String {
    page(name)
        .replace(&members_section(PRODUCTION_SECTION), "")
        .replace(&section(RECOVERY_PAGE, DELETION_SECTION), "")
        .replace(&section(CLUSTER_PAGE, CONVERSION_SECTION), "")
        .replace(&section(BACKUP_PAGE, UNDO_SECTION), "")
        .replace(&staging_block(), "true")
}

#[test]
fn every_page_with_commands_is_run_and_the_index_links_to_all() {
    let index = page("docs/README.md");
    for folder in ["", "/concepts", "/using", "/operating", "/reference", "/internals"] {
        let dir = format!("docs{folder}");
        for entry in fs::read_dir(root().join(&dir)).unwrap() {
            let name = format!("{dir}/{}", entry.unwrap().file_name().display());
            if !name.ends_with(".md") || name == "docs/README.md" {
                continue;
            }
            let link = format!("]({})", name.strip_prefix("docs/").unwrap());
            assert!(index.contains(&link), "docs/README.md does not link to {name}");
            // The commands for contributors build and test the project.
            let is_run = PAGES.contains(&name.as_str())
                || [GROUPS_PAGE, PRODUCTION_PAGE, MIGRATION_PAGE].contains(&name.as_str());
            let needs_run = dir != "docs/internals" && !blocks(&page(&name)).is_empty();
            assert!(is_run || !needs_run, "no test runs the commands of {name}");
        }
    }
}

#[test]
fn every_guarantee_names_tests_that_run() {
    let guarantees = page("docs/reference/guarantees.md");
    let (_, promises) = guarantees.split_once("\n## Promises\n").unwrap();
    let rows: Vec<&str> = promises.lines().filter(|line| line.starts_with('|')).skip(2).collect();
    assert!(!rows.is_empty(), "the table of promises is not recognised");
    for row in rows {
        let tests: Vec<_> = row.split('`').filter_map(|code| code.rsplit_once("::")).collect();
        assert!(!tests.is_empty(), "no test is named in: {row}");
        for (module, name) in tests {
            let package = if module.starts_with("runs::") { "tests/torture" } else { "tests" };
            let source = page(&format!("{package}/tests/{}.rs", module.replace("::", "/")));
            let is_run = source.contains(&format!("\n#[test]\nfn {name}()"));
            assert!(is_run, "{module}::{name} is no test, or is ignored");
        }
    }
}

#[test]
fn no_page_names_a_release_by_its_hash() {
    let commits = page("tests/releases/commits.txt");
    let hashes = commits.lines().filter(|line| !line.starts_with('#'));
    for hash in hashes.filter_map(|line| line.get(..8)) {
        for name in PAGES.iter().chain([&GROUPS_PAGE, &MIGRATION_PAGE]) {
            assert!(!page(name).contains(hash), "{name} names {hash}: move that to the changelog");
        }
    }
}

#[test]
fn every_error_code_in_the_transcripts_is_documented() {
    let reference = page("docs/reference/errors.md");
    let codes: Vec<&str> = reference
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split(" |").next())
        .flat_map(|cell| cell.split(['`', ',', ' ']))
        .collect();
    for entry in fs::read_dir(root().join("tests/transcripts")).unwrap() {
        let path = entry.unwrap().path();
        let transcript = fs::read_to_string(&path).unwrap();
        for exchange in transcript.split("\n> ") {
            // Scripts make up codes of their own.
            if ["EVAL", "FCALL"].iter().any(|name| exchange.to_uppercase().starts_with(name)) {
                continue;
            }
            for error in exchange.lines().filter_map(|line| line.strip_prefix('-')) {
                let code = error.split(' ').next().unwrap();
                assert!(codes.contains(&code), "errors.md lacks {code} of {}", path.display());
            }
        }
    }
}

#[test]
fn procedures_for_several_groups_work() {
    let Some(_turn) = turn() else { return };
    let server = Server::start(Kind::Ours, &[]);
    let mut hosts = Hosts::new(&server.dir().join("reader"), (server.addr().port(), 0), &[]);
    groups::run(&page(GROUPS_PAGE), &mut hosts);
}

#[test]
fn the_procedure_for_deleted_files_works() {
    let Some(_turn) = turn() else { return };
    let server = Server::start(Kind::Ours, &[]);
    let mut hosts = Hosts::new(&server.dir().join("reader"), (server.addr().port(), 0), &[]);
    recovery::recover_deleted_files(&blocks(&section(RECOVERY_PAGE, DELETION_SECTION)), &mut hosts);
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
    for name in PAGES {
        for block in blocks(&common_part(name)) {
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
    assert!(ran >= 30, "only {ran} blocks were found");
    assert!(written > 0, "no clients wrote while the members changed");
    println!("{written} writes, and none was lost");
}

#[test]
fn the_classic_lock_of_the_readme_answers_as_its_comments_say() {
    let Some(_turn) = turn() else { return };
    let server = Server::start(Kind::Ours, &[]);
    let mut hosts = Hosts::new(&server.dir().join("reader"), (server.addr().port(), 0), &[]);
    let block =
        blocks(&page("README.md")).into_iter().find(|block| block.contains(" NX ")).unwrap();
    let promised = block.lines().filter_map(|line| line.split_once(" # ")?.1.split(':').next());
    let promised: Vec<_> = promised.map(|reply| reply.replace("(nil)", "")).collect();
    let printed = String::from_utf8(hosts.run(&block).stdout).unwrap();
    assert_eq!(promised.len(), 4);
    assert_eq!(printed.lines().collect::<Vec<_>>(), promised);
}

/// All procedures that continue the page for production share its cluster, as they do for a reader.
#[test]
fn going_to_production_and_operating_it_works_word_for_word() {
    let Some(_turn) = turn() else { return };
    let Some(mut machines) = Machines::new() else { return };
    if Command::new("haproxy").arg("-v").output().is_err() {
        return skip::missing_tool("going to production: haproxy is missing");
    }
    let machines = &mut machines;
    let production = page(PRODUCTION_PAGE);
    let (setup, renewal) = production.split_once("\n## Renew the certificates").unwrap();
    let setup = blocks(setup);
    let block_with = |text| setup.iter().find(|block| block.contains(text)).unwrap();
    let shell = block_with("alias ");
    production::go_to_production(&setup, machines);

    staging::start_copies_by_mistake(machines);
    staging::separate_the_copies(&staging_block(), machines);

    proxies::assert_unprivileged(machines);
    let restart = format!("{shell}\n{}", blocks(&page("docs/operating/upgrade.md"))[0]);
    proxies::restart_under_a_pool(&restart, machines);
    proxies::lose_each_machine(machines);

    if is_available(Kind::Oracle) {
        migration::move_in_and_back(shell, &page(MIGRATION_PAGE), machines);
    }
    production::restart_all(machines);

    let addition = &blocks(&members_section(PRODUCTION_SECTION))[0];
    production::add_a_machine(addition, block_with("haproxy"), machines);
    second_year::renew_certificates(&blocks(renewal)[0], machines);
    second_year::replace_a_machine(machines);
    production::lose_all_machines(machines);
}

#[test]
fn a_deleted_hash_comes_back_and_a_machine_leaves_the_files() {
    let Some(_turn) = turn() else { return };
    let Some(mut machines) = Machines::new() else { return };
    for block in &blocks(&page(PRODUCTION_PAGE))[..2] {
        machines.run(block);
    }
    undo::bring_a_hash_back(&blocks(&section(BACKUP_PAGE, UNDO_SECTION)), &mut machines);
    second_year::remove_a_machine(&blocks(&members_section(PRODUCTION_SECTION)), &mut machines);
}

#[test]
fn the_lines_for_the_debian_package_form_a_cluster() {
    let Some(_turn) = turn() else { return };
    let Some(mut machines) = Machines::new() else { return };
    production::edit_the_packaged_file(&page(CLUSTER_PAGE), &mut machines);
}

#[test]
fn one_server_becomes_a_cluster_with_its_locks_and_feeds() {
    let Some(_turn) = turn() else { return };
    let Some(mut machines) = Machines::new() else { return };
    let blocks = blocks(&section(CLUSTER_PAGE, CONVERSION_SECTION));
    conversion::keep_keys_locks_and_feeds(&blocks, &mut machines);
}
