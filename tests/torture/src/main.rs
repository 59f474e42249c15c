//! `scripts/torture`: runs clusters under faults for a given time and judges the result.
#![allow(clippy::print_stdout)]

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgGroup, CommandFactory as _, Parser, Subcommand, value_parser};
use holdfast_torture::application::{self, Library, Mode};
use holdfast_torture::cluster::{GRACE, Plan, Report, run};
use holdfast_torture::{fresh_seed, locks};

/// What each further run adds to the default pause of all clients, so that the load stays the same.
/// Twice as much with several groups, whose heartbeats leave less processor time.
const PAUSE_MS_PER_RUN: u64 = 15;
/// Runs start one after the other, because forming a cluster takes more processor time than running it.
const START_INTERVAL: Duration = Duration::from_secs(2);

/// The options that choose the workload of single commands.
const COMMANDS: &str = "commands";

/// Runs an application of stock clients on the files of --new-cluster, behind HAProxy and directly, under
/// faults. Fails if a job or a write is lost, repeated or late without an excuse.
///
/// With --calm it injects no fault, and also fails for an error, a disconnect or an unplanned election.
///
/// With --nodes, --groups, --pause-ms, --lease-reads or --export, it judges single commands instead.
/// It then fails if a history is not
/// linearizable, a pipeline loses its order, a job is doubled or lost, a connected majority does not
/// serve while a fault lasts, a lock or a TTL ends early, or TIME goes back or leaves wall time.
#[derive(Parser)]
#[command(name = "scripts/torture", args_conflicts_with_subcommands = true)]
#[command(group(ArgGroup::new(COMMANDS).multiple(true)
    .args(["nodes", "groups", "pause_ms", "lease_reads", "export"])))]
struct Options {
    #[command(subcommand)]
    workload: Option<Workload>,
    /// Duration of each run
    #[arg(long, default_value = "1", value_parser = minutes)]
    minutes: Duration,
    /// Seed of the first run; further runs count up [default: from the time]
    #[arg(long)]
    seed: Option<u64>,
    /// Also run these job libraries through the proxy [default: all]
    #[arg(long, num_args = 0..=1, value_delimiter = ',', default_missing_value = "bullmq,celery,rq", conflicts_with = COMMANDS)]
    libraries: Vec<Library>,
    /// Inject no fault, and do only what an operator plans: transfers, restarts, changes of members, snapshots, backups
    #[arg(long, conflicts_with = COMMANDS)]
    calm: bool,
    /// Run the calm mode on one Redis behind a plain HAProxy, which must pass it too
    #[arg(long, requires = "calm")]
    calibrate: bool,
    /// Add crowds of 2,000 clients that connect, send INFO and read a large hash
    #[arg(long, requires = "calm")]
    crowds: bool,
    /// Set raft-preferred-zone, and change it now and then
    #[arg(long, conflicts_with_all = [COMMANDS, "calibrate"])]
    preferred_zone: bool,
    /// Nodes of the cluster. Runs take turns with the numbers of a list such as 3,5
    #[arg(long, default_value = "3", value_delimiter = ',', value_parser = value_parser!(u8).range(3..=9))]
    nodes: Vec<u8>,
    /// Raft groups at first
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u8).range(1..))]
    groups: u8,
    /// Runs side by side, each with its own cluster
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u8).range(1..))]
    runs: u8,
    /// Average pause of a client between operations [default: 15 for each run beyond the first;
    /// 30 with several groups]
    #[arg(long)]
    pause_ms: Option<u64>,
    /// How long a connected majority may take to serve. Slow parts add 20 round trips, 20 syncs, 5
    /// look-ups, and a second for each percent of loss
    #[arg(long, default_value_t = GRACE.as_millis() as u64)]
    grace_ms: u64,
    /// Start the nodes with `raft-lease-reads yes`
    #[arg(long)]
    lease_reads: bool,
    /// Write the history of each run to `DIR/seed-N.jsonl`, for `tests/porcupine`
    #[arg(long, value_name = "DIR", value_parser = directory)]
    export: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Workload {
    /// Take locks through the lock library and holdfast-lock while servers, links and clients fail
    Locks(locks::Options),
}

