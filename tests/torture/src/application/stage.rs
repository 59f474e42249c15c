//! One run from its start to its verdict: starts the processes, and records what happens to them.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use holdfast_tests::random::Random;
use rustix::time::{ClockId, clock_gettime};

use super::causes::Cause;
use super::clients::{Clients, Ends, interpreter};
use super::deployment::Deployment;
use super::history::History;
use super::incidents::{Incidents, NEVER, Span, Trouble};
use super::libraries::Queue;
use super::tail::Tail;
use super::verdict::{self, EndState, Verdict};
use super::{Counts, Mode, NODES, Options};
use crate::conditions::{Conditions, Life};
use crate::faults::Needs;
use crate::locks::store::Store;
use crate::machines::whole_log;
use crate::timeline::Timeline;

const EVENTS: &str = "application.events";
const LOCK: &str = "lock";
const WATCH_INTERVAL: Duration = Duration::from_millis(50);
const RUSH_TIME: Duration = Duration::from_millis(150);
/// How long anything may take while there is no fault.
pub(super) const RECOVERY_LIMIT: Duration = Duration::from_secs(90);
/// How long a crowd may take, whose handshakes alone need half a minute of a slow processor.
const SCRIPT_LIMIT: Duration = Duration::from_secs(240);
/// Celery looks for unacknowledged tasks every 100 s.
const REDELIVERY_LIMIT: Duration = Duration::from_secs(130);
/// A node may still be returning a job, so one that is missing is looked for again after this time.
const RETURN_LIMIT: Duration = Duration::from_secs(15);

pub(super) struct Stage<'a> {
    timeline: &'a Timeline,
    mode: Mode,
    /// Declared before `deployment`, so that the processes end before their namespace.
    clients: Clients,
    deployment: Deployment,
    locks: Arc<Store>,
    queues: Vec<Queue>,
    events: Tail,
    history: History,
    incidents: Incidents,
    last_watched: Duration,
    /// When all clients had been served for the first time.
    started: Duration,
}

impl<'a> Stage<'a> {
    pub(super) fn new(timeline: &'a Timeline, options: &Options) -> Self {
        // The clock is read last, so that no event seems later than it was.
        let elapsed = timeline.elapsed();
        let now = Duration::try_from(clock_gettime(ClockId::Monotonic)).expect("a positive time");
        let origin = now - elapsed;
        timeline.note(&format!("the run began at {} in {EVENTS}", origin.as_nanos()));
        let clients = Clients::new();
        Self {
            timeline,
            mode: options.mode,
            deployment: Deployment::start(options),
            locks: Store::start(&clients.file(LOCK), None),
            queues: Vec::new(),
            events: Tail::new(&clients.file(EVENTS)),
            clients,
            history: History::new(origin),
            incidents: Incidents::default(),
            last_watched: elapsed,
            started: elapsed,
        }
    }

