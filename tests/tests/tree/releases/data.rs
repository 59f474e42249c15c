//! Directories that a release wrote open to the same data.
//!
//! A fixture is an archive of the directory, and a text of queries with the replies that the release
//! itself gave after it had opened that directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Node, Place};
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;
use holdfast_tests::wall_clock;
use holdfast_tests::wire::Reply;

use super::folders;

/// What a directory holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fixture {
    Rdb,
    Journal,
    RaftLog,
    RaftSnapshot,
    EightGroups,
    /// The continuous backup of a cluster: a snapshot, and records behind it.
    Backup,
    /// The folder `raft/rescued`, in which a member has saved its data.
    Rescued,
    /// The same with a file for each of eight groups.
    RescuedGroups,
}

impl Fixture {
    const ALL: [Self; 8] = [
        Self::Rdb,
        Self::Journal,
        Self::RaftLog,
        Self::RaftSnapshot,
        Self::EightGroups,
        Self::Backup,
        Self::Rescued,
        Self::RescuedGroups,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Rdb => "rdb",
            Self::Journal => "journal",
            Self::RaftLog => "raft-log",
            Self::RaftSnapshot => "raft-snapshot",
            Self::EightGroups => "eight-groups",
            Self::Backup => "backup",
            Self::Rescued => "rescued",
            Self::RescuedGroups => "rescued-groups",
        }
    }

    fn is_raft(self) -> bool {
        matches!(self, Self::RaftLog | Self::RaftSnapshot | Self::EightGroups)
    }

    /// Whether it is opened with `--restore`.
    fn is_restored(self) -> bool {
        matches!(self, Self::Backup | Self::Rescued | Self::RescuedGroups)
    }

    /// The command that founds its cluster.
    fn init(self) -> &'static str {
        match self {
            Self::EightGroups | Self::RescuedGroups => "RAFT.CLUSTER INIT GROUPS 8",
            _ => "RAFT.CLUSTER INIT",
        }
    }

    /// The position of the first release that wrote it, in `commits.txt`.
    fn first_release(self) -> usize {
        match self {
            Self::Rdb | Self::Journal | Self::RaftLog | Self::RaftSnapshot => 0,
            Self::EightGroups => 1,
            Self::Backup => 2,
            Self::Rescued | Self::RescuedGroups => 9,
        }
    }

    fn args(self) -> &'static [&'static str] {
        match self {
            Self::Journal => &["--appendonly", "yes", "--appendfsync", "always"],
            // The least size, so that `FILLER_LEN` bytes cause a snapshot.
            Self::RaftSnapshot => &["--raft-snapshot-log-size", "65536"],
            _ => &[],
        }
    }
}

/// More than the least `raft-snapshot-log-size`.
const FILLER_LEN: usize = 100_000;
/// Not archived: the server's log, and the claims and the clock, which name a process, its machine
/// and its boot.
const NOT_DATA: [&str; 5] =
    ["./log", "./holdfast.lock", "./raft/lock", "./appendonlydir/lock", "./holdfast-clock"];
/// Where a single server keeps its users.
const ACL_FILE: &str = "users.acl";
/// Fewer than any release answers, to notice a fixture that was cut short.
const QUERIES_MIN: usize = 40;

/// Long enough for a backup with a lag of one second to take a snapshot, or the latest records.
const BACKUP_TIME: Duration = Duration::from_secs(5);

/// A reply on one line.
fn show(reply: &Reply) -> String {
    match reply {
        Reply::Array(elements) => {
            format!("[{}]", elements.iter().map(show).collect::<Vec<_>>().join(" "))
        }
        Reply::Bulk(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        // The rest of it says how many milliseconds are left.
        other if other.text().starts_with("-QUARANTINE ") => "-QUARANTINE".to_owned(),
        other => other.text(),
    }
}

/// Sends a line whose arguments may be quoted, as in a configuration file.
fn send(client: &mut Client, line: &str) -> Reply {
    client.cmd(&holdfast_config::words::split(line.as_bytes()).unwrap())
}

/// The reply to a query. After `sorted` the order of its elements does not count.
fn ask(client: &mut Client, query: &str) -> String {
    let Some(query) = query.strip_prefix("sorted ") else { return show(&send(client, query)) };
    let mut elements: Vec<_> = send(client, query).elements().iter().map(show).collect();
    elements.sort();
    elements.join(" ")
}

fn now_s() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as i64
}

