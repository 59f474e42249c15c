//! The servers of one scripted run, its rival, and the text of what has happened.
//!
//! Only two nodes answer, and a majority needs both. So no result depends on which is faster.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::fmt::{Debug, Write as _};
use std::path::Path;
use std::time::Duration;

use redlock_client::{Builder, Error, Guard, RedLock};
use sha1::{Digest, Sha1};

use crate::common::recorder::Recorder;
use crate::common::server::Server;
use crate::common::{LONG, eventually, eventually_async};

const OWNER_LEN: usize = 22;

/// The node beside the two that answer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Third {
    Absent,
    Dead,
    /// It runs the requests, but its replies come after the script has ended.
    Slow,
}

pub(super) struct Stage {
    pub(super) redlock: RedLock,
    pub(super) is_native: bool,
    /// The third node is the first of these, because clients listen for releases on the last.
    servers: Vec<Server>,
    recorders: Vec<Recorder>,
    third: Third,
    /// The names of the client's scripts, by digest.
    scripts: HashMap<String, String>,
    calls: RefCell<String>,
    /// Whether the number of attempts depends on random delays.
    has_random_attempts: Cell<bool>,
}

impl Stage {
    pub(super) async fn set(
        binary: &Path,
        third: Third,
        configure: impl FnOnce(Builder) -> Builder,
    ) -> Self {
        let count = if third == Third::Absent { 2 } else { 3 };
        // Tokens that begin at the clock would differ in each run.
        let mut servers = Server::many_with(binary, count, &["--lock-token-floor", "0"]).await;
        let mut recorders = Vec::new();
        for server in &servers {
            recorders.push(Recorder::start(server.port).await);
        }
        let builder = RedLock::builder().nodes(recorders.iter().map(Recorder::url));
        let builder = builder.node_timeout(Duration::from_secs(2)).silence_timeout(LONG);
        let redlock = configure(builder.connect_timeout(Duration::from_secs(10))).build().unwrap();
        let is_native = redlock.ready().await.unwrap()[0].native.unwrap();
        let scripts = load_scripts(&servers).await;
        recorders.iter().for_each(Recorder::forget_requests);
        match third {
            Third::Absent => {}
            Third::Slow => recorders[0].hold_replies(),
            Third::Dead => {
                recorders.remove(0);
                servers.remove(0).kill();
                eventually("the client notices", || redlock.stats().disconnected == 1).await;
            }
        }
        let (calls, has_random_attempts) = Default::default();
        Self { redlock, is_native, servers, recorders, third, scripts, calls, has_random_attempts }
    }

    fn healthy_servers(&self) -> &[Server] {
        &self.servers[self.servers.len() - 2..]
    }

    fn healthy_recorders(&self) -> &[Recorder] {
        &self.recorders[self.recorders.len() - 2..]
    }

    pub(super) fn hold_replies(&self) {
        self.healthy_recorders().iter().for_each(Recorder::hold_replies);
    }

    pub(super) fn pass_replies(&self) {
        self.healthy_recorders().iter().for_each(Recorder::pass_replies);
    }

    /// Makes the nodes grant different tokens, so that the client must fence.
    pub(super) async fn raise_counter(&self) {
        self.healthy_servers()[1].call("LOCK.ACQUIRE other rival 600000").await;
    }

    /// Lets the rival take `key` on this many nodes.
    pub(super) async fn occupy(&self, key: &str, nodes: usize) {
        let command = if self.is_native {
            format!("LOCK.ACQUIRE {key} rival 600000")
        } else {
            format!("SET {key} rival")
        };
        for server in &self.healthy_servers()[..nodes] {
            server.call(&command).await;
        }
    }

    /// Lets the rival release `key`, so that the client hears of it from both nodes at once.
    pub(super) async fn vacate(&self, key: &str) {
        self.hold_replies();
        for server in self.healthy_servers() {
            server.call(&format!("DEL {key}")).await;
        }
        self.healthy_servers()[1].call(&format!("PUBLISH redlock:released:{key} \"\"")).await;
        self.pass_replies();
    }

    /// Waits until each node that runs has received this many requests.
    pub(super) async fn received(&self, count: usize) {
        let has_all = |recorder: &Recorder| recorder.requests().len() >= count;
        eventually("the requests arrive", || self.recorders.iter().all(has_all)).await;
    }

    /// Waits until the client has nothing left to do but wait for `key`.
    pub(super) async fn has_waiter(&self, key: &str) {
        if self.is_native {
            return eventually_async("it queues", async || self.queues(key).await == 2).await;
        }
        // The subscription causes a second attempt, which a release could overtake.
        let has_asked_twice = |recorder: &Recorder| {
            recorder.requests().iter().filter(|(_, args)| args[0] == "SET").count() == 2
        };
        eventually("it asks again", || self.recorders.iter().all(has_asked_twice)).await;
        self.settle().await;
    }

