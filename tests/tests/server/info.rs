//! INFO and MEMORY STATS have every field of Redis 7.2, in the same order, and with plausible
//! values.
#![allow(clippy::unwrap_used)]

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{CLUSTER_MODE, Cluster};
use holdfast_tests::server::{Kind, Server, is_available};
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Reply;

/// The fields by section: `# Section`, then one line `field form` for each.
const FIELDS: &str = include_str!("../../info-7.2.txt");

/// MEMORY STATS of a server with one key.
const MEMORY_STATS: &[&str] = &[
    "peak.allocated",
    "total.allocated",
    "startup.allocated",
    "replication.backlog",
    "clients.slaves",
    "clients.normal",
    "cluster.links",
    "aof.buffer",
    "lua.caches",
    "functions.caches",
    "db.0",
    "overhead.total",
    "keys.count",
    "keys.bytes-per-key",
    "dataset.bytes",
    "dataset.percentage",
    "peak.percentage",
    "allocator.allocated",
    "allocator.active",
    "allocator.resident",
    "allocator-fragmentation.ratio",
    "allocator-fragmentation.bytes",
    "allocator-rss.ratio",
    "allocator-rss.bytes",
    "rss-overhead.ratio",
    "rss-overhead.bytes",
    "fragmentation",
    "fragmentation.bytes",
];

fn is_decimal(value: &str, places: usize) -> bool {
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    value
        .split_once('.')
        .is_some_and(|(whole, part)| digits(whole) && digits(part) && part.len() == places)
}

fn has_form(value: &str, form: &str) -> bool {
    match form {
        "text" => true,
        "number" => value.parse::<i64>().is_ok(),
        "ratio" => is_decimal(value, 2),
        "seconds" => is_decimal(value, 6),
        "percent" => value.strip_suffix('%').is_some_and(|value| is_decimal(value, 2)),
        "size" => {
            value.strip_suffix('B').is_some_and(|bytes| bytes.parse::<u32>().is_ok())
                || value
                    .strip_suffix(['K', 'M', 'G', 'T'])
                    .is_some_and(|value| is_decimal(value, 2))
        }
        "id" => value.len() == 40 && value.bytes().all(|byte| byte.is_ascii_hexdigit()),
        _ => panic!("no such form: {form}"),
    }
}

/// The sections with their lines.
fn sections(text: &str) -> Vec<(String, Vec<(String, String)>)> {
    let mut sections: Vec<(String, Vec<(String, String)>)> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty()) {
        if let Some(name) = line.strip_prefix("# ") {
            sections.push((name.to_owned(), Vec::new()));
        } else {
            let (name, value) = line.split_once(':').unwrap_or_else(|| panic!("{line:?}"));
            sections.last_mut().unwrap().1.push((name.to_owned(), value.to_owned()));
        }
    }
    sections
}

/// Returns what is wrong with the text of INFO. If `whole` is set, no field may be missing.
fn faults(text: &str, whole: bool) -> Vec<String> {
    let told = sections(text);
    let mut faults = Vec::new();
    let (mut section_at, mut field_at) = (0, 0);
    for line in FIELDS.lines().skip_while(|line| !line.starts_with('#')) {
        if let Some(name) = line.strip_prefix("# ") {
            match told.iter().position(|(told, _)| told == name) {
                Some(at) if at >= section_at => section_at = at,
                at => faults.push(format!("section {name} is at {at:?} after {section_at}")),
            }
            field_at = 0;
            continue;
        }
        let (name, form) = line.split_once(' ').unwrap();
        let fields = &told[section_at].1;
        match fields.iter().position(|(told, _)| told == name) {
            None if whole => faults.push(format!("{name} is missing")),
            None => {}
            Some(at) if at < field_at => faults.push(format!("{name} is out of order")),
            Some(at) => {
                field_at = at;
                if !has_form(&fields[at].1, form) {
                    faults.push(format!("{name} is no {form}: {:?}", fields[at].1));
                }
            }
        }
    }
    faults
}

