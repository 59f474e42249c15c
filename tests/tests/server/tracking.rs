//! Client-side caching under concurrent writes: no client may keep a stale value.
#![allow(clippy::unwrap_used)]

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::Cluster;
use holdfast_tests::server::{self};
use holdfast_tests::wait::wait_until_blocked;
use holdfast_tests::wire::{Protocol, Reply};

const KEYS: usize = 16;
const ROUNDS: usize = 20;

/// A client that caches what it reads until it receives an invalidation.
struct Caching {
    client: Client,
    cache: HashMap<String, String>,
}

impl Caching {
    fn note(&mut self, push: &[Reply]) {
        assert_eq!(push[0].text(), "invalidate");
        for key in push[1].elements() {
            self.cache.remove(&key.text());
        }
    }

    /// Reads one reply, after any push messages that precede it.
    fn reply(&mut self) -> Reply {
        loop {
            match self.client.read() {
                Reply::Push(items) => self.note(&items),
                reply => return reply,
            }
        }
    }

    /// Reads all push messages that have arrived.
    fn settle(&mut self) {
        while let Received::Reply(reply) = self.client.receive(Duration::from_millis(50)) {
            match reply {
                Reply::Push(items) => self.note(&items),
                other => panic!("nobody asked for {other:?}"),
            }
        }
    }
}

#[test]
fn no_cached_value_outlives_its_invalidation() {
    for options in ["", " BCAST"] {
        server::each(&[], |server| {
            let mut client = server.client();
            client.hello(Protocol::Resp3);
            assert!(client.line(&format!("CLIENT TRACKING ON{options}")).is_ok());
            let mut caching = Caching { client, cache: HashMap::new() };
            let addr = server.addr();
            for round in 0..ROUNDS {
                let stop = AtomicBool::new(false);
                std::thread::scope(|scope| {
                    for writer in 0..2 {
                        let stop = &stop;
                        scope.spawn(move || {
                            let mut client = Client::connect(addr).unwrap();
                            let mut n = 0;
                            while !stop.load(Relaxed) {
                                let key = format!("k{}", n % KEYS);
                                let value = format!("{writer}-{round}-{n}");
                                assert!(client.cmd(&["SET", &key, &value]).is_ok());
                                n += 1;
                            }
                        });
                    }
                    for n in 0..200 {
                        let key = format!("k{}", n % KEYS);
                        // Invalidations that were sent meanwhile arrive before this reply.
                        caching.client.send(&["PING"]).unwrap();
                        assert_eq!(caching.reply().text(), "PONG");
                        if !caching.cache.contains_key(&key) {
                            caching.client.send(&["GET", &key]).unwrap();
                            let value = caching.reply().text();
                            caching.cache.insert(key, value);
                        }
                    }
                    stop.store(true, Relaxed);
                });
                caching.settle();
                let mut other = server.client();
                for (key, value) in &caching.cache {
                    let now = other.cmd(&["GET", key.as_str()]).text();
                    assert_eq!(&now, value, "{key} in round {round}{options}");
                }
            }
        });
    }
}

/// A blocked client that is served may change a key that it has cached. It must get its reply before
/// the invalidation, on the leader and on a follower.
#[test]
fn a_served_client_gets_its_reply_before_its_invalidation() {
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    for node in [&cluster.nodes[leader], &cluster.nodes[(leader + 1) % 3]] {
        let (mut caching, mut other) = (node.client(), node.client());
        caching.hello(Protocol::Resp3);
        // A follower that is still applying the earlier moves would invalidate the first read.
        caching.line("LLEN moved");
        assert!(caching.line("CLIENT TRACKING ON").is_ok());
        for _ in 0..ROUNDS {
            caching.line("LRANGE moved 0 -1");
            caching.send(&["BLMOVE", "source", "moved", "LEFT", "LEFT", "0"]).unwrap();
            wait_until_blocked(&mut other, 1);
            other.line("RPUSH source x");
            assert_eq!(caching.read(), Reply::Bulk(b"x".to_vec()));
            assert!(matches!(caching.read(), Reply::Push(_)));
        }
    }
}
