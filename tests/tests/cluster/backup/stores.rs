//! What S3 servers and their settings get wrong.

use std::io::Write;
use std::process::{Command, Output};

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::preload::Environment;
use holdfast_tests::program::succeeded;
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::wait::wait_until;

use super::continuous::{assert_refused, moment, wait_until_backed_up};
use super::forks::{wait_for_error, wait_for_no_error};
use super::mock_s3::{MockS3, Refusal, URL};

/// It always has keys and an endpoint, so nothing falls back to Amazon's services.
fn environment(store: &MockS3, more: &[(&str, &str)]) -> Environment {
    let own = [
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_ENDPOINT_URL_S3", &store.endpoint),
    ];
    own.iter().chain(more).map(|(name, value)| ((*name).into(), (*value).into())).collect()
}

fn args(store: &MockS3) -> [&str; 8] {
    [
        "--appendonly",
        "yes",
        "--backup-url",
        URL,
        "--backup-lag",
        "1",
        "--backup-endpoint",
        &store.endpoint,
    ]
}

fn start(store: &MockS3, variables: &[(&str, &str)]) -> Server {
    Server::start_in(Kind::Ours, &args(store), &environment(store, variables))
}

fn run(store: &MockS3, variables: &[(&str, &str)], words: &[&str]) -> Output {
    let mut command = Command::new(Kind::Ours.binary().unwrap());
    command.envs(environment(store, variables)).args(args(store)).args(words).output().unwrap()
}

#[test]
fn settings_are_trimmed_or_refused_by_name_and_the_directive_wins() {
    let (store, other) = (MockS3::start(), MockS3::start());
    for name in ["AWS_ACCESS_KEY_ID", "AWS_REGION", "AWS_SESSION_TOKEN"] {
        assert_refused(&run(&store, &[(name, "a\nb")], &["--check"]), name);
    }
    for endpoint in ["http://127.0.0.1:99999", "http://127.0.0.1:9000x", "127.0.0.1:9000"] {
        assert_refused(
            &run(&store, &[], &["--backup-endpoint", endpoint, "--check"]),
            "backup-endpoint is",
        );
    }
    let server = start(
        &store,
        &[
            ("AWS_ACCESS_KEY_ID", "id\n"),
            ("AWS_REGION", "north\r\n"),
            ("AWS_ENDPOINT_URL_S3", &other.endpoint),
        ],
    );
    wait_until_backed_up(&mut server.client());
    let first = store.state().requests[0].clone();
    assert!(first.contains("credential=id/") && first.contains("/north/s3/"), "{first}");
    assert!(other.state().requests.is_empty());
}

#[test]
fn a_store_without_conditional_writes_is_named() {
    let store = MockS3::start();
    store.set_fault(|head| {
        *head = head.replace("if-none-match", "ignored");
        None
    });
    let server = start(&store, &[]);
    wait_for_error(&mut server.client(), "ignores If-None-Match");
    wait_until_backed_up(&mut server.client());
    store.set_fault(|head| head.contains("if-none-match").then_some(Refusal::Status(501, "")));
    wait_for_error(&mut server.client(), "needs conditional writes");
}

#[test]
fn object_lock_gets_its_checksums_and_pruning_needs_no_bulk_deletion() {
    const LOCKED: &str = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters";
    let store = MockS3::start();
    store.set_fault(|head| match head.split(' ').next() {
        Some("put") if !head.contains("x-amz-checksum-sha256") => {
            Some(Refusal::Status(400, LOCKED))
        }
        Some("delete") => Some(Refusal::Status(403, "AccessDenied")),
        _ => None,
    });
    let server = start(&store, &[]);
    assert!(server.client().line("CONFIG SET backup-interval 1 backup-retention 1").is_ok());
    wait_for_error(&mut server.client(), "old objects are not deleted");
    let has_first = || store.state().objects.contains_key("prefix/records/0000000001/0000000000");
    assert!(has_first());
    store.set_fault(|_| None);
    wait_until("the first segment is deleted", || !has_first());
    wait_for_no_error(&mut server.client());
}

