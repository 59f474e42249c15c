//! The admin port over plain HTTP: who may use it, what its pages show, and what strangers cannot
//! do.
#![allow(clippy::unwrap_used)]

mod client_ports;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use holdfast_tests::certificates::{Authority, FILES};
use holdfast_tests::client::encode;
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::netns::Net;
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::skip;
use holdfast_tests::wait::wait_until;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};

const BEARER: &str = "Authorization: Bearer s3cret";

/// An admin port.
struct Admin(SocketAddr);

impl Admin {
    /// Starts a server with an admin port and these arguments.
    fn start(args: &[&str]) -> (Server, Self) {
        let port = free_port();
        let text = port.to_string();
        let args = [&["--admin-port", &text][..], args].concat();
        (Server::start(Kind::Ours, &args), Self::at(port))
    }

    fn at(port: u16) -> Self {
        Self((Ipv4Addr::LOCALHOST, port).into())
    }

    fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.0).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        stream
    }

    /// Sends a request. Returns the status and everything after the first line.
    fn ask(&self, method: &str, path: &str, headers: &[&str], body: &str) -> (u16, String) {
        let mut stream = self.connect();
        let mut request = format!("{method} {path} HTTP/1.1\r\nConnection: close\r\n");
        if !headers.iter().any(|header| header.starts_with("Host:")) {
            request.push_str("Host: localhost\r\n");
        }
        headers.iter().for_each(|header| request.push_str(&format!("{header}\r\n")));
        request.push_str(&format!("Content-Length: {}\r\n\r\n{body}", body.len()));
        // The server may answer, and close, before it has read everything.
        let _ = stream.write_all(request.as_bytes());
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        let answer = String::from_utf8_lossy(&answer).into_owned();
        let (first, rest) = answer.split_once("\r\n").unwrap_or_default();
        let status = first.split(' ').nth(1).and_then(|status| status.parse().ok());
        (status.unwrap_or(0), rest.to_owned())
    }

    fn get(&self, path: &str, headers: &[&str]) -> (u16, String) {
        self.ask("GET", path, headers, "")
    }

    fn run(&self, headers: &[&str], commands: &str) -> (u16, String) {
        self.post("/command", headers, commands)
    }

    /// Sends JSON. Returns the status and the body of the answer.
    fn post(&self, path: &str, headers: &[&str], body: &str) -> (u16, String) {
        let headers = [headers, &["Content-Type: application/json"]].concat();
        let (status, answer) = self.ask("POST", path, &headers, body);
        (status, answer.split_once("\r\n\r\n").unwrap_or_default().1.to_owned())
    }
}

