//! Clients that wait in BLPOP, XREADGROUP and LOCK.ACQUIRE on any node, time out or leave, beside CLIENT PAUSE and
//! faults. They pass the admission and the queues of a real server.

pub(super) mod batches;
mod directed;
mod given_back;
mod history;
mod redelivery;
mod rules;

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::{join, join_all};
use holdfast_blocking::{BlockedClient, PauseScope, Progress};
use holdfast_engine::command::Args;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::sim::executor::{self, OUTSIDE, below, on, sleep_below};
use holdfast_raft::sim::network;
use tokio::time::{Instant, sleep, timeout};

use self::batches::{batch, blocked, jobs};
use self::history::{End, History, Visit};
use super::clients::{insist, numbers, send};
use super::cluster::{Counts, Nodes};
use super::count_seeds;
use super::server::ATTEMPTS;
use crate::cluster::Cluster;
use crate::entry::outcome::Refusal;
use crate::request::blocked::{BlockedCommand, KeyWait};
use crate::{Access, CommandResult, Completion, Overlap, Pipeline, Position, Queued, Reason};

const WAITERS: usize = 6;
const LOCK_TTL: Duration = Duration::from_secs(3);
/// Without faults every waiter that can be served is served within this time. Less than the sweep of locks takes.
const CALM_LIMIT: Duration = Duration::from_millis(900);
/// After faults, each waiter of a lock may first sit out a grant of which nobody knows.
const HEALED_LIMIT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    List,
    Stream,
    Lock,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Weather {
    Calm,
    Faulty,
}

/// The waiters of one key.
struct Scene {
    cluster: Arc<Nodes>,
    kind: Kind,
    key: String,
    history: Mutex<History>,
}

/// What a connection is to the queues.
struct Client {
    scene: Arc<Scene>,
    nth: usize,
}

/// Sends a blocking command as a connection does.
async fn send_blocking(node: &Cluster, line: &str, user: &str) -> (CommandResult, Option<Queued>) {
    let mut pipeline = Pipeline::new(&node.router);
    pipeline.push(Access::Write, batch(&[line]), Overlap::MayQueue(user.as_bytes().into()));
    let ends = poll_fn(|context| pipeline.poll_results(context, &mut Position::default())).await;
    (ends.expect("an end").remove(0), pipeline.take_queued())
}

impl BlockedClient for Client {
    fn is_waiting(&self) -> bool {
        true
    }

    fn check_permissions(&self, _: Args<'_>) -> Result<(), CommandError> {
        Ok(())
    }

    fn notify(&self, progress: Progress<'_>) {
        self.note(|visit| match progress {
            Progress::Queued => visit.is_queued = true,
            Progress::Running => (visit.is_running, visit.sent) = (true, Some(Instant::now())),
            Progress::StillWaiting => visit.is_running = false,
            Progress::Served { .. } => visit.has_reply = true,
        });
    }
}

impl Client {
    fn note<T>(&self, change: impl FnOnce(&mut Visit) -> T) -> T {
        change(&mut self.scene.history().visits[self.nth])
    }

    fn user(&self) -> String {
        format!("{}/{}", self.scene.key, self.nth)
    }

    /// No later than the run of its command that has had a reply.
    fn earliest_run(&self, visit: &Visit) -> Option<Instant> {
        let user = self.user().into_bytes();
        let attempt =
            ATTEMPTS.with_borrow(|all| all.iter().rfind(|of| of.0 == user).map(|of| of.1));
        let sent = visit.sent.filter(|_| visit.is_running || attempt.is_none());
        attempt.into_iter().chain(sent).min()
    }

