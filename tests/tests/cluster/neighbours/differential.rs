//! Several connections interleave WATCH and transactions with every way of touching a key, or of leaving it alone. Each
//! EXEC must fail exactly when it does on Redis.
//!
//! `tests/touches.txt` has the commands. `HOLDFAST_DIFFERENTIAL_SEEDS=500` runs more seeds.

use std::net::SocketAddr;
use std::time::Duration;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::neighbour::Neighbour;
use holdfast_tests::random::Random;
use holdfast_tests::server::{Kind, Server, other_releases};

use super::{come_and_go, many_keys, run};

const SEEDS: u64 = 3;
const STEPS: usize = 400;
const CONNECTIONS: usize = 4;

/// The ways to give the key `$k` a value, and the commands that may touch it or `$j`.
struct Section {
    values: Vec<&'static str>,
    touches: Vec<&'static str>,
}

fn sections() -> Vec<Section> {
    let paragraphs = include_str!("../../../touches.txt").split("\n\n");
    let section = |text: &'static str| {
        let (values, touches) = text.split_once('\n').unwrap();
        Section {
            values: values.split('|').collect(),
            touches: touches.trim().split(['|', '\n']).collect(),
        }
    };
    paragraphs.filter(|text| !text.starts_with('#')).map(section).collect()
}

/// The same connections to Redis and to Holdfast, which has a busy neighbour.
struct Sides {
    clients: Vec<[Client; 2]>,
    _neighbour: Neighbour,
    _redis: Server,
}

impl Sides {
    fn connect(nodes: &[SocketAddr]) -> Option<Self> {
        let mut releases =
            other_releases().into_iter().map(|path| Server::start_release(&path, &[]));
        let redis = releases
            .find(|server| server.client().info("server", "redis_version").starts_with("8."))?;
        let connect = |addr: &SocketAddr| [redis.client(), Client::connect(*addr).unwrap()];
        let clients = nodes.iter().cycle().take(CONNECTIONS).map(connect).collect();
        let first = nodes[0];
        let neighbour = Neighbour::start(move || Client::connect(first).ok());
        Some(Self { clients, _neighbour: neighbour, _redis: redis })
    }

    /// Returns for Redis and for Holdfast whether the last reply is nil.
    fn run(&mut self, connection: usize, lines: &str) -> [bool; 2] {
        let are_nil = self.clients[connection].each_mut().map(|client| run(client, lines).is_nil());
        if lines.contains("PX 1") || lines.contains("PEXPIRE") {
            std::thread::sleep(Duration::from_millis(3));
        }
        are_nil
    }
}

fn on_keys(lines: &str, [key, other]: [&str; 2]) -> String {
    lines.replace("$k", key).replace("$j", other)
}

#[test]
fn each_command_touches_the_keys_that_it_touches_in_redis() {
    let server = Server::start(Kind::Ours, &[]);
    let Some(mut sides) = Sides::connect(&[server.addr()]) else { return };
    let mut differences = Vec::new();
    for Section { values, touches } in sections() {
        let mut setups = vec!["PING".to_owned(), "SET a text".to_owned()];
        for value in values {
            let [one, other] = [["a", "b"], ["b", "a"]].map(|keys| on_keys(value, keys));
            setups.extend([format!("{one}; {other}"), one, other]);
        }
        for (setup, touch) in
            setups.iter().flat_map(|setup| touches.iter().map(move |touch| (setup, touch)))
        {
            sides.run(0, &format!("SELECT 1; DEL a b; SELECT 0; DEL a b; {setup}; WATCH a"));
            sides.run(1, "WATCH b");
            sides.run(2, &on_keys(touch, ["a", "b"]));
            for (connection, key) in [(0, "$k"), (1, "$j")] {
                let [redis, ours] = sides.run(connection, "MULTI; PING; EXEC");
                if redis != ours {
                    differences
                        .push(format!("{touch} touches {key} in Redis: {redis}, after {setup}"));
                }
            }
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

/// Chooses what a connection does next. A transaction ends with EXEC.
fn draw_step(random: &mut Random, sections: &[Section]) -> String {
    let keys = [(); 2].map(|()| ["a", "b", "c", "d"][random.index(4)]);
    let Section { values, touches } = &sections[random.index(sections.len())];
    let value = values[random.index(values.len())];
    let touch = touches[random.index(touches.len())];
    let lines = match random.below(16) {
        0..=3 => "WATCH $k".to_owned(),
        4 => format!("WATCH {}", many_keys("absent")),
        5..=7 => "MULTI; PING; EXEC".to_owned(),
        8 => format!("MULTI; {touch}; EXEC"),
        9 => ["UNWATCH", "MULTI; DISCARD"][random.index(2)].to_owned(),
        10 => come_and_go("page"),
        11 => format!("DEL $k; {value}"),
        12 => format!("{value}; DEL $k"),
        _ => touch.to_owned(),
    };
    on_keys(&lines, keys)
}

fn interleave(nodes: &[SocketAddr]) {
    let Some(mut sides) = Sides::connect(nodes) else { return };
    let seeds =
        std::env::var("HOLDFAST_DIFFERENTIAL_SEEDS").map_or(SEEDS, |count| count.parse().unwrap());
    let sections = sections();
    let mut outcomes = [0, 0];
    for seed in 0..seeds {
        let mut random = Random::new(seed);
        let mut history = Vec::new();
        (0..CONNECTIONS).for_each(|connection| _ = sides.run(connection, "UNWATCH; FLUSHALL"));
        for _ in 0..STEPS {
            let connection = random.index(CONNECTIONS);
            let lines = draw_step(&mut random, &sections);
            history.push(format!("{connection}: {lines:.90}"));
            let [redis, ours] = sides.run(connection, &lines);
            if lines.ends_with("EXEC") {
                assert_eq!(ours, redis, "seed {seed}: whether EXEC fails after {history:#?}");
                outcomes[usize::from(redis)] += 1;
            }
        }
    }
    assert!(outcomes.iter().all(|count| *count > 5 * seeds), "run and failed: {outcomes:?}");
}

#[test]
fn transactions_on_one_server_fail_as_in_redis() {
    interleave(&[Server::start(Kind::Ours, &[]).addr()]);
}

#[test]
fn transactions_at_a_leader_and_its_followers_fail_as_in_redis() {
    let cluster = Cluster::new(3, &[]);
    interleave(&cluster.nodes.iter().map(|node| node.addr()).collect::<Vec<_>>());
}
