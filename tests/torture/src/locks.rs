//! The workload of the lock library: takes fenced locks while servers, links and clients fail.
//!
//! `leases` judges the library's clients, and `work` the process trees under `holdfast-lock`. With
//! `--mutant` something is broken first, and the judge must find that.

mod late;
mod leases;
mod schedule;
mod servers;
mod staged;
pub(crate) mod store;
mod work;
mod worker;

use std::process::ExitCode;

use clap::{Subcommand, ValueEnum, value_parser};
use holdfast_tests::random::Random;

use crate::fresh_seed;
use crate::timeline::Timeline;
use servers::Storage;

/// The options of a run.
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    role: Option<Role>,
    /// How long faults are inflicted, in each part
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Seed of the random choices. It is printed, so that a run can be repeated
    #[arg(long)]
    seed: Option<u64>,
    /// Number of servers
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(1..=14))]
    nodes: u8,
    /// How the servers store their locks
    #[arg(long, value_enum, default_value = "mixed")]
    servers: Storage,
    /// Number of client processes
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// TTL of the locks in ms
    #[arg(long, default_value_t = 1200)]
    ttl_ms: u64,
    /// Inflict only the faults whose names contain TEXT
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Break this first. The run then succeeds if a violation is found
    #[arg(long, value_enum)]
    mutant: Option<Mutant>,
    /// Run only this part [default: both; leases with --only or --mutant]
    #[arg(long, value_enum, conflicts_with = "mutant")]
    part: Option<Part>,
    /// Delay each way between the hosts of the work, in ms
    #[arg(long, default_value_t = 1)]
    delay_ms: u16,
    /// Number of tasks in a burst
    #[arg(long, default_value_t = 800)]
    burst: usize,
}

impl Options {
    fn wants(&self, fault: &str) -> bool {
        self.only.as_ref().is_none_or(|only| fault.contains(only.as_str()))
    }
}

/// What a run judges.
#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    /// The deadlines and tokens of the library's clients.
    Leases,
    /// The processes under holdfast-lock.
    Work,
}

/// A defect that makes locks unsafe.
#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// The register accepts every write, whatever its token.
    NoFencing,
    /// Servers that have forgotten their locks grant new ones at once.
    NoQuarantine,
    /// Servers that have lost their disks start again with the first token.
    VolatileCounter,
}

impl Mutant {
    /// The rule of `leases` that it breaks.
    fn rule(self) -> &'static str {
        match self {
            Self::NoQuarantine => "I1",
            Self::VolatileCounter => "I2",
            Self::NoFencing => "I3",
        }
    }
}

#[derive(Subcommand, Debug)]
enum Role {
    /// One client, started by the rig
    #[command(hide = true)]
    Worker(worker::Orders),
    /// The client of a burst
    #[command(hide = true)]
    Burst(work::burst::Burst),
    /// A client whose link is cut
    #[command(hide = true)]
    Late(late::client::Late),
}

/// Runs the workload, or one of its clients.
///
/// # Panics
/// When the servers cannot be started.
pub fn run(options: &Options) -> ExitCode {
    match options.role.as_ref().map_or_else(|| judge(options), run_client) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            println!("{why}");
            ExitCode::FAILURE
        }
    }
}

#[tokio::main(worker_threads = 2)]
async fn run_client(role: &Role) -> Result<(), String> {
    match role {
        Role::Worker(orders) => worker::run(orders).await,
        Role::Burst(burst) => burst.run().await?,
        Role::Late(late) => late.run().await.map_err(|error| error.to_string())?,
    }
    Ok(())
}

fn judge(options: &Options) -> Result<(), String> {
    if options.mutant.is_some() && options.servers == Storage::Raft {
        return Err("--mutant needs independent servers: leave out --servers raft".to_owned());
    }
    let seed = options.seed.unwrap_or_else(fresh_seed);
    let timeline = Timeline::printed();
    timeline.note(&format!("seed {seed}: {options:?}"));
    let parts = match options.part {
        Some(part) => vec![part],
        None if options.mutant.is_some() || options.only.is_some() => vec![Part::Leases],
        None => vec![Part::Leases, Part::Work],
    };
    for part in parts {
        let machines = match part {
            Part::Leases => leases::run(options, Random::new(seed), &timeline),
            Part::Work => work::run(options, Random::new(seed), &timeline),
        };
        if options.mutant.is_none()
            && let Some(dir) = machines.save_evidence(seed, &timeline)
        {
            println!("timeline and logs: {}", dir.display());
            break;
        }
    }
    let violations = timeline.failures();
    violations.iter().for_each(|violation| println!("VIOLATION: {violation}"));
    match options.mutant {
        None if violations.is_empty() => println!("verdict: sound (seed {seed})"),
        None => return Err(format!("verdict: UNSOUND; run it again with --seed {seed}")),
        Some(mutant) if violations.iter().any(|it| it.starts_with(mutant.rule())) => {
            println!("verdict: the mutant {mutant:?} was caught");
        }
        Some(mutant) => return Err(format!("verdict: the mutant {mutant:?} was NOT caught")),
    }
    Ok(())
}
