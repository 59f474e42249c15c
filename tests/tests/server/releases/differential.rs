//! Random commands since Redis 7.4 get the replies and keyspace events that Redis 8.8 gives.
//!
//! `tests/differential.txt` has the commands. `HOLDFAST_DIFFERENTIAL_SEEDS=500` runs more seeds, and
//! `HOLDFAST_DIFFERENTIAL_SEED=7` only that one.

use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::grammar::{Grammar, seeds};
use holdfast_tests::random::Random;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::skip;
use holdfast_tests::wire::Reply;

use super::{all_releases, start, version};

const SEEDS: u64 = 10;
const COMMANDS_PER_SEED: usize = 400;

/// One of the servers that are compared.
struct Side {
    client: Client,
    listener: Client,
    /// The ids that it has made from its clock, in the order in which they were first seen.
    ids: Vec<Vec<u8>>,
}

impl Side {
    fn new(connect: impl Fn() -> Client) -> Self {
        let (mut client, mut listener) = (connect(), connect());
        assert!(client.line("FLUSHALL").is_ok());
        assert!(client.line("CONFIG SET notify-keyspace-events EAnoc").is_ok());
        listener.line("PSUBSCRIBE *");
        Self { client, listener, ids: Vec::new() }
    }

    /// The reply to a command, and its events.
    fn run(&mut self, command: &[String]) -> (Reply, Vec<String>) {
        let mut reply = self.client.cmd(command);
        if command[0] == "DEL" {
            // A new stream may make the same id again, within the same millisecond.
            self.ids.clear();
        }
        self.number_ids(&mut reply);
        self.client.line("PUBLISH end end");
        let messages = std::iter::repeat_with(|| self.listener.read().texts());
        let events = messages.take_while(|message| message[2] != "end");
        (reply, events.map(|message| message[2..].join(" ")).collect())
    }

    /// Replaces the ids that depend on the clock by their numbers.
    fn number_ids(&mut self, reply: &mut Reply) {
        match reply {
            Reply::Array(parts) => parts.iter_mut().for_each(|part| self.number_ids(part)),
            Reply::Bulk(id) if id.get(13) == Some(&b'-') => {
                if !self.ids.contains(id) {
                    self.ids.push(id.clone());
                }
                let nth = self.ids.iter().position(|known| known == id).unwrap();
                *id = format!("id {nth}").into_bytes();
            }
            _ => {}
        }
    }
}

pub(super) fn redis_8_8() -> Option<Server> {
    let mut releases = all_releases().into_iter().map(|program| start(&program));
    let redis = releases.find(|server| version(&mut server.client()) == (8, 8));
    if redis.is_none() {
        skip::missing_tool("the comparison with Redis 8.8: HOLDFAST_OTHER_RELEASES lacks it");
    }
    redis
}

/// Sends the commands of each seed to Redis and to clients that `connect` makes.
fn compare(redis: &Server, connect: impl Fn() -> Client) {
    let grammar = Grammar::read(&["differential.txt"]);
    let families = grammar.alternatives("$family");
    let mut differences = Vec::new();
    for seed in seeds(SEEDS) {
        let (mut theirs, mut ours) = (Side::new(|| redis.client()), Side::new(&connect));
        let (mut random, mut history) = (Random::new(seed), Vec::new());
        // One family for a whole seed, so that its commands meet one another.
        let family = &families[seed as usize % families.len()];
        for _ in 0..COMMANDS_PER_SEED {
            let command = grammar.expand(family, &mut random);
            history.push(command.join(" "));
            let (expected, found) = (theirs.run(&command), ours.run(&command));
            if found != expected {
                let last = history[history.len().saturating_sub(8)..].join("\n  ");
                let (expected, found) = (shown(&expected), shown(&found));
                differences
                    .push(format!("seed {seed}:\n  {last}\nRedis: {expected}\nours:  {found}"));
                break;
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

#[test]
fn one_server_gives_the_replies_and_events_of_redis_8_8() {
    let Some(redis) = redis_8_8() else { return };
    let holdfast = Server::start(Kind::Ours, &["--compat-version", "8"]);
    compare(&redis, || holdfast.client());
}

#[test]
fn a_cluster_gives_the_replies_and_events_of_redis_8_8() {
    let Some(redis) = redis_8_8() else { return };
    let mut cluster = Cluster::new(1, &[]);
    assert!(cluster.client().line("CONFIG SET compat-version 8").is_ok());
    compare(&redis, || cluster.nodes[0].client());
}

#[test]
fn the_expiry_of_the_last_field_has_the_events_of_redis_8_8() {
    let Some(redis) = redis_8_8() else { return };
    let (alone, mut cluster) = (Server::start(Kind::Ours, &[]), Cluster::new(1, &[]));
    let leader = cluster.leader();
    let connects: [&dyn Fn() -> Client; 3] =
        [&|| redis.client(), &|| alone.client(), &|| cluster.nodes[leader].client()];
    for connect in connects {
        let Side { mut client, mut listener, .. } = Side::new(connect);
        assert_eq!(client.line("HSETEX h PX 200 FIELDS 1 f v").int(), 1);
        for event in ["new", "hset", "hexpire", "hexpired", "del"] {
            assert_eq!(listener.read().texts()[2], format!("__keyevent@0__:{event}"));
        }
        assert_eq!(client.info("stats", "expired_keys"), "0");
    }
}

fn shown((reply, events): &(Reply, Vec<String>)) -> String {
    fn text(reply: &Reply) -> String {
        match reply {
            Reply::Array(parts) => format!("{:?}", parts.iter().map(text).collect::<Vec<_>>()),
            Reply::Bulk(_) => reply.text(),
            _ if reply.is_any_error() => reply.text(),
            _ => format!("{reply:?}"),
        }
    }
    format!("{} {events:?}", text(reply).replace(['"', '\\'], ""))
}