fn everything(client: &mut Client) -> String {
    client.line("INFO everything").text()
}

#[test]
fn every_field_of_redis_is_there_in_its_order() {
    for kind in [Kind::Ours, Kind::Oracle] {
        if is_available(kind) {
            let server = Server::start(kind, &[]);
            let mut client = server.client();
            assert!(client.line("SET k v").is_ok());
            if kind == Kind::Oracle {
                // Redis gives its memory ratios as "-nan" until its first periodic run.
                wait_until("Redis has measured its memory", || {
                    client.info("memory", "used_memory_rss") != "0"
                });
            }
            let faults = faults(&everything(&mut client), kind == Kind::Ours);
            assert!(faults.is_empty(), "{}: {faults:#?}", kind.name());
        }
    }
}

#[test]
fn members_of_a_cluster_have_every_field_and_in_cluster_mode_a_follower_those_of_a_replica() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    for node in &cluster.nodes {
        let faults = faults(&everything(&mut node.client()), true);
        assert!(faults.is_empty(), "{faults:#?}");
    }
    cluster.configure(CLUSTER_MODE);
    for (at, node) in cluster.nodes.iter().enumerate() {
        let text = everything(&mut node.client());
        let faults = faults(&text, true);
        assert!(faults.is_empty(), "node {at}: {faults:#?}");
        if at == leader {
            continue;
        }
        let replication = sections(&text).into_iter().find(|(name, _)| name == "Replication");
        let fields = replication.unwrap().1;
        let names: Vec<&str> = fields.iter().map(|(name, _)| name.as_str()).collect();
        let of_replicas = [
            "role",
            "master_host",
            "master_port",
            "master_link_status",
            "master_last_io_seconds_ago",
            "master_sync_in_progress",
            "slave_read_repl_offset",
            "slave_repl_offset",
            "slave_priority",
            "slave_read_only",
            "replica_announced",
            "connected_slaves",
        ];
        assert_eq!(names[..of_replicas.len()], of_replicas);
        // Members send each other the log.
        for field in ["total_net_repl_input_bytes", "total_net_repl_output_bytes"] {
            let client = &mut node.client();
            wait_until(&format!("{field} is not 0"), || {
                client.info("stats", field).parse::<u64>().unwrap() > 0
            });
        }
    }
}

#[test]
fn memory_is_told_by_what_it_is_used_for() {
    for kind in [Kind::Ours, Kind::Oracle] {
        if !is_available(kind) {
            continue;
        }
        let server = Server::start(kind, &["--save", ""]);
        let mut client = server.client();
        let number = |client: &mut Client, field: &str| -> i64 {
            client.info("memory", field).parse().unwrap()
        };
        let (used, dataset) =
            (number(&mut client, "used_memory"), number(&mut client, "used_memory_dataset"));
        assert!(client.line("DEBUG POPULATE 20000 k 1000").is_ok());
        let (grown, data) =
            (number(&mut client, "used_memory"), number(&mut client, "used_memory_dataset"));
        // Keys and values count as dataset, and the tables that find them as overhead.
        assert!(data - dataset > 20_000_000, "{}: {dataset} to {data}", kind.name());
        assert!(grown - used > data - dataset, "{}: {used} to {grown}", kind.name());
        let (startup, overhead) = (
            number(&mut client, "used_memory_startup"),
            number(&mut client, "used_memory_overhead"),
        );
        assert!(startup > 0 && startup < overhead, "{}", kind.name());
        // Large values are freed in the background, which is counted.
        assert!(client.line("CONFIG RESETSTAT").is_ok());
        let members: Vec<String> = (0..2000).map(|at| format!("member:{at}")).collect();
        let mut add = vec!["SADD".to_owned(), "s".to_owned()];
        add.extend(members);
        client.cmd(&add);
        assert_eq!(client.line("UNLINK s"), Reply::Int(1));
        wait_until("the set is freed", || {
            number(&mut client, "lazyfreed_objects") == 1
                && number(&mut client, "lazyfree_pending_objects") == 0
        });

        assert!(client.line("FLUSHALL").is_ok());
        assert!(client.line("SET k v").is_ok());
        let Reply::Array(stats) = client.line("MEMORY STATS") else { panic!("no array") };
        let names: Vec<String> = stats.iter().step_by(2).map(Reply::text).collect();
        assert_eq!(names, MEMORY_STATS, "{}", kind.name());
        let Reply::Array(tables) = &stats[21] else { panic!("{:?}", stats[21]) };
        let names: Vec<String> = tables.iter().step_by(2).map(Reply::text).collect();
        assert_eq!(
            names,
            [
                "overhead.hashtable.main",
                "overhead.hashtable.expires",
                "overhead.hashtable.slot-to-keys"
            ]
        );
    }
}

