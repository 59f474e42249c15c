//! `docs/reference/metrics.md`, from the sources of the admin port.
//!
//! A running server shows only the metrics that its state calls for, so the names and descriptions
//! are read from the string literals. `releases` checks that none is missed.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::server::free_port;

use super::NOTICE;

const INTRODUCTION: &str = "\
The [admin port](../operating/monitoring.md#the-admin-port) serves these at `/metrics`, with their types and labels. A metric is absent while it has nothing
to show. With several Raft groups, `holdfast_raft_group_…` has the label `group`, and the other metrics of Raft are those of group 0.
";

/// The headings, each with a file in `server/src/admin_port/metrics`.
const SECTIONS: [(&str, &str); 3] = [
    ("Locks, jobs, latency, clock and disk", "own.rs"),
    ("Raft, in etcd's terms", "raft.rs"),
    ("INFO, under redis_exporter's names", "names.rs"),
];

/// A string literal, and the code between the one before it and this one, without white space.
struct Literal {
    before: String,
    text: String,
}

fn literals(source: &str) -> Vec<Literal> {
    let code = source.split("#[cfg(test)]").next().unwrap();
    let code: Vec<_> = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let code = code.join("\n");
    let parts: Vec<&str> = code.split('"').collect();
    let literal = |[before, text]: &[&str; 2]| Literal {
        before: before.split_whitespace().collect(),
        text: text.replace("\\\n", "").split_whitespace().collect::<Vec<_>>().join(" "),
    };
    let mut literals: Vec<_> = parts.as_chunks().0.iter().map(literal).collect();
    // Gives the last literal something that follows it.
    literals.push(literal(&[parts[parts.len() - 1], ""]));
    literals
}

/// The description of the metric that `literals[at]` names; `None` if it names none.
fn description(literals: &[Literal], at: usize) -> Option<String> {
    let (name, next) = (&literals[at], &literals[at + 1]);
    let is_name = ["redis_", "holdfast_"].iter().any(|start| name.text.starts_with(start));
    let is_sentence = |literal: &&Literal| literal.text.starts_with(char::is_uppercase);
    if !is_name {
        None
    } else if next.before.starts_with(",help,") {
        literals[..at].iter().rfind(is_sentence).map(|help| help.text.clone())
    } else if name.before == "," && next.before.trim_start_matches(',').starts_with(')') {
        Some(format!("`{}` of INFO", literals[at - 1].text))
    } else if name.before.ends_with('(') || is_sentence(&next) {
        literals[at..].iter().find(is_sentence).map(|help| help.text.clone())
    } else {
        // A field of INFO, such as `redis_version`.
        None
    }
}

pub(super) fn reference() -> String {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../server/src/admin_port/metrics");
    let mut text = format!("# Metrics\n\n<!-- {NOTICE} -->\n\n{INTRODUCTION}");
    for (title, file) in SECTIONS {
        text += &format!("\n## {title}\n\n| metric | description |\n| --- | --- |\n");
        let literals = literals(&fs::read_to_string(dir.join(file)).unwrap());
        for at in 0..literals.len() - 1 {
            if let Some(description) = description(&literals, at) {
                text += &format!("| `{}` | {description} |\n", literals[at].text);
            }
        }
    }
    text
}

#[test]
fn the_reference_has_every_metric_that_a_cluster_serves() {
    let ports = [free_port(), free_port()];
    let start =
        |port: &u16| Node::new(&["--admin-port", &port.to_string(), "--admin-token", "token"]);
    let cluster = Cluster::form(ports.iter().map(start));
    // Some metrics need a key, a snapshot, a second group or an error.
    for line in ["SET key value", "BGREWRITEAOF", "RAFT.GROUP SPLIT 0"] {
        let reply = cluster.nodes[0].operate(line);
        assert!(!reply.is_any_error(), "{line}: {reply:?}");
    }
    assert!(cluster.nodes[0].operate("NOSUCH").is_any_error());

    let reference = reference();
    for port in ports {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        let request = "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\
                       Authorization: Bearer token\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).unwrap();
        let mut page = String::new();
        stream.read_to_string(&mut page).unwrap();
        assert!(page.contains("# TYPE "), "{page}");
        for name in page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next())
        {
            let is_listed = |ending| reference.contains(&format!("| `{name}{ending}` |"));
            assert!(
                is_listed("") || is_listed("_total"),
                "the reference's generator misses {name}"
            );
        }
    }
}