    /// Sends the blocking command, and waits as a connection does.
    async fn wait(self: Arc<Self>, node: Arc<Cluster>) -> Result<Reply, End> {
        let (Scene { cluster, key, .. }, nth) = (&*self.scene, self.nth);
        let line = match self.scene.kind {
            Kind::List => format!("blpop {key} 0"),
            Kind::Stream => format!("xreadgroup group all c{nth} count 1 block 0 streams {key} >"),
            Kind::Lock => {
                format!("lock.acquire {key} c{nth} {} block 600000", LOCK_TTL.as_millis())
            }
        };
        let (end, queued) = send_blocking(&node, &line, &self.user()).await;
        match end {
            CommandResult::Blocked(_) => {}
            CommandResult::Done(Completion::Command { reply, .. }) => return Ok(reply),
            CommandResult::Unknown => return Err(End::Unknown),
            CommandResult::NotExecuted(Reason::Refused(Refusal::NoQuorum)) => {
                return Err(End::Nothing);
            }
            other => panic!("{line}: {other:?}"),
        }
        let blocked =
            BlockedCommand { queued, ..blocked(&line, Arc::clone(&self) as _, &self.user()) };
        let mut wait = KeyWait::new(&node.router, blocked);
        let patience = if below(3) == 0 {
            Duration::from_millis(below(600))
        } else {
            Duration::from_secs(3600)
        };
        if let Ok(end) = timeout(patience, wait.end()).await {
            return Ok(end.reply.expect("only a stopped wait has no reply"));
        }
        if below(2) == 0 {
            cluster.count("timeouts");
            wait.stop();
            return wait.end().await.reply.ok_or(End::Nothing);
        }
        cluster.count("left");
        wait.abandon();
        Err(End::Left)
    }

    async fn visit(self: Arc<Self>, node: Arc<Cluster>) {
        let Scene { cluster, key, kind, .. } = &*self.scene;
        let end = match on(self.note(|visit| visit.node), Arc::clone(&self).wait(node))
            .await
            .unwrap_or(Err(End::Unknown))
        {
            Ok(Reply::Error(error)) if error.code() == "TRYAGAIN" => End::Nothing,
            Ok(Reply::Error(error)) if error.code() == "UNKNOWN" => End::Unknown,
            Ok(reply) => {
                let found = if *kind == Kind::Lock { numbers(&reply) } else { jobs(&reply) };
                End::Served(*found.first().unwrap_or_else(|| panic!("{key}: {reply:?}")))
            }
            Err(end) => end,
        };
        self.note(|visit| visit.end = end);
        if let (Kind::Lock, End::Served(_)) = (kind, end) {
            let granted = Instant::now();
            sleep_below(20).await;
            // The cluster's clock counts whole milliseconds, and slews.
            self.note(|visit| {
                visit.held = self
                    .earliest_run(visit)
                    .map(|sent| granted..Instant::now().min(sent + LOCK_TTL * 99 / 100))
            });
            let _ = send(cluster, &format!("lock.release {key} c{}", self.nth)).await;
        }
    }
}

impl Scene {
    async fn new(cluster: &Arc<Nodes>, kind: Kind, round: usize) -> Arc<Self> {
        let key = format!("{kind:?}{round}");
        match kind {
            Kind::List => {}
            Kind::Stream => {
                _ = insist(cluster, &format!("del {key};xgroup create {key} all $ mkstream")).await
            }
            Kind::Lock => {
                _ = insist(cluster, &format!("lock.acquire {key} first {}", LOCK_TTL.as_millis()))
                    .await
            }
        }
        Arc::new(Self { cluster: Arc::clone(cluster), kind, key, history: Mutex::default() })
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("the history")
    }

    /// Lets the waiters come, each once the one before it has its place.
    async fn gather(self: &Arc<Self>) {
        for _ in 0..WAITERS {
            let Some((id, node)) = self.cluster.any() else { continue };
            let client =
                Arc::new(Client { scene: Arc::clone(self), nth: self.history().visits.len() });
            self.history().visits.push(Visit {
                node: id,
                process: Some(node.groups.peers().started()),
                sent: Some(Instant::now()),
                ..Visit::default()
            });
            drop(on(OUTSIDE, Arc::clone(&client).visit(node)));
            until(CALM_LIMIT, || client.note(|visit| visit.is_queued || visit.end != End::Waits))
                .await;
        }
    }