/// Creates the directory at once, so that a wrong path does not cost a whole run.
fn directory(text: &str) -> io::Result<PathBuf> {
    fs::create_dir_all(text)?;
    fs::canonicalize(text)
}

fn minutes(text: &str) -> Result<Duration, String> {
    let minutes: f64 = text.parse().map_err(|_| "give a number")?;
    Duration::try_from_secs_f64(minutes * 60.0).map_err(|error| error.to_string())
}

impl Options {
    fn application(&self) -> application::Options {
        let mode = match (self.calm, self.calibrate) {
            (false, _) => Mode::Faults,
            (true, false) => Mode::Calm,
            (true, true) => Mode::Calibration,
        };
        application::Options {
            mode,
            libraries: self.libraries.clone(),
            has_crowds: self.crowds,
            prefers_zone: self.preferred_zone,
        }
    }

    fn plans(&self) -> Vec<Plan> {
        let first_seed = self.seed.unwrap_or_else(fresh_seed);
        let per_run_ms = PAUSE_MS_PER_RUN * u64::from(self.groups.min(2));
        let pause_ms = self.pause_ms.unwrap_or(per_run_ms * u64::from(self.runs - 1));
        let plan = |(run, nodes): (u8, &u8)| Plan {
            nodes: usize::from(*nodes),
            groups: usize::from(self.groups),
            time: self.minutes,
            seed: first_seed.wrapping_add(run.into()),
            pause: Duration::from_millis(pause_ms),
            grace: Duration::from_millis(self.grace_ms),
            lease_reads: self.lease_reads,
            tells: self.runs == 1,
        };
        (0..self.runs).zip(self.nodes.iter().cycle()).map(plan).collect()
    }
}

fn main() -> ExitCode {
    let options = Options::parse();
    if let Some(Workload::Locks(options)) = &options.workload {
        return locks::run(options);
    }
    let plans = options.plans();
    if !Options::command().get_matches().contains_id(COMMANDS) {
        if application::is_possible() {
            return run_applications(&plans, &options.application());
        }
        if options.calm || !options.libraries.is_empty() {
            return ExitCode::FAILURE;
        }
        println!("the application cannot run here, so single commands are judged instead");
    }
    let mut reports: Vec<Report> = std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for (plan, earlier) in plans.iter().zip(0..) {
            let Plan { seed, nodes, groups, time, pause, grace, .. } = plan;
            println!(
                "seed {seed}: {nodes} nodes, {groups} groups, {time:?}, clients pause {pause:?}, grace {grace:?}"
            );
            threads.push(scope.spawn(move || {
                std::thread::sleep(START_INTERVAL * earlier);
                run(plan)
            }));
        }
        let unformed =
            |_| Report { failures: vec!["no cluster was formed".into()], ..Report::default() };
        threads.into_iter().map(|thread| thread.join().unwrap_or_else(unformed)).collect()
    });
    if let Some(dir) = &options.export {
        plans.iter().zip(&mut reports).for_each(|(plan, report)| export(dir, plan, report));
    }
    print_counts(&reports);
    for (plan, report) in plans.iter().zip(&reports) {
        let verdict = if report.failures.is_empty() { "passed" } else { "FAILED" };
        let longest = report.waits.iter().max().copied().unwrap_or_default();
        println!(
            "seed {}: {verdict}; {} operations, {} windows, longest wait {longest:.2?}",
            plan.seed,
            report.answered,
            report.waits.len()
        );
        report.failures.iter().for_each(|failure| println!("  {failure}"));
        if let Some(dir) = &report.evidence {
            println!("  timeline and logs: {}", dir.display());
        }
    }
    if reports.iter().any(|report| !report.failures.is_empty()) {
        return ExitCode::FAILURE;
    }
    println!("\nlinearizable; every connected majority served; no time was lost");
    ExitCode::SUCCESS
}