fn tar(dir: &Path, args: &[&str], archive: &Path) {
    let mut tar = Command::new("tar");
    tar.arg("--directory").arg(dir).arg("--gzip").arg("--file").arg(archive).args(args);
    assert!(tar.status().unwrap().success(), "{tar:?}");
}

pub(super) fn wait_until_serving(node: &Node) {
    wait_until("all groups serve", || !node.operate("DBSIZE").is_any_error());
}

/// Runs the writes of `seed.txt`. Returns the queries of the paragraphs that the release has run.
fn write_seed(client: &mut Client, fixture: Fixture) -> Vec<String> {
    let mut queries = Vec::new();
    let mut saved = vec![("$long".to_owned(), "long".repeat(20))];
    let seed = Path::new(env!("CARGO_MANIFEST_DIR")).join("releases/seed.txt");
    for paragraph in fs::read_to_string(seed).unwrap().split("\n\n") {
        let is_optional = paragraph.contains("# optional");
        if paragraph.contains("# cluster") && !fixture.is_raft() {
            continue;
        }
        for line in paragraph.lines().filter(|line| !line.starts_with('#')) {
            let (variable, line) = match line.split_once(" = ") {
                Some((variable, line)) if variable.starts_with('$') => (Some(variable), line),
                _ => (None, line),
            };
            let line =
                saved.iter().fold(line.to_owned(), |line, (from, to)| line.replace(from, to));
            if let Some(query) = line.strip_prefix("> ") {
                queries.push(query.to_owned());
            } else if line == "snapshot" {
                snapshot(client, fixture);
            } else {
                let reply = send(client, &line);
                if reply.is_any_error() {
                    assert!(is_optional, "{fixture:?}: {line}: {reply:?}");
                    break;
                }
                let first = if let Reply::Array(all) = &reply { all.first() } else { Some(&reply) };
                saved.extend(variable.map(|name| (name.to_owned(), first.unwrap().text())));
            }
        }
    }
    queries
}

/// Puts what was written so far into a snapshot, so that the rest is in the log behind it.
fn snapshot(client: &mut Client, fixture: Fixture) {
    match fixture {
        Fixture::Journal => {
            assert!(!client.line("BGREWRITEAOF").is_any_error());
            wait_until("the journal is rewritten", || {
                ["aof_rewrite_scheduled", "aof_rewrite_in_progress"]
                    .iter()
                    .all(|field| client.info("persistence", field) == "0")
            });
        }
        Fixture::RaftSnapshot => {
            assert!(client.cmd(&["SET", "filler", &"x".repeat(FILLER_LEN)]).is_ok());
            wait_until("there is a snapshot", || client.info("raft", "raft_snapshot_index") != "0");
        }
        Fixture::Backup => {
            assert!(client.line("CONFIG SET backup-interval 1").is_ok());
            std::thread::sleep(BACKUP_TIME);
            assert!(client.line("CONFIG SET backup-interval 3600").is_ok());
        }
        _ => {}
    }
}

/// Starts a single server again, with the users in its directory.
fn start_again(server: &mut Server, fixture: Fixture) {
    let users = server.dir().join(ACL_FILE).display().to_string();
    server.start_again(&[fixture.args(), &["--aclfile", &users]].concat()).unwrap();
}

fn url_of(store: &Process) -> String {
    format!("file://{}/backup", store.dir().display())
}

