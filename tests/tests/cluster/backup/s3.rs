//! `backup-url` with a real S3 server: the SeaweedFS that HOLDFAST_WEED_BIN names.

use std::io::Write;
use std::process::Command;

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::process::Process;
use holdfast_tests::program::succeeded;
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::skip;
use holdfast_tests::wait::wait_until;

use super::continuous::{assert_refused, wait_until_backed_up};

const KEYS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "tests"), ("AWS_SECRET_ACCESS_KEY", "the-secret-of-the-tests")];

/// A bucket is a directory of SeaweedFS's filer, which needs no signature.
fn make_bucket(filer: u16) -> std::io::Result<String> {
    let mut http = std::net::TcpStream::connect(("127.0.0.1", filer))?;
    http.write_all(b"POST /buckets/backups/ HTTP/1.0\r\nContent-Length: 0\r\n\r\n")?;
    std::io::read_to_string(http)
}

#[test]
fn a_store_that_is_down_or_hangs_stops_no_write_and_catches_up() {
    let Some(weed) = std::env::var_os("HOLDFAST_WEED_BIN") else {
        return skip::missing_tool("backups to S3: HOLDFAST_WEED_BIN names no SeaweedFS");
    };
    let (mut store, port) = (Process::new("seaweedfs"), free_port());
    let (key, endpoint) = (store.dir().join("key"), format!("http://127.0.0.1:{port}"));
    std::fs::write(&key, "0123456789abcdef".repeat(4)).unwrap();
    let (url, access) = (
        "s3://backups/of tests",
        ["--backup-endpoint", &endpoint, "--backup-key-file", key.to_str().unwrap()],
    );
    let args = [&access[..], &["--backup-url", url, "--backup-lag", "1"]].concat();
    let environment = KEYS.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
    let cluster = Cluster::form((0..2).map(|_| Node::within(&environment, &args)));
    let mut client = cluster.nodes[1].client();
    assert_eq!(client.line("SETRANGE large 9000000 x").int(), 9_000_001);
    assert_eq!(client.info("persistence", "backup_age_seconds"), "-1.000");

    let mut server = Command::new(weed);
    server.args([
        "server",
        "-dir=.",
        "-ip=127.0.0.1",
        "-master.telemetry=false",
        "-master.peers=none",
        "-master.volumeSizeLimitMB=64",
        "-volume.max=100",
        "-s3",
        "-s3.port.iceberg=0",
    ]);
    let filer = free_port();
    for (part, port) in
        [("master", free_port()), ("volume", free_port()), ("filer", filer), ("s3", port)]
    {
        server.args([format!("-{part}.port={port}"), format!("-{part}.port.grpc={}", free_port())]);
    }
    server.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
    store.spawn(server.current_dir(store.dir()).envs(KEYS));
    wait_until("the bucket exists", || {
        make_bucket(filer).is_ok_and(|answer| answer.contains("201 Created"))
    });
    wait_until_backed_up(&mut client);
    store.signal("STOP");
    let mut count = 0;
    wait_until("the age tells it", || {
        count = client.line("INCR n").int();
        client.info("persistence", "backup_age_seconds").parse::<f64>().unwrap() > 2.0
    });
    store.signal("CONT");
    assert!(cluster.nodes[0].operate("RAFT.TRANSFER_LEADER").text().starts_with("OK"));
    wait_until_backed_up(&mut client);

    let run = |words: &[&str], secret: &str| {
        Command::new(Kind::Ours.binary().unwrap())
            .envs(KEYS)
            .env(KEYS[1].0, secret)
            .args(access)
            .args(words)
            .output()
            .unwrap()
    };
    let mut copy = Server::start(Kind::Ours, &[]);
    copy.kill();
    succeeded(&run(&["--restore", url, "--dir", copy.dir().to_str().unwrap()], KEYS[1].1));
    copy.start_again(&[]).unwrap();
    assert_eq!(
        (copy.client().line("INCR n").int(), copy.client().line("STRLEN large").int()),
        (count + 1, 9_000_001)
    );
    assert_refused(&run(&["--list-backups", url], "wrong"), "SignatureDoesNotMatch");
    assert_refused(
        &run(&["--list-backups", "s3://backups/other"], KEYS[1].1),
        "there is no backup",
    );
    std::fs::write(&key, "f".repeat(64)).unwrap();
    assert_refused(&run(&["--verify-backup", url], KEYS[1].1), "not written with the key");
}
