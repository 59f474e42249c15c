//! Commands and their keywords, directives, options and metrics of a release are still there.
//!
//! The files in `tests/releases/names` have each name once, behind the release that brought it.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use holdfast_config::table::rows;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::skip;
use holdfast_tests::wait::{TIME_LIMIT, is_true_within};
use holdfast_tests::wire::Reply;

type Names = BTreeSet<String>;

/// Adds a line for each keyword in a part of the reply of COMMAND DOCS.
fn add_keywords(command: &str, docs: &Reply, found: &mut Names) {
    let Reply::Array(elements) = docs else { return };
    for (at, element) in elements.iter().enumerate() {
        // Fields are pairs of a name and a value, and an argument can be called `token` too.
        let is_keyword = at % 2 == 1 && elements[at - 1] == Reply::Bulk(b"token".to_vec());
        if is_keyword {
            found.insert(format!("{command} {}", element.text()));
        }
        add_keywords(command, element, found);
    }
}

/// `set`, `set NX`, `client|kill`, `client|kill ID`, …
fn commands(client: &mut Client) -> Names {
    let names = client.line("COMMAND LIST").texts();
    let mut found: Names = names.iter().cloned().collect();
    for name in &names {
        if !names.iter().any(|other| other.starts_with(&format!("{name}|"))) {
            add_keywords(name, &client.cmd(&["COMMAND", "DOCS", name]), &mut found);
        }
    }
    found
}

/// Hidden directives answer only to their full names, so each name of this build is tried too.
fn directives(client: &mut Client) -> Names {
    let known = rows().iter().flat_map(|row| [Some(row.name), row.alias]).flatten();
    let mut found = Names::new();
    for pattern in known.chain(["*"]) {
        let reply = client.cmd(&["CONFIG", "GET", pattern]);
        found.extend(reply.elements().iter().step_by(2).map(Reply::text));
    }
    found
}

/// The long options in a program's `--help`, without directives and other programs' options.
fn options(program: &Path, directives: &Names) -> Names {
    let help = String::from_utf8(Command::new(program).arg("--help").output().unwrap().stdout);
    let help = help.unwrap();
    let commands = help.lines().filter_map(|line| line.split(" -- ").next());
    commands
        .flat_map(|line| line.split(|c: char| !c.is_ascii_lowercase() && c != '-'))
        .filter_map(|word| word.strip_prefix("--"))
        .filter(|name| !name.is_empty() && *name != "directive" && !directives.contains(*name))
        .map(|name| format!("--{name}"))
        .collect()
}

/// A leader and a follower with what some metrics need: a key, a snapshot and a second group.
struct Monitored {
    admin_ports: [u16; 2],
    _cluster: Cluster,
}

impl Monitored {
    fn start(program: Option<&Path>) -> Self {
        let place = Place { program: program.map(Path::to_owned), ..Place::default() };
        let admin_ports = [free_port(), free_port()];
        let cluster = Cluster::form(admin_ports.iter().map(|port| {
            let admin = ["--admin-port", &port.to_string(), "--admin-token", "token"];
            Node::at(&place, &admin)
        }));
        for line in ["SET key value", "BGREWRITEAOF", "RAFT.GROUP SPLIT 0"] {
            let reply = cluster.nodes[0].operate(line);
            assert!(!reply.is_any_error(), "{line}: {reply:?}");
        }
        assert!(cluster.nodes[0].operate("NOSUCH").is_any_error());
        Self { admin_ports, _cluster: cluster }
    }

    /// `name type` of each metric, and `name label` of each of its labels.
    fn metrics(&self) -> Names {
        let mut found = Names::new();
        for port in self.admin_ports {
            let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
            let request = "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\
                           Authorization: Bearer token\r\nConnection: close\r\n\r\n";
            stream.write_all(request.as_bytes()).unwrap();
            let mut page = String::new();
            stream.read_to_string(&mut page).unwrap();
            let mut family = "";
            for line in page.lines() {
                if let Some(typed) = line.strip_prefix("# TYPE ") {
                    family = typed.split(' ').next().unwrap();
                    found.insert(typed.to_owned());
                } else if let Some((_, labels)) = line.split_once('{') {
                    let labels = labels.split("\",").filter_map(|label| label.split_once("=\""));
                    found.extend(labels.map(|(label, _)| format!("{family} {{{label}}}")));
                }
            }
        }
        found
    }
}

fn path_of(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("releases/names").join(file)
}

fn name_in(line: &str) -> &str {
    line.split_once(' ').expect("a release and a name").1
}

/// Appends the names that `release` is the first to have.
pub(super) fn record(program: &Path, release: &str) {
    let write = |file: &str, names: &Names| {
        let mut text = fs::read_to_string(path_of(file)).unwrap();
        let known: Names = text.lines().map(|line| name_in(line).to_owned()).collect();
        text.extend(names.difference(&known).map(|name| format!("{release} {name}\n")));
        fs::write(path_of(file), text).unwrap();
    };
    let server = Server::start_release(program, &[]);
    let directives = directives(&mut server.client());
    write("commands.txt", &commands(&mut server.client()));
    write("directives.txt", &directives);
    write("options.txt", &options(program, &directives));
    write("lock-options.txt", &options(&program.with_file_name("holdfast-lock"), &Names::new()));
    let has_metrics = directives.contains("admin-port");
    let metrics = has_metrics.then(|| Monitored::start(Some(program)).metrics());
    write("metrics.txt", &metrics.unwrap_or_default());
}

/// The lines of `file` whose names are not among `present`.
fn missing(file: &str, present: &Names) -> Vec<String> {
    let released = fs::read_to_string(path_of(file)).unwrap();
    assert!(!released.is_empty(), "no release has anything in {file}");
    released.lines().filter(|line| !present.contains(name_in(line))).map(str::to_owned).collect()
}

#[track_caller]
fn assert_kept(file: &str, present: &Names) {
    let missing = missing(file, present);
    assert!(missing.is_empty(), "released, and gone from this build ({file}): {missing:#?}");
}

#[test]
fn released_commands_directives_and_options_are_kept() {
    let server = Server::start(Kind::Ours, &[]);
    let directives = directives(&mut server.client());
    assert_kept("commands.txt", &commands(&mut server.client()));
    assert_kept("directives.txt", &directives);
    let program = Kind::Ours.binary().unwrap();
    assert_kept("options.txt", &options(&program, &directives));
    let lock = program.with_file_name("holdfast-lock");
    if lock.is_file() {
        assert_kept("lock-options.txt", &options(&lock, &Names::new()));
    } else {
        skip::missing_tool("the options of holdfast-lock, which is not built");
    }
}

#[test]
fn released_metrics_are_kept_and_all_are_in_the_reference() {
    let (monitored, mut present) = (Monitored::start(None), Names::new());
    // Some appear only once a member has been measured, or a snapshot has been written.
    let is_complete = is_true_within(TIME_LIMIT, || {
        present.extend(monitored.metrics());
        missing("metrics.txt", &present).is_empty()
    });
    assert!(is_complete, "released, and gone: {:#?}", missing("metrics.txt", &present));

    let reference = crate::generated::metrics::reference();
    for name in present.iter().filter_map(|line| line.split(' ').next()) {
        let is_listed = |ending| reference.contains(&format!("| `{name}{ending}` |"));
        assert!(is_listed("") || is_listed("_total"), "the reference's generator misses {name}");
    }
}
