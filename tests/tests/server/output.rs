//! How much memory a client that does not read can make the server use.
#![allow(clippy::unwrap_used)]

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::{TIME_LIMIT, wait_until};

const MIB: u64 = 1 << 20;
/// If a socket accepts nothing for this long, the buffers on both sides are full.
const FULL: Duration = Duration::from_secs(2);

/// Sends `bytes` again and again without reading a reply. Returns whether the server closed the
/// connection before `sent_max` bytes were sent or it stopped reading.
fn is_closed_while_sending(server: &Server, bytes: &[u8], sent_max: u64) -> bool {
    let mut socket = TcpStream::connect(server.addr()).unwrap();
    socket.set_write_timeout(Some(FULL)).unwrap();
    let mut sent = 0;
    while sent < sent_max {
        match socket.write(bytes) {
            Ok(0) => return true,
            Ok(count) => sent += count as u64,
            Err(error) => return error.kind() != std::io::ErrorKind::WouldBlock,
        }
    }
    false
}

/// Peak resident memory in bytes.
fn peak_bytes(server: &Process) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() * 1024
}

#[test]
fn a_client_that_has_not_logged_in_and_never_reads_is_closed() {
    for mode in [&[][..], &["--raft", "yes"]] {
        let args = [&["--requirepass", "secret"], mode].concat();
        let server = Server::start(Kind::Ours, &args);
        let commands = b"PING\r\n".repeat(10_000);
        assert!(is_closed_while_sending(&server, &commands, 64 * MIB), "{mode:?}");
        assert!(peak_bytes(&server) < 100 * MIB, "{mode:?}: {}", peak_bytes(&server));
    }
}

#[test]
fn replies_with_parts_of_a_changing_string_do_not_keep_copies_of_it() {
    for mode in [&[][..], &["--raft", "yes"]] {
        let server = Server::start(Kind::Ours, mode);
        let mut client = server.client();
        if mode.contains(&"--raft") {
            assert!(client.line("RAFT.CLUSTER INIT").text().starts_with("OK"));
        }
        let len = client.line(&format!("SETRANGE log {} x", 8 * MIB)).int();
        let before = peak_bytes(&server);
        client.send_raw(&b"APPEND log x\r\nGETRANGE log -65536 -1\r\n".repeat(50)).unwrap();
        for appended in 1..=50 {
            assert_eq!(client.read().int(), len + appended);
            assert_eq!(client.read().text().len(), 65536);
        }
        let grown = peak_bytes(&server).saturating_sub(before);
        assert!(grown < 64 * MIB, "{mode:?}: {grown}");
    }
}

#[test]
fn the_output_limit_holds_while_a_pipeline_runs() {
    let always = &["--appendonly", "yes", "--appendfsync", "always"][..];
    for mode in [&[][..], always, &["--raft", "yes"]] {
        let server = Server::start(Kind::Ours, mode);
        let mut main = server.client();
        if mode.contains(&"--raft") {
            assert!(main.line("RAFT.CLUSTER INIT").text().starts_with("OK"));
        }
        let limit = ["CONFIG", "SET", "client-output-buffer-limit", "normal 2mb 0 0"];
        assert!(main.cmd(&limit).is_ok());
        let member = "x".repeat(20_000);
        for _ in 0..100 {
            main.cmd(&["RPUSH", "list", &member]);
        }
        let before = peak_bytes(&server);
        let mut reader = TcpStream::connect(server.addr()).unwrap();
        reader.write_all(&b"LRANGE list 0 -1\r\n".repeat(200)).unwrap();
        wait_until(&format!("the client is closed, {mode:?}"), || {
            server.log().contains("output buffer limits")
        });
        // Two replies of 2 MB at a time, and memory that the allocator keeps.
        let more = peak_bytes(&server) - before;
        assert!(more < 60 * MIB, "{mode:?}: {more} bytes for a client with a limit of 2 MB");
        assert_eq!(main.line("PING").text(), "PONG");
    }
}

#[test]
fn without_a_limit_commands_wait_for_a_client_that_does_not_read() {
    const GETS: usize = 20_000;
    for mode in [&[][..], &["--raft", "yes"]] {
        let server = Server::start(Kind::Ours, mode);
        let (mut client, mut other) = (server.client(), server.client());
        if !mode.is_empty() {
            assert!(!other.line("RAFT.CLUSTER INIT").is_any_error());
        }
        assert!(other.cmd(&["SET", "k", &"v".repeat(40_000)]).is_ok());
        client.send_raw(&[&b"GET k\r\n".repeat(GETS)[..], b"INCR done\r\n"].concat()).unwrap();
        let mut unread = || unread_bytes(&mut other);
        wait_until("the output piles up", || unread() > 256 * MIB);
        for _ in 0..200 {
            assert!(unread() < 400 * MIB, "{mode:?}");
        }
        assert!(other.line("GET done").is_nil(), "{mode:?}");
        (0..GETS).for_each(|_| assert!(!client.read().is_any_error()));
        assert_eq!(client.read().int(), 1);
    }
}

/// The longest output of any client.
fn unread_bytes(client: &mut Client) -> u64 {
    let list = client.line("CLIENT LIST").text();
    list.split(' ').filter_map(|field| field.strip_prefix("omem=")?.parse().ok()).max().unwrap()
}

/// Asks for 400 MB in one packet that begins with `first`, and reads only once the output has piled up.
fn assert_bounded(connect: impl Fn() -> Client, first: &str, servers: &[&Process]) {
    const READS: usize = 100;
    let mut other = connect();
    let member = "x".repeat(4_000);
    other.line("DEL list");
    other.cmd(&[&["RPUSH", "list"][..], &[&member[..]; 1000]].concat());
    let mut client = connect();
    let pipeline = format!("{first}\r\n{}ECHO end\r\n", "LRANGE list 0 -1\r\n".repeat(READS));
    client.send_raw(pipeline.as_bytes()).unwrap();
    wait_until("the output piles up", || unread_bytes(&mut other) > 240 * MIB);
    assert!(!client.read().is_any_error());
    let reply_len = "*1000\r\n".len() + 1000 * format!("$4000\r\n{member}\r\n").len();
    for _ in 0..READS {
        assert!(unread_bytes(&mut other) < 300 * MIB, "after {first}");
        assert!(client.receive_raw(reply_len, TIME_LIMIT).starts_with(b"*1000"));
    }
    assert_eq!(client.read().text(), "end");
    for server in servers {
        assert!(peak_bytes(server) < 500 * MIB, "after {first}: {}", peak_bytes(server));
    }
}

#[test]
fn commands_wait_within_a_batch_of_long_replies() {
    let server = Server::start(Kind::Ours, &[]);
    assert_bounded(|| server.client(), "INCR n", &[&server]);
}

#[test]
fn in_a_cluster_commands_wait_within_a_batch_of_long_replies() {
    let mut cluster = Cluster::new(2, &[]);
    let follower = 1 - cluster.leader();
    let nodes = &cluster.nodes;
    // Behind a write, reads run at the leader.
    for first in ["GET n", "INCR n"] {
        assert_bounded(|| nodes[follower].client(), first, &[&nodes[0], &nodes[1]]);
    }
    assert_eq!(cluster.client().line("GET n").text(), "1");
}