/// The value of a metric, with its labels as they are written.
fn metric(page: &str, name: &str) -> Option<f64> {
    page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

#[test]
fn only_those_who_know_a_secret_see_data() {
    let (server, admin) = Admin::start(&["--admin-token", "s3cret"]);
    let mut client = server.client();
    assert!(client.line("ACL SETUSER ann on >pw +info").is_ok());
    assert!(client.line("ACL SETUSER bob on >pw +get ~*").is_ok());
    for path in ["/metrics", "/status", "/events", "/lock-events", "/load"] {
        assert_eq!(admin.get(path, &[]).0, 401, "{path}");
        assert_eq!(admin.get(path, &["Authorization: Bearer wrong"]).0, 401, "{path}");
        assert_eq!(admin.get(path, &["Authorization: Basic ???"]).0, 401, "{path}");
    }
    assert_eq!(admin.run(&[], r#"[["PING"]]"#).0, 401);
    // default:x and eve:x. Neither has a password, so the one they send proves nothing.
    assert!(client.line("ACL SETUSER eve on nopass +@all ~*").is_ok());
    for user in ["ZGVmYXVsdDp4", "ZXZlOng="] {
        let user = format!("Authorization: Basic {user}");
        assert_eq!(admin.run(&[&user], r#"[["FLUSHALL"]]"#).0, 401, "{user}");
    }
    for path in ["/metrics", "/status", "/lock-events"] {
        assert_eq!(admin.get(path, &[BEARER]).0, 200, "{path}");
        // ann:pw, bob:pw, ann:no
        assert_eq!(admin.get(path, &["Authorization: Basic YW5uOnB3"]).0, 200, "{path}");
        assert_eq!(admin.get(path, &["Authorization: Basic Ym9iOnB3"]).0, 403, "{path}");
        assert_eq!(admin.get(path, &["Authorization: Basic YW5uOm5v"]).0, 401, "{path}");
    }
    // These hold no data.
    let health = ["/health/live", "/health/ready", "/health/leader"];
    for path in ["/", "/console", "/console.js", "/console.css"].into_iter().chain(health) {
        assert_eq!(admin.get(path, &[]).0, 200, "{path}");
    }
    assert_eq!(admin.get("/nosuch", &[BEARER]).0, 404);
    assert_eq!(admin.ask("DELETE", "/metrics", &[BEARER], "").0, 405);
    // A command has the permissions of its user.
    let (status, reply) = admin.run(&["Authorization: Basic Ym9iOnB3"], r#"[["SET", "k", "v"]]"#);
    assert!(status == 200 && reply.contains("NOPERM"), "{status} {reply}");
}

#[test]
fn the_metrics_token_only_reads_metrics() {
    let args = ["--admin-token", "s3cret", "--metrics-token", "scraper", "--requirepass", "pw"];
    let (_server, admin) = Admin::start(&args);
    let scraper = ["Authorization: Bearer scraper"];
    assert_eq!(admin.get("/metrics", &scraper).0, 200);
    for path in ["/status", "/events", "/lock-events", "/load"] {
        assert_eq!(admin.get(path, &scraper).0, 403, "{path}");
    }
    assert_eq!(admin.run(&scraper, r#"[["CONFIG", "GET", "requirepass"]]"#).0, 403);
    assert!(admin.get("/access", &scraper).1.ends_with(r#"{"signed_in":false}"#));
}

#[test]
fn the_port_obeys_the_acl() {
    let (server, admin) = Admin::start(&["--admin-token", "s3cret"]);
    let mut client = server.client();
    assert!(client.line("SET k v").is_ok());
    // bob:pw. The user `default` needs no password, and only the token protects it here.
    assert!(client.line("ACL SETUSER bob on >pw +get ~*").is_ok());
    for login in [r#"["RESET"]"#, r#"["AUTH", "default", "x"]"#] {
        let commands = format!(r#"[{login}, ["FLUSHALL"]]"#);
        assert_eq!(admin.run(&["Authorization: Basic Ym9iOnB3"], &commands).0, 403, "{login}");
    }
    assert!(client.line("ACL SETUSER default off").is_ok());
    let (status, why) = admin.run(&[BEARER], r#"[["FLUSHALL"]]"#);
    assert!(status == 403 && why.contains("'default', which is off"), "{status} {why}");
    assert_eq!(admin.get("/status", &[BEARER]).0, 403);
    assert_eq!(admin.get("/metrics", &[BEARER]).0, 200);
    assert_eq!(client.line("GET k").text(), "v");
}

#[test]
fn another_machine_can_do_no_more_than_on_the_port_for_clients() {
    let net = match Net::new(1) {
        Ok(net) => net,
        Err(why) => {
            return skip::unsupported(&format!("the admin port from another machine: {why}"));
        }
    };
    let mut server = Process::new("a server on another machine");
    let authority = Authority::new();
    authority.equip(server.dir(), &authority.issue("server", 2040));
    let admin = Admin((net.addr(0), 9121).into());
    let by_certificate =
        [&FILES[..], &["--port", "0", "--tls-port", "6380", "--bind", "*"]].concat();
    let cases: [(&[&str], u16); 3] =
        [(&by_certificate, 401), (&["--bind", "127.0.0.1"], 401), (&["--bind", "*"], 200)];
    for (args, expected) in cases {
        let prefix = net.prefix(0);
        let mut command = Command::new(&prefix[0]);
        command.args(&prefix[1..]).arg(Kind::Ours.binary().unwrap()).args(args);
        command.args(["--protected-mode", "no", "--admin-bind", "*", "--admin-port", "9121"]);
        command.args(["--user", "ann", "on", ">pw", "+@all"]);
        server.spawn(command.current_dir(server.dir()));
        wait_until("it is ready", || {
            TcpStream::connect(admin.0).is_ok() && admin.get("/health/ready", &[]).0 == 200
        });
        assert_eq!(admin.run(&[], r#"[["SET", "k", "v"]]"#).0, expected, "{args:?}");
        // default:x
        let as_default = ["Authorization: Basic ZGVmYXVsdDp4"];
        assert_eq!(admin.get("/status", &as_default).0, expected, "{args:?}");
        assert_eq!(admin.get("/metrics", &[]).0, 200, "{args:?}");
        // ann:pw
        let as_ann = ["Authorization: Basic YW5uOnB3"];
        assert_eq!(admin.run(&as_ann, r#"[["PING"]]"#).0 == 200, expected == 200, "{args:?}");
        assert_eq!(admin.get("/metrics", &as_ann).0, 200, "{args:?}");
        server.kill();
    }
}

#[test]
fn a_user_sees_only_the_locks_of_its_own_keys() {
    let (server, admin) = Admin::start(&[]);
    let mut client = server.client();
    assert!(client.line("ACL SETUSER ann on >pw +info +lock.list +eval ~app:*").is_ok());
    for key in ["secret:theirs", "app:mine"] {
        assert!(!client.line(&format!("LOCK.ACQUIRE {key} me 600000")).is_nil());
    }
    let ann = "Authorization: Basic YW5uOnB3";
    let in_script = r#"[["EVAL", "return redis.call('lock.list', 0, 'COUNT', 1000)", "0"]]"#;
    for commands in [r#"[["LOCK.LIST", "0", "COUNT", "1000"]]"#, in_script] {
        let (_, list) = admin.run(&[ann], commands);
        assert!(list.contains("app:mine") && !list.contains("secret"), "{list}");
    }
    let mut stream = admin.connect();
    let request = format!("GET /events HTTP/1.1\r\nConnection: close\r\n{ann}\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    let events = lines.find(|line| line.contains("lock.granted")).unwrap();
    assert!(events.contains("app:mine") && !events.contains("secret"), "{events}");
    let (_, last) = admin.get("/lock-events", &[ann]);
    assert!(last.contains("app:mine") && !last.contains("secret"), "{last}");
    // The stream ends with the user, not after its 600 events.
    assert_eq!(client.line("ACL DELUSER ann").int(), 1);
    assert!(lines.filter(|line| line == "event: status").nth(60).is_none());
}

#[test]
fn without_secrets_no_other_site_can_use_the_port() {
    let (_server, admin) = Admin::start(&[]);
    assert_eq!(admin.get("/status", &[]).0, 200);
    // default:x, as for clients of the server
    assert_eq!(admin.get("/status", &["Authorization: Basic ZGVmYXVsdDp4"]).0, 200);
    // A name that somebody else's DNS server points to this machine.
    assert_eq!(admin.get("/status", &["Host: evil.example"]).0, 403);
    // What a page of another site can send without asking.
    let (status, _) = admin.ask("POST", "/command", &["Content-Type: text/plain"], r#"[["PING"]]"#);
    assert_eq!(status, 415);
}

#[test]
fn a_pipeline_shares_its_syncs() {
    let (server, admin) = Admin::start(&["--appendonly", "yes", "--appendfsync", "always"]);
    let mut client = server.client();
    let syncs = || {
        let page = admin.get("/metrics", &[]).1;
        metric(&page, "holdfast_journal_fsync_duration_seconds_count").unwrap()
    };
    let mut syncs_for = |commands: &[&[&str]]| {
        let before = syncs();
        let pipeline = Vec::from_iter(commands.iter().flat_map(|command| encode(command)));
        client.send_raw(&pipeline).unwrap();
        commands.iter().for_each(|_| assert!(client.read().is_ok()));
        syncs() - before
    };
    let set: &[&str] = &["SET", "k", "v"];
    let slow: &[&str] = &["EVAL", "for i = 1, 1e7 do end return {ok = 'OK'}", "0"];
    // The writer may still be awake from an earlier record.
    wait_until("a slow pipeline needs one sync", || syncs_for(&[set, slow, set]) == 1.0);
    // It waits for the record before it, within the same round.
    syncs_for(&[set, &["DEBUG", "LOADAOF"]]);
    // With reads of 16 kB there would be 200. A client that is held up causes some more than 20.
    let value = "x".repeat(16_000);
    let large: &[&str] = &["SET", "k", &value];
    wait_until("long reads share a sync", || syncs_for(&[large; 200]) < 50.0);
}

#[test]
fn metrics_have_the_names_that_dashboards_know() {
    let (server, admin) = Admin::start(&["--appendonly", "yes", "--appendfsync", "always"]);
    let mut client = server.client();
    assert!(client.line("SET k v EX 100").is_ok());
    assert!(client.line("GET k").text() == "v" && client.line("GET none").is_nil());
    assert!(!client.line("LOCK.ACQUIRE l me 60000").is_nil());
    assert!(client.line("NOSUCH").is_error("ERR"));
    assert!(client.line("CONFIG SET latency-monitor-threshold 1").is_ok());
    assert!(client.line("EVAL string.upper(string.rep(1,2e7)) 0").is_nil());
    let (status, page) = admin.get("/metrics", &[]);
    assert_eq!(status, 200);
    let value =
        |name: &str| metric(&page, name).unwrap_or_else(|| panic!("{name} is not in {page}"));
    assert_eq!(value("redis_up"), 1.0);
    assert!(value("redis_connected_clients") >= 1.0);
    assert!(value("redis_memory_used_bytes") > 0.0);
    assert!(value("redis_commands_processed_total") >= 4.0);
    assert_eq!(value("redis_keyspace_hits_total"), 1.0);
    assert!(value("redis_keyspace_misses_total") >= 1.0);
    assert_eq!(value("redis_db_keys{db=\"db0\"}"), 2.0);
    assert_eq!(value("redis_commands_total{cmd=\"get\"}"), 2.0);
    assert_eq!(value("redis_commands_latencies_usec_count{cmd=\"get\"}"), 2.0);
    assert_eq!(value("redis_errors_total{err=\"ERR\"}"), 1.0);
    assert!(value("redis_latency_spike_duration_seconds{event_name=\"command\"}") >= 0.001);
    assert!(value("redis_latest_fork_seconds") >= 0.0);
    assert_eq!(value("holdfast_locks_held"), 1.0);
    assert!(value("holdfast_journal_fsync_duration_seconds_count") >= 1.0);
    assert!(page.ends_with("# EOF\n"), "{page}");
    // Every sample belongs to a family whose type is known.
    let (_, body) = page.split_once("\r\n\r\n").unwrap();
    let types = body.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let types: Vec<&str> = types.collect();
    for line in body.lines().filter(|line| line.starts_with(|c: char| c.is_ascii_lowercase())) {
        let name = line.split(['{', ' ']).next().unwrap();
        let is_typed = ["", "_total", "_sum", "_count", "_bucket"]
            .iter()
            .any(|end| name.strip_suffix(end).is_some_and(|name| types.contains(&name)));
        assert!(is_typed, "{line}");
    }
}

#[test]
fn a_lock_is_shown_and_broken() {
    let (server, admin) = Admin::start(&[]);
    let mut holder = server.client();
    assert!(holder.line("CLIENT SETNAME worker-7").is_ok());
    let token = holder.line("LOCK.ACQUIRE jobs me 600000").elements()[0].int();
    let info = format!("{:?}", holder.line("LOCK.INFO jobs"));
    for part in ["addr", "127.0.0.1:", "worker-7", "since"] {
        assert!(info.contains(part), "{part}: {info}");
    }
    let (status, list) = admin.run(&[], r#"[["LOCK.LIST", "0", "COUNT", "1000"]]"#);
    assert!(status == 200 && list.contains("worker-7"), "{status} {list}");
    // Under another token the lock is not broken.
    let outcome = |token: i64| {
        let shown = json!({ "db": 0, "key": "jobs", "tokens": [token], "delayed_ms": 0 });
        admin.post("/break", &[], &shown.to_string()).1
    };
    assert_eq!(outcome(token + 1), r#"{"outcome":"taken"}"#);
    assert!(holder.line("CONFIG SET min-replicas-to-write 1").is_ok());
    assert_eq!(outcome(token), r#"{"error":"NOREPLICAS Not enough good replicas to write."}"#);
    assert!(holder.line("CONFIG SET min-replicas-to-write 0").is_ok());
    assert!(!holder.line("LOCK.INFO jobs").is_nil());
    assert_eq!(outcome(token), r#"{"outcome":"broken"}"#);
    assert_eq!(outcome(token), r#"{"outcome":"free"}"#);
    assert!(holder.line("LOCK.INFO jobs").is_nil());
    server.wait_logged("asks to break the lock 'jobs' in database 0: it was broken");
    // The events of the lock come with the first status.
    let mut stream = admin.connect();
    stream.write_all(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let mut seen = Vec::new();
    while !String::from_utf8_lossy(&seen).contains("lock.broken") {
        let mut piece = [0; 4096];
        let len = stream.read(&mut piece).unwrap();
        assert!(len > 0, "{}", String::from_utf8_lossy(&seen));
        seen.extend_from_slice(&piece[..len]);
    }
    let seen = String::from_utf8_lossy(&seen);
    assert!(seen.contains("event: status") && seen.contains("lock.granted"), "{seen}");
}

#[test]
fn a_break_needs_the_rights_to_delete_its_key_in_its_database() {
    let (server, admin) = Admin::start(&["--admin-token", "s3cret"]);
    let mut client = server.client();
    let token = client.line("LOCK.ACQUIRE jobs me 600000").elements()[0].int();
    let shown = |db| json!({ "db": db, "key": "jobs", "tokens": [token], "delayed_ms": 0 });
    assert_eq!(admin.post("/break", &[], &shown(0).to_string()).0, 401);
    assert_eq!(admin.get("/break", &[BEARER]).0, 405);
    assert_eq!(admin.ask("POST", "/break", &[BEARER], &shown(0).to_string()).0, 415);
    for bad in ["", "[]", r#"{"db": 0, "key": "jobs"}"#, &shown(-1).to_string()] {
        assert_eq!(admin.post("/break", &[BEARER], bad).0, 400, "{bad}");
    }
    // ann:pw
    let ann = ["Authorization: Basic YW5uOnB3"];
    let cases = [
        ("~* +@all -del", 0, "NOPERM"),
        ("%R~* +@all", 0, "NOPERM"),
        ("~other +@all", 0, "NOPERM"),
        ("~* +del", 1, "NOPERM"),
        ("~* +del +select", 1, "free"),
        ("~* +del +select", 9999, "DB index is out of range"),
        ("~jobs +del", 0, "broken"),
    ];
    for (rules, db, expected) in cases {
        assert!(client.line(&format!("ACL SETUSER ann reset on >pw {rules}")).is_ok());
        let (_, answer) = admin.post("/break", &ann, &shown(db).to_string());
        assert!(answer.contains(expected), "{rules} in {db}: {answer}");
        assert_eq!(client.line("LOCK.INFO jobs").is_nil(), expected == "broken", "{rules} in {db}");
    }
    // Its own commands are still checked, and the log does not report them as done.
    assert!(admin.run(&ann, r#"[["EVAL", "return 1", "0"]]"#).1.contains("NOPERM"));
    assert!(admin.run(&ann, r#"[["DEL", "other"]]"#).1.contains("NOPERM"));
    server.wait_logged("asks for 'del' on 'other': the answer is the error \"NOPERM");
}

#[test]
fn a_break_without_eval_says_what_to_do_instead() {
    let (_server, admin) = Admin::start(&["--rename-command", "EVAL", ""]);
    let shown = json!({ "db": 0, "key": "jobs", "tokens": [1], "delayed_ms": 0 });
    let (_, answer) = admin.post("/break", &[], &shown.to_string());
    assert!(answer.contains("send LOCK.RELEASE instead"), "{answer}");
}

#[test]
fn a_secret_without_a_name_is_a_token_or_the_password_of_default() {
    let (_server, admin) = Admin::start(&["--metrics-token", "scraper", "--requirepass", "pw"]);
    // :pw, :scraper, :no, and an empty secret, which must not pass for the missing admin token.
    for (credentials, expected) in
        [("OnB3", 200), ("OnNjcmFwZXI=", 403), ("Om5v", 401), ("Og==", 401)]
    {
        let header = format!("Authorization: Basic {credentials}");
        assert_eq!(admin.get("/status", &[&header]).0, expected, "{credentials}");
    }
}

#[test]
fn a_node_is_ready_once_it_has_a_leader() {
    let port = free_port();
    let node = Node::new(&["--admin-port", &port.to_string()]);
    let admin = Admin::at(port);
    assert_eq!(admin.get("/health/live", &[]).0, 200);
    let (status, reason) = admin.get("/health/ready", &[]);
    assert!(status == 503 && reason.contains("belongs to no cluster"), "{status} {reason}");
    assert!(!node.client().line("RAFT.CLUSTER INIT").text().is_empty());
    wait_until("the node is ready", || admin.get("/health/ready", &[]).0 == 200);
    assert!(node.client().line("SET k v").is_ok());
    let (_, page) = admin.get("/metrics", &[]);
    assert_eq!(metric(&page, "holdfast_raft_has_leader"), Some(1.0));
    for name in [
        "holdfast_raft_leader_changes_seen_total",
        "holdfast_raft_proposals_committed_total",
        "holdfast_raft_proposals_applied_total",
        "holdfast_raft_wal_fsync_duration_seconds_count",
    ] {
        assert!(metric(&page, name).is_some_and(|value| value >= 1.0), "{name}: {page}");
    }
    assert_eq!(metric(&page, "holdfast_raft_proposals_failed_total"), Some(0.0));
    let (_, status) = admin.get("/status", &[]);
    assert!(status.contains("\"role\":\"leader\""), "{status}");
}

#[test]
fn the_lock_event_of_a_tracking_client_has_its_own_time() {
    let port = free_port();
    let node = Node::new(&["--admin-port", &port.to_string()]);
    let mut client = node.client();
    assert!(!client.line("RAFT.CLUSTER INIT").is_any_error());
    assert!(client.line("SET k v").is_ok());
    assert!(client.line("CLIENT TRACKING ON").is_ok());
    // The previous entry of the log must be clearly older than the event.
    let mut now_s = || client.line("TIME").elements()[0].text().parse::<u64>().unwrap();
    let later_s = now_s() + 2;
    wait_until("the clock has moved on", || now_s() >= later_s);
    assert!(!client.line("LOCK.ACQUIRE jobs me 600000").is_nil());
    let mut stream = Admin::at(port).connect();
    stream.write_all(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    let line = lines.find(|line| line.contains("lock.granted")).unwrap();
    let events: Value = serde_json::from_str(line.strip_prefix("data: ").unwrap()).unwrap();
    assert!(events[0]["unix_ms"].as_u64().unwrap() >= later_s * 1000, "{events}");
}

#[test]
fn metrics_and_status_show_whether_pops_are_covered() {
    let port = free_port();
    let node = Node::new(&["--admin-port", &port.to_string(), "--redeliver-keys", "queue:*"]);
    let admin = Admin::at(port);
    let figures = || {
        let (_, page) = admin.get("/metrics", &[]);
        assert!(!page.contains("secret"), "{page}");
        [
            "redelivery_inactive",
            "covered_pops_total",
            "uncovered_blocking_pops_total",
            "unconfirmed_jobs",
            "returned_jobs_total",
        ]
        .map(|name| metric(&page, &format!("holdfast_{name}")).unwrap() as u64)
    };
    assert_eq!(figures(), [1, 0, 0, 0, 0]);
    let client = &mut node.client();
    assert!(!client.line("RAFT.CLUSTER INIT").is_any_error());
    wait_until("the setting acts", || figures() == [0; 5]);

    for line in ["RPUSH secret a", "BLPOP secret 0", "RPUSH queue:a a b c d", "LPOP queue:a"] {
        assert!(!client.line(line).is_any_error());
    }
    client.line("PING");
    // The reply of the pop is stuck behind one that nobody reads.
    let mut worker = node.client();
    worker.send(&["ECHO", &"x".repeat(8 << 20)]).unwrap();
    worker.send(&["LPOP", "queue:a", "3"]).unwrap();
    wait_until("three jobs are on their way", || figures() == [0, 2, 1, 3, 0]);
    drop(worker);
    wait_until("they are back", || figures() == [0, 2, 1, 0, 3]);
    let (_, status) = admin.get("/status", &[]);
    let status: Value = serde_json::from_str(status.split_once("\r\n\r\n").unwrap().1).unwrap();
    let expected = json!({
        "redelivery": "on", "inactive": false,
        "covered_pops": 2, "uncovered_blocking_pops": 1, "unconfirmed": 0, "returned": 3,
    });
    assert_eq!(status["jobs"], expected);
}

#[test]
fn a_leader_without_a_majority_is_not_ready() {
    let ports = [free_port(), free_port()];
    let nodes = ports.map(|port| Node::new(&["--admin-port", &port.to_string()]));
    let mut cluster = Cluster::form(nodes.into_iter());
    let leader = cluster.leader();
    let admin = Admin::at(ports[leader]);
    let state = || {
        let (_, page) = admin.get("/metrics", &[]);
        (admin.get("/health/ready", &[]).0, metric(&page, "holdfast_raft_has_leader"))
    };
    wait_until("the leader is ready", || state() == (200, Some(1.0)));
    cluster.nodes[1 - leader].kill();
    wait_until("it is not ready alone", || state() == (503, Some(0.0)));
    cluster.nodes[1 - leader].start();
    wait_until("it is ready again", || state() == (200, Some(1.0)));
}

#[test]
fn members_tell_how_far_apart_they_are_and_what_they_pass_on() {
    let ports = [free_port(), free_port()];
    let nodes = ports.map(|port| Node::new(&["--admin-port", &port.to_string()]));
    let mut cluster = Cluster::form(nodes.into_iter());
    let leader = cluster.leader();
    let follower = 1 - leader;
    for number in 0..10 {
        assert!(cluster.nodes[follower].client().line(&format!("SET k {number}")).is_ok());
    }
    let ids = [0, 1].map(|place| cluster.nodes[place].number("raft_node_id"));
    for (place, other) in [(leader, follower), (follower, leader)] {
        let addr = cluster.nodes[other].addr();
        let name = format!(
            "holdfast_raft_network_peer_round_trip_time_seconds_count{{member=\"{}\",addr=\"{addr}\"}}",
            ids[other]
        );
        wait_until("a round trip is counted", || {
            let (_, page) = Admin::at(ports[place]).get("/metrics", &[]);
            metric(&page, &name).is_some_and(|count| count >= 1.0)
        });
    }
    let (_, page) = Admin::at(ports[follower]).get("/metrics", &[]);
    let commands = metric(&page, "holdfast_raft_forwarded_commands_total");
    assert!(commands.is_some_and(|count| count >= 10.0), "{page}");
    assert_eq!(metric(&page, "holdfast_raft_forwarded_commands_failed_total"), Some(0.0));
    let waits = metric(&page, "holdfast_raft_forwarding_duration_seconds_count");
    assert!(waits.is_some_and(|count| count >= 10.0), "{page}");
    // A reader of a stream is not passed on, whether or not it has to wait.
    assert_eq!(cluster.nodes[leader].client().line("XADD s 1-1 f v").text(), "1-1");
    let mut reader = cluster.nodes[follower].client();
    assert_eq!(reader.line("XREAD BLOCK 0 STREAMS s 0").elements().len(), 1);
    assert!(!reader.line("XREAD BLOCK 1 STREAMS s 1-1").is_any_error());
    let (_, page) = Admin::at(ports[follower]).get("/metrics", &[]);
    assert_eq!(metric(&page, "holdfast_raft_forwarded_commands_total"), commands);
    // Without its leader, the follower has nobody to pass a command on to.
    cluster.nodes[leader].kill();
    assert_eq!(cluster.nodes[follower].client().attempt("SET k v"), None);
    let (_, page) = Admin::at(ports[follower]).get("/metrics", &[]);
    let failed = metric(&page, "holdfast_raft_forwarded_commands_failed_total");
    assert!(failed.is_some_and(|count| count >= 1.0), "{page}");
}

#[test]
fn status_and_metrics_show_groups_that_the_node_lacks() {
    let mut cluster = Cluster::with_groups(&[Place::default()], 2, &["--raft-replicas", "1"]);
    let port = free_port();
    cluster.add(&["--raft-replicas", "1", "--admin-port", &port.to_string()]);
    let admin = Admin::at(port);
    let group = || {
        let (_, page) = admin.get("/status", &[]);
        let status: Value = serde_json::from_str(page.split_once("\r\n\r\n").unwrap().1).unwrap();
        let fields = ["id", "first_slot", "voters", "replica", "quorum"];
        json!(fields.map(|name| &status["raft"]["groups"][1][name]))
    };
    wait_until("the group serves", || group() == json!([1, 8192, [1], null, true]));
    cluster.nodes[0].kill();
    wait_until("the group is down", || group() == json!([1, 8192, [1], null, false]));
    let (_, page) = admin.get("/metrics", &[]);
    let of = |name, id| metric(&page, &format!("holdfast_raft_group_{name}{{group=\"{id}\"}}"));
    assert_eq!((of("has_quorum", 1), of("slots", 1)), (Some(0.0), Some(8192.0)));
    assert!(of("applied_index", 0).is_some() && of("applied_index", 1).is_none(), "{page}");
}

/// The usual soft limit is too low to fill the admin port.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
}

#[test]
fn the_checks_of_200_proxies_outlast_a_pause() {
    let (server, admin) = Admin::start(&["--maxclients", "100"]);
    raise_file_limit();
    server.signal("STOP");
    let connect = |_| TcpStream::connect_timeout(&admin.0, Duration::from_secs(5)).unwrap();
    let checks: Vec<TcpStream> = (0..200 * 4).map(connect).collect();
    server.signal("CONT");
    // Once a later connection is answered, all of them are open in the server at once.
    assert_eq!(admin.get("/health/live", &[]).0, 200);
    for mut check in &checks {
        check.write_all(b"GET /health/leader HTTP/1.0\r\n\r\n").unwrap();
    }
    for mut check in checks {
        let mut answer = String::new();
        check.read_to_string(&mut answer).unwrap();
        assert!(answer.starts_with("HTTP/1.0 200"), "{answer:?}");
    }
}

#[test]
fn strangers_cannot_use_up_the_server() {
    let (server, admin) = Admin::start(&["--admin-token", "s3cret"]);
    let long = format!("X-Long: {}", "x".repeat(1 << 20));
    let (status, _) = admin.get("/health/live", &[&long]);
    assert!([0, 400, 431].contains(&status), "{status}");
    let many: Vec<String> = (0..1000).map(|n| format!("X-{n}: 1")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let (status, _) = admin.get("/health/live", &many);
    assert!([0, 400, 431].contains(&status), "{status}");
    let body = format!("[[\"ECHO\", \"{}\"]]", "x".repeat(1 << 20));
    assert!([0, 413].contains(&admin.run(&[BEARER], &body).0));
    for bad in ["", "{", "[]", "[[]]", "[[null]]"] {
        assert_eq!(admin.run(&[BEARER], bad).0, 400, "{bad}");
    }
    let mut garbage = admin.connect();
    garbage.write_all(b"*1\r\n$4\r\nPING\r\n\r\n").unwrap();
    let mut answer = Vec::new();
    let _ = garbage.read_to_end(&mut answer);
    assert!(!answer.starts_with(b"+PONG"));
    // Strangers that say nothing do not keep a health check waiting.
    raise_file_limit();
    let mut silent: Vec<TcpStream> = (0..1100).map(|_| admin.connect()).collect();
    let began = Instant::now();
    assert_eq!(admin.get("/health/live", &[]).0, 200);
    assert_eq!(silent[0].read(&mut [0]).unwrap(), 0, "the oldest is closed");
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
    drop(silent);
    // Scrapers that never read what they ask for.
    let idle: Vec<TcpStream> = (0..20)
        .map(|_| {
            let mut stream = admin.connect();
            let request = format!("GET /metrics HTTP/1.1\r\nHost: localhost\r\n{BEARER}\r\n\r\n");
            stream.write_all(request.repeat(10).as_bytes()).unwrap();
            stream
        })
        .collect();
    assert_eq!(admin.get("/metrics", &[BEARER]).0, 200);
    assert!(server.client().line("PING").text() == "PONG");
    drop(idle);
}

#[test]
fn a_task_that_panics_is_reported() {
    let (server, admin) = Admin::start(&["--enable-debug-command", "yes"]);
    let panics = || metric(&admin.get("/metrics", &[]).1, "holdfast_panics_total");
    assert_eq!(panics(), Some(0.0));
    let mut client = server.client();
    client.send(&["EVAL", "redis.call('DEBUG', 'PANIC')", "0"]).unwrap();
    server.wait_logged("Its task may have ended");
    wait_until("it is counted", || panics() == Some(1.0));
    assert!(admin.get("/status", &[]).1.contains("a script calls DEBUG PANIC"));
}
