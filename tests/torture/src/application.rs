//! The main workload: judges the set-up that we ship as an application sees it.
//!
//! `deployment` runs the files of `--new-cluster` behind the packaged HAProxy, `clients` and `libraries` run
//! the programs of `tests/applications`, and either `nemesis` inflicts faults or `calm` does an operator's work.
//! What the clients see is the `history`, and what those `causes` do to the nodes are the `incidents`. The `verdict`
//! compares both with the data in the end.

mod calm;
mod causes;
mod clients;
mod deployment;
mod history;
mod incidents;
mod libraries;
mod nemesis;
mod stage;
mod tail;
mod verdict;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::cluster::Plan;
use crate::timeline::Timeline;
pub use libraries::Library;
use stage::Stage;

/// The nodes of the cluster. They are the first hosts.
const NODES: usize = 3;
/// The host of the proxy and the clients.
const APPLICATION_HOST: usize = NODES;
/// The summary shows so many failures of a run, and its timeline has all.
const SHOWN_FAILURES_MAX: usize = 20;

/// A run of a cluster that is at least this long must send a snapshot.
const SOAK_MIN: Duration = Duration::from_secs(5 * 60);

/// What a run does to its servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// It injects faults.
    Faults,
    /// It does only what an operator plans.
    Calm,
    /// It does the same to one Redis, to show that the calm mode demands no more than Redis gives.
    Calibration,
}

/// What a run has besides its [`Plan`].
#[derive(Debug)]
pub struct Options {
    /// What it does to its servers.
    pub mode: Mode,
    /// The job libraries that run beside the other clients.
    pub libraries: Vec<Library>,
    /// Whether thousands of clients come now and then on a calm day.
    pub has_crowds: bool,
    /// Whether the operator sets `raft-preferred-zone`.
    pub prefers_zone: bool,
}

impl Options {
    /// The workers of the libraries do not survive OOM, with Redis neither.
    fn fills_memory(&self) -> bool {
        self.mode == Mode::Faults && self.libraries.is_empty()
    }
}

/// How often each thing has happened, by its line in the summary.
#[derive(Debug, Default)]
struct Counts(BTreeMap<String, usize>);

impl Counts {
    fn add(&mut self, what: &str, count: usize) {
        *self.0.entry(what.to_owned()).or_default() += count;
    }

    fn merge(&mut self, other: &Self) {
        other.0.iter().for_each(|(what, count)| self.add(what, *count));
    }
}

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    seed: u64,
    counts: Counts,
    failures: Vec<String>,
    evidence: Option<PathBuf>,
}

impl Report {
    /// Whether no promise was broken.
    #[must_use]
    pub fn has_passed(&self) -> bool {
        self.failures.is_empty()
    }
}

/// Whether this machine can run the workload. Reports it if not.
#[must_use]
pub fn is_possible() -> bool {
    deployment::is_possible() && clients::are_installed()
}

/// Runs the application on a new cluster, for the time and with the seed and the grace of the plan.
///
/// # Panics
/// When the machines cannot be started.
#[must_use]
pub fn run(plan: &Plan, options: &Options) -> Report {
    let timeline = &if plan.tells { Timeline::printed() } else { Timeline::quiet() };
    println!("seed {}: the application, {:?}, {options:?}", plan.seed, plan.time);
    let mut stage = Stage::new(timeline, options);
    let mut counts = Counts::default();
    timeline.catch(|| {
        stage.start(options);
        counts = match options.mode {
            Mode::Faults => nemesis::run(plan, &mut stage),
            Mode::Calm | Mode::Calibration => calm::run(plan, options, &mut stage),
        };
        counts.merge(&stage.finish());
        let needs_snapshot = plan.time >= SOAK_MIN && options.mode != Mode::Calibration;
        if needs_snapshot && stage.snapshots_sent() == 0 {
            timeline.fail("no snapshot was sent, so the run has not tested that");
        }
    });
    let evidence = stage.save_evidence(plan.seed);
    Report { seed: plan.seed, counts, failures: timeline.failures(), evidence }
}

/// Prints the sums of all runs, and the failures of each.
pub fn print_summary(reports: &[Report]) {
    let mut sums = Counts::default();
    reports.iter().for_each(|report| sums.merge(&report.counts));
    println!();
    sums.0.iter().for_each(|(what, count)| println!("{what:<100}{count:>8}"));
    println!();
    for report in reports {
        println!("seed {}: {}", report.seed, if report.has_passed() { "passed" } else { "FAILED" });
        report.failures.iter().take(SHOWN_FAILURES_MAX).for_each(|failure| println!("  {failure}"));
        if let Some(dir) = &report.evidence {
            println!("  {} failures; timeline and logs: {}", report.failures.len(), dir.display());
        }
    }
}
