//! The server needs little more memory than it counts, and returns what it does not use.
#![allow(clippy::unwrap_used)]

use std::fmt::Write;
use std::time::Duration;

use holdfast_tests::client::Client;
use holdfast_tests::modes::each_mode;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::is_true_within;

const MIB: u64 = 1 << 20;
/// Time limit for returning memory, from 1 s after the deletion on.
const RETURNED_WITHIN: Duration = Duration::from_secs(19);

/// Sends `count` commands over several connections, so that each worker thread allocates memory.
fn fill(server: &Server, count: usize, command: impl Fn(usize) -> String + Sync) {
    const CLIENTS: usize = 8;
    const BATCH: usize = 100;
    std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            let command = &command;
            scope.spawn(move || {
                let mut connection = server.client();
                let share = count / CLIENTS;
                for from in (client * share..(client + 1) * share).step_by(BATCH) {
                    let mut text = String::new();
                    for n in from..from + BATCH {
                        write!(text, "{}\r\n", command(n)).unwrap();
                    }
                    connection.send_raw(text.as_bytes()).unwrap();
                    for _ in from..from + BATCH {
                        assert!(!connection.read().is_error(""), "no command is refused");
                    }
                }
            });
        }
    });
}

fn shrinks_after(server: &Server, client: &mut Client, what: &str, command: &str) {
    let full = server.rss_bytes();
    assert!(full > 90 * MIB, "{what}: only {full} bytes were used");
    assert!(!client.line(command).is_error(""));
    // Counters are updated within a moment. After this, send nothing: a busy thread returns memory
    // by itself, and this test is about idle ones.
    std::thread::sleep(Duration::from_secs(1));
    // In a cluster the log still holds the deleted data until the next snapshot.
    let used: u64 = client.info("memory", "used_memory").parse().unwrap();
    let mut rss = full;
    let is_returned = is_true_within(RETURNED_WITHIN, || {
        rss = server.rss_bytes();
        rss <= used + used / 4 + 48 * MIB
    });
    assert!(is_returned, "{what}: {rss} of {full} bytes are kept, {used} are used");
}

#[test]
fn memory_goes_back_to_the_system_after_much_was_deleted() {
    let value = "x".repeat(400);
    for mode in [&[][..], &["--raft", "yes"]] {
        let server = Server::start(Kind::Ours, mode);
        let mut client = server.client();
        if mode.contains(&"--raft") {
            assert!(client.line("RAFT.CLUSTER INIT").text().starts_with("OK"));
        }
        fill(&server, 240_000, |n| format!("SET key:{n} {value}"));
        shrinks_after(&server, &mut client, &format!("FLUSHALL {mode:?}"), "FLUSHALL");
        fill(&server, 240_000, |n| format!("HSET hash {n} {value}"));
        shrinks_after(&server, &mut client, &format!("DEL {mode:?}"), "DEL hash");
        assert_eq!(client.line("PING").text(), "PONG");
    }
}

/// While no client sends anything, less memory is worth returning: 20 MiB here.
#[test]
fn an_idle_server_returns_less_memory_too() {
    let server = Server::start(Kind::Ours, &[]);
    let mut client = server.client();
    let before = server.rss_bytes();
    let value = "x".repeat(1000);
    fill(&server, 20_000, |n| format!("SET key:{n} {value}"));
    assert!(server.rss_bytes() > before + 20 * MIB);
    assert!(client.line("FLUSHALL").is_ok());
    let mut rss = 0;
    let is_returned = is_true_within(RETURNED_WITHIN, || {
        rss = server.rss_bytes();
        rss < before + 10 * MIB
    });
    assert!(is_returned, "{rss} bytes are left of {before} at the start");
}

