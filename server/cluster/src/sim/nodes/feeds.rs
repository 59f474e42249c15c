//! Readers of a change feed that resume at any node, while leaders are deposed and groups split and merge.
//! [`holdfast_models::feed`] has the rules.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use holdfast_blocking::{BlockedClient, Progress};
use holdfast_engine::command::Args;
use holdfast_engine::{CommandError, Reply};
use holdfast_models::feed::{self, Entry, History, LONG, SHORT};
use holdfast_raft::sim::executor::{self, OUTSIDE, below, on, sleep_below};
use tokio::time::{sleep, timeout};

use super::clients::{insist, send};
use super::cluster::{Counts, Nodes};
use super::deposals::strike_leader;
use super::faults;
use super::waiters::batches::{batch, blocked};
use crate::request::blocked::KeyWait;
use crate::{Access, CommandResult, Completion};

const SEEDS: u64 = 12;

/// So few entries that a reader which meets a fault is often trimmed away.
const SHORT_LEN: usize = 12;

struct Scene {
    nodes: Arc<Nodes>,
    history: Mutex<History>,
    writes: AtomicUsize,
    has_ended: AtomicBool,
}

struct Waiting;

impl BlockedClient for Waiting {
    fn is_waiting(&self) -> bool {
        true
    }

    fn check_permissions(&self, _: Args<'_>) -> Result<(), CommandError> {
        Ok(())
    }

    fn notify(&self, _: Progress<'_>) {}
}

/// The strings of a reply, with an empty one for each nil inside.
fn texts(reply: &Reply) -> Vec<String> {
    let text =
        |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or_default()).into_owned();
    match reply {
        Reply::Bulk(bytes) => vec![text(Some(bytes))],
        Reply::Nil => vec![text(None)],
        Reply::Bulks(all) => all.iter().map(text).collect(),
        Reply::Array(all) => all.iter().flat_map(texts).collect(),
        Reply::PairMap(all) => {
            all.iter().flat_map(|(key, of)| [texts(key), texts(of)].concat()).collect()
        }
        _ => Vec::new(),
    }
}

impl Scene {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("the history")
    }

    async fn write(self: Arc<Self>) {
        while !self.has_ended.load(Relaxed) {
            sleep_below(50).await;
            let number = self.writes.fetch_add(1, Relaxed);
            let line = feed::write(number, below);
            if send(&self.nodes, &line).await.is_ok() {
                self.history().acknowledge(number, &line);
            }
        }
    }

    /// XREAD BLOCK at a random node. `None` without a reply.
    async fn wait_after(&self, position: &Entry) -> Option<Reply> {
        let ((id, node), line) =
            (self.nodes.any()?, format!("xread block 0 streams {SHORT} {}", position.id));
        let read = on(id, async move {
            match node.router.run_one(Access::Read, batch(&[&line])).await {
                CommandResult::Done(Completion::Command { reply, .. }) => return Some(reply),
                other if other.is_given_up() => return None,
                other => assert!(other.is_blocked(), "{line}: {other:?}"),
            }
            let mut wait = KeyWait::new(&node.router, blocked(&line, Arc::new(Waiting), "reader"));
            if let Ok(end) = timeout(Duration::from_millis(500), wait.end()).await {
                return end.reply;
            }
            wait.stop();
            wait.end().await.reply
        });
        timeout(Duration::from_secs(1), read).await.ok()?.ok()?
    }

    async fn read(self: Arc<Self>) {
        let mut position = None;
        while !self.has_ended.load(Relaxed) {
            sleep_below(if below(20) == 0 { 600 } else { 20 }).await;
            let Some(last) = &mut position else {
                let read = send(&self.nodes, &feed::read_keys()).await;
                position = read.ok().map(|reply| self.history().begin(texts(&reply)));
                continue;
            };
            match self.wait_after(last).await {
                Some(Reply::Error(error)) if error.code() == "FEEDGAP" => {
                    self.nodes.count("gaps");
                    position = None;
                }
                Some(reply) => assert_eq!(self.history().follow(last, texts(&reply)), Ok(())),
                None => {}
            }
        }
    }
}

async fn play(seed: u64) -> Counts {
    let has_groups = seed % 3 == 2;
    let nodes = if has_groups { Nodes::form(4, 2).await } else { Nodes::form(3, 1).await };
    nodes.settle().await;
    send(&nodes, &feed::setup(SHORT_LEN).join(";")).await.expect("a cluster without faults");
    let (history, writes, has_ended) = Default::default();
    let scene = Arc::new(Scene { nodes: Arc::clone(&nodes), history, writes, has_ended });
    let clients: Vec<_> = (0..2)
        .flat_map(|_| {
            [on(OUTSIDE, Arc::clone(&scene).write()), on(OUTSIDE, Arc::clone(&scene).read())]
        })
        .collect();
    if has_groups {
        faults::play(&nodes).await;
    }
    for _ in (0..3).filter(|_| !has_groups) {
        sleep_below(600).await;
        strike_leader(&nodes);
        sleep_below(1500).await;
        nodes.heal().await;
    }
    scene.has_ended.store(true, Relaxed);
    futures_util::future::join_all(clients).await;
    nodes.settle().await;
    let last = texts(&insist(&nodes, &feed::read_keys()).await);
    scene.history().begin(last);
    let mut all = Vec::new();
    for _ in 0..30 {
        all = Entry::all(texts(&insist(&nodes, &format!("xrange {LONG} - +")).await));
        if feed::has_all_expiries(&all) {
            break;
        }
        sleep(Duration::from_millis(300)).await;
    }
    let expiries = scene.history().check(&all).unwrap_or_else(|why| panic!("{why}"));
    let mut counts = nodes.counts().clone();
    counts.extend([
        ("expiries", expiries as u64),
        ("entries read", scene.history().entries_read() as u64),
    ]);
    for node in nodes.running().values() {
        assert_eq!(node.groups.data_counts().differences, 0);
        *counts.entry("reloads").or_default() += node.groups.data_counts().reloads;
    }
    counts
}

#[test]
fn folding_a_feed_gives_the_keys_and_each_expiry_appears_once() {
    let (played, all) = super::count_seeds(SEEDS, |seed| executor::run(seed, play(seed)));
    for event in ["entries read", "expiries", "gaps"] {
        assert!(all.get(event).copied().unwrap_or(0) >= played / 2, "too few {event}");
    }
}