fn run_applications(plans: &[Plan], options: &application::Options) -> ExitCode {
    let reports: Vec<_> = std::thread::scope(|scope| {
        let start = |(plan, earlier)| {
            scope.spawn(move || {
                std::thread::sleep(START_INTERVAL * earlier);
                application::run(plan, options)
            })
        };
        let threads: Vec<_> = plans.iter().zip(0_u32..).map(start).collect();
        threads.into_iter().map(|thread| thread.join().expect("starting the machines")).collect()
    });
    application::print_summary(&reports);
    if !reports.iter().all(application::Report::has_passed) {
        return ExitCode::FAILURE;
    }
    println!("\nnothing was lost, repeated or late without an excuse");
    ExitCode::SUCCESS
}

/// Writes the history of a run. The run fails if that does.
fn export(dir: &Path, plan: &Plan, report: &mut Report) {
    let path = dir.join(format!("seed-{}.jsonl", plan.seed));
    match File::create(&path).and_then(|file| report.history.write(BufWriter::new(file))) {
        Ok(()) => println!("wrote {}", path.display()),
        Err(error) => report.failures.push(format!("cannot write {}: {error}", path.display())),
    }
}

/// Prints the sums of all runs.
fn print_counts(reports: &[Report]) {
    let mut faults = BTreeMap::<&str, usize>::new();
    for (name, count) in reports.iter().flat_map(|report| &report.faults) {
        *faults.entry(name).or_default() += count;
    }
    let sum = |count: fn(&Report) -> usize| reports.iter().map(count).sum::<usize>();
    let mut waits: Vec<Duration> = reports.iter().flat_map(|report| report.waits.clone()).collect();
    waits.sort();
    let wait_ms = |percent: usize| {
        let wait = waits.get(waits.len().saturating_sub(1) * percent / 100);
        wait.map_or(0, |wait| wait.as_millis() as usize)
    };
    let offset = reports.iter().map(|report| report.time_offset_max).max().unwrap_or_default();
    let depth = reports.iter().map(|report| report.pipelines.depth_max).max().unwrap_or_default();
    let checks = [
        ("faults in all", faults.values().sum()),
        ("operations answered", sum(|report| report.answered)),
        ("refused, nothing done", sum(|report| report.refused)),
        ("unknown", sum(|report| report.unknown)),
        ("keys judged", sum(|report| report.keys)),
        ("pipelined steps answered", sum(|report| report.pipelines.answered)),
        ("  refused", sum(|report| report.pipelines.refused)),
        ("  unknown", sum(|report| report.pipelines.unknown)),
        ("  most in flight", depth),
        ("  messages heard", sum(|report| report.pipelines.heard)),
        ("jobs taken by BLPOP", sum(|report| report.jobs.taken)),
        ("  waits that timed out", sum(|report| report.jobs.timeouts)),
        ("  waits with an unknown outcome", sum(|report| report.jobs.unknown_waits)),
        ("  jobs lost to those", sum(|report| report.jobs.lost)),
        ("transactions across groups", sum(|report| report.transactions.done)),
        ("locks and TTLs judged", sum(|report| report.locks)),
        ("tokens given out", sum(|report| report.tokens)),
        ("replies to TIME judged", sum(|report| report.time_readings)),
        ("  farthest from wall time, ms", offset.as_millis() as usize),
        ("progress windows served", waits.len()),
        ("  while faults were in force", sum(|report| report.windows_with_faults)),
        ("  wait p50, ms", wait_ms(50)),
        ("  wait p99, ms", wait_ms(99)),
        ("  longest wait, ms", wait_ms(100)),
        ("windows without a majority", sum(|report| report.windows_without_majority)),
        ("failures", sum(|report| report.failures.len())),
    ];
    println!();
    for (what, count) in faults.into_iter().chain(checks) {
        println!("{what:<32}{count:>10}");
    }
    println!();
}
