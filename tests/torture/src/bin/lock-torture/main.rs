//! Takes fenced locks on real servers while servers, network and clients fail.
//!
//! `lock-torture --seconds 60 --seed 7` starts N servers, a proxy for each link, and each client in
//! its own process. A nemesis kills, stops, empties and isolates them. Every client prints what it
//! does, and [`check`] judges the whole history. `--mutant` first breaks something, and then a
//! violation must be found.
//!
//! Rules: at most one holder at a time, by the holders' own deadlines; tokens are unique and in the
//! order of the grants; a register that checks tokens loses no acknowledged write; no lock outlives
//! its TTL after its owner has died; locks can be acquired soon after a fault; a repeated request
//! has one effect. Then [`work`] judges whole process trees under `holdfast-lock`.
#![allow(clippy::print_stdout)]

mod check;
mod clock;
mod history;
mod host;
mod nemesis;
mod proxy;
mod rig;
mod scenario;
mod store;
mod work;
mod worker;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};

/// Takes fenced locks on real servers while servers, network and clients fail.
#[derive(Parser, Debug)]
#[command(name = "lock-torture")]
struct Arguments {
    #[command(subcommand)]
    role: Option<Role>,
    #[command(flatten)]
    plan: Plan,
}

/// The options of a run.
#[derive(clap::Args, Debug, Clone)]
struct Plan {
    /// How long faults are inflicted, in each part
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Seed of the random choices. It is printed, so that a run can be repeated
    #[arg(long)]
    seed: Option<u64>,
    /// Number of servers
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// How the servers store their locks
    #[arg(long, value_enum, default_value = "mixed")]
    servers: host::Servers,
    /// Number of client processes
    #[arg(long, default_value_t = 5)]
    clients: usize,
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

/// What a run judges.
#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    /// The deadlines and tokens of the library's clients, on loopback.
    Leases,
    /// The processes under holdfast-lock, in network namespaces.
    Work,
}

/// A defect that makes locks unsafe.
#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// The register accepts every write, whatever its token.
    NoFencing,
    /// Servers that have forgotten their locks grant new ones at once.
    NoQuarantine,
    /// Servers that have lost their disks start again with the first token.
    VolatileCounter,
}

#[derive(Subcommand, Debug)]
enum Role {
    /// One client, started by the rig
    #[command(hide = true)]
    Worker(worker::Orders),
    /// The client of a burst
    #[command(hide = true)]
    Burst(work::burst::Burst),
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("lock-torture: {error}");
            return ExitCode::FAILURE;
        }
    };
    match arguments.role {
        Some(Role::Worker(orders)) => {
            runtime.block_on(worker::run(orders));
            ExitCode::SUCCESS
        }
        Some(Role::Burst(burst)) => match runtime.block_on(burst.run()) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("{error}");
                ExitCode::FAILURE
            }
        },
        None => run(&arguments.plan, &runtime),
    }
}

fn judge_leases(plan: &Plan, mut rig: rig::Rig) -> Vec<String> {
    let mut violations = scenario::repeated_request(&mut rig);
    violations.extend(match plan.mutant {
        Some(Mutant::NoQuarantine) => scenario::forgetful_servers(&mut rig),
        Some(Mutant::VolatileCounter) => scenario::emptied_servers(&mut rig),
        Some(Mutant::NoFencing) | None => scenario::paused_client(&mut rig, plan.mutant),
    });
    if plan.mutant.is_none() {
        if plan.servers != host::Servers::Raft {
            violations.extend(scenario::emptied_servers(&mut rig));
        }
        if rig.can_disturb() {
            violations.extend(scenario::restarted_an_hour_ahead(&mut rig));
        }
        violations.extend(nemesis::run(&mut rig, Duration::from_secs(plan.seconds)));
    }
    violations.extend(rig.end());
    let report = check::judge(&rig.history(), &rig.registers(), plan.mutant);
    print!("{}", report.table(rig.faults()));
    violations.extend(report.violations);
    violations
}

fn run(plan: &Plan, runtime: &tokio::runtime::Runtime) -> ExitCode {
    if plan.mutant.is_some() && plan.servers == host::Servers::Raft {
        eprintln!("lock-torture: the mutants are of independent servers");
        return ExitCode::FAILURE;
    }
    let seed = plan.seed.unwrap_or_else(|| clock::now_ns() % 1_000_000);
    println!(
        "lock-torture: {} servers, {} clients, {} s of faults, seed {seed}{}",
        plan.nodes,
        plan.clients,
        plan.seconds,
        plan.mutant.map_or_else(String::new, |mutant| format!(", mutant {mutant:?}"))
    );
    let part = plan.part.or((plan.mutant.is_some() || plan.only.is_some()).then_some(Part::Leases));
    let mut violations = Vec::new();
    if part != Some(Part::Work) {
        match rig::Rig::start(plan, seed, runtime) {
            Ok(rig) => violations = judge_leases(plan, rig),
            Err(error) => {
                eprintln!("lock-torture: the rig did not start: {error}");
                return ExitCode::FAILURE;
            }
        }
    }
    if part != Some(Part::Leases) {
        violations.extend(work::run(plan, seed));
    }
    for violation in &violations {
        println!("VIOLATION: {violation}");
    }
    match (plan.mutant, violations.is_empty()) {
        (None, true) => {
            println!("verdict: sound (seed {seed})");
            ExitCode::SUCCESS
        }
        (None, false) => {
            println!("verdict: UNSOUND; to run it again: lock-torture --seed {seed}");
            ExitCode::FAILURE
        }
        (Some(mutant), false) => {
            println!("verdict: the mutant {mutant:?} was caught");
            ExitCode::SUCCESS
        }
        (Some(mutant), true) => {
            println!("verdict: the mutant {mutant:?} was NOT caught");
            ExitCode::FAILURE
        }
    }
}