/// Starts `server` again on what `program` restores from the fixture in `store`.
fn restore(program: &mut Command, fixture: Fixture, store: &Process, server: &mut Server) {
    server.crash();
    empty(server);
    let source = match fixture {
        Fixture::Backup => url_of(store),
        _ => store.dir().join("rescued").display().to_string(),
    };
    program.arg("--dir").arg(server.dir()).args(["--restore", &source]);
    let output = program.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    // By the server's clock the backup is recent, which would keep its locks from being renewed.
    server.start_again(&["--lock-quarantine", "no"]).unwrap();
}

pub(super) fn pack(process: &Process, archive: &Path) {
    // Segments of the Raft log are 64 MiB, nearly all zeros.
    let mut find = Command::new("find");
    find.arg(process.dir()).args(["-size", "+1M", "-exec", "fallocate", "--dig-holes", "{}", ";"]);
    assert!(find.status().unwrap().success(), "{find:?}");
    let mut args = vec!["--create", "--sparse", "--owner=0", "--group=0", "--numeric-owner"];
    args.extend(NOT_DATA.into_iter().flat_map(|name| ["--exclude", name]));
    args.push(".");
    tar(process.dir(), &args, archive);
}

/// Raft directories with the earliest records and tables of leases that protocol 2 allows.
fn folder_of_records() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("releases/protocol-2")
}

/// A cluster of one member that runs `program`.
fn found(program: &Path, fixture: Fixture, args: &[&str]) -> Node {
    let place = Place { program: Some(program.to_owned()), ..Place::default() };
    let node = Node::at(&place, args);
    assert!(!node.operate(fixture.init()).is_any_error());
    wait_until_serving(&node);
    node
}

/// Leaves a backup or rescued files in `store`. Returns the queries.
fn fill_store(program: &Path, fixture: Fixture, store: &Process) -> Vec<String> {
    if fixture == Fixture::Backup {
        let node = found(program, fixture, &["--backup-url", &url_of(store), "--backup-lag", "1"]);
        let queries = write_seed(&mut node.client(), fixture);
        std::thread::sleep(BACKUP_TIME);
        return queries;
    }
    let mut node = found(program, fixture, &[]);
    let queries = write_seed(&mut node.client(), fixture);
    // A member that finds this folder saves its data there when it stops.
    let rescued = node.dir().join("raft/rescued");
    fs::create_dir(&rescued).unwrap();
    assert_eq!(node.stop(), Some(0));
    fs::rename(rescued, store.dir().join("rescued")).unwrap();
    queries
}

/// Writes all fixtures.
pub(super) fn record(program: &Path, folder: &Path) {
    for fixture in Fixture::ALL {
        let archive = folder.join(format!("{}.tar.gz", fixture.name()));
        let transcript = |client: &mut Client, queries: Vec<String>| -> String {
            queries.iter().map(|query| format!("> {query}\n{}\n", ask(client, query))).collect()
        };
        let replies = if fixture.is_raft() {
            let mut node = found(program, fixture, fixture.args());
            let queries = write_seed(&mut node.client(), fixture);
            node.kill();
            pack(&node, &archive);
            node.start();
            wait_until_serving(&node);
            transcript(&mut node.client(), queries)
        } else if fixture.is_restored() {
            let store = Process::new("store");
            let queries = fill_store(program, fixture, &store);
            pack(&store, &archive);
            let mut server = Server::start_release(program, &[]);
            restore(&mut Command::new(program), fixture, &store, &mut server);
            transcript(&mut server.client(), queries)
        } else {
            let mut server = Server::start_release(program, fixture.args());
            server.crash();
            fs::write(server.dir().join(ACL_FILE), "").unwrap();
            start_again(&mut server, fixture);
            let queries = write_seed(&mut server.client(), fixture);
            assert!(server.client().line("ACL SAVE").is_ok());
            assert!(fixture != Fixture::Rdb || server.client().line("SAVE").is_ok());
            server.crash();
            pack(&server, &archive);
            start_again(&mut server, fixture);
            transcript(&mut server.client(), queries)
        };
        let text = format!("{}\n{replies}", now_s());
        fs::write(folder.join(format!("{}.txt", fixture.name())), text).unwrap();
    }
}