    /// Pushes some jobs, or releases the lock.
    async fn produce(&self) {
        let key = &self.key;
        if self.kind == Kind::Lock {
            return drop(send(&self.cluster, &format!("lock.release {key} first")).await);
        }
        let jobs = self.history().pushes.len()..;
        let command = if self.kind == Kind::List {
            format!("rpush {key}")
        } else {
            format!("xadd {key} * f")
        };
        let lines: Vec<_> =
            jobs.take(1 + below(3) as usize).map(|job| format!("{command} <job{job}>")).collect();
        let pushed = send(&self.cluster, &lines.join(";")).await.map(drop);
        self.history().pushes.extend(lines.iter().map(|_| pushed));
    }

    /// Releases the lock, and asks for it in the same batch. That must not pass a waiter.
    async fn try_to_overtake(&self) {
        let (key, (id, node)) = (&self.key, self.cluster.any().expect("no faults"));
        let items =
            batch(&[&format!("lock.release {key} first"), &format!("lock.acquire {key} late 1")]);
        let ends = on(id, async move {
            node.router.run(&mut Position::default(), Access::Write, &items).await
        })
        .await
        .expect("no crash");
        let is_granted = matches!(
            &ends[1],
            CommandResult::Done(Completion::Command { reply: Reply::Record(_), .. })
        );
        let history = self.history();
        assert!(
            !is_granted || history.count(End::Waits) + history.served().count() == 0,
            "a newcomer has passed {history:?}"
        );
    }

    async fn judge(&self, weather: Weather) {
        let limit = if weather == Weather::Calm { CALM_LIMIT } else { HEALED_LIMIT };
        let is_done = || {
            let history = self.history();
            history.count(End::Waits) == 0
                || self.kind != Kind::Lock && history.served().count() == history.pushes.len()
        };
        until(limit, is_done).await;
        // A job that is given back may be on its way, and then serve a waiter.
        sleep(if weather == Weather::Calm { CALM_LIMIT } else { network::LATE_MAX }).await;
        until(limit, is_done).await;
        let key = &self.key;
        let rest = match self.kind {
            Kind::Lock => return self.history().check_lock(),
            Kind::List => format!("lrange {key} 0 -1"),
            Kind::Stream => format!(
                "xreadgroup group all judge streams {key} >;xreadgroup group all judge streams {key} 0"
            ),
        };
        let left = BTreeSet::from_iter(jobs(&insist(&self.cluster, &rest).await));
        let has_no_reply = |visit: &Visit| matches!(visit.end, End::Unknown | End::Left);
        let visits = self.history().visits.clone();
        let mut pending = Vec::new();
        for (nth, visit) in visits.iter().enumerate() {
            if self.kind == Kind::Stream && has_no_reply(visit) {
                let line = format!("xreadgroup group all c{nth} streams {key} 0");
                pending.extend(jobs(&insist(&self.cluster, &line).await));
            }
        }
        // A client's node gives a popped job back. Only its crash in the same round excuses a loss.
        let may_lose = |visit: &Visit| {
            let process = self.cluster.node(visit.node).groups.peers().started();
            self.kind == Kind::List && has_no_reply(visit) && visit.process != Some(process)
        };
        self.history().check_jobs(&Vec::from_iter(left), &pending, may_lose);
    }

    /// Without faults the order is judged, too.
    async fn play_calmly(self: Arc<Self>) {
        self.gather().await;
        // With several groups each consumer has a first turn, and whose turn it is takes what comes meanwhile.
        sleep(Duration::from_millis(200)).await;
        let paused_until = (below(2) == 0).then(|| pause_leaders(&self.cluster));
        if self.kind == Kind::Lock {
            self.try_to_overtake().await
        } else {
            self.produce().await
        }
        assert!(paused_until <= Some(Instant::now()), "a write has passed CLIENT PAUSE");
        self.produce().await;
        self.judge(Weather::Calm).await;
        self.history().check_order();
        self.history().served().for_each(|_| self.cluster.count("served in order"));
    }