#[test]
fn a_silent_connection_stalls_no_upload_and_a_restore_outlasts_refusals() {
    let store = MockS3::start();
    let mut silence = Some(Refusal::Silence);
    store
        .set_fault(move |head| silence.take_if(|_| head.starts_with("put /bucket/prefix/records")));
    let mut server = start(&store, &[]);
    let mut client = server.client();
    assert!(client.line("SET k v").is_ok());
    wait_until_backed_up(&mut client);
    // Nothing has been written since.
    let quiet = moment(&mut client);
    wait_until_backed_up(&mut client);
    server.kill();
    let mut first = None;
    store.set_fault(move |head| {
        let is_down = head.contains("/parts/")
            && first.get_or_insert_with(std::time::Instant::now).elapsed().as_secs() < 6;
        is_down.then_some(Refusal::Status(503, "SlowDown"))
    });
    let told = run(&store, &[], &["--verify-backup", URL, "--until", &quiet]);
    assert!(succeeded(&told).contains("restores 1 keys"));
    assert!(String::from_utf8_lossy(&told.stderr).contains("asked again: 503"));
}

#[test]
fn a_follower_shows_that_the_backup_is_gone() {
    let (store, ports) = (MockS3::start(), [free_port(), free_port()]);
    let cluster = Cluster::form(ports.iter().map(|port| {
        Node::within(
            &environment(&store, &[]),
            &[&args(&store)[2..], &["--admin-port", &port.to_string()]].concat(),
        )
    }));
    let is_healthy = |check: &str| {
        let mut http = std::net::TcpStream::connect(("127.0.0.1", ports[1])).unwrap();
        write!(http, "GET /health/{check} HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
        std::io::read_to_string(http).unwrap().contains("200 OK")
    };
    let mut follower = cluster.nodes[1].client();
    wait_until_backed_up(&mut follower);
    store.set_fault(|head| {
        head.contains("/parts/0")
            .then_some(Refusal::Status(403, "AccessDenied"))
            .filter(|_| head.starts_with("put"))
    });
    store.state().objects.clear();
    wait_for_error(&mut follower, "has lost data");
    wait_until("no age is shown", || {
        follower.info("persistence", "backup_age_seconds") == "-1.000"
    });
    assert!(!is_healthy("backup") && is_healthy("ready"));
    store.set_fault(|_| None);
    wait_until("the backup works again", || is_healthy("backup"));
}

#[test]
fn a_segment_that_a_new_leader_downloads_does_not_count_as_data() {
    const LEN: i64 = 9_000_000;
    const DRIFT_MAX: i64 = 2 << 20;
    let store = MockS3::start();
    let cluster =
        Cluster::form((0..2).map(|_| Node::within(&environment(&store, &[]), &args(&store))));
    let (mut leader, mut follower) = (cluster.nodes[0].client(), cluster.nodes[1].client());
    wait_until_backed_up(&mut leader);
    // The large segment stays the last one, and its download never ends.
    let mut large: Option<String> = None;
    store.set_fault(move |head| {
        let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        match &large {
            Some(_) if head.starts_with("put") => return Some(Refusal::Status(503, "")),
            Some(path) if head.starts_with(&format!("get {path} ")) => return Some(Refusal::Stall),
            None if len > Some(LEN) => large = head.split(' ').nth(1).map(str::to_owned),
            _ => {}
        }
        None
    });
    assert!(leader.cmd(&["SET", "large", &"v".repeat(LEN as usize)]).is_ok());
    wait_until("the store has it", || {
        store.state().objects.values().any(|object| object.len() > LEN as usize)
    });
    assert_eq!(follower.line("STRLEN large").int(), LEN);
    let mut memory = || {
        let info = follower.line("INFO memory").text();
        let field = |name| -> i64 {
            info.lines().find_map(|line| line.strip_prefix(name)?.parse().ok()).unwrap()
        };
        (field("used_memory:") - field("mem_not_counted_for_evict:"), field("mem_backup_buffer:"))
    };
    let (before, _) = memory();
    assert!(cluster.nodes[0].operate("RAFT.TRANSFER_LEADER").text().starts_with("OK"));
    wait_until("the download is charged to the backup", || {
        let (counted, of_backup) = memory();
        assert!(counted < before + DRIFT_MAX, "{counted} bytes count, and {before} did before");
        of_backup > LEN
    });
}