#[test]
fn time_above_maxmemory_is_counted() {
    for kind in [Kind::Ours, Kind::Oracle] {
        if !is_available(kind) {
            continue;
        }
        let server = Server::start(kind, &["--save", ""]);
        let mut client = server.client();
        let mut ms = |field: &str| -> u64 { client.info("stats", field).parse().unwrap() };
        assert_eq!(
            (ms("total_eviction_exceeded_time"), ms("current_eviction_exceeded_time")),
            (0, 0)
        );
        assert!(client.line("CONFIG SET maxmemory 1").is_ok());
        assert!(client.line("SET k v").is_error("OOM"));
        let mut ms = |field: &str| -> u64 { client.info("stats", field).parse().unwrap() };
        wait_until("time above maxmemory is counted", || ms("current_eviction_exceeded_time") > 20);
        assert!(client.line("CONFIG SET maxmemory 1073741824").is_ok());
        // Redis checks this only when a command comes.
        assert!(client.line("SET k v").is_ok());
        let mut ms = |field: &str| -> u64 { client.info("stats", field).parse().unwrap() };
        wait_until("memory is below maxmemory", || ms("current_eviction_exceeded_time") == 0);
        assert!(ms("total_eviction_exceeded_time") > 20, "{}", kind.name());
    }
}

#[test]
fn the_release_and_its_commit_are_named_alike_everywhere() {
    let server = Server::start(Kind::Ours, &[]);
    let [version, commit] =
        ["holdfast_version", "holdfast_commit"].map(|field| server.client().info("server", field));
    assert_eq!(version, env!("CARGO_PKG_VERSION"));
    if let Some(given) = option_env!("HOLDFAST_COMMIT").filter(|given| !given.is_empty()) {
        assert_eq!(commit, given);
    }
    let mut program = std::process::Command::new(Kind::Ours.binary().unwrap());
    let printed = String::from_utf8(program.arg("--version").output().unwrap().stdout).unwrap();
    assert!(printed.starts_with(&format!("Holdfast server v={version} ")), "{printed}");
    assert!(printed.contains("7.4.0") && printed.contains(&format!(" commit={commit}\n")));
    for (name, title) in [("redis-server", "Redis"), ("valkey-server", "Valkey")] {
        let link = server.dir().join(name);
        std::os::unix::fs::symlink(Kind::Ours.binary().unwrap(), &link).unwrap();
        let printed = std::process::Command::new(link).arg("--version").output().unwrap().stdout;
        let printed = String::from_utf8(printed).unwrap();
        assert!(printed.starts_with(&format!("{title} server v=7.4.0 sha=")), "{printed}");
        assert!(printed.ends_with(&format!(" holdfast={version}\n")), "{printed}");
    }
    assert_eq!(server.client().info("server", "redis_version"), "7.4.0");
    let log = server.log();
    let first = log.lines().next().unwrap();
    assert!(first.contains(&version) && first.ends_with(&format!("commit {commit}")), "{first}");
}
