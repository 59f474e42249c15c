//! Runs a cluster of real processes under load and overlapping faults, and judges it.
//!
//! - Safety: the history of the clients is linearizable, no lock or TTL ends early in real time,
//!   tokens grow, and the replicas are equal in the end.
//! - Pipelines: the commands of a connection run at most once and in its order, and so do its messages arrive.
//! - Waiters: no job is doubled, or lost without a wait whose outcome is unknown.
//! - Change feeds: folding one gives the keys, and each expiry appears once, for readers that resume at any node.
//! - Progress: each group with a connected majority serves while the faults last.
//! - Time: TIME never goes back at any node, and stays as near wall time as the faults allow.

mod caller;
mod clients;
mod feeds;
mod jobs;
mod judge;
mod merges;
mod nemesis;
mod pipelines;
mod time;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use holdfast_tests::appends::{Appends, Counts};
use holdfast_tests::cluster::{Cluster, Node, OUTAGE_ERRORS};
use holdfast_tests::progress::Stop;
use holdfast_tests::random::Random;

use crate::faults::Needs;
use crate::history::History;
use crate::machines::Machines;
use clients::Shared;
use feeds::Feeds;
use jobs::Jobs;
use nemesis::Nemesis;
use pipelines::Pipelines;

/// The default of [`Plan::grace`]: several times what an election needs, because the nodes share their
/// processors and their disk with each other.
pub const GRACE: Duration = Duration::from_secs(10);

/// The options of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Nodes of the cluster; at least 3.
    pub nodes: usize,
    /// Raft groups at first. If they are several, further clients run transactions across them, and
    /// groups are split and moved. From five nodes on, nodes are also removed and join again.
    pub groups: usize,
    /// How long faults begin.
    pub time: Duration,
    /// Seed of the random choices.
    pub seed: u64,
    /// The average pause of a client between two operations.
    pub pause: Duration,
    /// How long a connected majority may take to serve. Slow links, disks and names add to it: 20
    /// round trips, 20 syncs, 5 look-ups, and a second for each percent of loss.
    pub grace: Duration,
    /// Whether the nodes have `raft-lease-reads yes`.
    pub lease_reads: bool,
    /// Whether to print the timeline.
    pub tells: bool,
}

impl Plan {
    /// A quiet run with clients that do not pause.
    #[must_use]
    pub fn new(nodes: usize, groups: usize, time: Duration, seed: u64) -> Self {
        Self {
            nodes,
            groups,
            time,
            seed,
            pause: Duration::ZERO,
            grace: GRACE,
            lease_reads: false,
            tells: false,
        }
    }
}

/// The steps of the pipelining clients. A step is a command or a transaction.
#[derive(Debug, Default)]
pub struct PipelineCounts {
    /// With a reply.
    pub answered: usize,
    /// Without effect.
    pub refused: usize,
    /// With an unknown outcome, mostly because their client hung up.
    pub unknown: usize,
    /// The most that one connection had sent without having read their replies.
    pub depth_max: usize,
    /// Messages that the subscriber got.
    pub heard: usize,
}

/// What the consumers in BLPOP got.
#[derive(Debug, Default)]
pub struct JobCounts {
    /// Waits that ended with a job.
    pub taken: usize,
    /// Waits that timed out.
    pub timeouts: usize,
    /// Waits that ended with `-UNKNOWN` or with their connection.
    pub unknown_waits: usize,
    /// Jobs that those have taken with them.
    pub lost: usize,
}

/// What the readers of the change feed got.
#[derive(Debug, Default)]
pub struct FeedCounts {
    /// Entries.
    pub read: usize,
    /// Keys whose expiry has appeared once.
    pub expiries: usize,
    /// Errors because a position was trimmed away.
    pub gaps: usize,
}