/// Peak resident memory since the last call, in bytes; `None` if the system does not report it.
fn peak_bytes(server: &Server) -> Option<u64> {
    let process = format!("/proc/{}", server.pid());
    let status = std::fs::read_to_string(format!("{process}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    std::fs::write(format!("{process}/clear_refs"), "5").ok()?;
    Some(line.trim().trim_end_matches(" kB").parse::<u64>().ok()? * 1024)
}

#[test]
fn a_large_value_is_in_memory_only_once() {
    const LEN: usize = 100 << 20;
    let server = Server::start(Kind::Ours, &[]);
    let mut client = server.client();
    if peak_bytes(&server).is_none() {
        return holdfast_tests::skip::unsupported("the peak of a process's memory cannot be read");
    }
    let before = server.rss_bytes();
    let value = vec![b'v'; LEN];
    assert!(client.cmd(&[&b"SET"[..], b"large", &value]).is_ok());
    let peak = peak_bytes(&server).unwrap() - before;
    assert!(peak < LEN as u64 + 40 * MIB, "{} MiB for a value of 100 MiB", peak / MIB);
    // The value is stored as it was sent, also with an option after it and another command in the
    // same read.
    let mut both = holdfast_tests::client::encode(&[&b"SET"[..], b"large", &value, b"GET"]);
    both.extend(holdfast_tests::client::encode(&["STRLEN", "large"]));
    client.send_raw(&both).unwrap();
    assert_eq!(client.read().text().len(), LEN);
    assert_eq!(client.read().int(), LEN as i64);
    assert_eq!(client.line("APPEND large tail").int(), LEN as i64 + 4);
    assert_eq!(client.cmd(&["GETRANGE", "large", "-6", "-1"]).text(), "vvtail");
    for line in ["MULTI", "EXEC"] {
        let _ = client.line(line);
        if line == "MULTI" {
            assert_eq!(client.cmd(&[&b"SET"[..], b"other", &value]).text(), "QUEUED");
        }
    }
    assert_eq!(client.line("STRLEN other").int(), LEN as i64);
}

#[test]
fn a_stream_needs_little_more_than_is_counted() {
    const ADDS: &str = "local job = string.rep('x', 200) for _ = 1, 2000 do redis.call('xadd', KEYS[1], '*', 'job', job) end";
    let server = Server::start(Kind::Ours, &[]);
    let mut client = server.client();
    let before = server.rss_bytes();
    for _ in 0..150 {
        assert!(client.cmd(&["EVAL", ADDS, "1", "jobs"]).is_nil());
    }
    let counted: u64 = client.info("memory", "used_memory").parse().unwrap();
    let resident = server.rss_bytes() - before;
    assert!(resident < counted * 4 / 3, "{resident} bytes are resident for {counted}");
}

#[test]
fn disable_thp_decides_about_huge_pages() {
    for (args, enabled) in [(&[][..], 0), (&["--disable-thp", "no"], 1)] {
        let server = Server::start(Kind::Ours, args);
        let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
        assert!(status.contains(&format!("THP_enabled:\t{enabled}")), "{args:?}: {status}");
    }
}

#[test]
fn a_cache_whose_large_values_shrink_stays_within_a_third_more() {
    const LIMIT: u64 = 300 * MIB;
    let server =
        Server::start(Kind::Ours, &["--maxmemory", "300mb", "--maxmemory-policy", "allkeys-lru"]);
    let mut client = server.client();
    let before = server.rss_bytes();
    for (len, count) in [(124 << 10, 2600), (82 << 10, 8000)] {
        let value = "v".repeat(len);
        for n in 0..count {
            assert!(client.cmd(&["SET", &format!("{len}:{n}"), &value]).is_ok());
        }
    }
    let mut rss = 0;
    // The code of a test's build is larger than that of a release.
    let is_within = is_true_within(RETURNED_WITHIN, || {
        rss = server.rss_bytes() - before;
        rss < LIMIT * 13 / 10
    });
    assert!(is_within, "{} MiB", rss / MIB);
}

#[test]
fn repeated_elements_are_refused_beyond_64_mib() {
    const REFUSED: &str = "ERR value is out of range: the negative counts";
    each_mode(&[], |connect| {
        let (mut client, element) = (connect(), "x".repeat(1 << 20));
        client.cmd(&["SADD", "s", &element]);
        client.cmd(&["ZADD", "z", "1", &element]);
        client.cmd(&["HSET", "h", "field", &element]);
        for line in [
            "SRANDMEMBER s -65",
            "ZRANDMEMBER z -65",
            "ZRANDMEMBER z -65 WITHSCORES",
            "HRANDFIELD h -65 WITHVALUES",
        ] {
            assert!(client.line(line).is_error(REFUSED), "{line}");
        }
        assert!(client.line("EVAL return(#redis.call('srandmember','s',-65)) 0").is_error(REFUSED));
        // A script drops each reply, but a transaction keeps them all.
        let often = "for i = 1, 3 do redis.call('srandmember', 's', -30) end";
        assert!(client.cmd(&["EVAL", often, "0"]).is_nil());
        for line in ["MULTI", "SRANDMEMBER s -2", "SRANDMEMBER s -63", "SRANDMEMBER s -1"] {
            assert!(!client.line(line).is_any_error());
        }
        let replies = client.line("EXEC");
        let [first, second, third] = replies.elements() else { panic!("three replies") };
        assert!(second.is_error(REFUSED));
        assert_eq!([first, third].map(|reply| reply.elements().len()), [2, 1]);
    });
}