    pub(super) async fn has_no_waiter(&self, key: &str) {
        eventually_async("it leaves the queues", async || self.queues(key).await == 0).await;
    }

    async fn queues(&self, key: &str) -> usize {
        let mut count = 0;
        for server in self.healthy_servers() {
            count += usize::from(server.call(&format!("LOCK.INFO {key}")).await.contains("waited"));
        }
        count
    }

    /// Waits until the healthy nodes have answered all that the client has sent so far.
    async fn settle(&self) {
        self.redlock.holder("settle").await.unwrap();
    }

    pub(super) fn returned(&self, call: &str, result: &impl Debug) {
        writeln!(self.calls.borrow_mut(), "{call}: {result:?}").unwrap();
    }

    pub(super) fn acquired(&self, result: Result<Guard, Error>) -> Option<Guard> {
        self.returned("acquire", &result.as_ref().map(|guard| (guard.token(), guard.guarantee())));
        result.ok()
    }

    /// Leaves all attempts but the first out of the trace.
    pub(super) fn ignore_repeated_attempts(&self) {
        self.has_random_attempts.set(true);
    }

    /// The results of the calls, and the requests that each node has received.
    pub(super) async fn trace(&self) -> String {
        self.has_no_waiter("k").await;
        self.settle().await;
        self.recorders[0].pass_replies();
        // The slow node has then received everything too.
        if self.third == Third::Slow {
            self.redlock.ready().await.unwrap();
        }
        let mut trace = self.calls.take();
        let mut owners = Vec::new();
        for (number, recorder) in self.recorders.iter().enumerate().rev() {
            let is_slow = self.third == Third::Slow && number == 0;
            let (main, lanes): (Vec<_>, Vec<_>) =
                recorder.requests().into_iter().partition(|(connection, _)| *connection == 0);
            // A lane to the slow node connects only now, when nothing waits any more.
            let lanes = if is_slow { Vec::new() } else { lanes };
            for (name, requests) in [("main", main), ("lane", lanes)] {
                let mut lines = Vec::new();
                for (_, args) in
                    requests.iter().filter(|(_, args)| args.last().unwrap() != "settle")
                {
                    let line = self.show(args, &mut owners);
                    if !self.depends_on_time(&line, &lines) {
                        lines.push(line);
                    }
                }
                let node = if is_slow { "slow".to_owned() } else { number.to_string() };
                lines.iter().for_each(|line| writeln!(trace, "{node} {name}: {line}").unwrap());
            }
        }
        trace
    }

    /// Whether the request is sent only if a timer or another connection is fast or slow enough.
    fn depends_on_time(&self, line: &str, earlier: &[String]) -> bool {
        let is_repeat = earlier.iter().any(|earlier| earlier == line);
        let is_repeatable = line.contains("BLOCK") || line.to_lowercase().contains("release ");
        let is_later_attempt = line.contains("owner-") && !line.contains("owner-1");
        is_repeat && is_repeatable
            || self.has_random_attempts.get() && is_later_attempt && !line.contains("BLOCK")
    }

    /// A request without its random parts.
    fn show(&self, args: &[String], owners: &mut Vec<String>) -> String {
        let mut words: Vec<String> = Vec::new();
        for arg in args {
            let previous = words.last().map_or("", String::as_str);
            words.push(if let Some(name) = self.scripts.get(arg) {
                name.clone()
            } else if matches!(previous, "BLOCK" | "AGE") {
                "ms".to_owned()
            } else if previous == "DATA" {
                "host:pid".to_owned()
            } else if let Some((notice, _)) = arg.split_once(' ') {
                notice.to_owned()
            } else if arg.len() == OWNER_LEN {
                if !owners.contains(arg) {
                    owners.push(arg.clone());
                }
                format!("owner-{}", 1 + owners.iter().position(|owner| owner == arg).unwrap())
            } else {
                arg.clone()
            });
        }
        words.join(" ")
    }
}

/// Lets the servers learn the client's scripts, so that no request is repeated after NOSCRIPT.
async fn load_scripts(servers: &[Server]) -> HashMap<String, String> {
    let mut names = HashMap::new();
    for server in servers {
        let recorder = Recorder::start(server.port).await;
        let redlock = RedLock::builder().node(recorder.url()).node_timeout(LONG / 60);
        let mut guard =
            redlock.build().unwrap().lock_many(["a", "b"], LONG).acquire().await.unwrap();
        guard.extend(LONG).await.unwrap();
        guard.release().await.unwrap();
        for (_, args) in recorder.requests().into_iter().filter(|(_, args)| args[0] == "EVAL") {
            let digest = Sha1::digest(&args[1]).iter().map(|byte| format!("{byte:02x}")).collect();
            names.insert(digest, args[1].lines().next().unwrap()["-- redlock:".len()..].to_owned());
        }
    }
    names
}