    pub(super) fn timeline(&self) -> &'a Timeline {
        self.timeline
    }

    pub(super) fn allows(&self, needs: Needs) -> bool {
        self.deployment.machines.allows.contains(&needs)
    }

    pub(super) fn deployment(&self) -> &Deployment {
        &self.deployment
    }

    pub(super) fn deployment_mut(&mut self) -> &mut Deployment {
        &mut self.deployment
    }

    pub(super) fn snapshots_sent(&self) -> usize {
        self.count_logged("has the snapshot")
    }

    pub(super) fn moves_to_preferred_zone(&self) -> usize {
        self.count_logged("because it is in the preferred zone")
    }

    fn count_logged(&self, text: &str) -> usize {
        let logs = self.deployment.machines.cluster.nodes.iter().map(whole_log);
        logs.map(|log| log.matches(text).count()).sum()
    }

    /// Waits until the one node that is away needs a snapshot.
    pub(super) fn wait_outrun(&mut self) {
        let since = self.timeline.elapsed();
        self.require("writing past an absent node", |stage| {
            Vec::from_iter((stage.history.last_outrun < since).then(|| "the operator".to_owned()))
        });
    }

    /// Waits until a node that was told to stop is gone.
    pub(super) fn wait_ended(&mut self, node: usize) {
        self.require("stopping a node", |stage| {
            let dying = stage.incidents.during(node, Trouble::Dying, Span::at(NEVER));
            Vec::from_iter(dying.map(|_| format!("node {}", node + 1)))
        });
    }

    pub(super) fn has_served_since(&self, node: usize, since: Duration) -> bool {
        self.history.service.has_served_since(node, since)
    }

    /// Waits until these nodes have read their files, which takes long on an overloaded machine.
    pub(super) fn wait_started(&mut self, nodes: &[usize]) {
        self.watch_until(self.timeline.elapsed() + RECOVERY_LIMIT, |stage| {
            let all = &stage.deployment.machines.cluster.nodes;
            nodes.iter().all(|at| all[*at].log().contains("Ready to accept"))
        });
    }

    /// Starts the clients once the cluster has formed, and waits until they work.
    pub(super) fn start(&mut self, options: &Options) {
        let libraries = &options.libraries;
        self.require("forming the cluster", |stage| {
            let nodes = 0..stage.deployment.node_count();
            let unready = nodes.filter(|node| !stage.deployment.is_ready(*node));
            unready.map(|node| format!("node {}", node + 1)).collect()
        });
        self.impose(self.deployment.without_faults(), &[], &mut Random::new(0));
        let level = match self.mode {
            Mode::Faults if options.fills_memory() => "full",
            Mode::Faults => "roomy",
            Mode::Calm | Mode::Calibration => "calm",
        };
        let steering = if options.prefers_zone { "preference" } else { "transfers" };
        self.operate(&[level, steering], Ends::WithTheRun);
        if self.mode == Mode::Faults {
            self.start_script("busy", &["torture/busy.js"], Ends::WhenTold);
        }
        self.start_script("ioredis", &["torture/application.js"], Ends::WhenTold);
        self.start_script("redis-py", &["torture/impatient.py"], Ends::WhenTold);
        if self.is_holdfast() {
            // On a calm day, a timeout would fail the run whenever the machine is slow.
            let workers = if self.mode == Mode::Faults { "hasty" } else { "patient" };
            self.start_script("workers", &["torture/workers.js", workers], Ends::WhenTold);
            self.start_lock_client("locks-proxy", &[self.deployment.proxy_url()]);
            self.start_lock_client("locks-direct", &self.deployment.node_urls());
        }
        self.require_service();
        for library in libraries {
            self.queues.push(Queue::start(*library, &self.deployment, &mut self.clients));
        }
        if !libraries.is_empty() {
            self.require_service();
        }
        self.started = self.timeline.elapsed();
        self.start_script("habits", &["torture/habits.js"], Ends::WhenTold);
        if self.mode != Mode::Faults {
            let locks = if self.is_holdfast() { "fenced" } else { "plain" };
            self.start_script("neighbours", &["torture/neighbours.js", locks], Ends::WhenTold);
        }
    }

    /// Redis lacks the commands of the lock library, and `redeliver-keys`.
    fn is_holdfast(&self) -> bool {
        self.mode != Mode::Calibration
    }

    fn start_script(&mut self, name: &str, args: &[&str], ends: Ends) {
        let mut command = self.deployment.client_command(&interpreter(args));
        command.args(args).env("EVENTS", self.clients.file(EVENTS));
        self.clients.start(name, &command, ends);
    }

    /// Runs a client to its end.
    pub(super) fn run_script(&mut self, name: &str, args: &[&str]) {
        self.start_script(name, args, Ends::ByItself);
        let has_ended = |stage: &Self| stage.clients.unfinished().iter().all(|other| other != name);
        if !self.watch_until(self.timeline.elapsed() + SCRIPT_LIMIT, has_ended) {
            self.timeline.fail(&format!("{name} has not ended within {SCRIPT_LIMIT:?}"));
        }
    }

    /// Lets a crowd come by this route, and waits until it has gone.
    pub(super) fn run_crowd(&mut self, route: &str) {
        let from = self.timeline.elapsed();
        self.run_script("crowd", &["torture/crowd.js", route]);
        let span = Span { from, to: self.timeline.elapsed() };
        (0..NODES).for_each(|node| self.incidents.add_crowd(node, span));
    }

    fn operate(&mut self, args: &[&str], ends: Ends) {
        let mut command = self.deployment.with_access(Command::new("node"));
        command.arg("torture/operator.js").args(args).env("EVENTS", self.clients.file(EVENTS));
        self.clients.start(&format!("operator-{}", args[0]), &command, ends);
    }

    fn start_lock_client(&mut self, name: &str, urls: &[String]) {
        let program = std::env::current_exe().expect("the path of this program");
        let mut command = self.deployment.client_command(&program);
        command.args(["locks", "worker", "--cluster", "--ttl-ms=2000", "--pause-ms=300", LOCK]);
        command.arg(format!("--seed={}", urls.len())).arg("--store").arg(self.clients.file(LOCK));
        command.args(urls.iter().map(|url| format!("--nodes={url}")));
        self.clients.start(name, &command, Ends::WithTheRun);
    }

    /// Brings the clients up to full speed until the next change, so that it meets calls in flight.
    pub(super) fn rush(&mut self) {
        self.clients.rush();
        self.watch_until(self.timeline.elapsed() + RUSH_TIME, |_| false);
    }

    pub(super) fn end_rush(&self) {
        self.clients.end_rush();
    }

    /// Changes the conditions to those that follow from these causes.
    pub(super) fn impose(&mut self, conditions: Conditions, causes: &[Cause], random: &mut Random) {
        let machines = &mut self.deployment.machines;
        let from = self.timeline.elapsed();
        let was_alive: Vec<bool> =
            machines.cluster.nodes.iter_mut().map(|node| node.is_alive()).collect();
        machines.impose(conditions, random);
        self.clients.end_rush();
        // A node that was gone already does not die again.
        let mut causes = causes.to_vec();
        for cause in &mut causes {
            cause.troubles.retain(|(node, it)| *it != Trouble::Dying || was_alive[*node]);
        }
        self.incidents.change(&causes, Span { from, to: self.timeline.elapsed() });
    }

    /// Records what has happened since the last call.
    fn watch(&mut self) {
        let from = std::mem::replace(&mut self.last_watched, self.timeline.elapsed());
        self.events.read().lines().for_each(|line| self.history.add(line));
        self.queues.iter_mut().for_each(|queue| queue.watch(from, self.timeline));
        for (node, line) in self.deployment.newly_dropped() {
            self.timeline.note(&format!("    proxy: {line}"));
            self.incidents.add_drop(node, Span { from, to: self.timeline.elapsed() });
        }
        for (name, status) in self.clients.reap() {
            let log = self.clients.log(&name);
            let last = log.lines().last().unwrap_or_default();
            self.timeline.fail(&format!("{name} has ended with {status}: {last}"));
        }
        let machines = &mut self.deployment.machines;
        for at in 0..machines.cluster.nodes.len() {
            let node = &mut machines.cluster.nodes[at];
            if !node.is_alive() {
                let is_meant = machines.conditions.nodes[at].life >= Life::Terminated;
                assert!(
                    is_meant,
                    "node {} has ended by itself: {:?}",
                    at + 1,
                    node.log().lines().last()
                );
                self.incidents.end_dying(at, self.timeline.elapsed());
            }
        }
    }

    /// Returns whether `is_done` became true by the deadline.
    pub(super) fn watch_until(
        &mut self,
        deadline: Duration,
        is_done: impl Fn(&Self) -> bool,
    ) -> bool {
        loop {
            let left = deadline.saturating_sub(self.timeline.elapsed());
            self.watch();
            let is_done = is_done(self);
            if is_done || left.is_zero() {
                return is_done;
            }
            std::thread::sleep(left.min(WATCH_INTERVAL));
        }
    }

    /// Waits until `missing` lists nothing. Panics if it does not: the run cannot go on.
    fn require(&mut self, what: &str, missing: impl Fn(&Self) -> Vec<String>) {
        let deadline = self.timeline.elapsed() + RECOVERY_LIMIT;
        let has_come = self.watch_until(deadline, |stage| missing(stage).is_empty());
        assert!(
            has_come,
            "{what}: waited {RECOVERY_LIMIT:?} without a fault for {:?}",
            missing(self)
        );
    }

    /// Waits until each client gets something done. The run fails if one does not, but still has a verdict.
    fn require_service(&mut self) {
        let since = self.timeline.elapsed();
        let grants = self.locks.count(LOCK, "hold");
        let missing = |stage: &Self| {
            let mut missing = stage.history.unserved_since(since);
            missing.extend(stage.history.subscriptions.is_empty().then(|| "ioredis".to_owned()));
            let lacks_grant = stage.is_holdfast() && stage.locks.count(LOCK, "hold") == grants;
            missing.extend(lacks_grant.then(|| "the lock".to_owned()));
            let idle = stage.queues.iter().filter(|queue| !queue.jobs().has_run_one_since(since));
            missing.extend(idle.map(|queue| queue.library().name().to_owned()));
            missing
        };
        self.timeline.catch(|| self.require("serving all clients", missing));
    }

    /// Waits until no job is unconfirmed. One that returned after the verdict would be a repeat that nobody sees.
    fn require_confirmations(&mut self) {
        let missing = |stage: &Self| {
            let nodes = 0..stage.deployment.node_count();
            let keeping = nodes
                .filter(|node| stage.deployment.admin(*node).number("unconfirmed_jobs") > Some(0));
            keeping.map(|node| format!("node {}", node + 1)).take(1).collect()
        };
        self.timeline.catch(|| self.require("confirming or returning all jobs", missing));
    }

    /// Lets the clients recover and finish, and judges the run.
    pub(super) fn finish(&mut self) -> Counts {
        self.require_service();
        self.clients.stop();
        self.require("stopping the clients", |stage| stage.clients.unfinished());
        let is_drained = |stage: &Self| stage.queues.iter().all(|queue| queue.jobs().are_settled());
        self.watch_until(self.timeline.elapsed() + REDELIVERY_LIMIT, is_drained);
        self.require_confirmations();
        let mut verdict = self.judge();
        if !verdict.violations.is_empty() {
            self.watch_until(self.timeline.elapsed() + RETURN_LIMIT, |_| false);
            verdict = self.judge();
        }
        verdict.violations.sort();
        for (at, text) in &verdict.violations {
            self.timeline.fail_at(*at, text);
        }
        self.locks.check(self.timeline);
        let mut counts = verdict.counts;
        counts.add("work: locks held", self.locks.count(LOCK, "hold") as usize);
        counts.add(
            "work: returns of unconfirmed jobs",
            self.count_logged("unconfirmed jobs go back"),
        );
        counts.add("work: snapshots sent to a node", self.snapshots_sent());
        counts.add("work: hand-overs to the preferred zone", self.moves_to_preferred_zone());
        counts
    }

    fn judge(&mut self) -> Verdict {
        let read_after = self.timeline.elapsed();
        self.operate(&["audit"], Ends::WhenTold);
        self.require("reading the end state", |stage| stage.clients.unfinished());
        // The probes go on, and the history must know each write that was read.
        self.watch();
        let lists = self.clients.log("operator-audit");
        assert!(lists.starts_with("ledger "), "the end state cannot be read: {lists}");
        let mut verdict =
            verdict::judge(&self.history, &self.incidents, &EndState::new(read_after, &lists));
        if self.mode != Mode::Faults {
            verdict::mishaps::judge(&self.history, &self.incidents, self.started, &mut verdict);
        }
        for queue in &self.queues {
            queue.jobs().judge(
                queue.library(),
                self.mode,
                &self.history.service,
                &self.incidents,
                &mut verdict,
            );
        }
        verdict
    }

    /// If the run has failed, saves its timeline, reports and logs, and returns their directory.
    pub(super) fn save_evidence(&self, seed: u64) -> Option<PathBuf> {
        let dir = self.deployment.machines.save_evidence(seed, self.timeline)?;
        self.clients.copy_files(&dir);
        Some(dir)
    }
}
