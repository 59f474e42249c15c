//! What README.md and PROTOCOL.md say is true: the tests that they name exist, their SQL refuses a
//! former holder, and their test vectors are right. The SQL needs Python.

use std::collections::HashMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use holdfast_tests::skip;
use redlock_client::{Error, RedLock, Retry};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::common::fake::FakeNode;
use crate::common::server::{Server, our_binary, ours};
use crate::common::{BOUND, LONG, eventually_async, patient};

const README: &str = include_str!("../../README.md");
const PROTOCOL: &str = include_str!("../../PROTOCOL.md");

/// The text between the first `start` and the next `end`.
fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(start).unwrap_or_else(|| panic!("no {start:?}"));
    rest.split_once(end).map_or(rest, |(found, _)| found)
}

/// The cells of a table of test vectors, by row.
fn vectors(heading: &str) -> Vec<Vec<&'static str>> {
    let section = between(PROTOCOL, &format!("\n### {heading}\n"), "\n#");
    let rows = section.lines().filter(|line| line.starts_with('|')).skip(2);
    rows.map(|row| row.trim_matches('|').split('|').map(str::trim).collect()).collect()
}

#[test]
fn the_tests_that_the_readme_names_exist() {
    let section = between(README, "\n## What breaks in other libraries", "\n## ");
    let named = section.split('`').filter_map(|word| word.split_once("::"));
    let mut count = 0;
    for (file, test) in named {
        let path =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/client").join(format!("{file}.rs"));
        let source = std::fs::read_to_string(path).unwrap();
        assert!(source.contains(&format!("fn {test}(")), "tests/{file}.rs has no test {test}");
        count += 1;
    }
    assert!(count > 5, "only {count} tests are named");
}

/// Runs the three statements of README.md as two holders that read before either writes.
const SQL_TEST: &str = "
import sqlite3, sys
create, claim, write = sys.argv[1].split(';')[:3]
database = sqlite3.connect(':memory:')
database.execute(create)
database.execute('INSERT INTO account (id, balance) VALUES (1, 100)')
def read(token):
    return database.execute(claim, {'id': 1, 'token': token}).fetchone()
def set_balance(token, balance):
    return database.execute(write, {'id': 1, 'token': token, 'balance': balance}).rowcount
assert read(7) == (100,)
assert read(8) == (100,)
assert set_balance(7, 150) == 0, 'a former holder was not refused'
assert set_balance(8, 150) == 1
assert read(7) is None
assert read(8) == (150,)
";

#[test]
fn the_sql_refuses_a_former_holder() {
    let statements = between(README, "```sql\n", "```");
    match Command::new("python3").args(["-c", SQL_TEST, statements]).output() {
        Ok(output) => {
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
        Err(error) => {
            skip::missing_tool(&format!("the SQL of README.md: cannot run python3: {error}"))
        }
    }
}

#[test]
fn the_script_of_latches_is_the_crates() {
    let script = between(PROTOCOL, "```lua\n", "\n```");
    assert!(include_str!("../../src/net/protocol/script.rs").contains(script), "{script}");
}

#[tokio::test]
async fn quorums() {
    for row in vectors("Quorums") {
        let row: Vec<usize> = row.iter().map(|cell| cell.parse().unwrap()).collect();
        // Nothing listens on these ports. The error tells the quorum.
        let nodes = (1..=row[0]).map(|port| format!("redis://127.0.0.1:{port}"));
        let redlock = RedLock::builder().nodes(nodes).retry(Retry::none()).build().unwrap();
        let lock = redlock.lock("k", LONG);
        let semaphores = [2, 3, 10].map(|limit| lock.clone().permits(1, limit));
        for (lock, expected) in [lock].iter().chain(&semaphores).zip(&row[1..]) {
            match lock.try_acquire().await {
                Err(Error::Unreachable { quorum, .. }) => assert_eq!(quorum, *expected, "{row:?}"),
                other => panic!("{other:?}"),
            }
        }
    }
}

#[tokio::test]
async fn deadlines() {
    let nodes = FakeNode::native(1).await;
    let redlock = patient(&nodes).build().unwrap();
    for row in vectors("Deadlines") {
        let [ttl, held] = [0, 1].map(|cell| Duration::from_millis(row[cell].parse().unwrap()));
        let guard = redlock.lock(row[0], ttl).acquire().await.unwrap();
        let remaining = guard.remaining();
        // A busy machine may have taken some seconds.
        assert!(remaining <= held && remaining + held / 2 > held, "{remaining:?} of {held:?}");
    }
}

#[tokio::test]
async fn tokens() {
    for row in vectors("Tokens") {
        let counters: Vec<&str> = row[0].split(' ').collect();
        let nodes = FakeNode::native(counters.len()).await;
        for (node, counter) in nodes.iter().zip(counters) {
            match counter {
                "-" => node.blackhole(),
                counter => node.set_counter(counter.parse().unwrap()),
            }
        }
        let redlock = patient(&nodes).build().unwrap();
        let guard = redlock.lock("k", LONG).acquire().await.unwrap();
        assert_eq!(guard.token(), Some(row[1].parse().unwrap()), "{row:?}");
        let fenced = (1..).zip(&nodes).filter(|(_, node)| node.count("LOCK.RENEW") > 0);
        let fenced: Vec<String> = fenced.map(|(number, _)| number.to_string()).collect();
        assert_eq!(fenced.join(" "), row[2], "{row:?}");
    }
}

/// The names of fields in the table of PROTOCOL.md, for the lock, its holders and its waiters.
fn fields_of(what: &str) -> Vec<&'static str> {
    let table = between(PROTOCOL, "| field | of | value |\n", "\n\n");
    let rows = table.lines().map(|row| row.trim_matches('|').split(" | ").collect::<Vec<_>>());
    let rows = rows.filter(|row| row[1].contains(what));
    rows.flat_map(|row| row[0].split('`').skip(1).step_by(2)).collect()
}