fn empty(process: &Process) {
    fs::remove_dir_all(process.dir()).unwrap();
    fs::create_dir(process.dir()).unwrap();
}

/// Replaces the data in the directory of a process that does not run.
pub(super) fn unpack(process: &Process, archive: &Path) {
    empty(process);
    tar(process.dir(), &["--extract", "--no-same-owner"], archive);
}

fn assert_replies(client: &mut Client, transcript: &str, archive: &Path) {
    let lines: Vec<&str> = transcript.lines().collect();
    assert!(lines.len() >= 2 * QUERIES_MIN, "{} has too few queries", archive.display());
    for pair in lines.chunks(2) {
        let query = pair[0].strip_prefix("> ").unwrap();
        assert_eq!(ask(client, query), pair[1], "{}: {query}", archive.display());
    }
    assert!(client.line("SET written later").is_ok(), "{} takes no writes", archive.display());
}

fn assert_opens(fixture: Fixture) {
    let file = |folder: &Path, ending| folder.join(format!("data/{}.{ending}", fixture.name()));
    for folder in folders()[fixture.first_release()..]
        .iter()
        .chain(&fixture.is_raft().then(folder_of_records))
    {
        let archive = file(folder, "tar.gz");
        let text = fs::read_to_string(file(folder, "txt")).unwrap();
        let (recorded_s, transcript) = text.split_once('\n').unwrap();
        // RAFT.ONCE forgets after an hour, so the server believes that no time has passed.
        let clock = Process::new("wall clock");
        let environment = wall_clock::environment(clock.dir()).unwrap();
        wall_clock::set(clock.dir(), recorded_s.parse::<i64>().unwrap() - now_s());
        if fixture.is_raft() {
            let mut node = Node::within(&environment, fixture.args());
            node.kill();
            unpack(&node, &archive);
            // The second start reads what this build has made of the directory.
            for _ in 0..2 {
                node.start();
                wait_until_serving(&node);
                assert!(!node.operate("DEL written").is_any_error());
                assert_replies(&mut node.client(), transcript, &archive);
                node.kill();
            }
        } else if fixture.is_restored() {
            let store = Process::new("store");
            unpack(&store, &archive);
            let mut server = Server::start_in(Kind::Ours, &[], &environment);
            let mut program = Command::new(Kind::Ours.binary().unwrap());
            restore(program.envs(environment), fixture, &store, &mut server);
            assert_replies(&mut server.client(), transcript, &archive);
        } else {
            let mut server = Server::start_in(Kind::Ours, fixture.args(), &environment);
            server.crash();
            unpack(&server, &archive);
            for _ in 0..2 {
                start_again(&mut server, fixture);
                assert!(!server.client().line("DEL written").is_any_error());
                assert_replies(&mut server.client(), transcript, &archive);
                assert!(fixture != Fixture::Rdb || server.client().line("SAVE").is_ok());
                server.crash();
            }
        }
    }
}

#[test]
fn released_rdb_files_open() {
    assert_opens(Fixture::Rdb);
}

#[test]
fn released_journals_open() {
    assert_opens(Fixture::Journal);
}

#[test]
fn released_raft_logs_open() {
    assert_opens(Fixture::RaftLog);
}

#[test]
fn released_raft_snapshots_open() {
    assert_opens(Fixture::RaftSnapshot);
}

#[test]
fn released_directories_of_eight_groups_open() {
    assert_opens(Fixture::EightGroups);
}

#[test]
fn released_continuous_backups_are_restored() {
    assert_opens(Fixture::Backup);
}

#[test]
fn released_rescued_files_are_restored() {
    assert_opens(Fixture::Rescued);
}

#[test]
fn released_rescued_files_of_eight_groups_are_restored() {
    assert_opens(Fixture::RescuedGroups);
}