/// The result of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// The promises that the cluster has broken.
    pub failures: Vec<String>,
    /// If there are failures, the directory with the timeline and the logs.
    pub evidence: Option<PathBuf>,
    /// What the clients of registers, counters, lists and locks have seen.
    pub history: History,
    /// Number of faults by kind.
    pub faults: BTreeMap<&'static str, usize>,
    /// Number of operations with a reply.
    pub answered: usize,
    /// Number of refused operations. They had no effect.
    pub refused: usize,
    /// Number of operations with an unknown outcome.
    pub unknown: usize,
    /// Number of keys checked.
    pub keys: usize,
    /// Number of locks and TTLs that were checked against real time.
    pub locks: usize,
    /// Number of fencing tokens granted.
    pub tokens: usize,
    /// Transactions across groups.
    pub transactions: Counts,
    /// Commands of the pipelining clients.
    pub pipelines: PipelineCounts,
    /// Jobs of the consumers in BLPOP.
    pub jobs: JobCounts,
    /// The change feed.
    pub feed: FeedCounts,
    /// For each window in which progress was due and came, how long that took.
    pub waits: Vec<Duration>,
    /// Number of those windows in which a fault was in force.
    pub windows_with_faults: usize,
    /// Number of windows in which no group had a connected majority.
    pub windows_without_majority: usize,
    /// Number of replies to TIME that were checked.
    pub time_readings: usize,
    /// The greatest distance of one of them from the machine's wall time.
    pub time_offset_max: Duration,
}

impl Report {
    /// Asserts that the run has no failure, and has checked something.
    ///
    /// # Panics
    /// If not.
    #[track_caller]
    pub fn assert_sound(&self) {
        assert!(self.failures.is_empty(), "{:#?}\nsee {:?}", self.failures, self.evidence);
        let counts = [
            self.answered,
            self.tokens,
            self.waits.len(),
            self.time_readings,
            self.pipelines.answered,
            self.jobs.taken,
            self.feed.read,
        ];
        assert!(!counts.contains(&0) && !self.faults.is_empty(), "{self:?}");
    }
}

/// Runs a plan on a new cluster.
///
/// # Panics
/// When the cluster cannot be formed.
#[must_use]
pub fn run(plan: &Plan) -> Report {
    let mut machines = start(plan);
    let addrs: Vec<SocketAddr> = machines.cluster.nodes.iter().map(Node::addr).collect();
    let shared = Shared::new(plan, addrs);
    let timeline = &shared.timeline;
    timeline.note(&format!("{plan:?}; hosts {:?} are nodes {:?}", shared.addrs, machines.ids));
    let mut report = Report::default();
    // The checks of replicas and of transactions are assertions, and so is that the final values can be read.
    if timeline.catch(|| torment(plan, &mut machines, &shared, &mut report)).is_none() {
        judge::note_states(&machines, timeline);
    }
    shared.check(&mut report);
    report.evidence = machines.save_evidence(plan.seed, timeline);
    report.failures = timeline.failures();
    report
}

fn start(plan: &Plan) -> Machines {
    let wanted = [Needs::Disks, Needs::Names, Needs::WallClocks, Needs::ClockRates];
    let lease = ["--raft-lease-reads", if plan.lease_reads { "yes" } else { "no" }];
    // An error tells whether its command has run, and that claim is judged. A closed connection claims nothing.
    let args = [lease, OUTAGE_ERRORS].concat();
    let mut machines = Machines::start(plan.nodes, 0, &wanted, |places| {
        Cluster::with_groups(places, plan.groups, &args)
    });
    if plan.groups > 1 {
        let _ = machines.cluster.nodes[0].operate("RAFT.CLUSTER REBALANCE");
    }
    machines.ids = machines.cluster.nodes.iter().map(Node::id).collect();
    machines
}

fn torment(plan: &Plan, machines: &mut Machines, shared: &Shared, report: &mut Report) {
    let appends =
        (plan.groups > 1).then(|| Appends::begin(&shared.addrs, plan.seed).with_scripts());
    if let Some(appends) = &appends {
        appends.set_pause(Some(plan.pause));
    }
    let (pipelines, jobs) = (Pipelines::new(plan, shared), Jobs::new(plan, shared));
    let feeds = Feeds::new(plan, shared);
    std::thread::scope(|scope| {
        let _stop = Stop(&shared.ends);
        let seeds = &mut Random::new(!plan.seed);
        clients::spawn(scope, plan, shared, seeds);
        pipelines.spawn(scope, seeds);
        jobs.spawn(scope, seeds);
        feeds.spawn(scope, seeds);
        Nemesis::new(plan, machines, (shared, appends.as_ref()), report).run();
    });
    pipelines.check(report);
    jobs.check(report);
    feeds.check(report);
    match appends {
        Some(appends) => {
            report.transactions = appends.end(shared.addrs[0]);
            machines.cluster.assert_groups_alike();
        }
        None => machines.cluster.assert_alike(),
    }
}
