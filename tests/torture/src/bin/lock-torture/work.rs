//! Judges the work that runs under `holdfast-lock`, on hosts with delay between them.
//!
//! In each round a job holds the lock, a second one waits on another host, and a fault is inflicted.
//! W1: no process of the first job lives when the second begins. W2: neither a failover nor a burst
//! stops a job. W3: a burst gets all its locks, and its client loses none.

pub(crate) mod burst;
mod job;
mod zones;

use std::thread::sleep;
use std::time::{Duration, Instant};

use holdfast_tests::skip;
use holdfast_tests::wait::is_true_within;

use crate::Plan;
use crate::clock::Draw;
use job::{Job, LOCK, TIMEOUT};
use zones::{Client, Zones};

/// The default of `holdfast-lock`, with which a failover must go unnoticed.
const DEFAULT_TTL: Duration = Duration::from_secs(10);
const SHORT_TTL: Duration = Duration::from_secs(3);

struct Fault {
    name: &'static str,
    ttl: Duration,
    inflict: fn(&mut Zones, &mut Job) -> Result<(), String>,
}

const FAULTS: &[Fault] = &[
    Fault { name: "the holder's link is cut", ttl: SHORT_TTL, inflict: cut_link },
    Fault { name: "SIGTERM to holdfast-lock", ttl: SHORT_TTL, inflict: terminate },
    Fault { name: "kill -9 of holdfast-lock", ttl: SHORT_TTL, inflict: kill },
    Fault { name: "the command ends before its workers", ttl: SHORT_TTL, inflict: end_command },
    Fault { name: "failover after kill -9 of a server", ttl: DEFAULT_TTL, inflict: kill_server },
    Fault { name: "failover after SIGSTOP of a server", ttl: DEFAULT_TTL, inflict: stop_server },
    Fault { name: "a burst of acquisitions", ttl: DEFAULT_TTL, inflict: run_burst },
];

/// Inflicts every fault once, and then random ones until the time is over. Returns the violations.
pub(crate) fn run(plan: &Plan, seed: u64) -> Vec<String> {
    let is_wanted = |name: &str| plan.only.as_ref().is_none_or(|only| name.contains(only.as_str()));
    let faults: Vec<_> = FAULTS.iter().filter(|fault| is_wanted(fault.name)).collect();
    if faults.is_empty() {
        return vec!["there is no such fault of the work".to_owned()];
    }
    let mut draw = Draw::new(seed);
    let mut zones = match Zones::start(plan, &mut draw) {
        Ok(zones) => zones,
        Err(why) => {
            skip::unsupported(&format!("overlaps of the work: {why}"));
            return Vec::new();
        }
    };
    println!("\nwork, with {} ms each way between the hosts", plan.delay_ms);
    let (began, mut violations) = (Instant::now(), Vec::new());
    let further = std::iter::repeat_with(|| &faults[draw.below(faults.len() as u64) as usize]);
    for fault in
        faults.iter().chain(further.take_while(|_| began.elapsed().as_secs() < plan.seconds))
    {
        let result = round(&mut zones, fault);
        zones.heal();
        let verdict = if result.is_ok() { "sound" } else { "UNSOUND" };
        println!("{:>5.1} s  {}: {verdict}", began.elapsed().as_secs_f32(), fault.name);
        violations.extend(result.err().map(|error| format!("{}: {error}", fault.name)));
    }
    violations
}

fn round(zones: &mut Zones, fault: &Fault) -> Result<(), String> {
    let mut job = Job::start(zones, fault.ttl)?;
    let inflicted = (fault.inflict)(zones, &mut job);
    inflicted.and(job.judge_successor())
}

fn cut_link(zones: &mut Zones, job: &mut Job) -> Result<(), String> {
    zones.cut_off(Client::Holder);
    job.wait_for_sigterm()
}

fn terminate(_: &mut Zones, job: &mut Job) -> Result<(), String> {
    job.signal("TERM");
    job.wait_for_sigterm()?;
    job.end_workers_slowly()
}

fn kill(_: &mut Zones, job: &mut Job) -> Result<(), String> {
    job.signal("KILL");
    Ok(())
}

fn end_command(_: &mut Zones, job: &mut Job) -> Result<(), String> {
    job.end_command()?;
    job.end_workers_slowly()
}

fn kill_server(zones: &mut Zones, job: &mut Job) -> Result<(), String> {
    fail_over(zones, job, "KILL")
}

fn stop_server(zones: &mut Zones, job: &mut Job) -> Result<(), String> {
    fail_over(zones, job, "STOP")
}

/// Takes a server away at the worst moment, just before a renewal.
fn fail_over(zones: &mut Zones, job: &mut Job, signal: &str) -> Result<(), String> {
    let Some((victim, survivor)) = zones.victim_and_survivor() else { return job.finish() };
    let mut client = survivor.client();
    let mut left =
        || Duration::from_millis(client.cmd(&["PTTL", LOCK]).text().parse().unwrap_or(0));
    sleep(left().saturating_sub(DEFAULT_TTL * 2 / 3 + Duration::from_millis(50)));
    victim.signal(signal);
    let began = Instant::now();
    if is_true_within(TIMEOUT, || job.got_sigterm() || left() > DEFAULT_TTL * 3 / 4)
        && !job.got_sigterm()
    {
        println!("         renewed {} ms after the fault", began.elapsed().as_millis());
    }
    job.finish()
}

fn run_burst(zones: &mut Zones, job: &mut Job) -> Result<(), String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let mut command = zones.command(Client::Holder, &program);
    command.args(["burst", "--tasks", &zones.plan.burst.to_string()]).args(zones.node_args());
    let output = command.output().map_err(|error| error.to_string())?;
    job.finish()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("W3: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}
