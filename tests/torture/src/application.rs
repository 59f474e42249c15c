//! The main workload: judges the set-up that we ship as an application sees it.
//!
//! `deployment` runs the files of `--new-cluster` behind the packaged HAProxy, `clients` and `libraries` run
//! the programs of `tests/applications`, and `nemesis` inflicts faults. What the clients see is the `history`,
//! and what happens to the nodes are the `incidents`. The `verdict` compares both with the data in the end.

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
pub fn run(plan: &Plan, libraries: &[Library]) -> Report {
    let timeline = &if plan.tells { Timeline::printed() } else { Timeline::quiet() };
    println!("seed {}: the application, {:?}, libraries {libraries:?}", plan.seed, plan.time);
    let mut stage = Stage::new(timeline);
    let mut counts = Counts::default();
    timeline.catch(|| {
        stage.start(libraries);
        counts = nemesis::run(plan, &mut stage);
        counts.merge(&stage.finish());
    });
    let evidence = stage.save_evidence(plan.seed);
    Report { seed: plan.seed, counts, failures: timeline.failures(), evidence }
}

/// Prints the sums of all runs, and the failures of each.
pub fn print_summary(reports: &[Report]) {
    let mut sums = Counts::default();
    reports.iter().for_each(|report| sums.merge(&report.counts));
    println!();
    sums.0.iter().for_each(|(what, count)| println!("{what:<72}{count:>8}"));
    println!();
    for report in reports {
        println!("seed {}: {}", report.seed, if report.has_passed() { "passed" } else { "FAILED" });
        report.failures.iter().take(SHOWN_FAILURES_MAX).for_each(|failure| println!("  {failure}"));
        if let Some(dir) = &report.evidence {
            println!("  {} failures; timeline and logs: {}", report.failures.len(), dir.display());
        }
    }
}