/// Whether a reply in RESP2 has this text as an element.
fn has(reply: &str, text: &str) -> bool {
    reply.contains(&format!("\r\n${}\r\n{text}\r\n", text.len()))
}

#[tokio::test]
async fn the_reply_of_lock_info_has_the_fields_of_the_table() {
    let servers = ours(1).await;
    let server = &servers[0];
    let redlock = RedLock::builder().node(server.url()).node_timeout(BOUND).build().unwrap();
    let lock = redlock.lock("k", LONG).permits(2, 2).describe("me").delay(LONG);
    let session = redlock.session(LONG).await.unwrap();
    let held = session.keep(lock.acquire().await.unwrap()).await.unwrap();
    let waiting = tokio::spawn(async move { drop(lock.acquire_for(LONG).await) });
    eventually_async("it waits", async || {
        server.call("INFO locks").await.contains("locks_waiting:1\r\n")
    })
    .await;
    let mut seen = server.call("LOCK.INFO k").await;
    waiting.abort();
    drop(held);
    // The time that this one has is over at once. Then its delay begins.
    server.call("LOCK.ACQUIRE d a 1 DELAY 60000").await;
    eventually_async("the delay begins", async || {
        server.call("LOCK.ACQUIRE d b 1").await;
        has(&server.call("LOCK.INFO d").await, "delayed")
    })
    .await;
    seen += &server.call("LOCK.INFO d").await;
    let mut expected: Vec<&str> = ["lock", "holder", "waiter"].map(fields_of).concat();
    for field in &expected {
        assert!(has(&seen, field), "LOCK.INFO has no {field}: {seen}");
    }
    // Values that are texts too.
    expected.extend(["permits", "exclusive"]);
    // An owner is longer than any name.
    let is_name = |text: &&str| {
        (3..20).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_lowercase())
    };
    for text in seen.split("\r\n").filter(is_name) {
        assert!(expected.contains(&text), "PROTOCOL.md does not know {text}: {seen}");
    }
}

#[tokio::test]
async fn conversation() {
    let servers = [Server::start(&our_binary(), &["--lock-token-floor", "0"]).await];
    let section = between(PROTOCOL, "\n### Conversation\n", "\n#");
    let mut clients = HashMap::new();
    for client in ["A", "B", "C"] {
        let stream = TcpStream::connect(("127.0.0.1", servers[0].port)).await.unwrap();
        clients.insert(client, stream);
    }
    let mut waiting = 0;
    for line in between(section, "```text\n", "```").lines() {
        let (client, text) = line.split_once(['>', '<']).unwrap();
        let text = text.trim_start();
        let stream = clients.get_mut(client).unwrap();
        if line.starts_with(&format!("{client}>")) {
            stream.write_all(format!("{text}\r\n").as_bytes()).await.unwrap();
            if text.contains("BLOCK") {
                waiting += 1;
                let expected = format!("locks_waiting:{waiting}\r\n");
                eventually_async("it waits", async || {
                    servers[0].call("INFO locks").await.contains(&expected)
                })
                .await;
            }
            continue;
        }
        let is_error = text.starts_with('-');
        let expected = if is_error { text.to_owned() } else { text.replace(' ', "\r\n") } + "\r\n";
        let mut reply = vec![0; expected.len()];
        let read = tokio::time::timeout(BOUND, stream.read_exact(&mut reply)).await;
        assert!(read.is_ok_and(|read| read.is_ok()), "{line}: the reply is shorter");
        assert_eq!(String::from_utf8_lossy(&reply), expected, "{line}");
    }
}