    async fn play_in_any_order(self: &Arc<Self>) {
        let produce = async {
            for _ in 0..4 {
                sleep_below(400).await;
                self.produce().await;
            }
        };
        join(self.gather(), produce).await;
    }
}

async fn until(limit: Duration, is_reached: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_reached() && began.elapsed() < limit {
        sleep(Duration::from_millis(5)).await;
    }
}

/// CLIENT PAUSE WRITE on each node that leads a group. Returns its end.
fn pause_leaders(cluster: &Nodes) -> Instant {
    let duration = Duration::from_millis(100 + below(200));
    for replica in cluster
        .running()
        .values()
        .flat_map(|node| node.groups.replicas())
        .filter(|replica| replica.leads())
    {
        replica.env().pause.begin(duration, PauseScope::Writes);
    }
    cluster.count("pauses");
    Instant::now() + duration
}

/// Two faults that may overlap, more often at the leader than elsewhere.
async fn disturb(cluster: &Nodes) {
    for _ in 0..2 {
        sleep_below(500).await;
        let id = cluster.leader_of(0).filter(|_| below(2) == 0).unwrap_or_else(|| cluster.any_id());
        let Some(node) = cluster.running().get(&id).map(Arc::clone) else { continue };
        match below(8) {
            0 => cluster.crash(id),
            1 => executor::hang(id),
            2 => network::with(|network| {
                network
                    .cut
                    .extend(cluster.ids().into_iter().flat_map(|other| [(id, other), (other, id)]))
            }),
            3 => drop(on(id, async move { node.home().succession.hand_over(None).await })),
            4 => cluster.cut_power(id),
            5 => network::with(|network| network.is_late = true),
            6 => {
                cluster.ids().into_iter().for_each(|id| executor::slow_down_disk(id, Duration::MAX))
            }
            _ => _ = pause_leaders(cluster),
        }
    }
    // Some faults outlast `raft-wait-timeout`, so that outcomes stay unknown.
    sleep_below(if below(3) == 0 { 15_000 } else { 2500 }).await;
    cluster.heal().await;
}

fn run(seed: u64) -> Counts {
    const KINDS: [Kind; 3] = [Kind::List, Kind::Stream, Kind::Lock];
    ATTEMPTS.take();
    executor::run(seed, async move {
        // The fourth node has no replica of the second group.
        let cluster = if seed % 4 == 3 { Nodes::form(4, 2).await } else { Nodes::form(3, 1).await };
        cluster.settle().await;
        for (round, kind) in KINDS.repeat(2).into_iter().enumerate() {
            Scene::new(&cluster, kind, round).await.play_calmly().await;
        }
        for round in 10..13 {
            let scenes = join_all(KINDS.map(|kind| Scene::new(&cluster, kind, round))).await;
            join(join_all(scenes.iter().map(Scene::play_in_any_order)), disturb(&cluster)).await;
            cluster.settle().await;
            join_all(scenes.iter().map(|scene| scene.judge(Weather::Faulty))).await;
            scenes.iter().for_each(|scene| {
                scene.history().served().for_each(|_| cluster.count("served under faults"))
            });
        }
        cluster.counts().clone()
    })
}

#[test]
fn waiters_are_served_once_and_in_order() {
    let (played, all) = count_seeds(12, run);
    for event in ["served in order", "served under faults", "timeouts", "left", "pauses", "crashes"]
    {
        assert!(all.get(event).copied().unwrap_or(0) >= played / 4, "too few {event}");
    }
}

#[test]
fn a_seed_replays() {
    assert_eq!(run(3), run(3));
}
